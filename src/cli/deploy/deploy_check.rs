//! Asks the gate outside of the steps of a deploy: at its beginning, in `moim status --check-all`, and after one upgrade.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use moim_raft::user_file;
use tokio::time::sleep;

use super::{
    gate::{GATE_TIMEOUT, Gate, Phase, Step, StepMoves, Verdict},
    rolling_restart::{ClientMoves, can_spare_voter},
};
use crate::{
    cli::{
        CliError,
        admin_client::{ClusterPoller, ClusterStatus, STATUS_POLL_INTERVAL},
        pluralize,
    },
    observe::service::problem_kind,
};

/// Time in which all nodes have probed one that has started.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads a status that `moim status --json` has written.
pub fn read_saved_status(file: &Path) -> Result<ClusterStatus, CliError> {
    let parse = |text: String| {
        let status = serde_json::from_str::<ClusterStatus>(&text).ok().filter(|status| !status.nodes.is_empty());
        status.ok_or_else(|| "it is not the output of \"moim status --json\"".to_owned())
    };
    let status = user_file::read(file).and_then(|content| user_file::text(&content)).and_then(parse);
    status.map_err(|why| CliError::Usage(format!("--since {}: {why}", file.display())))
}

/// Fails unless the next node may be restarted. `before` is the cluster at the beginning of the deploy, if that is known.
pub async fn check_all_nodes(
    mut poller: ClusterPoller,
    before: Option<ClusterStatus>,
    allows_refusals: bool,
) -> Result<(), CliError> {
    if before.as_ref().is_some_and(|before| before.cluster != poller.latest().cluster) {
        return Err(CliError::Usage("--since contains the status of another cluster".to_owned()));
    }
    poller.prefer_newer_version().await;
    wait_for_links(&mut poller).await?;
    let mut gate = Gate::new(before.clone(), allows_refusals);
    let judge = |now: &ClusterStatus, at| {
        gate.assume_planned_restarts(now);
        let moves = before.as_ref().map(|before| moves_since(before, now)).unwrap_or_default();
        gate.judge(now, Step { moves, ..Step::of_cluster(Phase::End) }, at)
    };
    let Some(why) = wait_for_gate(&mut poller, GATE_TIMEOUT, judge).await? else {
        return missing_votes(poller.latest()).map_or(Ok(()), |why| Err(CliError::failed(why)));
    };
    let lacks = if poller.latest().nodes.iter().all(|node| node.ready == Some(true)) { "well" } else { "ready" };
    Err(CliError::failed(format!("not every node is {lacks} ({why})")))
}

/// Waits briefly while a link is broken. A node that has just started is ready before every other node has probed it.
async fn wait_for_links(poller: &mut ClusterPoller) -> Result<(), CliError> {
    let judge = |now: &ClusterStatus, _| {
        let mut problems = now.nodes.iter().flat_map(|node| &node.service).flat_map(|service| &service.problems);
        problems.find(|it| it.kind == problem_kind::LINK).map_or(Verdict::Continue, |it| Verdict::Wait(it.why.clone()))
    };
    wait_for_gate(poller, LINK_TIMEOUT, judge).await.map(drop)
}

/// Describes a cluster that has enough nodes to spare one, but too few voters.
pub fn missing_votes(cluster: &ClusterStatus) -> Option<String> {
    let (voters, learners): (Vec<_>, Vec<_>) = cluster.nodes.iter().partition(|node| node.is_voter());
    if can_spare_voter(voters.len()) || !can_spare_voter(cluster.nodes.len()) {
        return None;
    }
    let needed = learners.iter().zip(voters.len()..).take_while(|(_, voters)| !can_spare_voter(*voters));
    let commands: Vec<_> = needed.map(|(node, _)| format!("\"moim node promote {}\"", node.name)).collect();
    Some(format!(
        "the cluster has {} nodes but only {}, so stopping a voter blocks all writes: run {}",
        cluster.nodes.len(),
        pluralize(voters.len() as u64, "voter"),
        commands.join(" and ")
    ))
}

/// Polls the cluster until the gate decides, or until the timeout. Returns its objections, or `None` if it has none.
///
/// # Errors
/// If a poll fails.
pub async fn wait_for_gate(
    poller: &mut ClusterPoller,
    timeout: Duration,
    mut judge: impl FnMut(&ClusterStatus, Duration) -> Verdict,
) -> Result<Option<String>, CliError> {
    let began = Instant::now();
    loop {
        match judge(poller.latest(), began.elapsed()) {
            Verdict::Continue => return Ok(None),
            Verdict::Wait(_) if began.elapsed() < timeout => sleep(STATUS_POLL_INTERVAL).await,
            Verdict::Wait(why) | Verdict::Stop { why, .. } => return Ok(Some(why)),
        }
        poller.poll().await?;
    }
}

/// All moves since `before` count as one step, which lasts as long as the youngest process.
fn moves_since(before: &ClusterStatus, now: &ClusterStatus) -> StepMoves {
    let moves = now.deploy.as_ref().map(|now| ClientMoves::between(before.deploy.as_ref(), now)).unwrap_or_default();
    let elapsed = Duration::from_secs(now.nodes.iter().filter_map(|node| node.uptime).min().unwrap_or_default());
    StepMoves { moved: moves.moved, returned: moves.recovered, returned_earlier: 0, elapsed }
}

/// Returns the new problems of the node with this id, which has been upgraded since `before`. The other nodes are left out,
/// because one upgrade is allowed beside a node that is down.
pub async fn new_problems_of_node(
    poller: &mut ClusterPoller,
    before: ClusterStatus,
    id: &str,
) -> Result<Option<String>, CliError> {
    let mut gate = Gate::for_one_node(before, id);
    if let Some(node) = poller.latest().node_by_id(id) {
        gate.record_restart(node);
    }
    wait_for_gate(poller, GATE_TIMEOUT, |now, at| gate.judge(now, Step::of_cluster(Phase::End), at)).await
}
