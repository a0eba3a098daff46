//! Measures how long this node's entries have been waiting for the disk, the link and apply, as input for `decision`.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    ProgressMonitor,
    decision::{OtherVoter, Sample},
    entry_ages::EntryAges,
};
use crate::{
    cluster::{
        limits::{LINK_STALL_AGE, NO_QUORUM_TIMEOUT, READY_WITHOUT_LEADER_TIMEOUT},
        raft_handle::RaftHandle,
    },
    net::PendingAges,
    raft::NodeId,
};

pub struct Sampler {
    leader: Option<NodeId>,
    term: u64,
    /// When this node learned of that leader. A leader is not blamed for earlier delays.
    leader_since: Instant,
    last_contact: Instant,
    /// When a disk was last slow enough to explain a stalled link. The link is not blamed for earlier delays.
    last_slow_sync: Instant,
    last_without_quorum: Option<Instant>,
    /// On a leader, entries waiting for a quorum. On other nodes, committed entries that have not arrived yet.
    in_transit: EntryAges,
    unapplied: EntryAges,
}

impl Sampler {
    pub fn new() -> Self {
        let now = Instant::now();
        Self {
            leader: None,
            term: 0,
            leader_since: now,
            last_contact: now,
            last_slow_sync: now,
            last_without_quorum: None,
            in_transit: EntryAges::default(),
            unapplied: EntryAges::default(),
        }
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    /// Takes a sample. Until a node has started, only its disk counts, because it is expected to be behind.
    pub fn sample(&mut self, monitor: &ProgressMonitor, has_started: bool) -> Sample {
        let consensus = &monitor.consensus;
        let now = Instant::now();
        self.observe_leader(consensus, now);
        let silence = now.saturating_duration_since(self.last_contact);
        let leads = consensus.leading_term().is_some();

        let mut ages = PendingAges { sync: consensus.log.sync_timer().latency(), ..PendingAges::default() };
        let latency = consensus.latency();
        if ages.sync.max(latency.sync) >= LINK_STALL_AGE {
            self.last_slow_sync = now;
        }
        if has_started {
            let applied = *monitor.replica.applied().borrow();
            let committed = consensus.log.committed().map_or(0, |id| id.index).max(applied);
            ages.apply = self.unapplied.sample(applied, committed, now);
            let transit_age = if leads {
                self.leader_transit_age(consensus, committed, now)
            } else {
                self.follower_transit_age(monitor, committed, ages.apply, now)
            };
            let not_explained_by_disks = transit_age.min(now - self.last_slow_sync);
            // Time without any contact with the cluster also counts as a delay of the link.
            ages.link = not_explained_by_disks.max(silence);
        }
        if consensus.is_quorum_lost() {
            self.last_without_quorum = Some(now);
        }
        Sample {
            ages,
            leads,
            has_contact: silence < READY_WITHOUT_LEADER_TIMEOUT,
            // A voter that returns passes probes before it takes part in a quorum.
            is_quorum_lost: self.last_without_quorum.is_some_and(|at| now - at < NO_QUORUM_TIMEOUT),
            awaited: self.awaited_nodes(consensus, leads),
            latency,
            voters: consensus.voters().len(),
            others: self.other_voters(consensus, leads, now),
        }
    }

    /// Restarts the link's timers under a new leader, and notes the last contact.
    fn observe_leader(&mut self, consensus: &RaftHandle, now: Instant) {
        if let Some((leader, term)) = consensus.newest_leader().filter(|(_, term)| *term != self.term) {
            self.leader = Some(leader);
            self.term = term;
            self.leader_since = now;
            self.last_contact = now;
            self.in_transit = EntryAges::default();
        }
        if let Some(contact) = consensus.last_quorum_contact() {
            self.last_contact = self.last_contact.max(contact);
        }
    }

    /// How long the next entry has waited for a quorum. Later ones do not count: a backlog that moves is no stall.
    fn leader_transit_age(&mut self, consensus: &RaftHandle, committed: u64, now: Instant) -> Duration {
        let last = consensus.log.last_index().unwrap_or(0);
        self.in_transit.sample(committed, last.min(committed + 1), now)
    }

    /// Age of the oldest entry on its way from the leader, or of the oldest batch, probe or large test packet that has
    /// not got through to the leader.
    fn follower_transit_age(
        &mut self,
        monitor: &ProgressMonitor,
        committed: u64,
        apply_age: Duration,
        now: Instant,
    ) -> Duration {
        let consensus = &monitor.consensus;
        let inbound = self.in_transit.sample(committed, consensus.leader_commit_index(), now);

        // On a full disk, a waiting batch says nothing about the link, because the leader may be refusing it.
        let batch_age =
            if consensus.space.full_reason().is_none() { monitor.proposals.uncommitted_for() } else { None };
        let batch_age_without_apply = batch_age.map(|age| age.saturating_sub(apply_age));
        let probe_age =
            self.leader.and_then(|leader| consensus.probes.of(leader)?.failing_since).map(|since| now - since);
        let large_packet_age =
            self.leader.and_then(|leader| monitor.large_packets.failing_since(leader)).map(|since| now - since);
        let outbound = batch_age_without_apply.max(probe_age).max(large_packet_age).unwrap_or_default();
        let outbound_under_this_leader = outbound.min(now - self.leader_since);
        inbound.max(outbound_under_this_leader)
    }

    fn awaited_nodes(&self, consensus: &RaftHandle, leads: bool) -> Vec<String> {
        let lags = consensus.replication_lags();
        let is_silent = |id| !consensus.liveness(id).acks_heartbeats();
        let is_behind = |id: NodeId| lags.get(&id).is_none_or(|lag| *lag > 0);
        let is_awaited = |id| if leads { is_behind(id) || is_silent(id) } else { self.leader == Some(id) };
        let awaited =
            consensus.voters().into_iter().filter(|(id, _)| *id != consensus.own_node_id() && is_awaited(*id));
        let mut names: Vec<String> = awaited.map(|(_, peer)| peer.name).collect();
        names.sort();
        names
    }

    fn other_voters(&self, consensus: &RaftHandle, leads: bool, now: Instant) -> Vec<OtherVoter> {
        let others = consensus.voters().into_iter().filter_map(|(id, peer)| {
            let probed = consensus.probes.of(id)?;
            // A report from an earlier term describes the link to another leader.
            let report = probed.report().filter(|report| report.term >= self.term)?;
            let mut ages = report.ages;
            if !report.has_started {
                // A voter that cannot reach the leader never starts, and so reports no wait. The leader measures it.
                ages.link = consensus.liveness(id).unheard_for(now - self.leader_since);
                if !leads || ages.link < LINK_STALL_AGE {
                    return None;
                }
            }
            Some(OtherVoter {
                name: peer.name,
                leads: self.leader == Some(id),
                ages,
                round_trip: probed.round_trip,
                is_degraded: report.is_degraded,
            })
        });
        others.collect()
    }
}
