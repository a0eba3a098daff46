//! Keyboard input of `moim dev`: the Enter key in its terminal.

use std::{io::stdin, thread};

use rustix::{process::getpgrp, termios::tcgetpgrp};
use tokio::sync::mpsc;

/// Returns a receiver of each Enter. `None` if nobody can press it: standard input is no terminal, or this is a job in the
/// background, which the system would stop as soon as it reads from its terminal.
///
/// The thread that reads ends with the process: the runtime would wait for its own read to return before the process could
/// end.
pub fn watch_enter_key() -> Option<mpsc::Receiver<()>> {
    if !is_foreground_process() {
        return None;
    }
    let (pressed, enter) = mpsc::channel(1);
    thread::spawn(move || {
        for _ in stdin().lines().map_while(Result::ok) {
            // Further presses are dropped while one is still waiting to be handled.
            _ = pressed.try_send(());
        }
    });
    Some(enter)
}

/// True if standard input is a terminal, and this process belongs to the group that may read from it.
fn is_foreground_process() -> bool {
    tcgetpgrp(stdin()) == Ok(getpgrp())
}
