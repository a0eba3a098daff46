//! Asks the gate outside of the steps of a deploy: at its beginning, in `moim status --check-all`, and after one upgrade.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use moim_raft::user_file;
use tokio::time::sleep;

use super::{
    CliError,
    admin_client::{ClusterPoller, ClusterStatus, STATUS_POLL_INTERVAL},
    gate::{GATE_TIMEOUT, Gate, Phase, Step, StepMoves, Verdict},
    rolling_restart::ClientMoves,
};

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
        return Err(CliError::Usage("--since has the status of another cluster".to_owned()));
    }
    poller.prefer_newer_version().await;
    let mut gate = Gate::new(before.clone(), allows_refusals);
    let judge = |now: &ClusterStatus, at| {
        gate.assume_planned_restarts(now);
        let moves = before.as_ref().map(|before| moves_since(before, now)).unwrap_or_default();
        gate.judge(now, Step { moves, ..Step::of_cluster(Phase::End) }, at)
    };
    let Some(why) = wait_for_gate(&mut poller, GATE_TIMEOUT, judge).await? else { return Ok(()) };
    let lacks = if poller.latest().nodes.iter().all(|node| node.ready == Some(true)) { "well" } else { "ready" };
    Err(CliError::failed(format!("not every node is {lacks} ({why})")))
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
