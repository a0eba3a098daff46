//! Health checks before a deploy, in `moim status --check-all`, and around a single `moim upgrade`. They poll the
//! cluster, and ask the [gate](crate::deploy::gate) whether to continue, wait or stop. This module also advises on
//! learners that have stopped or should be promoted.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use moim_raft::user_file;
use tokio::time::sleep;

use super::rolling_restart::{ClientMoves, can_spare_voter};
use crate::{
    cli::{
        CliError,
        admin_client::{ClusterPoller, ClusterStatus, STATUS_POLL_INTERVAL, is_stopped_learner},
        pluralize, print_error,
        terminal::output::sanitize_for_terminal,
    },
    deploy::gate::{Decision, GATE_TIMEOUT, Gate, Phase, Step, StepMoves, cluster::Cluster},
};

/// How long to wait for clients that an upgrade disconnected.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node with changed settings needs to hear from the others and to admit or refuse its first clients.
const FIRST_VERDICT_DELAY: Duration = Duration::from_secs(1);

/// Reads a file written by `moim status --json`.
pub fn read_saved_status(file: &Path) -> Result<ClusterStatus, CliError> {
    let parse = |text: String| {
        let status = serde_json::from_str::<ClusterStatus>(&text).ok().filter(|status| !status.nodes.is_empty());
        status.ok_or_else(|| "it is not the output of \"moim status --json\"".to_owned())
    };
    let status = user_file::read(file).and_then(|content| user_file::text(&content)).and_then(parse);
    status.map_err(|why| CliError::Usage(format!("--since {}: {why}", file.display())))
}

/// Fails unless it is safe to restart the next node. `before` is the status at the start of the deploy, if known.
pub async fn check_all_nodes(
    mut poller: ClusterPoller,
    before: Option<ClusterStatus>,
    allows_refusals: bool,
) -> Result<(), CliError> {
    if before.as_ref().is_some_and(|before| before.cluster != poller.latest().cluster) {
        return Err(CliError::Usage("--since contains the status of another cluster".to_owned()));
    }
    poller.prefer_newer_version().await;

    let mut gate = Gate::new(before.as_ref().map(Cluster::from), allows_refusals);
    let judge = |now: &ClusterStatus, at| {
        let cluster = now.into();
        gate.assume_planned_restarts(&cluster);
        let moves = before.as_ref().map(|before| moves_since(before, now)).unwrap_or_default();
        gate.judge(&cluster, Step { moves, ..Step::of_cluster(Phase::End) }, at)
    };
    if let Some(objection) = wait_for_gate(&mut poller, GATE_TIMEOUT, judge).await? {
        let are_ready = poller.latest().nodes.iter().all(|node| node.ready == Some(true) || is_stopped_learner(node));
        let expected_state = if are_ready { "well" } else { "ready" };
        return Err(CliError::failed(format!("not every node is {expected_state} ({objection})")));
    }

    warn_of_stopped_learners(poller.latest());
    match promotion_advice(poller.latest()) {
        Some(advice) => Err(CliError::failed(advice)),
        None => Ok(()),
    }
}

pub fn stopped_learner_warnings(cluster: &ClusterStatus) -> impl Iterator<Item = String> {
    cluster.nodes.iter().filter(|node| is_stopped_learner(node)).map(|node| {
        format!("the learner {0} is not running. If it is gone for good, run \"moim node remove {0}\"", node.name)
    })
}

pub fn warn_of_stopped_learners(cluster: &ClusterStatus) {
    for warning in stopped_learner_warnings(cluster) {
        print_error(&sanitize_for_terminal(format!("warning: {warning}")));
    }
}

/// Explains which learners to promote if the cluster has enough nodes to spare one, but too few voters.
pub fn promotion_advice(cluster: &ClusterStatus) -> Option<String> {
    let nodes = cluster.nodes.iter().filter(|node| !is_stopped_learner(node));
    let (voters, learners): (Vec<_>, Vec<_>) = nodes.partition(|node| node.is_voter());
    let node_count = voters.len() + learners.len();
    if can_spare_voter(voters.len()) || !can_spare_voter(node_count) {
        return None;
    }

    let mut commands = Vec::new();
    for learner in learners {
        if can_spare_voter(voters.len() + commands.len()) {
            break;
        }
        commands.push(format!("\"moim node promote {}\"", learner.name));
    }
    Some(format!(
        "the cluster has {node_count} nodes but only {}, so stopping a voter blocks all writes: run {}",
        pluralize(voters.len() as u64, "voter"),
        commands.join(" and ")
    ))
}

/// Polls until the gate decides or `timeout` passes. Returns the gate's objections, or `None` if it has none.
/// `judge` receives the latest status and the time waited so far.
pub async fn wait_for_gate(
    poller: &mut ClusterPoller,
    timeout: Duration,
    mut judge: impl FnMut(&ClusterStatus, Duration) -> Decision,
) -> Result<Option<String>, CliError> {
    let started = Instant::now();
    loop {
        match judge(poller.latest(), started.elapsed()) {
            Decision::Continue => return Ok(None),
            Decision::Wait(_) if started.elapsed() < timeout => sleep(STATUS_POLL_INTERVAL).await,
            Decision::Wait(why) | Decision::Stop { why, .. } => return Ok(Some(why)),
        }
        poller.poll().await?;
    }
}

/// Treats all client moves since `before` as one step, whose duration is the youngest process's uptime.
fn moves_since(before: &ClusterStatus, now: &ClusterStatus) -> StepMoves {
    let moves = now.deploy.as_ref().map(|now| ClientMoves::between(before.deploy.as_ref(), now)).unwrap_or_default();
    let elapsed = Duration::from_secs(now.nodes.iter().filter_map(|node| node.uptime).min().unwrap_or_default());
    StepMoves { moved: moves.moved, returned: moves.recovered, returned_earlier: 0, elapsed }
}

/// The gate for `moim upgrade`, which replaces a single node.
pub struct UpgradeGate {
    gate: Gate,
    before: ClusterStatus,
    node_id: String,
}

impl UpgradeGate {
    pub fn new(before: &ClusterStatus, node_id: &str, allows_refusals: bool) -> Self {
        let gate = Gate::for_one_node(before.into(), node_id, allows_refusals);
        Self { gate, before: before.clone(), node_id: node_id.to_owned() }
    }

    /// Returns any objections to upgrading the node now.
    pub async fn check_before(&mut self, poller: &mut ClusterPoller) -> Result<Option<String>, CliError> {
        let step = Step { node: Some(&self.node_id), ..Step::of_cluster(Phase::BeforeUpgrade) };
        wait_for_gate(poller, GATE_TIMEOUT, |now, waited| self.gate.judge(&now.into(), step, waited)).await
    }

    /// Waits for the `closed` clients to return, and then returns any objections to the upgraded node.
    pub async fn check_after(mut self, poller: &mut ClusterPoller, closed: u64) -> Result<Option<String>, CliError> {
        if let Some(node) = poller.latest().node_by_id(&self.node_id) {
            self.gate.record_restart(&node.into());
        }
        let judge = |now: &ClusterStatus, waited| {
            let awaits_verdict = self.may_refuse_new_clients(now) && waited < FIRST_VERDICT_DELAY;
            let awaits_clients = moves_since(&self.before, now).returned < closed && waited < RETURN_TIMEOUT;
            match self.gate.judge(&now.into(), Step::of_cluster(Phase::End), waited) {
                // The empty reason is never shown, because both waits end before `GATE_TIMEOUT`.
                Decision::Continue if awaits_verdict || awaits_clients => Decision::Wait(String::new()),
                decision => decision,
            }
        };
        wait_for_gate(poller, GATE_TIMEOUT, judge).await
    }

    fn may_refuse_new_clients(&self, now: &ClusterStatus) -> bool {
        let old = self.before.node_by_id(&self.node_id).and_then(|node| node.service.as_ref());
        let new = now.node_by_id(&self.node_id).and_then(|node| node.service.as_ref());
        old.zip(new).is_some_and(|(old, new)| !old.can_admit() || old.rules != new.rules)
    }
}
