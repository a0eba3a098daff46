//! `moim rolling-restart`: restarts node after node, the leader last, and reports what the clients noticed.
//!
//! The next node is restarted only when the last one is ready in a later incarnation and has caught up. Any other
//! outcome stops the command and leaves the cluster as it is then.

mod report;
mod restart;

use std::time::Duration;

use clap::Args;
use http::Method;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use self::report::{NodeRestart, report};
use super::{
    Failure,
    admin::{Admin, AdminArgs, ClusterStatus, NodeStatus, readiness},
    complain, print, progress,
    upgrade::warn_of_no_way_back,
};

/// A node counts as caught up if it is fewer log entries behind than this.
const LAG_MAX: u64 = 100;
/// Default timeout for a node to drain, and again to come back.
const TIMEOUT_SECONDS: u64 = 90;

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim rolling-restart --admin a:3100,b:3100 --restart 'ssh {name} systemctl restart moim'
  scripts/cluster.sh rolling-restart
  (\"moim dev\" prints the line for its own cluster)")]
pub struct RollingRestart {
    #[command(flatten)]
    admin: AdminArgs,
    /// Shell command that restarts one node; {name} stands for its name
    #[arg(long, value_name = "CMD")]
    restart: Option<String>,
    /// Upgrade the nodes in place, so that their clients stay connected; a node that cannot do that is restarted by CMD
    #[arg(long)]
    in_place: bool,
    /// Seconds that each node may take to drain, and again to come back
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS, value_parser = clap::value_parser!(u64).range(1..))]
    timeout: u64,
    /// Print the report as JSON, and the progress to standard error
    #[arg(long)]
    json: bool,
}

impl RollingRestart {
    pub async fn run(self) -> Result<(), Failure> {
        let ways = match (self.restart, self.in_place) {
            (None, false) => return Err(Failure::Usage(HOW_TO_RESTART.into())),
            (command, in_place) => Ways { command, in_place },
        };
        let say: fn(&str) = if self.json { progress } else { |text| print(&format!("{text}\n")) };
        let run = Restarts { admin: self.admin.open()?, ways, within: Duration::from_secs(self.timeout), say };
        report(&run.all().await?, self.json);
        Ok(())
    }
}

/// Methods to restart a node, in the order in which they are tried.
pub struct Ways {
    /// Upgrade it in place.
    pub in_place: bool,
    /// Drain it, and run this shell command.
    pub command: Option<String>,
}

/// Restarts node after node, as `moim rolling-restart` does, and passes its progress to `report_progress`.
///
/// # Errors
/// `Unsafe` if a restart would be unsafe; that node is then untouched. `Failed` at the first other problem.
pub async fn restart_all(admin: AdminArgs, ways: Ways, say: fn(&str)) -> Result<(), Failure> {
    let within = Duration::from_secs(TIMEOUT_SECONDS);
    Restarts { admin: admin.open()?, ways, within, say }.all().await.map(|_| ())
}

const VOTER: &str = "voter";
/// Fewest voters with which the others still have a majority while one restarts.
const VOTERS_MIN: usize = 3;

const HOW_TO_RESTART: &str = "\
give the command that restarts a node; {name} stands for its name
  --restart 'ssh {name} systemctl restart moim'    (machines with systemd)
  --restart 'scripts/cluster.sh restart {name}'    (scripts/cluster.sh)
  --restart 'kill -TERM $(cat DIR/{name}.pid)'     (\"moim dev\" prints its DIR)
or --in-place, where the new program has replaced the old one on disk already";

/// Chooses the next node to restart: followers first, the leader last. Each transfer of leadership makes writers wait,
/// and this order needs only one.
fn next<'a>(cluster: &'a ClusterStatus, left: &[String]) -> Option<&'a NodeStatus> {
    let candidates = || cluster.nodes.iter().filter(|node| left.contains(&node.name));
    candidates().find(|node| !node.leader).or_else(|| candidates().next())
}

struct Restarts {
    admin: Admin,
    ways: Ways,
    within: Duration,
    say: fn(&str),
}

impl Restarts {
    fn say(&self, text: &str) {
        (self.say)(text);
    }

    async fn all(&self) -> Result<Vec<NodeRestart>, Failure> {
        match &self.ways.command {
            Some(command) if command.trim().is_empty() => return Err(Failure::Usage(HOW_TO_RESTART.into())),
            Some(command) if !command.contains("{name}") => complain(
                "--restart has no {name}, so the same command runs for each node: it has to find out itself which node \
                 is drained",
            ),
            _ => {}
        }
        // Registered here, so that an interrupt between two steps is remembered until the next step sees it.
        let mut interrupts = signal(SignalKind::interrupt()).map_err(Failure::failed)?;
        let mut left: Vec<String> = self.fit_cluster().await?.nodes.into_iter().map(|node| node.name).collect();
        self.settings_are_right(&left).await?;
        let mut steps = Vec::new();
        while !left.is_empty() {
            let cluster = self.fit_cluster().await?;
            let next = next(&cluster, &left).ok_or_else(|| {
                Failure::failed(format!(
                    "stopped: {} left the cluster in the meantime; see moim status",
                    left.join(", ")
                ))
            })?;
            left.retain(|name| *name != next.name);
            let others = self.admin.others(&cluster, &next.name);
            let done = tokio::select! {
                biased;
                _ = interrupts.recv() => Err(stopped(&next.name, "it was interrupted")),
                done = self.step(&cluster, next, &others) => done,
            };
            let step = match done {
                // Only a failed step needs a description of the node's condition, because an unsafe one was not started.
                Err(Failure::Failed(why)) => {
                    return Err(Failure::Failed(format!("{why}. {}", self.left(&others, &next.name).await)));
                }
                done => done?,
            };
            self.say(&step.to_string());
            steps.push(step);
        }
        Ok(steps)
    }

    /// Returns the cluster's status if every node is ready and caught up, and there is a leader.
    async fn fit_cluster(&self) -> Result<ClusterStatus, Failure> {
        let cluster = self.admin.cluster().await?;
        let doubts: Vec<String> = cluster
            .nodes
            .iter()
            .filter_map(|node| match readiness(node) {
                Ok(()) if node.lag.unwrap_or(0) < LAG_MAX => None,
                Ok(()) => Some(format!("{} is behind", node.name)),
                Err(why) => Some(format!("{}: {why}", node.name)),
            })
            .collect();
        if !doubts.is_empty() {
            return Err(Failure::Unsafe(format!(
                "not every node is ready ({}); fix that first, then run the command again",
                doubts.join("; ")
            )));
        }
        if !cluster.nodes.iter().any(|node| node.leader) {
            return Err(Failure::Unsafe("the cluster has no leader just now; try again in a moment".into()));
        }
        Ok(cluster)
    }

    /// Refuses if a node would not start with its current settings.
    async fn settings_are_right(&self, names: &[String]) -> Result<(), Failure> {
        for name in names {
            match self.admin.change::<Value>(Method::POST, &format!("/v1/nodes/{name}/check"), None).await {
                // `Usage` is the 404 of an earlier version, which cannot check its settings.
                Ok(_) | Err(Failure::Usage(_)) => {}
                Err(Failure::Unsafe(why)) => {
                    return Err(Failure::Unsafe(format!("{name}: {why}. No node was restarted")));
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Restarts one node, in place if that is wanted and possible.
    async fn step(&self, cluster: &ClusterStatus, node: &NodeStatus, others: &Admin) -> Result<NodeRestart, Failure> {
        if !self.ways.in_place {
            can_spare_one(cluster)?;
        }
        warn_of_no_way_back(others, &node.name, self.say).await;
        if self.ways.in_place {
            match self.upgrade(node, others).await {
                Ok(step) => return Ok(step),
                Err(Failure::NeedsRestart(why)) if self.ways.command.is_some() => {
                    self.say(&format!("{why}; it is restarted instead"));
                    can_spare_one(cluster)?;
                }
                Err(Failure::Failed(why)) => return Err(stopped(&node.name, &why)),
                Err(failure) => return Err(failure),
            }
        }
        self.restart(node, others).await
    }

    /// Describes the condition of the node at which the command stopped, and how to continue.
    async fn left(&self, others: &Admin, name: &str) -> String {
        let cluster = others.cluster().await.ok();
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
fn can_spare_one(cluster: &ClusterStatus) -> Result<(), Failure> {
    let voters = cluster.nodes.iter().filter(|node| node.role == VOTER).count();
    if voters >= VOTERS_MIN {
        return Ok(());
    }
    Err(Failure::Unsafe(format!(
        "of {voters} voters none can be spared, not even for a moment; upgrade them with --in-place, or restart them by hand: \
         their clients come back when they are there"
    )))
}

fn stopped(name: &str, why: &str) -> Failure {
    Failure::failed(format!("stopped at {name}: {why}. The nodes after it were not touched"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(leader: &str) -> ClusterStatus {
        let nodes: Vec<_> =
            ["a", "b", "c"].iter().map(|name| serde_json::json!({ "name": name, "leader": *name == leader })).collect();
        serde_json::from_value(serde_json::json!({ "nodes": nodes })).expect("a response")
    }

    #[test]
    fn the_leader_is_last_wherever_leadership_goes() {
        let names = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        assert_eq!(next(&cluster("a"), &names(&["a", "b", "c"])).map(|n| n.name.as_str()), Some("b"));
        assert_eq!(next(&cluster("c"), &names(&["a", "c"])).map(|n| n.name.as_str()), Some("a"));
        assert_eq!(next(&cluster("a"), &names(&["a"])).map(|n| n.name.as_str()), Some("a"));
        assert!(next(&cluster("a"), &names(&["d"])).is_none());
    }
}
