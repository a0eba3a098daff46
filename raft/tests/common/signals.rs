//! Sends signals to child processes without the `kill` command, which some machines lack.

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

#[track_caller]
pub fn send_signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid.cast_signed()).expect("a process id");
    kill_process(pid, signal).expect("the process exists");
}
