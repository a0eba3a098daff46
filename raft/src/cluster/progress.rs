//! Detects a stalled node from the age of its oldest entry that is not yet synced, replicated, committed or applied.
//!
//! Heartbeats do not prove that a node works: they need no disk, and get through a link that drops large packets. Each
//! node therefore samples the ages of its entries, compares them with the other voters' reports, and decides for itself
//! whether it has *stalled*. Its own report also carries the evidence that `rollback` needs.
//!
//! Invariants:
//! - A node gives up leadership and clients only while a majority of the other voters is healthy. If all are equally
//!   slow, moving would only add load.
//! - Sampling waits neither for the disk nor for openraft.

mod decision;
mod entry_ages;
mod large_packet_check;
mod sampler;
mod snapshot_delay;

use std::{ops::Range, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use self::{
    decision::{History, Sample},
    large_packet_check::LargePacketCheck,
    sampler::Sampler,
    snapshot_delay::{SnapshotCatchUp, as_apply_stall, unexplained_stall},
};
use super::{
    leader_client::LeaderClient,
    limits::{DISK_STALL_AGE, PROBE_INTERVAL},
    raft_handle::RaftHandle,
};
pub use crate::net::{SnapshotStage, Stall, StallCause};
use crate::{
    command::Position,
    machine::Replica,
    net::{DurablePoint, OutgoingSnapshots, ProgressReport, SNAPSHOT_PROGRESS_TIMEOUT, SnapshotReceiveProgress},
    propose::Proposals,
    raft::NodeId,
    tick::next_tick,
};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A sample this late means that the process was paused, so the ages would include the pause.
const PROCESS_PAUSE_MIN: Duration = Duration::from_secs(1);
/// An idle log is synced this often, so that the start and end of a disk stall show even without writes.
const IDLE_SYNC_INTERVAL: Duration = Duration::from_secs(2);

/// A report lists at most this many ranges of skipped positions (see `rollback`), so that it fits in a small packet.
const REPORTED_SKIPS_MAX: usize = 16;

/// A node's verdict on its own progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Omits a stall that a snapshot explains.
    pub stall: Option<Stall>,
    /// Set while the node is catching up by snapshot.
    pub snapshot: Option<SnapshotStage>,
    pub service: ServiceLevel,
    /// True if commits are slow on every node, so that clients gain nothing by moving.
    pub is_cluster_slow: bool,
    /// Time since the link to the leader first stalled, including short recoveries; zero while it works.
    pub cut_off_for: Duration,
}

/// How much a node should serve, given its progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceLevel {
    #[default]
    Serve,
    /// The node transfers leadership and turns unready. It keeps its clients while balancers catch on.
    Withdraw,
    /// The node also disconnects its clients, which recover on other nodes.
    Release,
}

pub(crate) struct ProgressMonitor {
    consensus: RaftHandle,
    replica: Arc<Replica>,
    proposals: Arc<Proposals>,
    started: watch::Receiver<bool>,
    incoming_snapshot: Arc<SnapshotReceiveProgress>,
    outgoing_snapshots: Arc<OutgoingSnapshots>,
    large_packets: LargePacketCheck,
    latest: Mutex<Latest>,
}

#[derive(Default)]
struct Latest {
    verdict: Progress,
    report: ProgressReport,
}

impl ProgressMonitor {
    pub fn new(
        consensus: RaftHandle,
        replica: Arc<Replica>,
        proposals: Arc<Proposals>,
        started: watch::Receiver<bool>,
        incoming_snapshot: Arc<SnapshotReceiveProgress>,
        outgoing_snapshots: Arc<OutgoingSnapshots>,
    ) -> Self {
        Self {
            consensus,
            replica,
            proposals,
            started,
            incoming_snapshot,
            outgoing_snapshots,
            large_packets: LargePacketCheck::default(),
            latest: Mutex::default(),
        }
    }

    pub fn verdict(&self) -> Progress {
        self.latest.lock().verdict.clone()
    }

    /// The latest report of this node, or of another node that still responds.
    pub fn report_of(&self, node: NodeId) -> Option<ProgressReport> {
        if node == self.consensus.own_node_id() {
            Some(self.latest.lock().report.clone())
        } else {
            self.consensus.probes.report_of(node)
        }
    }

    /// The response to a probe. It also says what both nodes have synced, so that either can detect a disk rollback.
    pub fn report(&self, requester: NodeId) -> ProgressReport {
        let RaftHandle { log, probes, .. } = &self.consensus;
        self.record_follower_acks();
        // An entry can be applied before it is synced. Reporting 0 is harmless: the requester keeps the highest index.
        let applied = *self.replica.applied().borrow();
        let index = if log.is_stored(applied) { applied } else { 0 };
        let latest = self.latest.lock().report.clone();
        ProgressReport {
            has_started: self.has_started(),
            // Not from the last sample: a starting node relies on its first probe, which may follow a skip at once.
            skipped: self.skipped_ranges(),
            committed: log.committed().as_ref().map(Into::into),
            // Unlike the log's newest vote, the one in the metrics is already synced.
            durable: DurablePoint { term: self.consensus.metrics().vote.leader_id().term, index },
            requester_durable: probes.of(requester).unwrap_or_default().durable,
            ..latest
        }
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>, leader: LeaderClient) {
        tokio::join!(self.run_sampling(), self.large_packets.run(&leader));
    }

    async fn run_sampling(&self) {
        let mut sampler = Sampler::new();
        let mut history = History::default();
        let mut catch_up = SnapshotCatchUp::default();
        let mut logged_stall = None;
        loop {
            let before = Instant::now();
            next_tick(SAMPLE_INTERVAL).await;
            if before.elapsed() >= PROCESS_PAUSE_MIN {
                // Let fresh probes arrive before judging.
                sleep(PROBE_INTERVAL).await;
            }
            let has_started = self.has_started();
            let sample = sampler.sample(self, has_started);
            let (next_history, mut progress) = decision::decide(history, &sample, SAMPLE_INTERVAL);
            history = next_history;
            let reported_stall = self.attribute_to_snapshots(&mut progress, &mut catch_up);
            log_stall_change(&mut logged_stall, &progress, history.has_recovered());

            let report = ProgressReport {
                skipped: self.skipped_ranges(),
                term: sampler.term(),
                ages: sample.ages,
                stall: reported_stall,
                is_degraded: history.is_degraded(),
                has_released_clients: progress.service == ServiceLevel::Release,
                has_started,
                ..ProgressReport::default()
            };
            *self.latest.lock() = Latest { verdict: progress, report };
            self.record_follower_acks();
            self.sync_idle_log(&sample);
        }
    }

    /// Replaces a stall that a snapshot explains by the snapshot's stage. Returns the stall to report to other nodes.
    fn attribute_to_snapshots(&self, progress: &mut Progress, catch_up: &mut SnapshotCatchUp) -> Option<Stall> {
        let now = Instant::now();
        let applied = *self.replica.applied().borrow();
        let transfer = self.incoming_snapshot.stage(applied, now);
        progress.snapshot = catch_up.stage(transfer, applied, progress.stall.is_some(), now);

        let stall = progress.stall.take()?;
        let receivers = self.outgoing_snapshots.receivers(SNAPSHOT_PROGRESS_TIMEOUT);
        let receivers = receivers.into_iter().filter_map(|id| Some(self.consensus.member_by_id(id)?.name));
        progress.stall = unexplained_stall(&stall, progress.snapshot, &Vec::from_iter(receivers));
        Some(progress.stall.clone().unwrap_or_else(|| as_apply_stall(&stall)))
    }

    /// True once this process has started in its cluster. Unlike `started`, it stays true between incarnations.
    fn has_started(&self) -> bool {
        *self.started.borrow() || self.latest.lock().report.has_started
    }

    /// Apply may hold the state's lock while it reads a hung disk. The ranges of the last sample are then reused.
    fn skipped_ranges(&self) -> Vec<Range<Position>> {
        let current = self.replica.try_read(|state| state.last_skipped_ranges(REPORTED_SKIPS_MAX));
        current.unwrap_or_else(|| self.latest.lock().report.skipped.clone())
    }

    /// On a leader, records the followers' acks, which are newer than their last reports.
    fn record_follower_acks(&self) {
        let metrics = self.consensus.metrics();
        for (node, matched) in metrics.replication.unwrap_or_default() {
            let acked_and_committed = matched.min(metrics.local_committed);
            self.consensus.probes.record_ack(node, acked_and_committed.map_or(0, |id| id.index));
        }
    }

    /// Syncs the log if it is idle, to measure the disk. This is urgent if another node's disk has become slow, because
    /// the two may share storage, and this node must not look healthier than it is.
    fn sync_idle_log(&self, sample: &Sample) {
        let is_slow = |sync: Duration| sync >= DISK_STALL_AGE / 4;
        let is_urgent = !is_slow(sample.ages.sync) && sample.others.iter().any(|other| is_slow(other.ages.sync));
        let interval = if is_urgent { PROBE_INTERVAL } else { IDLE_SYNC_INTERVAL };
        if self.consensus.log.sync_timer().is_idle_for(interval) {
            self.consensus.log.request_sync();
        }
    }
}

/// Logs a stall when it begins or its cause changes, and its end once the node has recovered.
fn log_stall_change(logged: &mut Option<Stall>, progress: &Progress, has_recovered: bool) {
    match &progress.stall {
        Some(stall) if logged.as_ref().is_none_or(|old| old.cause != stall.cause || old.peers != stall.peers) => {
            tracing::warn!("{stall}");
            *logged = Some(stall.clone());
        }
        None if has_recovered && logged.is_some() => {
            tracing::info!("this node is making progress again");
            *logged = None;
        }
        _ => {}
    }
}
