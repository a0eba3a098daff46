//! A child process and its descendants, none of which outlives this process.
//!
//! A watchdog leads their process group, and reads a pipe from this process. The system closes that pipe when this process
//! dies in whatever way. The watchdog then kills the group.

use std::{
    io,
    process::{ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

const WATCHDOG_SCRIPT: &str = "trap '' TERM HUP; read -r line; kill -s KILL -- -$$";

/// A process group, which is killed when this value is dropped.
pub struct ProcessGroup {
    id: Pid,
    child: Child,
    /// The watchdog is never waited for, so no other group can get its id.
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

    /// Sends SIGTERM to the group, and waits for the child. An error means that it has already ended.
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
