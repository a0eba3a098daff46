//! Runs a child process so that neither it nor its descendants can outlive this process.
//!
//! A watchdog shell leads their process group and reads from a pipe that this process holds. The system closes the pipe
//! however this process dies, and the watchdog then kills the group.

use std::{
    io,
    process::{ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

const WATCHDOG_SCRIPT: &str = "trap '' TERM HUP; read -r line; kill -s KILL -- -$$";

/// A process group that is killed on drop.
pub struct ProcessGroup {
    id: Pid,
    child: Child,
    /// The watchdog is never reaped, so the group's id cannot be reused.
    _watchdog: Child,
}

impl ProcessGroup {
    pub fn spawn(mut command: Command) -> io::Result<Self> {
        let watchdog =
            Command::new("/bin/sh").args(["-c", WATCHDOG_SCRIPT]).stdin(Stdio::piped()).process_group(0).spawn()?;
        let id = watchdog.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let id = id.ok_or_else(|| io::Error::other("its watchdog has ended"))?;
        let child = command.stdin(Stdio::null()).process_group(id.as_raw_pid()).spawn()?;
        Ok(Self { id, child, _watchdog: watchdog })
    }

    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Sends SIGTERM to the group and waits for the child. Errors only mean that it has already exited.
    pub async fn terminate(&mut self) {
        _ = kill_process_group(self.id, Signal::TERM);
        _ = self.wait().await;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        _ = kill_process_group(self.id, Signal::KILL);
    }
}
