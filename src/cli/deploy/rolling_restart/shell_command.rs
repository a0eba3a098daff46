//! Runs the operator's `--restart` command for a node.

use std::{io, process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::cli::{CliError, processes::parent_ids};

/// Substitutes a node's name into the command template.
pub fn shell_command_for(template: &str, name: &str) -> Result<String, CliError> {
    // The settings allow only plain words as names, but this one came over the network, so check it again.
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')) {
        return Err(CliError::Unsafe(format!("the name {name:?} cannot be put into a shell command")));
    }
    Ok(template.replace("{name}", name))
}

/// Runs a command, redirecting its output to standard error if `keeps_stdout_clean` is set.
///
/// # Errors
/// If the command fails or does not exit within `time`.
pub async fn run_shell_command(command: &str, time: Duration, keeps_stdout_clean: bool) -> Result<(), CliError> {
    let output = if keeps_stdout_clean { io::stderr().into() } else { Stdio::inherit() };
    let run = async {
        let child =
            Command::new("sh").arg("-c").arg(command).stdin(Stdio::null()).stdout(output).kill_on_drop(true).spawn()?;
        let mut shell = RunningShell(child);
        shell.0.wait().await
    };
    let why = match timeout(time, run).await {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => format!("exited with {status}"),
        Ok(Err(error)) => format!("could not be run: {error}"),
        Err(_) => format!("was killed because it was still running after {} s (--timeout)", time.as_secs()),
    };
    Err(CliError::failed(format!("`{command}` {why}")))
}

/// A shell that sends SIGTERM to its descendants if dropped while running, so that none of them can later stop a node
/// that is back in service. A separate process group is not used, because `ssh` could not prompt for a password in it.
struct RunningShell(Child);

impl Drop for RunningShell {
    fn drop(&mut self) {
        let Some(shell) = self.0.id() else { return };
        let descendants = descendants_of(shell);
        // Kill the shell first, or it would run its next command. Errors mean that a process has already exited.
        _ = self.0.start_kill();
        for pid in descendants.into_iter().filter_map(|id| Pid::from_raw(id.try_into().ok()?)) {
            _ = kill_process(pid, Signal::TERM);
        }
    }
}

/// Returns a process's descendants, parents first. Works only on Linux.
fn descendants_of(ancestor: u32) -> Vec<u32> {
    let parents = parent_ids();
    let mut tree = vec![ancestor];
    let mut next = 0;
    while let Some(&parent) = tree.get(next) {
        tree.extend(parents.iter().filter(|(_, parent_id)| **parent_id == parent).map(|(id, _)| *id));
        next += 1;
    }
    tree.split_off(1)
}
