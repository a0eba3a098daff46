//! Health: decides whether this node may get clients, and names the reason if not.
//!
//! Invariants:
//! - A node that cannot keep its guarantees (not in a cluster, without a quorum, behind, draining) is not ready, and
//!   gives the reason.
//! - A node that is not ready admits no new clients, because it could not serve them. A drain is the exception:
//!   balancers send clients until they notice it, and the node can still serve them.
//! - A node that cannot serve for a lasting reason also releases its clients, unless the other nodes are no better.
//! - A node that admits nobody [withdraws](super::service): it is not ready for balancers, but keeps its clients and its vote.
//! - A rolling replacement of machines reads "ready" as "the next one may be stopped". So a new node without a vote is
//!   not ready while the loss of one more voter would cost the quorum. This check ends once the node has been ready.
//! - A node that was cut off is not ready before it has everything that was committed meanwhile. The others may have
//!   declared it down, and then it has to start again.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use moim_raft::{
    NodeId, Store, StoreStatus,
    cluster::{
        clock::CLOCK_SKEW_MAX_MS,
        divergence::DIVERGENCE_ADVICE,
        limits::{CAUGHT_UP_LAG_MAX, READY_WITHOUT_LEADER_TIMEOUT},
        majority,
        progress::{Progress, ServiceLevel, StallCause},
    },
    raft::Peer,
};
use parking_lot::Mutex;

use crate::limits::capacity::ConnectionCapacity;

/// Interval at which [`NodeHealth::watch_leader_silence`] checks whether the leader is silent.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reason why a node is not ready: a word for balancers, a sentence for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotReadyReason {
    pub word: &'static str,
    pub why: String,
}

/// The node's view of itself. Cheap to clone.
#[derive(Clone)]
pub struct NodeHealth(Arc<NodeHealthInner>);

struct NodeHealthInner {
    store: Store,
    capacity: ConnectionCapacity,
    /// The setting `node.isolation`.
    isolation: Duration,
    started_at: Instant,
    /// Time at which the current drain began.
    draining: Mutex<Option<Instant>>,
    /// True once the current drain rejects new clients.
    rejects_clients: AtomicBool,
    stopping: AtomicBool,
    /// True once the namespaces are registered and the player runs.
    serving: AtomicBool,
    /// True after a silence of the leader, until this node has everything that was committed meanwhile.
    catching_up: AtomicBool,
    /// True once this node was ready.
    was_ready: AtomicBool,
    /// Reason why the node has withdrawn.
    withdrawal: Mutex<Option<String>>,
}

impl NodeHealth {
    pub fn new(store: Store, capacity: ConnectionCapacity, isolation: Duration) -> Self {
        let no = || AtomicBool::new(false);
        let draining = Mutex::default();
        let (closed, stopping, serving, catching_up, was_ready) = (no(), no(), no(), no(), no());
        Self(Arc::new(NodeHealthInner {
            store,
            capacity,
            isolation,
            started_at: Instant::now(),
            draining,
            rejects_clients: closed,
            stopping,
            serving,
            catching_up,
            was_ready,
            withdrawal: Mutex::default(),
        }))
    }

    /// Begins or ends a drain. Idempotent: beginning it twice keeps the first start time.
    pub fn set_draining(&self, draining: bool) {
        let mut since = self.0.draining.lock();
        *since = draining.then(|| since.unwrap_or_else(Instant::now));
        self.0.rejects_clients.fetch_and(draining, Ordering::Relaxed);
    }

    /// Rejects new clients from now on, until the drain ends.
    pub fn stop_admitting(&self) {
        self.0.rejects_clients.store(true, Ordering::Relaxed);
    }

    pub fn is_draining(&self) -> bool {
        self.draining_since().is_some()
    }

    /// Time at which the current drain began.
    pub fn draining_since(&self) -> Option<Instant> {
        *self.0.draining.lock()
    }

    pub fn set_stopping(&self) {
        self.0.stopping.store(true, Ordering::Relaxed);
    }

    pub fn set_serving(&self) {
        self.0.serving.store(true, Ordering::Relaxed);
    }

    /// True if this process has ever been ready for clients.
    pub fn was_ever_ready(&self) -> bool {
        self.0.serving.load(Ordering::Relaxed)
    }

    pub fn set_withdrawal(&self, why: Option<String>) {
        *self.0.withdrawal.lock() = why;
    }

    /// Reason why this node leaves new clients to the others, if it admits nobody.
    pub fn withdrawal(&self) -> Option<NotReadyReason> {
        self.0.withdrawal.lock().clone().map(|why| NotReadyReason { word: "cannot_admit", why })
    }

    /// All reasons why balancers should send no clients, the most important one first. A full node and a withdrawn one are
    /// healthy, but cannot take them.
    pub fn balancer_unready_reasons(&self) -> Vec<NotReadyReason> {
        let full = self.0.capacity.full_reason().map(|why| NotReadyReason { word: "full", why });
        self.not_ready_reasons().into_iter().chain(self.withdrawal()).chain(full).collect()
    }

    /// All reasons why the node is not ready, the most important one first.
    pub fn not_ready_reasons(&self) -> Vec<NotReadyReason> {
        let mut found = Vec::new();
        let mut add = |word, why: String| found.push(NotReadyReason { word, why });
        if self.0.stopping.load(Ordering::Relaxed) {
            add("stopping", "this node is stopping".to_owned());
        }
        if self.is_draining() {
            add("draining", "this node is being taken out of service".to_owned());
        }
        let (status, progress) = (self.0.store.status(), self.0.store.progress());
        let has_withdrawn = progress.service != ServiceLevel::Serve || progress.cut_off_for >= self.0.isolation;
        // A stalled disk is the cause of the reasons that follow. For a link, `isolated` and `stuck` say more.
        let is_disk = progress.stall.as_ref().is_some_and(|stall| stall.cause == StallCause::Disk);
        let stalled = || progress.stall.as_ref().map_or(RECOVERING_TEXT.to_owned(), ToString::to_string);
        if has_withdrawn && is_disk {
            add("stalled", stalled());
        }
        if !status.waiting.is_empty() {
            add("forming", status.waiting.clone());
        } else if !status.started || !self.was_ever_ready() {
            add("starting", not_ready_starting_text(status.entering));
        }
        if !status.elsewhere.is_empty() {
            add("elsewhere", status.elsewhere.clone());
        }
        match status.silent_for {
            Some(silent) if silent < READY_WITHOUT_LEADER_TIMEOUT && self.0.catching_up.load(Ordering::Relaxed) => {
                add("behind", "this node was cut off, and does not know yet what was committed meanwhile".to_owned());
            }
            Some(silent) if silent < READY_WITHOUT_LEADER_TIMEOUT => {
                if let Some(time) = status.stuck_for.filter(|_| !(progress.is_cluster_slow || has_withdrawn && is_disk))
                {
                    add("stuck", not_ready_log_stuck_text(time));
                }
            }
            silent => add("isolated", not_ready_isolated_text(silent, status.refused)),
        }
        if has_withdrawn && !is_disk {
            add("stalled", stalled());
        }
        if let Some(off) = status.clock_off_ms.filter(|off| off.abs() > CLOCK_SKEW_MAX_MS) {
            add("clock", not_ready_clock_skew_text(off));
        }
        if let Some(found) = status.diverged.filter(|found| found.wrong.contains(&status.node)) {
            add("diverged", not_ready_diverged_text(found.index));
        }
        if let Some(why) = status.disk_full {
            add("disk", why);
        }
        let lag = status.committed.saturating_sub(status.applied);
        if lag > CAUGHT_UP_LAG_MAX {
            add("behind", format!("{lag} committed entries are not applied yet"));
        }
        if !self.0.was_ready.load(Ordering::Relaxed) {
            let live =
                self.0.store.read(|state| state.nodes().iter().filter(|node| node.live).map(|node| node.id).collect());
            match not_ready_without_vote(status.node, &status.voters, &status.peers, &live) {
                Some(why) => found.push(NotReadyReason { word: READYZ_NO_VOTE_WORD, why }),
                None => self.0.was_ready.store(found.is_empty(), Ordering::Relaxed),
            }
        }
        found
    }

    /// Reason why this node must disconnect its clients, if there is one. It is not ready then either.
    pub fn release_reason(&self) -> Option<&'static str> {
        if self.0.store.has_yielded_address() {
            return Some("another cluster has a member at this node's address");
        }
        let (status, progress) = (self.0.store.status(), self.0.store.progress());
        // A node that has had no contact yet is isolated since its start.
        let silent = status.silent_for.unwrap_or_else(|| self.0.started_at.elapsed());
        let has_diverged = status.diverged.is_some_and(|found| found.wrong.contains(&status.node));
        release_reason(has_diverged, &progress, silent, status.stuck_for, self.0.isolation)
    }

    /// Runs forever. Declares the node not ready after a silence of the leader, until the node has caught up.
    pub async fn watch_leader_silence(&self) {
        let catching_up = &self.0.catching_up;
        loop {
            // Nothing can change before the last contact is as old as the timeout.
            let silent = self.time_since_leader_contact().filter(|_| !catching_up.load(Ordering::Relaxed));
            let left = silent.and_then(|silent| READY_WITHOUT_LEADER_TIMEOUT.checked_sub(silent));
            tokio::time::sleep(left.unwrap_or(LEADER_POLL_INTERVAL)).await;
            if self.time_since_leader_contact().is_none_or(|silent| silent >= READY_WITHOUT_LEADER_TIMEOUT) {
                catching_up.store(self.was_ever_ready(), Ordering::Relaxed);
            } else if catching_up.load(Ordering::Relaxed)
                && self.0.store.linearizable().await.is_ok()
                && self.is_live_in_cluster()
            {
                catching_up.store(false, Ordering::Relaxed);
            }
        }
    }

    /// True if the cluster counts this incarnation of the node as live.
    fn is_live_in_cluster(&self) -> bool {
        let store = &self.0.store;
        let known = store.read(|state| state.node(store.node()));
        known.is_some_and(|node| node.live && node.incarnation == store.incarnation())
    }

    /// Readiness as reported to balancers: `Ok`, or the word for the first reason against it.
    pub fn check_ready(&self) -> Result<(), &'static str> {
        self.balancer_unready_reasons().first().map_or(Ok(()), |reason| Err(reason.word))
    }

    /// Checks whether a new client may connect.
    pub fn check_admission(&self) -> Result<(), &'static str> {
        let is_open = !self.0.rejects_clients.load(Ordering::Relaxed);
        let reasons = self.not_ready_reasons();
        let counts =
            |reason: &&NotReadyReason| reason.word != READYZ_NO_VOTE_WORD && !(is_open && reason.word == "draining");
        reasons.iter().find(counts).map_or(Ok(()), |reason| Err(reason.word))
    }

    /// Time since the last contact with a leader that has a quorum; `None` if there was none since the start.
    pub fn time_since_leader_contact(&self) -> Option<Duration> {
        self.0.store.status().silent_for
    }
}

fn release_reason(
    has_diverged: bool,
    progress: &Progress,
    silent: Duration,
    stuck: Option<Duration>,
    isolation: Duration,
) -> Option<&'static str> {
    let stuck = stuck.filter(|_| !progress.is_cluster_slow).unwrap_or_default();
    if has_diverged {
        Some("this node's state differs from that of the majority")
    } else if progress.service == ServiceLevel::Release {
        Some("this node has stalled, and the others have not")
    } else if silent.max(stuck) >= isolation {
        Some("this node has had no contact with a leader for node.isolation")
    } else if progress.cut_off_for >= isolation {
        Some("this node's link has been stalled or flapping for node.isolation")
    } else {
        None
    }
}

const RECOVERING_TEXT: &str = "this node had stalled, and is ready again once it has made progress for a while";

/// Word for a new node whose vote the cluster needs.
const READYZ_NO_VOTE_WORD: &str = "no_vote";

/// Reason why a new node without a vote is not ready: another voter has its name and is being replaced, or the cluster
/// would lose its quorum if one more live voter stopped.
fn not_ready_without_vote(
    node: NodeId,
    voters: &BTreeSet<NodeId>,
    peers: &[(NodeId, Peer)],
    live: &BTreeSet<NodeId>,
) -> Option<String> {
    if voters.contains(&node) || voters.is_empty() {
        return None;
    }
    let name = |id: NodeId| peers.iter().find(|(other, _)| *other == id).map(|(_, peer)| &peer.name);
    let replaced = voters.iter().find(|voter| name(node).is_some() && name(**voter) == name(node));
    let up = voters.intersection(live).count();
    let is_last = up < voters.len() && up <= majority(voters.len());
    (replaced.is_some() || is_last).then(|| {
        format!(
            "this new node has no vote yet, and {up} of {} voters run: if one more is stopped now, nobody is served. Wait until \
             this node votes, or have it replace the lost one (moim node replace)",
            voters.len()
        )
    })
}

/// The leader, if this node had contact with it recently. A node that was cut off still remembers the previous one.
pub fn recently_seen_leader(status: &StoreStatus) -> Option<NodeId> {
    status.leader.filter(|_| status.silent_for.is_some_and(|silent| silent < READY_WITHOUT_LEADER_TIMEOUT))
}

fn not_ready_starting_text(why: String) -> String {
    match why.is_empty() {
        true => "this node has not started in its cluster yet".to_owned(),
        false => format!("this node has not started in its cluster yet: {why}"),
    }
}

fn not_ready_isolated_text(silent: Option<Duration>, refused: Option<String>) -> String {
    let heard = match silent {
        Some(silent) => format!("no leader with a quorum was heard for {} ms", silent.as_millis()),
        None => "no leader with a quorum was heard yet".to_owned(),
    };
    match refused {
        Some(why) => format!("{heard}; {why}"),
        None => heard,
    }
}

fn not_ready_log_stuck_text(time: Duration) -> String {
    format!(
        "a leader is heard, but nothing that this node proposes has got into the log for {} ms: see that it can connect to the \
         peer addresses of the other nodes, and not only they to its own",
        time.as_millis()
    )
}

fn not_ready_diverged_text(index: u64) -> String {
    format!("this node's state differs from that of the majority (compared at index {index}): {DIVERGENCE_ADVICE}")
}

fn not_ready_clock_skew_text(off_ms: i64) -> String {
    let (seconds, side) = (off_ms.unsigned_abs() / 1000, if off_ms > 0 { "ahead of" } else { "behind" });
    format!(
        "this node's wall clock is {seconds} s {side} the median of the voters, {} s are allowed: set it, and see that it is \
         kept (chrony, ntpd); then the node is ready again by itself",
        CLOCK_SKEW_MAX_MS / 1000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diverged_or_stuck_node_releases_its_clients_unless_all_nodes_are_stuck() {
        let isolation = Duration::from_secs(10);
        let releases = |has_diverged, stuck, is_cluster_slow| {
            let mut progress = Progress::default();
            progress.is_cluster_slow = is_cluster_slow;
            release_reason(has_diverged, &progress, Duration::ZERO, stuck, isolation).is_some()
        };
        assert!(releases(true, None, true) && releases(false, Some(isolation), false));
        assert!(!releases(false, None, false) && !releases(false, Some(isolation), true));
    }

    #[test]
    fn a_new_node_is_ready_when_the_next_voter_may_be_stopped() {
        let peer = |id: NodeId, name: &str| (id, Peer { name: name.to_owned(), addr: String::new() });
        let peers = [peer(1, "a"), peer(2, "b"), peer(3, "c"), peer(4, "c"), peer(5, "d")];
        let needed = |node, voters: &[NodeId], live: &[NodeId]| {
            not_ready_without_vote(node, &voters.iter().copied().collect(), &peers, &live.iter().copied().collect())
                .is_some()
        };
        assert!(needed(4, &[1, 2, 3], &[1, 2, 3, 4]), "it replaces c, which may not be missed yet");
        assert!(needed(5, &[1, 2, 3], &[1, 2, 5]), "two of three voters run");
        assert!(!needed(5, &[1, 2, 3], &[1, 2, 3, 5]), "a learner beside a whole cluster");
        assert!(!needed(4, &[1, 2, 4], &[1, 2, 4]), "it votes");
        assert!(!needed(5, &[1], &[1, 5]) && !needed(5, &[], &[]));
    }
}
