//! Wraps openraft for the rest of the crate: who leads, when each node last responded, and what a read must wait for.
//! It also sends the leader's heartbeats, and builds openraft's settings.
//!
//! Metrics are always copied, because holding a borrow would block Raft. They are not updated while openraft syncs a
//! vote, which may take forever, so the vote is read from the log instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::{
    Raft, ReadPolicy, ServerState, SnapshotPolicy,
    async_runtime::{instant::Instant as _, watch::WatchReceiver as _},
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
    metrics::RaftServerMetrics,
    type_config::alias::{InstantOf, WatchReceiverOf},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    disk_quorum::DiskQuorum,
    latency::Latency,
    limits::{
        HEARTBEAT_PAUSE_DURATION, HEARTBEAT_PAUSE_THRESHOLD, NO_QUORUM_TIMEOUT, NODE_UP_TIMEOUT,
        READY_WITHOUT_LEADER_TIMEOUT,
    },
    probes::Probes,
};
use crate::{
    command::NodeId,
    disk::{log::Log, space::SpaceMonitor},
    error::{Error, Result},
    machine::StateMachine,
    net::{LeaderContact, LivenessTracker, LocalNode},
    raft::{LogId, Peer, StoredMembership, TypeConfig, Vote},
    tick::next_tick,
};

/// Handle on Raft. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RaftHandle {
    pub raft: Raft<TypeConfig, StateMachine>,
    /// Free space on this node's disk.
    pub space: SpaceMonitor,
    pub disks: DiskQuorum,
    pub log: Log,
    pub probes: Probes,
    pub(super) connections: Arc<LivenessTracker>,
    leader_contact: LeaderContact,
    last_leader_request: Arc<Mutex<Option<LeaderRequest>>>,
    node: NodeId,
    /// True while this leader pauses its heartbeats, because no quorum responds and others have to elect a new leader.
    is_paused: Arc<AtomicBool>,
}

#[derive(Clone, Copy)]
struct LeaderRequest {
    vote: Vote,
    commit_index: u64,
}

type RaftMetrics = openraft::RaftMetrics<TypeConfig>;

impl RaftHandle {
    /// Starts a job on the state machine, and waits for its result. Apply continues meanwhile.
    pub async fn run_machine_job<T, Job>(&self, begin: fn(&mut StateMachine) -> Job) -> Result<T>
    where
        Job: Future<Output = Result<T>> + Send + 'static,
    {
        let starting = self.raft.with_state_machine(move |machine| Box::pin(std::future::ready(begin(machine))));
        let job = starting.await.map_err(Error::unavailable)?;
        job.await
    }

    pub fn new(
        raft: Raft<TypeConfig, StateMachine>,
        leader_contact: LeaderContact,
        local: &LocalNode,
        space: SpaceMonitor,
        log: Log,
    ) -> Self {
        Self {
            raft,
            space,
            disks: DiskQuorum::default(),
            log,
            probes: Probes::default(),
            connections: local.liveness.clone(),
            leader_contact,
            last_leader_request: Arc::default(),
            node: local.node(),
            is_paused: Arc::default(),
        }
    }

    pub fn own_node_id(&self) -> NodeId {
        self.node
    }

    pub fn metrics(&self) -> RaftMetrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The newest configuration. It is far cheaper to copy than all metrics.
    fn stored_membership(&self) -> Arc<StoredMembership> {
        self.raft.metrics().borrow_watched().membership_config.clone()
    }

    pub fn leader(&self) -> Option<(NodeId, Peer)> {
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let id = metrics.current_leader?;
        let peer = metrics.membership_config.membership().get_node(&id)?.clone();
        Some((id, peer))
    }

    /// This node's newest vote, synced or not.
    pub fn vote(&self) -> Vote {
        self.log.vote().unwrap_or_else(|| Vote::new(0, self.node))
    }

    /// Records a leader's request on arrival, before it waits for the disk.
    pub fn record_leader_request(&self, vote: Vote, commit: Option<LogId>) {
        self.leader_contact.record();
        *self.last_leader_request.lock() = Some(LeaderRequest { vote, commit_index: commit.map_or(0, |id| id.index) });
    }

    /// The last commit index that a leader sent. This node may not have the entries up to it.
    pub fn leader_commit_index(&self) -> u64 {
        self.last_leader_request.lock().map_or(0, |request| request.commit_index)
    }

    /// The leader and its term, even if openraft has not processed that leader's requests yet.
    pub fn newest_leader(&self) -> Option<(NodeId, u64)> {
        // openraft publishes the full metrics later, so a task woken by `LeaderWatch` would find no leader in them.
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let current_term = metrics.vote.leader_id().term;
        if let Some(LeaderRequest { vote, .. }) = *self.last_leader_request.lock()
            && vote.leader_id().term > current_term
        {
            return Some((vote.leader_id().voted_for, vote.leader_id().term));
        }
        Some((metrics.current_leader?, current_term))
    }

    /// Latency of a quorum, as seen from this node. The round trip is at least the one to the leader.
    pub fn latency(&self) -> Latency {
        let voters = self.voters();
        let probed = self.probes.all();
        let of_voter = |(id, _): &(NodeId, Peer)| {
            if *id == self.node {
                return Some(Latency { round_trip: Duration::ZERO, sync: self.log.sync_timer().latency() });
            }
            let node = probed.get(id).filter(|node| node.responds())?;
            Some(Latency {
                round_trip: node.round_trip,
                sync: node.report().map_or(Duration::ZERO, |report| report.ages.sync),
            })
        };
        let quorum = Latency::of_quorum(voters.len(), &voters.iter().filter_map(of_voter).collect::<Vec<_>>());
        let to_leader = probed.get(&self.vote().leader_id().voted_for).map(|leader| leader.round_trip);
        Latency { round_trip: quorum.round_trip.max(to_leader.unwrap_or_default()), ..quorum }
    }

    pub fn name_of(&self, id: NodeId) -> String {
        self.member_by_id(id).map_or_else(|| format!("node {id:016x}"), |peer| peer.name)
    }

    pub fn is_voter(&self, id: NodeId) -> bool {
        self.stored_membership().membership().voter_ids().any(|voter| voter == id)
    }

    pub fn is_only_voter(&self) -> bool {
        self.stored_membership().membership().voter_ids().eq([self.node])
    }

    pub fn watch_leader(&self) -> LeaderWatch {
        LeaderWatch(self.raft.server_metrics())
    }

    pub fn member_by_id(&self, id: NodeId) -> Option<Peer> {
        self.stored_membership().membership().get_node(&id).cloned()
    }

    /// True if `id` is a member, and its recorded address is not `addr`.
    pub fn has_other_address(&self, id: NodeId, addr: &str) -> bool {
        self.member_by_id(id).is_some_and(|member| member.addr != addr)
    }

    /// Like [`Self::member_by_id`], but asks Raft itself, because the metrics can lag behind the applied entries.
    pub async fn newest_member_by_id(&self, id: NodeId) -> Option<Peer> {
        let member = self
            .raft
            .with_raft_state(move |state| state.membership_state.effective().membership().get_node(&id).cloned());
        member.await.ok().flatten()
    }

    /// True if `id` is not in the *committed* configuration. The newest one does not count: committing it may still
    /// need the vote of `id`.
    pub fn is_outside_committed_config(&self, id: NodeId) -> bool {
        let committed = self.raft.metrics().borrow_watched().committed_membership_config.clone();
        let mut members = committed.membership().nodes().peekable();
        let is_config_known = members.peek().is_some();
        is_config_known && members.all(|(member, _)| *member != id)
    }

    pub fn members(&self) -> Vec<(NodeId, Peer)> {
        self.stored_membership().membership().nodes().map(|(id, peer)| (*id, peer.clone())).collect()
    }

    /// Waits until the metrics have a configuration, which they briefly lack after each start, or Raft has stopped.
    pub async fn wait_until_members_are_known(&self) {
        let has_members = |metrics: &RaftMetrics| metrics.membership_config.membership().nodes().next().is_some();
        _ = self.raft.wait(None).metrics(has_members, "the members are known").await;
    }

    pub fn voters(&self) -> Vec<(NodeId, Peer)> {
        let stored = self.stored_membership();
        let membership = stored.membership();
        membership.voter_ids().filter_map(|id| Some((id, membership.get_node(&id)?.clone()))).collect()
    }

    pub fn leading_term(&self) -> Option<u64> {
        let metrics = self.metrics();
        let are_metrics_current = self.vote().leader_id().term == metrics.current_term;
        (metrics.state == ServerState::Leader && are_metrics_current).then_some(metrics.current_term)
    }

    /// Time of the last contact: on a leader, the last response of a quorum; on others, the last message of a leader.
    pub fn last_cluster_contact(&self) -> Option<Instant> {
        match self.leading_term() {
            // A single voter is its own quorum.
            Some(_) if self.is_only_voter() => Some(Instant::now()),
            Some(_) => self.metrics().last_quorum_acked.map(|at| to_tokio_instant(*at)),
            None => self.leader_contact.last(),
        }
    }

    /// When a node last responded to this leader.
    pub(super) fn last_response_of(&self, node: NodeId) -> Option<Instant> {
        let at = self.raft.metrics().borrow_watched().heartbeat.as_ref()?.get(&node).copied().flatten()?;
        Some(to_tokio_instant(*at))
    }

    /// When each node last responded to this leader, or `None` if this node no longer leads in `term`.
    pub(super) fn last_responses(&self, term: u64) -> Option<BTreeMap<NodeId, Instant>> {
        last_responses_in_term(self.metrics(), term)
    }

    /// How many entries each other member lacks, where this leader knows.
    pub fn replication_lags(&self) -> BTreeMap<NodeId, u64> {
        let metrics = self.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        let replication = metrics.replication.unwrap_or_default().into_iter();
        replication.filter_map(|(id, matched)| Some((id, last.saturating_sub(matched?.index)))).collect()
    }

    /// Sets of voters in force, and the log entry that set them. A joint configuration has two sets.
    pub fn voter_sets(&self) -> (Vec<BTreeSet<NodeId>>, Option<LogId>) {
        let membership = self.stored_membership();
        (membership.membership().get_joint_config().clone(), *membership.log_id())
    }

    /// Returns this leader's commit index, once a quorum has confirmed that it still leads.
    ///
    /// `ReadPolicy::LeaseRead` would be unsafe. moim has its own lease and makes voters skip openraft's, so a new
    /// leader can commit while the old one still trusts its lease.
    pub async fn read_index(&self) -> Result<u64> {
        self.check_not_paused()?;
        match timeout(READY_WITHOUT_LEADER_TIMEOUT, self.raft.get_read_linearizer(ReadPolicy::ReadIndex)).await {
            Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            Ok(Err(_)) | Err(_) => Err(Error::unavailable("no quorum confirms that this node is the leader")),
        }
    }

    /// Fails while this leader pauses its heartbeats, because a read or a write would act as a heartbeat.
    pub fn check_not_paused(&self) -> Result<()> {
        if self.is_paused.load(Ordering::Relaxed) {
            Err(Error::unavailable("no quorum responds to this node"))
        } else {
            Ok(())
        }
    }

    /// Sends heartbeats every `period` while this node leads. If no quorum responds, it alternately pauses and resumes
    /// them, so that nodes that hear this leader but cannot reach it can elect another.
    pub async fn run_heartbeat_loop(self, period: Duration) {
        let mut last_ack = Instant::now();
        loop {
            next_tick(period).await;
            let term = self.leading_term();
            last_ack = match term {
                Some(_) => self.last_cluster_contact().map_or(last_ack, |at| at.max(last_ack)),
                None => Instant::now(),
            };
            let is_paused = should_pause_heartbeats(last_ack.elapsed());
            self.is_paused.store(is_paused, Ordering::Relaxed);
            if term.is_some() && !is_paused && self.raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }

    /// Waits until Raft stops on its own, and returns the reason.
    pub async fn wait_until_stopped(&self) -> String {
        // openraft drops the senders of its watches when it stops. Watch the vote, because the metrics change with
        // every log entry and would wake the caller's thread each time.
        let mut votes = self.raft.watch_vote_progress();
        while votes.changed().await.is_ok() {}
        self.metrics().running_state.err().map_or_else(|| "Raft has stopped".to_owned(), |e| e.to_string())
    }
}

/// Translates openraft's error for a failed write, whose talk of forwarding requests would confuse operators.
pub(crate) fn map_write_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Error {
    match error {
        RaftError::Fatal(e) => Error::fatal(e),
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Error::unavailable("not the leader"),
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            Error::unavailable("the leader changed in the meantime; the change may still have been applied")
        }
        RaftError::APIError(
            ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)),
        ) => Error::unavailable("another membership change is under way"),
        RaftError::APIError(e) => Error::unavailable(e),
    }
}

pub(super) fn should_pause_heartbeats(since_ack: Duration) -> bool {
    let Some(since_first_pause) = since_ack.checked_sub(HEARTBEAT_PAUSE_THRESHOLD) else { return false };
    // Pauses alternate with equally long phases of sending.
    let phase = since_first_pause.as_millis() / HEARTBEAT_PAUSE_DURATION.as_millis();
    phase.is_multiple_of(2)
}

fn last_responses_in_term(metrics: RaftMetrics, term: u64) -> Option<BTreeMap<NodeId, Instant>> {
    if metrics.current_term != term {
        return None;
    }
    let responses = metrics.heartbeat?;
    Some(responses.into_iter().filter_map(|(node, at)| Some((node, to_tokio_instant(*at?)))).collect())
}

fn to_tokio_instant(at: InstantOf<TypeConfig>) -> Instant {
    Instant::now() - at.elapsed()
}

/// Watch on the current leader. It uses the part of Raft's metrics that changes least often.
pub(crate) struct LeaderWatch(WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>);

impl LeaderWatch {
    pub fn current(&self) -> Option<NodeId> {
        self.0.borrow_watched().current_leader
    }

    /// Waits until the leader satisfies `wanted`. Never returns once Raft has stopped.
    pub async fn wait_for(&mut self, wanted: impl Fn(&Option<NodeId>) -> bool) {
        loop {
            if wanted(&self.current()) {
                return;
            }
            if self.0.changed().await.is_err() {
                std::future::pending().await
            }
        }
    }
}

/// Builds openraft's settings from the base [election timeout](super::limits::ELECTION_TIMEOUT) and the heartbeat
/// interval. Snapshots and purges are left to [`crate::cluster::log_retention`], as openraft can only count entries.
pub fn raft_config(election: Duration, heartbeat: Duration) -> Result<openraft::Config> {
    let millis = |time: Duration| time.as_millis() as u64;
    let lease = millis(NO_QUORUM_TIMEOUT.max(election * 2));
    let raft = openraft::Config {
        cluster_name: "moim".to_owned(),
        // moim's own election and heartbeat timers replace openraft's. `Leadership::run` re-enables elections on a
        // leader.
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // With ticks disabled, this serves only as a heartbeat's timeout.
        heartbeat_interval: millis(NODE_UP_TIMEOUT),
        // A recent append replaces a heartbeat.
        heartbeat_min_interval: Some(millis(heartbeat.min(NODE_UP_TIMEOUT) / 2)),
        // After this time, a leader without a quorum refuses writes, and a leadership transfer expires.
        election_timeout_min: lease,
        election_timeout_max: lease + 1,
        // A restarted leader must be elected again.
        enable_leader_restore: Some(false),
        allow_log_reversion: None,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 512,
        // Send a single proposal to the followers as soon as the log has accepted it.
        broadcast_submitted_on_append: Some(true),
        install_snapshot_timeout: 20_000,
        ..openraft::Config::default()
    };
    raft.validate().map_err(|e| Error::refused(format!("Raft's settings: {e}")))
}

#[cfg(test)]
mod tests {
    use openraft::errors::ForwardToLeader;

    use super::*;

    #[test]
    fn a_leader_without_a_quorum_pauses_its_heartbeats_periodically() {
        let is_paused_after = |seconds: &u64| should_pause_heartbeats(Duration::from_secs(*seconds));
        let paused_seconds: Vec<u64> = (0..10).filter(is_paused_after).collect();
        assert_eq!(paused_seconds, [3, 4, 7, 8], "after 3 s, it alternately pauses and sends for 2 s");
    }

    #[test]
    fn a_former_leader_does_not_know_which_nodes_are_silent() {
        const LED_TERM: u64 = 7;
        let responded = |current_term, heartbeat| {
            let metrics = RaftMetrics { current_term, heartbeat, ..RaftMetrics::new_initial(1) };
            last_responses_in_term(metrics, LED_TERM).map(|responses| responses.into_keys().collect::<Vec<_>>())
        };
        let heartbeat = BTreeMap::from([(2, Some(InstantOf::<TypeConfig>::now().into())), (3, None)]);
        assert_eq!(responded(LED_TERM, Some(heartbeat.clone())), Some(vec![2]), "node 3 has never responded");
        assert_eq!(responded(LED_TERM, None), None, "it has stepped down");
        assert_eq!(responded(LED_TERM + 2, Some(heartbeat)), None, "it was elected again");
    }

    #[test]
    fn write_errors_do_not_mention_forwarding() {
        for write in [ClientWriteError::ForwardToLeader, ClientWriteError::LogEntryDiscarded] {
            let error = map_write_error(RaftError::APIError(write(ForwardToLeader::empty())));
            assert!(matches!(&error, Error::Unavailable(why) if !why.contains("forward")), "{error}");
        }
    }
}
