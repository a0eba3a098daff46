//! Progress probes: each node polls every other one for its [`ProgressReport`], and measures the round trip.
//!
//! Probes share the connection used for heartbeats and votes, which keeps it open for elections. They are small enough
//! to get through where entries do not.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{sync::watch, time::Instant};

use super::{limits::PROBE_INTERVAL, raft_handle::RaftHandle};
use crate::{
    net::{DurablePoint, PeerClientFactory, ProbeOutcome, ProgressReport},
    raft::NodeId,
    tick::next_tick,
};

/// The round trip is a moving average that gives each new sample a weight of 1/4.
const ROUND_TRIP_SMOOTHING: u32 = 4;

#[derive(Clone, Debug, Default)]
pub(crate) struct ProbedNode {
    /// When the current run of failed probes began; `None` if the last probe got a response.
    pub failing_since: Option<Instant>,
    /// True if the last probe timed out. Unlike a node that refuses the connection, this one may be running.
    pub is_silent: bool,
    pub round_trip: Duration,
    /// The report in the last response. Versions before level 9 send none.
    pub last_report: Option<ProgressReport>,
    /// The highest term and index that the node is known to have synced. Each probe sends this back to the node, so
    /// that it can detect a rollback of its disk.
    pub durable: DurablePoint,
}

impl ProbedNode {
    pub fn responds(&self) -> bool {
        self.failing_since.is_none()
    }

    /// The node's report, unless it has stopped responding since.
    pub fn report(&self) -> Option<&ProgressReport> {
        if self.responds() { self.last_report.as_ref() } else { None }
    }

    fn record(&mut self, outcome: ProbeOutcome, began: Instant) {
        self.is_silent = matches!(outcome, ProbeOutcome::TimedOut);
        let ProbeOutcome::Responded { round_trip, report } = outcome else {
            self.failing_since.get_or_insert(began);
            return;
        };
        self.failing_since = None;
        self.round_trip = (self.round_trip * (ROUND_TRIP_SMOOTHING - 1) + round_trip) / ROUND_TRIP_SMOOTHING;
        if let Some(report) = &report {
            self.raise_durable(report.durable);
        }
        self.last_report = report.map(|report| *report);
    }

    fn raise_durable(&mut self, DurablePoint { term, index }: DurablePoint) {
        self.durable = DurablePoint { term: self.durable.term.max(term), index: self.durable.index.max(index) };
    }
}

/// The other members. Each appears once its first probe has finished.
pub(crate) type ProbedNodes = BTreeMap<NodeId, ProbedNode>;

/// Results of this node's probes. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Probes(watch::Sender<ProbedNodes>);

impl Probes {
    pub fn all(&self) -> ProbedNodes {
        self.0.borrow().clone()
    }

    pub fn of(&self, node: NodeId) -> Option<ProbedNode> {
        self.0.borrow().get(&node).cloned()
    }

    pub fn report_of(&self, node: NodeId) -> Option<ProgressReport> {
        self.0.borrow().get(&node)?.report().cloned()
    }

    pub fn subscribe(&self) -> watch::Receiver<ProbedNodes> {
        self.0.subscribe()
    }

    /// Records that a node has acknowledged the committed entries up to `index`, without waking subscribers.
    pub fn record_ack(&self, node: NodeId, index: u64) {
        self.0.send_if_modified(|nodes| {
            if let Some(probed) = nodes.get_mut(&node) {
                probed.durable.index = probed.durable.index.max(index);
            }
            false
        });
    }

    /// Probes all members, each independently of the others. Never returns.
    pub async fn run(self, consensus: RaftHandle, network: PeerClientFactory) {
        let mut being_probed = BTreeSet::new();
        let mut probe_loops = FuturesUnordered::new();
        consensus.wait_until_members_are_known().await;
        loop {
            for (id, _) in consensus.members() {
                if id != consensus.own_node_id() && being_probed.insert(id) {
                    probe_loops.push(self.probe_while_member(id, &consensus, &network));
                }
            }
            tokio::select! {
                Some(former_member) = probe_loops.next() => { being_probed.remove(&former_member); }
                () = next_tick(PROBE_INTERVAL) => {}
            }
        }
    }

    async fn probe_while_member(&self, id: NodeId, consensus: &RaftHandle, network: &PeerClientFactory) -> NodeId {
        while let Some(peer) = consensus.member_by_id(id) {
            let began = Instant::now();
            let next_probe_due = next_tick(PROBE_INTERVAL);
            let known_durable = self.of(id).unwrap_or_default().durable;
            let outcome = network.probe(id, &peer, known_durable).await;
            self.0.send_modify(|nodes| nodes.entry(id).or_default().record(outcome, began));
            next_probe_due.await;
        }
        self.0.send_modify(|nodes| _ = nodes.remove(&id));
        id
    }
}
