//! The ordinary restart of a node: drains it, runs the operator's command, and measures what its clients saw.

use std::{process::Stdio, time::Instant};

use tokio::{process::Command, time::sleep};

use super::{
    super::{
        CliError,
        admin_client::{AdminClient, CAUGHT_UP_LAG_ENTRIES_MAX, NodeStatus, node_readiness},
        drain::request_drain,
        output::pluralize,
        upgrade::upgrade_node,
    },
    RESTART_POLL_INTERVAL, RollingRestarter, VOTER_ROLE,
    client_moves::MoveCursor,
    report::NodeRestartReport,
    restart_stopped_error,
};

impl RollingRestarter {
    /// Takes one node out of service, restarts it, and measures what its clients saw.
    pub(super) async fn restart_and_measure(
        &self,
        node: &NodeStatus,
        others: &AdminClient,
        cursor: &mut MoveCursor,
    ) -> Result<NodeRestartReport, CliError> {
        let command = self.shell_command_for(&node.name)?;
        let started = Instant::now();
        self.drain_and_restart(others, node, &command).await?;
        let moves = cursor.advance(others, node.sockets.unwrap_or(0) as u64).await?;
        Ok(NodeRestartReport::new(&node.name, moves, started.elapsed().as_millis() as u64))
    }

    /// Upgrades one node in place, and measures what those of its clients saw that could not be kept.
    pub(super) async fn upgrade_and_measure(
        &self,
        node: &NodeStatus,
        others: &AdminClient,
        cursor: &mut MoveCursor,
    ) -> Result<NodeRestartReport, CliError> {
        let started = Instant::now();
        let (_, upgraded) = upgrade_node(others, node).await?;
        let took_ms = started.elapsed().as_millis() as u64;
        let moves = cursor.advance(others, upgraded.closed as u64).await?;
        Ok(NodeRestartReport::new(&node.name, moves, took_ms).in_place(upgraded))
    }

    async fn drain_and_restart(&self, others: &AdminClient, node: &NodeStatus, command: &str) -> Result<(), CliError> {
        let sockets = pluralize(node.sockets.unwrap_or(0) as u64, "socket");
        self.report_progress(&format!("{}: draining ({sockets})", node.name));
        request_drain(others, &node.name).await?;
        self.wait_for_node(others, &node.name, "is not empty", |now| now.sockets == Some(0)).await?;

        self.report_progress(&format!("{}: restarting", node.name));
        run_restart_shell_command(&node.name, command).await?;
        self.wait_for_node(others, &node.name, "is not ready and caught up in a later incarnation", |now| {
            node_readiness(now).is_ok()
                && now.lag.is_some_and(|lag| lag < CAUGHT_UP_LAG_ENTRIES_MAX)
                // A learner may have become a voter meanwhile.
                && (now.role == node.role || now.role == VOTER_ROLE)
                && now.incarnation > node.incarnation
        })
        .await
    }

    /// Returns the shell command that restarts this node.
    fn shell_command_for(&self, name: &str) -> Result<String, CliError> {
        // The configuration only allows plain words as names, but this name came over the network, so it is checked
        // again.
        if !name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')) {
            return Err(CliError::Unsafe(format!("the name {name:?} cannot be put into a shell command")));
        }
        Ok(self.methods.command.as_deref().unwrap_or_default().replace("{name}", name))
    }

    /// Polls the other nodes until `done` is true for `name`. A request without a response is retried, because the
    /// leader may be silent for a moment during a leadership transfer.
    async fn wait_for_node(
        &self,
        others: &AdminClient,
        name: &str,
        not_yet: &str,
        done: impl Fn(&NodeStatus) -> bool,
    ) -> Result<(), CliError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let last = match others.cluster_status().await {
                Ok(cluster) => match cluster.nodes.into_iter().find(|node| node.name == name) {
                    Some(node) if done(&node) => return Ok(()),
                    Some(node) => {
                        node_readiness(&node).err().unwrap_or(format!("sockets {:?}, lag {:?}", node.sockets, node.lag))
                    }
                    None => return Err(restart_stopped_error(name, "it is no longer in the cluster")),
                },
                Err(failure) => failure.to_string(),
            };
            if Instant::now() >= deadline {
                return Err(restart_stopped_error(
                    name,
                    &format!("it {not_yet} after {} s ({last})", self.timeout.as_secs()),
                ));
            }
            sleep(RESTART_POLL_INTERVAL).await;
        }
    }
}

async fn run_restart_shell_command(name: &str, command: &str) -> Result<(), CliError> {
    let status = Command::new("sh").arg("-c").arg(command).stdin(Stdio::null()).kill_on_drop(true).status().await;
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(restart_stopped_error(name, &format!("`{command}` ended with {status}"))),
        Err(error) => Err(restart_stopped_error(name, &format!("`{command}` could not be run: {error}"))),
    }
}
