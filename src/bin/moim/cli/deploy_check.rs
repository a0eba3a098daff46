//! Asks the gate about a deploy that this command does not carry out node by node: `moim status --check-all`, and one upgrade.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use moim_raft::user_file;
use tokio::time::sleep;

use super::{
    CliError,
    admin_client::{ClusterPoller, ClusterStatus, NodeStatus, STATUS_POLL_INTERVAL},
    gate::{Gate, Phase, Step, StepMoves, Verdict},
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
    let (mut gate, began) = (Gate::new(before.clone(), allows_refusals), Instant::now());
    loop {
        let now = poller.latest();
        gate.assume_planned_restarts(now);
        let moves = before.as_ref().map(|before| moves_since(before, now)).unwrap_or_default();
        match gate.judge(now, Step { moves, ..Step::of_cluster(Phase::End) }, began.elapsed()) {
            Verdict::Continue => return Ok(()),
            Verdict::Stop { why, .. } => {
                let lacks = if now.nodes.iter().all(|node| node.ready == Some(true)) { "well" } else { "ready" };
                return Err(CliError::failed(format!("not every node is {lacks} ({why})")));
            }
            Verdict::Wait(_) => sleep(STATUS_POLL_INTERVAL).await,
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
pub async fn new_problems_of_node(poller: &mut ClusterPoller, before: &ClusterStatus, id: &str) -> Option<String> {
    let alone = |cluster: &ClusterStatus| {
        let nodes = cluster.node_by_id(id).map(|node| NodeStatus { leader: true, ..node.clone() });
        ClusterStatus { nodes: nodes.into_iter().collect(), ..ClusterStatus::default() }
    };
    let (mut gate, began) = (Gate::new(Some(alone(before)), true), Instant::now());
    gate.record_restart(poller.latest().node_by_id(id)?);
    loop {
        match gate.judge(&alone(poller.latest()), Step::of_cluster(Phase::End), began.elapsed()) {
            Verdict::Continue => return None,
            Verdict::Stop { why, .. } => return Some(why),
            Verdict::Wait(_) => sleep(STATUS_POLL_INTERVAL).await,
        }
        poller.poll().await.ok()?;
    }
}
