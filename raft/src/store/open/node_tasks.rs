//! Builds the parts of a node above Raft, and starts the tasks that live as long as the store.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
    time::Instant,
};

use super::{StartedRaftParts, StoreOptions};
use crate::{
    cluster::{
        batch_sender::BatchSender,
        clock::Clock,
        divergence::DivergenceChecker,
        election::Election,
        formation::{AddressClaimMonitor, Formation, OwnClusterFacts},
        leader_client::LeaderClient,
        leadership::Leadership,
        log_retention::LogRetention,
        members::{MembershipChangeState, MembershipManager, OwnVote},
        peer_call_handler::PeerCallHandler,
        progress::ProgressMonitor,
        raft_handle::RaftHandle,
        raft_request_filter::RaftRequestFilter,
        rollback::RollbackCheck,
        timers::{ClusterTimers, LimitAgreement},
    },
    command::NodeInfo,
    disk::{size_history::SizeHistory, snapshot},
    machine::{Play, Replica},
    net::{Peers, RaftConsensus, serve},
    store::{
        Feeds, Store, StoreConfig, StoreInner, compaction::CompactionState, task_tracker::StoreTasks,
        tunnels::QUEUED_TUNNELS_MAX,
    },
};

/// Incoming bus frames that may wait for the layers above. Beyond that, the senders get backpressure.
const QUEUED_BUS_FRAMES_MAX: usize = 64;

struct ClusterParts {
    peers: Arc<Peers>,
    leader: LeaderClient,
    clock: Arc<Clock>,
    divergence: Arc<DivergenceChecker>,
    progress: Arc<ProgressMonitor>,
    rollback: Arc<RollbackCheck>,
    leadership: Arc<Leadership>,
    election: Arc<Election>,
    members: Arc<MembershipManager>,
    own_vote: Arc<OwnVote>,
    raft_filter: Arc<RaftRequestFilter>,
    formation: Arc<Formation>,
    started: watch::Receiver<bool>,
}

impl StartedRaftParts {
    /// `stored_claim` is set if an earlier process stopped serving because another cluster has a member at its address.
    pub(super) fn spawn_node_tasks(
        self,
        config: StoreConfig,
        options: StoreOptions,
        stored_claim: Option<String>,
        listener: TcpListener,
        tasks: StoreTasks,
        plays: mpsc::Receiver<Play>,
    ) -> (Store, Feeds) {
        let (started_sender, started) = watch::channel(false);
        let cluster = self.build_cluster_parts(&config, &options, started);
        let address_claims = self.restore_address_claim_monitor(stored_claim, &tasks);
        self.spawn_consensus_tasks(&cluster, &config, &tasks);
        let retention = self.spawn_file_tasks(&config, &tasks);
        let last_contact = self.spawn_timers(&cluster, &config, options, &tasks);

        let (call_handler, feeds) = self.build_call_handler_and_feeds(&cluster, plays);
        let request_handler = call_handler.request_handler.clone();
        tasks.spawn_graceful(serve(
            listener,
            self.local.clone(),
            cluster.raft_filter.clone(),
            call_handler,
            tasks.stop_token(),
        ));

        // Only a node that had a cluster before this start checks whether `--join` leads to another one, so decide
        // this before `run_node` is spawned and can form a cluster.
        if self.local.identity().is_settled() {
            cluster.formation.expect_join_check();
            let formation = cluster.formation.clone();
            let join = config.join.clone();
            tasks.spawn(watch_join_addresses(formation, join, self.consensus.clone(), self.replica.clone()));
        }

        let sender = self.build_batch_sender(&cluster, config.info, started_sender, &tasks);
        let store = Store(Arc::new(StoreInner {
            wait_reason: cluster.formation.waiting(),
            foreign_cluster: cluster.formation.foreign_cluster_status(),
            address_claims,
            local: self.local,
            consensus: self.consensus,
            clock: cluster.clock,
            divergence: cluster.divergence,
            leader: cluster.leader,
            leadership: cluster.leadership,
            members: cluster.members,
            own_vote: cluster.own_vote,
            peers: cluster.peers,
            progress: cluster.progress,
            replica: self.replica,
            proposals: self.proposals,
            log: self.log,
            snapshots: self.snapshots,
            machine_dropped: Mutex::new(Some(self.machine_dropped)),
            checkpoint_health: self.health,
            node_failure: watch::channel(None).0,
            startup_note: watch::Sender::default(),
            started: cluster.started,
            last_contact,
            request_handler,
            compaction: CompactionState::open(&config.data),
            size_history: Mutex::new(SizeHistory::read(&config.data)),
            tasks,
        }));
        store.0.tasks.spawn(store.clone().run_node(cluster.formation, config.join, sender));
        store.0.tasks.spawn(store.clone().run_compactions(retention));
        store.0.tasks.spawn(store.clone().run_periodic_checkpoints());
        store.0.tasks.spawn(store.clone().record_state_sizes());
        (store, feeds)
    }

    fn build_cluster_parts(
        &self,
        config: &StoreConfig,
        options: &StoreOptions,
        started: watch::Receiver<bool>,
    ) -> ClusterParts {
        let Self { local, consensus, leader_contact, network, replica, proposals, .. } = self;
        let node = local.node();
        let peers = Arc::new(Peers::new(local.clone()));
        let leader = LeaderClient { consensus: consensus.clone(), peers: peers.clone() };
        let clock = Arc::new(Clock::new(node, consensus.clone(), peers.clone(), replica.clone()));
        let divergence = Arc::new(DivergenceChecker::new(node, consensus.clone(), peers.clone(), replica.clone()));
        let progress = Arc::new(ProgressMonitor::new(
            consensus.clone(),
            replica.clone(),
            proposals.clone(),
            started.clone(),
            local.snapshot_progress.clone(),
            network.transfers(),
        ));
        let rollback = Arc::new(RollbackCheck::new(local.clone(), consensus.clone(), replica.clone()));
        let leadership = Arc::new(Leadership {
            local: local.clone(),
            consensus: consensus.clone(),
            clock: clock.clone(),
            divergence: divergence.clone(),
            replica: replica.clone(),
            progress: progress.clone(),
        });
        let election = Arc::new(Election::new(leadership.clone(), rollback.clone(), peers.clone(), config.election));
        let members = Arc::new(MembershipManager {
            node,
            consensus: consensus.clone(),
            leader: leader.clone(),
            leadership: leadership.clone(),
            replica: replica.clone(),
            proposals: proposals.clone(),
            acked: network.follower_acks(),
            replace_after: config.replace_after,
            node_timeout: config.node_timeout,
            takes_votes: options.takes_votes,
            expect: options.expected_voters(config).map(|voters| voters as u64),
            state: MembershipChangeState::default(),
        });
        let own_vote =
            Arc::new(OwnVote::new(leadership.clone(), proposals.clone(), self.role_file.clone(), options.takes_votes));
        let raft_filter = Arc::new(RaftRequestFilter {
            openraft: RaftConsensus::new(consensus.raft.clone(), leader_contact.clone(), snapshot::verify_snapshot),
            consensus: consensus.clone(),
            election: election.clone(),
            rollback: rollback.clone(),
            progress: progress.clone(),
            snapshots: self.snapshots.clone(),
        });
        let formation = Arc::new(Formation::new(local.clone(), peers.clone(), raft_filter.clone(), config.expect));
        ClusterParts {
            peers,
            leader,
            clock,
            divergence,
            progress,
            rollback,
            leadership,
            election,
            members,
            own_vote,
            raft_filter,
            formation,
            started,
        }
    }

    fn restore_address_claim_monitor(&self, stored_claim: Option<String>, tasks: &StoreTasks) -> AddressClaimMonitor {
        let monitor = AddressClaimMonitor::new(
            self.local.clone(),
            self.consensus.clone(),
            self.replica.clone(),
            self.proposals.clone(),
            tasks.tracker.clone(),
        );
        if let Some(claim) = stored_claim {
            monitor.stop_serving(&claim);
        }
        monitor
    }

    fn spawn_consensus_tasks(&self, cluster: &ClusterParts, config: &StoreConfig, tasks: &StoreTasks) {
        let consensus = &self.consensus;
        tasks.spawn(consensus.clone().run_heartbeat_loop(config.heartbeat));
        tasks.spawn(consensus.space.clone().run());
        tasks.spawn(consensus.disks.clone().run(cluster.leader.clone()));
        tasks.spawn(consensus.probes.clone().run(consensus.clone(), self.network.clone()));
        tasks.spawn(cluster.progress.clone().run(cluster.leader.clone()));
        tasks.spawn(cluster.rollback.clone().run());
        tasks.spawn(cluster.election.clone().run());
        tasks.spawn(cluster.clock.clone().run());
        tasks.spawn(cluster.divergence.clone().run());
        tasks.spawn(cluster.leadership.clone().run());
        tasks.spawn(cluster.members.clone().run());
        tasks.spawn(cluster.own_vote.clone().run(tasks.tracker.clone()));
    }

    fn spawn_file_tasks(&self, config: &StoreConfig, tasks: &StoreTasks) -> Arc<LogRetention> {
        let Self { local, consensus, network, replica, log, snapshots, .. } = self;
        let node = local.node();
        // A weak secret is refused when a cluster is formed. In an existing cluster it only causes this warning.
        if local.identity().is_settled()
            && let Err(too_weak) = local.secret.check_strength()
        {
            tracing::warn!("{}", too_weak.why());
        }
        tasks.spawn(local.secret.clone().watch_files());
        tasks.spawn(local.identity().marker().run_applied_index_updates(node, replica.applied(), log.clone()));
        let retention = Arc::new(LogRetention {
            node,
            consensus: consensus.clone(),
            log: log.clone(),
            snapshots: snapshots.clone(),
            transfers: network.transfers(),
            snapshot_every: config.snapshot_every,
        });
        tasks.spawn(retention.clone().run());
        retention
    }

    /// Returns a watch on the last contact with a leader, which the timers record.
    fn spawn_timers(
        &self,
        cluster: &ClusterParts,
        config: &StoreConfig,
        options: StoreOptions,
        tasks: &StoreTasks,
    ) -> watch::Receiver<Option<Instant>> {
        let (contact_sender, contact) = watch::channel(None);
        let expected = options.expected_voters(config);
        let timers = ClusterTimers {
            local: self.local.clone(),
            consensus: self.consensus.clone(),
            clock: cluster.clock.clone(),
            replica: self.replica.clone(),
            proposals: self.proposals.clone(),
            peers: cluster.peers.clone(),
            network: self.network.clone(),
            started: cluster.started.clone(),
            last_contact: contact_sender,
            node_timeout: config.node_timeout,
            session_ttl: config.session_ttl,
            presence_grace: config.presence_grace,
            limits: LimitAgreement::new(self.local.node(), config.limits.clone(), options.limits, expected),
        };
        tasks.spawn(timers.run());
        contact
    }

    fn build_call_handler_and_feeds(
        &self,
        cluster: &ClusterParts,
        plays: mpsc::Receiver<Play>,
    ) -> (Arc<PeerCallHandler>, Feeds) {
        let (bus_feed, bus) = mpsc::channel(QUEUED_BUS_FRAMES_MAX);
        let (tunnel_feed, tunnels) = mpsc::channel(QUEUED_TUNNELS_MAX);
        let handler = PeerCallHandler {
            local: self.local.clone(),
            consensus: self.consensus.clone(),
            clock: cluster.clock.clone(),
            formation: cluster.formation.clone(),
            replica: self.replica.clone(),
            members: cluster.members.clone(),
            election: cluster.election.clone(),
            bus: bus_feed,
            tunnels: tunnel_feed,
            request_handler: Arc::default(),
        };
        (Arc::new(handler), Feeds { plays, bus, tunnels })
    }

    fn build_batch_sender(
        &self,
        cluster: &ClusterParts,
        node_info: NodeInfo,
        started: watch::Sender<bool>,
        tasks: &StoreTasks,
    ) -> BatchSender {
        BatchSender {
            local: self.local.clone(),
            leader: cluster.leader.clone(),
            clock: cluster.clock.clone(),
            proposals: self.proposals.clone(),
            replica: self.replica.clone(),
            rollback: cluster.rollback.clone(),
            own_vote: cluster.own_vote.clone(),
            tasks: tasks.tracker.clone(),
            node_info,
            started,
        }
    }
}

/// Watches whether `--join` leads to another cluster. It skips the addresses of this cluster's own members, because a
/// refusal from one of those is reported elsewhere.
async fn watch_join_addresses(
    formation: Arc<Formation>,
    mut join: Vec<String>,
    consensus: RaftHandle,
    replica: Arc<Replica>,
) {
    consensus.wait_until_members_are_known().await;
    let members = consensus.members();
    join.retain(|addr| members.iter().all(|(_, peer)| peer.addr != *addr));
    let own_cluster = move || OwnClusterFacts {
        is_alone: matches!(consensus.members()[..], [(only, _)] if only == consensus.own_node_id()),
        predecessors: replica.read(|state| state.predecessors().iter().map(|before| before.cluster.clone()).collect()),
    };
    formation.watch_foreign_cluster(join, own_cluster).await;
}
