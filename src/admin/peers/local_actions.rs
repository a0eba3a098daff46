//! Actions that a node performs on itself for an operator, regardless of which node received the admin request.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use moim_raft::{NodeId, cluster::majority};
use tokio::time::{sleep, timeout};

use super::node_reports::{NodeStatusReport, fetch_node_reports};
use crate::{
    node::{
        Node,
        upgrade::{self, UpgradeRefused},
    },
    peer::{JsonText, PeerResponse},
};

/// How long to wait for a change of the drain token (the cluster-wide lock on draining) to commit. After that the
/// caller gets a response, the work continues, and `/v1/cluster` shows the result.
const DRAIN_TOKEN_COMMIT_TIMEOUT: Duration = Duration::from_millis(1400);
/// How long to wait for a restarted node to release its drain token, which it does soon after becoming ready.
const DRAIN_TOKEN_RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
const DRAIN_TOKEN_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub async fn drain_self(node: &Arc<Node>, force: bool) -> PeerResponse {
    let me = node.store.node();
    let other_voters = node.store.status().voters.into_iter().filter(|id| *id != me);
    let reports = fetch_node_reports(node, other_voters).await;
    await_drain_token_release(node, &reports).await;
    let ready_voters = reports.values().filter(|report| report.ready).count();
    let drain = node.drain.clone();
    run_drain_task(node, async move { drain.start(ready_voters, force).await }).await
}

/// Waits briefly if the drain token belongs to a node that has restarted and is ready again. Such a node no longer
/// needs the token, but releases it only a moment after it reports ready.
async fn await_drain_token_release(node: &Node, reports: &BTreeMap<NodeId, NodeStatusReport>) {
    let is_token_stale = || {
        let Some(token) = node.store.read(|state| state.drain_token()) else { return false };
        reports.get(&token.node).is_some_and(|holder| holder.ready && holder.incarnation > token.incarnation)
    };
    let deadline = Instant::now() + DRAIN_TOKEN_RELEASE_TIMEOUT;
    while is_token_stale() && Instant::now() < deadline {
        sleep(DRAIN_TOKEN_POLL_INTERVAL).await;
    }
}

/// Upgrades this node in place, if enough other voters are ready to cover its short absence.
pub async fn upgrade_self(node: &Arc<Node>) -> PeerResponse {
    let me = node.store.node();
    let status = node.store.status();
    let other_voters = || status.voters.iter().copied().filter(|id| *id != me);
    let reports = fetch_node_reports(node, other_voters()).await;
    await_drain_token_release(node, &reports).await;

    let is_ready = |id: &NodeId| reports.get(id).is_some_and(|report| report.ready);
    // A cluster of one or two voters cannot keep a majority without this node, so there all the others must be ready.
    let needed = majority(status.voters.len()).min(other_voters().count());
    if other_voters().filter(is_ready).count() < needed {
        let is_other_voter = |id: &NodeId| other_voters().any(|voter| voter == *id);
        let unready = status.peers.iter().filter(|(id, _)| is_other_voter(id) && !is_ready(id));
        let names: Vec<&str> = unready.map(|(_, peer)| peer.name.as_str()).collect();
        return PeerResponse::Refused(format!("{} must be ready first", names.join(" and ")));
    }
    match node.upgrade.request().await {
        Ok(()) => PeerResponse::Done,
        Err(UpgradeRefused::Settings(why) | UpgradeRefused::NotNow(why)) => PeerResponse::Refused(why),
        Err(UpgradeRefused::NeedsRestart(why)) => PeerResponse::NeedsRestart(why),
    }
}

/// Runs this node's *preflight*, which checks its next start.
pub async fn plan_own_deploy(node: &Node, in_place: bool) -> PeerResponse {
    match upgrade::plan_deploy(node, in_place).await {
        Ok(plan) => PeerResponse::Plan(JsonText::of(&plan)),
        Err(refused) => PeerResponse::Refused(refused.to_string()),
    }
}

/// Cancels this node's drain. Only if the node is not draining does this override its withdrawal from service, so that
/// an operator who ends a routine drain does not also end a withdrawal.
pub async fn undrain_self(node: &Arc<Node>) -> PeerResponse {
    if !node.health.is_draining() {
        node.override_withdrawal();
    }
    let drain = node.drain.clone();
    run_drain_task(node, async move { drain.undrain().await }).await
}

/// Spawns `work` as a drain task and waits up to [`DRAIN_TOKEN_COMMIT_TIMEOUT`] for it. The task is never cancelled
/// halfway, because a token taken for a drain that never starts would block all other drains.
async fn run_drain_task(
    node: &Node,
    work: impl Future<Output = Result<(), crate::node::drain::DrainRefused>> + Send + 'static,
) -> PeerResponse {
    let Ok(joined) = timeout(DRAIN_TOKEN_COMMIT_TIMEOUT, node.drain.spawn_tracked_task(work)).await else {
        return PeerResponse::Unavailable(
            "the log is not accepting writes; this takes effect as soon as there is a quorum".to_owned(),
        );
    };
    match joined {
        Ok(Some(Ok(()))) => PeerResponse::Done,
        Ok(Some(Err(refused))) => PeerResponse::Refused(refused.0),
        Ok(None) => PeerResponse::Unavailable("this node is stopping".to_owned()),
        Err(_) => PeerResponse::Unavailable("the operation has failed; see the node's log".to_owned()),
    }
}

/// Transfers leadership to the given voter, or else to the most caught-up one. Only the leader can do this.
pub async fn transfer_own_leadership(node: &Node, to: Option<NodeId>) -> PeerResponse {
    let me = node.store.node();
    if node.store.status().leader != Some(me) {
        return PeerResponse::Unavailable("the leader has changed; try again".to_owned());
    }
    if let Some(to) = to {
        if let Some(why) = why_cannot_take_over(node, to) {
            return PeerResponse::Refused(why);
        }
        node.store.transfer_leadership_to(to).await;
    } else {
        node.store.transfer_leadership().await;
    }

    let new_leader = node.store.status().leader;
    if to.is_some() && new_leader != to {
        PeerResponse::Refused("that node did not take over: it may be down or stalled. See moim status".to_owned())
    } else if new_leader == Some(me) {
        PeerResponse::Refused("no other voter could take over".to_owned())
    } else {
        PeerResponse::Done
    }
}

fn why_cannot_take_over(leader: &Node, successor: NodeId) -> Option<String> {
    if successor == leader.store.node() {
        return Some("that node is the leader".to_owned());
    }
    if !leader.store.status().voters.contains(&successor) {
        return Some("that node has no vote, so it cannot lead".to_owned());
    }
    leader.store.check_may_lead(successor).err().map(|error| error.why().to_owned())
}
