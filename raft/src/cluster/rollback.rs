//! Detects a node that went back in time, for example because its volume was restored from a snapshot.
//!
//! Raft assumes that a disk keeps what it has synced. A node that has forgotten its votes and acks can form a majority
//! that lacks committed entries. Nothing on the restored disk shows that, so the evidence comes from the other nodes:
//!
//! | evidence | consequence |
//! | --- | --- |
//! | another node remembers that this one had synced more than it holds | this node stops, and refuses later starts |
//! | another node has committed an entry that a candidate lacks | this node does not support the candidate |
//! | a leader's log contradicts an entry that this node has committed | this node stops, and keeps its data |
//! | a majority has skipped this node's position (see below) | this node stops, and keeps its data |
//! | fewer have skipped it, but no majority shares its history | a starting node waits for more voters, then stops |
//!
//! A starting node takes no part in Raft until it has [probed](super::probes) the voters. If all of them went back,
//! nobody has evidence. Every [cold start](Start::Cold) therefore *skips* a range of positions, which covers all that a
//! lost history could have used. A node that turns up later with its position in that range holds the lost history.

use std::{
    cmp::Ordering,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, timeout},
};

use super::{
    limits::{COLD_START_PROBE_TIMEOUT, START_PROBE_TIMEOUT},
    majority,
    probes::{ProbedNode, ProbedNodes},
    raft_handle::RaftHandle,
};
use crate::{
    disk,
    disk::ROLLBACK_FILE_PREFIX,
    error::{Error, Result},
    machine::Replica,
    net::{DurablePoint, LocalNode, ProgressReport},
    raft::{LogId, NodeId},
};

/// Whether the cluster was running when this process started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// The node is new, or another voter is running already.
    Warm,
    /// All voters that respond are starting too, so all of them may have gone back.
    Cold,
}

/// The status of this node's history, judged by the voters' skipped ranges. The text is the error for the operator.
enum HistoryStatus {
    /// No voter has skipped this node's position, or a majority has not. In that case the others must stop.
    Shared,
    /// A voter has skipped the position, and too few have responded for a majority on either side.
    Disputed(String),
    /// A majority has skipped the position.
    Lost(String),
}

pub(crate) struct RollbackCheck {
    local: Arc<LocalNode>,
    consensus: RaftHandle,
    replica: Arc<Replica>,
    /// `Some` while this node may take part in Raft: after the check has passed, and unless it fails later.
    passed: watch::Sender<Option<Start>>,
    /// The *verdict*: the error for the operator, once this node is known to have gone back.
    went_back: OnceLock<String>,
}

impl RollbackCheck {
    pub fn new(local: Arc<LocalNode>, consensus: RaftHandle, replica: Arc<Replica>) -> Self {
        let has_no_voters_to_probe = consensus.log.last_index().is_none();
        let passed = watch::Sender::new(has_no_voters_to_probe.then_some(Start::Warm));
        Self { local, consensus, replica, passed, went_back: OnceLock::new() }
    }

    /// Lets this node take part in Raft once the probes allow it, and returns only if the node must stop. The check
    /// continues after startup, because a voter may respond late, and a machine may be restored along with its memory.
    pub async fn run(self: Arc<Self>) {
        self.consensus.wait_until_members_are_known().await;
        let began = Instant::now();
        let mut changes = self.consensus.probes.subscribe();
        loop {
            let probed = changes.borrow_and_update().clone();
            for (id, report) in probed.iter().filter_map(|(id, node)| Some((*id, node.report()?))) {
                self.record_if_went_back(id, report.requester_durable);
            }
            if let Some(why) = self.went_back.get() {
                // Leave Raft at once, but stop only when the verdict is on disk.
                self.passed.send_replace(None);
                self.store_verdict(why).await;
                return self.stop_node(why);
            }
            let is_stopping = self.local.superseded().borrow().is_some();
            let is_starting = self.passed.borrow().is_none() && !is_stopping;
            match self.compare_history(&probed) {
                HistoryStatus::Lost(why) => return self.stop_node(&why),
                HistoryStatus::Disputed(why) if is_starting && began.elapsed() >= COLD_START_PROBE_TIMEOUT => {
                    return self.stop_node(&why);
                }
                HistoryStatus::Shared if is_starting => {
                    let others = self.consensus.voters().into_iter().filter(|(id, _)| *id != self.local.node());
                    let other_voters: Vec<_> = others.map(|(id, _)| probed.get(&id)).collect();
                    self.passed.send_replace(decide_start(&other_voters, began.elapsed()));
                }
                HistoryStatus::Shared | HistoryStatus::Disputed(_) => {}
            }
            _ = timeout(START_PROBE_TIMEOUT, changes.changed()).await;
        }
    }

    /// Waits until this node may take part in Raft. Never returns if it went back.
    pub async fn wait_until_passed(&self) -> Start {
        let mut passed = self.passed.subscribe();
        let start = *passed.wait_for(Option::is_some).await.expect("the sender lives in `self`");
        start.expect("the wait ends only with a value")
    }

    /// True if this node has passed the check, and the candidate has every entry that other nodes have recently
    /// reported as committed. A candidate that lacks one can win only with the votes of nodes that went back.
    pub fn may_lead(&self, candidate_last_entry: Option<LogId>) -> bool {
        let responded_recently =
            |node: &ProbedNode| node.failing_since.is_none_or(|at| at.elapsed() < COLD_START_PROBE_TIMEOUT);
        let recent_nodes = self.consensus.probes.all().into_values().filter(responded_recently);
        let highest_committed = recent_nodes.filter_map(|node| node.last_report?.committed).map(LogId::from).max();
        self.passed.borrow().is_some() && candidate_last_entry >= highest_committed
    }

    /// Checks entries of a leader's log against this node's commit point. openraft assumes that they agree, and would
    /// apply the leader's history on top of this node's.
    ///
    /// # Errors
    /// `Refused` if they disagree, in which case the node stops.
    pub fn check_leader_log(
        &self,
        leader: NodeId,
        mut entries: impl Iterator<Item = LogId>,
        committed: LogId,
    ) -> Result<()> {
        if !entries.any(|entry| contradicts(entry, committed)) {
            return Ok(());
        }
        let why = self.describe_other_history(leader, committed.index);
        self.stop_node(&why);
        Err(Error::refused(why))
    }

    /// Sets `went_back` if this node holds less than `other` knows it to have synced. `known` comes from a response to
    /// a probe, or from `other`'s own probe, since a restored node may not know `other` and so never probe it.
    pub fn record_if_went_back(&self, other: NodeId, known: DurablePoint) {
        let index = self.consensus.log.last_index().unwrap_or(0).max(*self.replica.applied().borrow());
        let held = DurablePoint { term: self.consensus.vote().leader_id().term, index };
        let lost = if known.index > held.index {
            format!("entry {}, but its log ends at {}", known.index, held.index)
        } else if known.term > held.term {
            format!("term {}, but its disk has term {}", known.term, held.term)
        } else {
            return;
        };
        _ = self.went_back.set(format!(
            "this node's log went back in time, for example to a snapshot of its disk: {} knows that it had \
             acknowledged {lost}. Its vote could lose acknowledged messages. Move the data directory {} aside, start \
             with an empty one, and run \"moim node replace {}\" when it has caught up. If most nodes went back, run \
             \"moim node recover\" on one that did not",
            self.consensus.name_of(other),
            self.local.dir().display(),
            self.local.peer.name
        ));
    }

    /// Raft cannot tell two histories apart if their terms are the same, and would apply one on top of the other.
    fn compare_history(&self, probed: &ProbedNodes) -> HistoryStatus {
        let (position, index) = self.replica.read_at(|state, index| (state.position(), index));
        let has_skipped = |report: &ProgressReport| report.skipped.iter().any(|range| range.contains(&position));
        let voters = self.consensus.voters();
        let report_of = |id: &NodeId| probed.get(id).and_then(ProbedNode::report);
        let responds = |id: &NodeId| *id == self.local.node() || probed.get(id).is_some_and(ProbedNode::responds);
        let (skipped_by, shared_by): (Vec<NodeId>, Vec<NodeId>) =
            voters.iter().map(|(id, _)| *id).filter(responds).partition(|id| report_of(id).is_some_and(has_skipped));
        let needed = majority(voters.len());
        match skipped_by.last() {
            Some(witness) if skipped_by.len() >= needed => {
                HistoryStatus::Lost(self.describe_other_history(*witness, index))
            }
            Some(witness) if shared_by.len() < needed => {
                HistoryStatus::Disputed(self.describe_other_history(*witness, index))
            }
            _ => HistoryStatus::Shared,
        }
    }

    fn describe_other_history(&self, other: NodeId, index: u64) -> String {
        format!(
            "{} lacks entry {}, which this node has committed: some nodes went back in time, for example to a snapshot \
             of their disks. Keep this node's data directory: it holds acknowledged messages that the others lack. To \
             continue with this data, stop the other nodes and run \"moim node recover\" here. To continue with \
             theirs, move the directory aside, start with an empty one, and run \"moim node replace\" when it has \
             caught up",
            self.consensus.name_of(other),
            index
        )
    }

    /// Writes the verdict to disk, because the node that gave the evidence may be gone by the next start.
    async fn store_verdict(&self, why: &str) {
        let path = verdict_path(self.local.dir(), self.local.node());
        let why = why.to_owned();
        if let Ok(Err(e)) = spawn_blocking(move || disk::write_atomically(&path, why.as_bytes())).await {
            tracing::warn!("the next start will not know that this node was rolled back: {}", e.why());
        }
    }

    fn stop_node(&self, why: &str) {
        self.local.mark_superseded(why);
        self.passed.send_replace(None);
    }
}

/// Refuses to start if an earlier process found that this node went back.
pub(crate) fn check_stored_verdict(dir: &Path, node: NodeId) -> Result<()> {
    let path = verdict_path(dir, node);
    let stored = disk::read_if_exists(&path).map_err(|e| disk::fatal_io_error("read", &path, &e))?;
    let Some(why) = stored.as_deref().map(String::from_utf8_lossy) else { return Ok(()) };
    Err(Error::refused(format!("{why}. If all nodes went back and you accept the loss, delete {}", path.display())))
}

/// The name includes the node's id, because recovering a directory gives it a new one.
fn verdict_path(dir: &Path, node: NodeId) -> PathBuf {
    dir.join(format!("{ROLLBACK_FILE_PREFIX}{node:016x}"))
}

/// Returns `Some` once a starting node has waited long enough for the other voters. A voter is `None` until its first
/// probe ends. A voter whose probes time out may be the only one that did not go back, so a cold start waits longer.
fn decide_start(voters: &[Option<&ProbedNode>], waited: Duration) -> Option<Start> {
    // A version that sends no report counts as started.
    let is_running = |node: &&ProbedNode| node.responds() && node.report().is_none_or(|report| report.has_started);
    let (start, timeout) = if voters.iter().flatten().any(is_running) {
        (Start::Warm, START_PROBE_TIMEOUT)
    } else {
        (Start::Cold, COLD_START_PROBE_TIMEOUT)
    };
    let all_responded_or_refused = voters.iter().all(|node| node.is_some_and(|node| !node.is_silent));
    (waited >= timeout || all_responded_or_refused).then_some(start)
}

/// True if two entries cannot be in the same log, since terms never decrease within a log.
fn contradicts(one: LogId, other: LogId) -> bool {
    match one.leader_id.term.cmp(&other.leader_id.term) {
        Ordering::Less => one.index >= other.index,
        Ordering::Equal => false,
        Ordering::Greater => one.index <= other.index,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::WireLogId;

    #[test]
    fn a_later_term_at_an_earlier_index_contradicts_a_log() {
        let id = |term, index| LogId::from(WireLogId { term, node: 0, index });
        let committed = id(5, 10);
        let contradicting_indexes =
            |term| -> Vec<u64> { (9..=11).filter(|index| contradicts(id(term, *index), committed)).collect() };
        assert_eq!(contradicting_indexes(4), [10, 11], "an earlier term must come before index 10");
        assert!(contradicting_indexes(5).is_empty());
        assert_eq!(contradicting_indexes(6), [9, 10], "a later term must come after index 10");
    }

    #[test]
    fn only_a_cold_start_waits_long_for_a_silent_voter() {
        let responding = |has_started| ProbedNode {
            last_report: Some(ProgressReport { has_started, ..ProgressReport::default() }),
            ..ProbedNode::default()
        };
        let running = responding(true);
        let starting = responding(false);
        let down = ProbedNode { failing_since: Some(Instant::now()), ..running.clone() };
        let silent = ProbedNode { is_silent: true, ..down.clone() };
        // The decision at once, after the short timeout and after the long one. `None` means that the node waits.
        let over_time = |voters: &[Option<&ProbedNode>]| {
            [Duration::ZERO, START_PROBE_TIMEOUT, COLD_START_PROBE_TIMEOUT].map(|waited| decide_start(voters, waited))
        };
        let warm = Some(Start::Warm);
        let cold = Some(Start::Cold);
        assert_eq!(over_time(&[]), [cold; 3]);
        assert_eq!(over_time(&[Some(&running), Some(&down)]), [warm; 3]);
        let not_yet_probed = None;
        assert_eq!(over_time(&[Some(&running), not_yet_probed]), [None, warm, warm]);
        assert_eq!(over_time(&[Some(&starting), Some(&down)]), [cold; 3]);
        assert_eq!(over_time(&[Some(&starting), Some(&silent)]), [None, None, cold]);
    }
}
