//! `moim rolling-restart`: restarts node after node, the leader last, and reports what the clients noticed.
//!
//! The next node is restarted only when the last one is ready in a later incarnation and has caught up. Any other
//! outcome stops the command and leaves the cluster as it is then.

mod client_moves;
mod report;
mod restart_one_node;

use std::time::Duration;

use clap::Args;
use http::Method;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use self::{
    client_moves::MoveCursor,
    report::{NodeRestartReport, print_restart_summary},
};
use super::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs, ClusterStatus, NodeStatus, restart_obstacles},
    print_error, print_progress, print_stdout,
    upgrade::warn_if_upgrade_irreversible,
};

const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Default timeout for a node to drain, and again to come back.
const DEFAULT_TIMEOUT_SECONDS: u64 = 90;

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim rolling-restart --admin a:3100,b:3100 --restart 'ssh {name} systemctl restart moim'
  scripts/cluster.sh rolling-restart
  (\"moim dev\" prints the line for its own cluster)")]
pub struct RollingRestartCommand {
    #[command(flatten)]
    admin: AdminConnectionArgs,
    /// Shell command that restarts one node; {name} stands for its name
    #[arg(long, value_name = "CMD")]
    restart: Option<String>,
    /// Upgrade the nodes in place, so that their clients stay connected; a node that cannot do that is restarted by CMD
    #[arg(long)]
    in_place: bool,
    /// Seconds that each node may take to drain, and again to come back
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_TIMEOUT_SECONDS, value_parser = clap::value_parser!(u64).range(1..))]
    timeout: u64,
    /// Print the report as JSON, and the progress to standard error
    #[arg(long)]
    json: bool,
}

impl RollingRestartCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let methods = match (self.restart, self.in_place) {
            (None, false) => return Err(CliError::Usage(RESTART_USAGE.into())),
            (command, in_place) => RestartMethods { command, in_place },
        };
        let report_progress: fn(&str) =
            if self.json { print_progress } else { |text| print_stdout(&format!("{text}\n")) };
        let run = RollingRestarter {
            admin: self.admin.open_client()?,
            methods,
            timeout: Duration::from_secs(self.timeout),
            progress_sink: report_progress,
        };
        print_restart_summary(&run.restart_nodes().await?, self.json);
        Ok(())
    }
}

/// Methods to restart a node, in the order in which they are tried.
pub struct RestartMethods {
    /// Upgrade it in place.
    pub in_place: bool,
    /// Drain it, and run this shell command.
    pub command: Option<String>,
}

/// Restarts node after node, as `moim rolling-restart` does, and passes its progress to `report_progress`.
///
/// # Errors
/// `Unsafe` if a restart would be unsafe; that node is then untouched. `Failed` at the first other problem.
pub async fn restart_all_nodes(
    admin: AdminConnectionArgs,
    methods: RestartMethods,
    report_progress: fn(&str),
) -> Result<(), CliError> {
    let timeout = Duration::from_secs(DEFAULT_TIMEOUT_SECONDS);
    RollingRestarter { admin: admin.open_client()?, methods, timeout, progress_sink: report_progress }
        .restart_nodes()
        .await
        .map(|_| ())
}

const VOTER_ROLE: &str = "voter";
/// Fewest voters with which the others still have a majority while one restarts.
const SAFE_RESTART_VOTERS_MIN: usize = 3;

const RESTART_USAGE: &str = "\
give the command that restarts a node; {name} stands for its name
  --restart 'ssh {name} systemctl restart moim'    (machines with systemd)
  --restart 'scripts/cluster.sh restart {name}'    (scripts/cluster.sh)
  --restart 'kill -TERM $(cat DIR/{name}.pid)'     (\"moim dev\" prints its DIR)
or --in-place, where the new program has replaced the old one on disk already";

/// Chooses the next node to restart: followers first, the leader last. Each transfer of leadership makes writers wait,
/// and this order needs only one.
fn next_node_to_restart<'a>(cluster: &'a ClusterStatus, remaining: &[String]) -> Option<&'a NodeStatus> {
    let candidates = || cluster.nodes.iter().filter(|node| remaining.contains(&node.name));
    candidates().find(|node| !node.leader).or_else(|| candidates().next())
}

struct RollingRestarter {
    admin: AdminClient,
    methods: RestartMethods,
    timeout: Duration,
    progress_sink: fn(&str),
}

impl RollingRestarter {
    fn report_progress(&self, text: &str) {
        (self.progress_sink)(text);
    }

    async fn restart_nodes(&self) -> Result<Vec<NodeRestartReport>, CliError> {
        match &self.methods.command {
            Some(command) if command.trim().is_empty() => return Err(CliError::Usage(RESTART_USAGE.into())),
            Some(command) if !command.contains("{name}") => print_error(
                "--restart has no {name}, so the same command runs for each node: it has to find out itself which node \
                 is drained",
            ),
            _ => {}
        }
        // Registered here, so that an interrupt between two steps is remembered until the next step sees it.
        let mut interrupts = signal(SignalKind::interrupt()).map_err(CliError::failed)?;
        let cluster = self.require_healthy_cluster().await?;
        let mut remaining: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
        self.check_node_settings(&remaining).await?;
        let mut cursor = MoveCursor::begin(&self.admin, &cluster).await?;
        let mut steps = Vec::new();
        while !remaining.is_empty() {
            let cluster = self.require_healthy_cluster().await?;
            let next = next_node_to_restart(&cluster, &remaining).ok_or_else(|| {
                CliError::failed(format!(
                    "stopped: {} left the cluster in the meantime; see moim status",
                    remaining.join(", ")
                ))
            })?;
            remaining.retain(|name| *name != next.name);
            let others = self.admin.avoiding_node(&cluster, &next.name);
            let done = tokio::select! {
                biased;
                _ = interrupts.recv() => Err(restart_stopped_error(&next.name, "it was interrupted")),
                done = self.upgrade_or_restart(&cluster, next, &others, &mut cursor) => done,
            };
            let step = match done {
                // Only a failed step needs a description of the node's condition, because an unsafe one was not started.
                Err(CliError::Failed(why)) => {
                    return Err(CliError::Failed(format!(
                        "{why}. {}",
                        self.recovery_advice(&others, &next.name).await
                    )));
                }
                done => done?,
            };
            self.report_progress(&step.to_string());
            steps.push(step);
        }
        Ok(steps)
    }

    /// Returns the cluster's status if every node is ready, caught up and not stalled, and there is a leader.
    async fn require_healthy_cluster(&self) -> Result<ClusterStatus, CliError> {
        let cluster = self.admin.cluster_status().await?;
        let problems = restart_obstacles(&cluster);
        if !problems.is_empty() {
            return Err(CliError::Unsafe(format!(
                "not every node is ready ({}); fix that first, then run the command again",
                problems.join("; ")
            )));
        }
        if !cluster.nodes.iter().any(|node| node.leader) {
            return Err(CliError::Unsafe("the cluster has no leader just now; try again in a moment".into()));
        }
        Ok(cluster)
    }

    /// Refuses if a node would not start with its current settings.
    async fn check_node_settings(&self, names: &[String]) -> Result<(), CliError> {
        for name in names {
            match self.admin.send_change_request::<Value>(Method::POST, &format!("/v1/nodes/{name}/check"), None).await
            {
                // `Usage` is the 404 of an earlier version, which cannot check its settings.
                Ok(_) | Err(CliError::Usage(_)) => {}
                Err(CliError::Unsafe(why)) => {
                    return Err(CliError::Unsafe(format!("{name}: {why}. No node was restarted")));
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Restarts one node, in place if that is wanted and possible.
    async fn upgrade_or_restart(
        &self,
        cluster: &ClusterStatus,
        node: &NodeStatus,
        others: &AdminClient,
        cursor: &mut MoveCursor,
    ) -> Result<NodeRestartReport, CliError> {
        if !self.methods.in_place {
            check_spare_voter(cluster)?;
        }
        warn_if_upgrade_irreversible(others, &node.name, self.progress_sink).await;
        if self.methods.in_place {
            match self.upgrade_and_measure(node, others, cursor).await {
                Ok(step) => return Ok(step),
                Err(CliError::NeedsRestart(why)) if self.methods.command.is_some() => {
                    self.report_progress(&format!("{why}; it is restarted instead"));
                    check_spare_voter(cluster)?;
                }
                Err(CliError::Failed(why)) => return Err(restart_stopped_error(&node.name, &why)),
                Err(failure) => return Err(failure),
            }
        }
        self.restart_and_measure(node, others, cursor).await
    }

    /// Describes the condition of the node at which the command stopped, and how to continue.
    async fn recovery_advice(&self, others: &AdminClient, name: &str) -> String {
        let cluster = others.cluster_status().await.ok();
        let node = cluster.and_then(|cluster| cluster.nodes.into_iter().find(|node| node.name == name));
        let then = "and run this again";
        match node.map(|node| (node.draining, node.ready)) {
            Some((Some(true), _)) => format!(
                "{name} is still draining and gets no clients: restart it by hand, or take it back into service with \
                 \"moim undrain {name} --admin {}\", {then}",
                self.admin
            ),
            Some((_, Some(true))) => format!("{name} is in service; fix what was wrong {then}"),
            _ => format!("{name} is not in service: see its log, start it if it is down, {then}"),
        }
    }
}

/// Refuses if the others have no majority while one node restarts. An upgrade in place takes only a moment, in which they
/// can wait.
fn check_spare_voter(cluster: &ClusterStatus) -> Result<(), CliError> {
    let voters = cluster.nodes.iter().filter(|node| node.role == VOTER_ROLE).count();
    if voters >= SAFE_RESTART_VOTERS_MIN {
        return Ok(());
    }
    Err(CliError::Unsafe(format!(
        "of {voters} voters none can be spared, not even for a moment; upgrade them with --in-place, or restart them by hand: \
         their clients come back when they are there"
    )))
}

fn restart_stopped_error(name: &str, why: &str) -> CliError {
    CliError::failed(format!("stopped at {name}: {why}. The nodes after it were not touched"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_status_with_leader(leader: &str) -> ClusterStatus {
        let nodes: Vec<_> =
            ["a", "b", "c"].iter().map(|name| serde_json::json!({ "name": name, "leader": *name == leader })).collect();
        serde_json::from_value(serde_json::json!({ "nodes": nodes })).expect("a response")
    }

    #[test]
    fn leader_is_restarted_last_even_if_leadership_moves() {
        let names = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        assert_eq!(
            next_node_to_restart(&sample_status_with_leader("a"), &names(&["a", "b", "c"])).map(|n| n.name.as_str()),
            Some("b")
        );
        assert_eq!(
            next_node_to_restart(&sample_status_with_leader("c"), &names(&["a", "c"])).map(|n| n.name.as_str()),
            Some("a")
        );
        assert_eq!(
            next_node_to_restart(&sample_status_with_leader("a"), &names(&["a"])).map(|n| n.name.as_str()),
            Some("a")
        );
        assert!(next_node_to_restart(&sample_status_with_leader("a"), &names(&["d"])).is_none());
    }
}
