//! `moim drain` and `moim undrain`: take a node out of service without stopping it, and put it back.

use std::time::{Duration, Instant};

use clap::Args;
use tokio::time::sleep;

use super::{deploy_check::warn_of_stopped_learners, drain_progress::DrainProgress};
use crate::cli::{
    CliError,
    admin_client::{
        AdminConnectionArgs, ClusterPoller, NodeStatus, STATUS_POLL_INTERVAL, find_node, node_action_path,
        node_readiness,
    },
    cluster::node_membership::parse_node_name,
    pluralize, print_progress, print_wrapped,
    terminal::output::sanitize_for_terminal,
};

#[derive(Args)]
#[command(after_help = "\
The command waits until the node's clients have moved. The drain continues after Ctrl-C or a timeout.

Example:
  moim drain node2 --admin 127.0.0.1:3101")]
pub struct DrainCommand {
    /// The node's name, or its id
    #[arg(value_parser = parse_node_name)]
    node: String,
    #[command(flatten)]
    admin: AdminConnectionArgs,
    /// Seconds to wait [default: as long as clients keep moving]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    timeout: Option<u64>,
}

#[derive(Args)]
#[command(after_help = "\
On a node that is not draining, the command overrides a withdrawal. If the node failed its deploy check, it overrides that
for every node with the same settings and binary.

Example:
  moim undrain node2 --admin 127.0.0.1:3101")]
pub struct UndrainCommand {
    /// The node's name, or its id
    #[arg(value_parser = parse_node_name)]
    node: String,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

impl DrainCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let name = &self.node;
        let admin = self.admin.open_client_for_change().await?;
        let mut poller = ClusterPoller::open(admin.clone()).await?;
        let node = find_node(poller.latest(), name)?.clone();
        warn_of_stopped_learners(poller.latest());
        admin.post(&node_action_path(poller.latest(), &node, "drain")).await?;
        print_wrapped(&format!(
            "{name} is draining: its clients are moving to the other nodes. \"moim undrain {name}\" puts it back into \
             service.\n"
        ));
        wait_until_drained(&mut poller, &node, self.timeout.map(Duration::from_secs)).await?;
        print_wrapped(&match poller.latest().node_by_id(&node.id).and_then(|node| node.relayed) {
            Some(relayed @ 1..) => format!(
                "{name} is drained, but proxies {}, because the balancer still sends it requests. They reconnect when it stops.\n",
                pluralize(relayed as u64, "WebSocket")
            ),
            _ => format!("{name} is drained.\n"),
        });
        Ok(())
    }
}

/// Waits until the node has no sockets or its process has exited.
pub async fn wait_until_drained(
    poller: &mut ClusterPoller,
    before: &NodeStatus,
    timeout: Option<Duration>,
) -> Result<(), CliError> {
    let name = &before.name;
    let mut progress = DrainProgress::new(before, timeout, Instant::now());
    loop {
        let node = match poller.poll().await {
            Ok(cluster) => cluster.node_by_id(&before.id).cloned().unwrap_or_default(),
            // A poll may fail briefly, as during a leadership transfer. Assume that the node is still alive.
            Err(_) => NodeStatus { live: Some(true), ..NodeStatus::default() },
        };
        let has_restarted = node.incarnation > before.incarnation;
        let is_unresponsive = node.ready.is_none();
        let has_exited = is_unresponsive && node.live != Some(true);
        if has_restarted || has_exited {
            return Ok(());
        }
        if node.draining == Some(false) {
            return Err(CliError::failed(format!(
                "{name} was put back into service before all of its clients had moved"
            )));
        }
        match progress.observe(&node, Instant::now(), print_progress) {
            Ok(true) => return Ok(()),
            Ok(false) => sleep(STATUS_POLL_INTERVAL).await,
            Err(why) => return Err(CliError::failed(format!("{name} is still draining: {why}"))),
        }
    }
}

impl UndrainCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let name = &self.node;
        let admin = self.admin.open_client_for_change().await?;
        let cluster = admin.cluster_status().await?;
        let before = find_node(&cluster, name)?;
        // Only the drained node can undrain itself, so any other node forwards the request to it.
        admin.post(&node_action_path(&cluster, before, "undrain")).await?;
        let status = admin.cluster_status().await?;
        let now = find_node(&status, &before.id)?;
        // Unless the node is draining, the request overrides a withdrawal, by which a node takes itself out of service.
        let is_withdrawn = |node: &NodeStatus| node.service.as_ref().is_some_and(|service| service.withdrawn);
        let fails_check = |node: &NodeStatus| node.service.as_ref().is_some_and(|service| service.fails_deploy_check());
        let was_draining = before.draining == Some(true);
        let outcome = match node_readiness(now) {
            Ok(()) if is_withdrawn(before) => format!("{name} is in service again: its withdrawal is overridden."),
            Ok(()) if fails_check(before) && !was_draining => {
                format!("{name} stays in service: its failed deploy check is overridden.")
            }
            Ok(()) => format!("{name} is in service again."),
            Err(_) if is_withdrawn(now) && !was_draining => {
                return Err(CliError::failed(format!(
                    "{name} is still withdrawn, because its version cannot override that: remove the cause, and restart it"
                )));
            }
            Err(why) => format!("{name} is no longer draining, but is not ready: {why}."),
        };
        print_wrapped(&format!("{}\n", sanitize_for_terminal(outcome)));
        Ok(())
    }
}
