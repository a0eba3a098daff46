//! Opening a store: first its [files](NodeFiles), then Raft on them, then the tasks that live as long as the store.

use std::sync::{Arc, OnceLock};

use futures_util::{FutureExt, future::BoxFuture};
use openraft::Raft;
use parking_lot::Mutex;
use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::{mpsc, oneshot, watch},
};
use tokio_util::sync::CancellationToken;

use super::{
    Feeds, Store, StoreConfig, StoreInner, compaction::CompactionState, node_files::NodeFiles, task_tracker::StoreTasks,
};
use crate::{
    cluster::{
        batch_sender::BatchSender,
        clock::Clock,
        divergence::DivergenceChecker,
        election::Election,
        formation::{AddressClaimMonitor, Formation, OwnClusterFacts},
        leader_client::LeaderClient,
        leadership::Leadership,
        limits::LOST_CLUSTER_TIMEOUT,
        log_retention::LogRetention,
        members::{MembershipChangeState, MembershipManager},
        peer_call_handler::PeerCallHandler,
        progress::ProgressMonitor,
        raft_handle::{self, RaftHandle},
        raft_request_filter::RaftRequestFilter,
        rollback::{self, RollbackCheck},
        timers::{ClusterTimers, LimitAgreement},
    },
    command::ExplicitLimits,
    disk::{
        checkpoint::SledHealth,
        identity::data_folder::wait_until_folder_unlocked,
        log::Log,
        snapshot::{self, Snapshots},
    },
    error::{Error, Result},
    level::{Level, Levels},
    machine::{FEED_ENTRIES, Play, Replica, StateMachine},
    net::{ClusterView, LeaderContact, LocalNode, PeerClientFactory, Peers, RaftConsensus, StoreAndAppRuntimes, serve},
    propose::Proposals,
    raft::{NodeId, Peer},
};

/// Number of bus frames of other nodes that may wait for the layers above. Beyond that, the senders get backpressure.
const QUEUED_BUS_FRAMES_MAX: usize = 64;
/// Number of tunnels that may wait for the layers above. More are closed.
const QUEUED_TUNNELS_MAX: usize = 1024;

impl Store {
    /// Opens the data folder and starts the node. It serves its peers on `listener`, forms or finds its cluster,
    /// catches up with it, and starts its incarnation.
    ///
    /// The store's tasks run on the runtime that polls this future. Tunnels run on the runtime of this call.
    ///
    /// # Errors
    /// `Refused` for a folder that is damaged or foreign; `Unavailable` while another process uses it; `Fatal` when the disk
    /// fails.
    pub fn open(config: StoreConfig, listener: TcpListener) -> BoxFuture<'static, Result<(Self, Feeds)>> {
        Self::open_node(config, None, listener)
    }

    /// The same as [`Store::open`], but [`StoreConfig::limits`] applies only to a new cluster. After that, a limit rises
    /// if one voter has a higher value in `explicit`, and falls if all voters have a lower one.
    pub fn open_with_explicit_limits(
        config: StoreConfig,
        explicit: ExplicitLimits,
        listener: TcpListener,
    ) -> BoxFuture<'static, Result<(Self, Feeds)>> {
        Self::open_node(config, Some(explicit), listener)
    }

    fn open_node(
        config: StoreConfig,
        explicit: Option<ExplicitLimits>,
        listener: TcpListener,
    ) -> BoxFuture<'static, Result<(Self, Feeds)>> {
        let caller_runtime = Handle::try_current().ok();
        async move {
            wait_until_folder_unlocked(&config.data).await?;
            let (proposals, tasks) = (Arc::new(Proposals::default()), StoreTasks::default());
            let files = NodeFiles::open(&config.data, config.disk, &proposals.observer).await?;
            rollback::check_stored_verdict(&config.data, files.identity.node())?;
            let stored_claim = AddressClaimMonitor::read_stored_claim(&config.data)?;
            let (feed, plays) = mpsc::channel(FEED_ENTRIES);
            // Boxed by itself, because it holds all of Raft by value, and the future around it is built on the caller's stack.
            let core =
                Box::pin(StartedRaftParts::start(&config, caller_runtime, files, proposals, feed, tasks.stop_token()))
                    .await?;
            Ok(core.spawn_node_tasks(config, explicit, stored_claim, listener, tasks, plays))
        }
        .boxed()
    }
}

/// Raft on a node's files.
struct StartedRaftParts {
    local: Arc<LocalNode>,
    consensus: RaftHandle,
    leader_contact: LeaderContact,
    network: PeerClientFactory,
    replica: Arc<Replica>,
    proposals: Arc<Proposals>,
    log: Log,
    snapshots: Snapshots,
    health: SledHealth,
    machine_dropped: oneshot::Receiver<()>,
}

impl StartedRaftParts {
    async fn start(
        config: &StoreConfig,
        caller_runtime: Option<Handle>,
        files: NodeFiles,
        proposals: Arc<Proposals>,
        feed: mpsc::Sender<Play>,
        stop: CancellationToken,
    ) -> Result<Self> {
        let NodeFiles { identity, space, log, snapshots, checkpoints, initial_state: found } = files;
        let (node, levels) = (identity.node(), config.info.levels);
        let peer = Peer { name: config.info.name.clone(), addr: config.info.peer.clone() };
        let mut local = LocalNode::new(identity, peer, config.secret.clone());
        local.levels = levels;
        local.certificates = config.certificates.clone();
        local.runtimes = caller_runtime.map(StoreAndAppRuntimes::new).unwrap_or_default();
        let local = Arc::new(local);
        let machine =
            StateMachine::open(node, levels, checkpoints, found, snapshots.clone(), proposals.clone(), feed, stop);
        let (mut machine, machine_dropped) = machine?;
        machine.set_payload_loader(log.defer_payloads());
        let (replica, health) = (machine.replica(), machine.health());
        replica.events.load(&config.data, replica.read(|state| state.hash()))?;
        log.protect_committed();
        replica.refuse_gaps();
        // Unacknowledged appends can delay an election by their grace period, so it is a fraction of the timeout.
        let network = PeerClientFactory::new(local.clone()).with_append_grace(config.election / 3);
        let settings = Arc::new(raft_handle::raft_config(config.election, config.heartbeat)?);
        let raft = Raft::build(node, settings, network.clone(), log.clone(), machine).await.map_err(Error::fatal)?;
        let leader_contact = LeaderContact::default();
        let consensus = RaftHandle::new(raft.clone(), leader_contact.clone(), node, space, log.clone());
        local.set_cluster_view(PeerClusterView { replica: replica.clone(), consensus: consensus.clone() });
        super::events::set_leader_lookup(&replica, &consensus);
        raft.run();
        Ok(Self {
            local,
            consensus,
            leader_contact,
            network,
            replica,
            proposals,
            log,
            snapshots,
            health,
            machine_dropped,
        })
    }

    /// Starts all tasks of the node.
    fn spawn_node_tasks(
        self,
        config: StoreConfig,
        explicit: Option<ExplicitLimits>,
        stored_claim: Option<String>,
        listener: TcpListener,
        tasks: StoreTasks,
        plays: mpsc::Receiver<Play>,
    ) -> (Store, Feeds) {
        let Self {
            local,
            consensus,
            leader_contact,
            network,
            replica,
            proposals,
            log,
            snapshots,
            health,
            machine_dropped,
        } = self;
        let node = local.node();
        let peers = Arc::new(Peers::new(local.clone()));
        let leader = LeaderClient { consensus: consensus.clone(), peers: peers.clone() };
        let clock = Arc::new(Clock::new(node, consensus.clone(), peers.clone(), replica.clone()));
        let divergence = Arc::new(DivergenceChecker::new(node, consensus.clone(), peers.clone(), replica.clone()));
        let (started_now, started) = watch::channel(false);
        let progress =
            Arc::new(ProgressMonitor::new(consensus.clone(), replica.clone(), proposals.clone(), started.clone()));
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
            expect: (config.expect != usize::MAX).then_some(config.expect as u64),
            state: MembershipChangeState::default(),
        });
        let receiving = Arc::new(RaftRequestFilter {
            inner: RaftConsensus::new(consensus.raft.clone(), leader_contact, snapshot::verify_snapshot),
            consensus: consensus.clone(),
            election: election.clone(),
            rollback: rollback.clone(),
            progress: progress.clone(),
        });
        let formation = Arc::new(Formation::new(local.clone(), peers.clone(), receiving.clone(), config.expect));
        let address_claims = AddressClaimMonitor::new(
            local.clone(),
            consensus.clone(),
            replica.clone(),
            proposals.clone(),
            tasks.tracker.clone(),
        );
        if let Some(claim) = stored_claim {
            address_claims.stop_serving(&claim);
        }
        let (contact_now, contact) = watch::channel(None);

        tasks.spawn(consensus.clone().run_heartbeat_loop(config.heartbeat));
        tasks.spawn(consensus.space.clone().run());
        tasks.spawn(consensus.probes.clone().run(consensus.clone(), network.clone()));
        tasks.spawn(progress.clone().run(leader.clone()));
        tasks.spawn(rollback.clone().run());
        tasks.spawn(election.clone().run());
        tasks.spawn(clock.clone().run());
        tasks.spawn(divergence.clone().run());
        tasks.spawn(leadership.clone().run());
        tasks.spawn(members.clone().run());
        if local.identity().is_settled()
            && let Err(short) = local.secret.check_strength()
        {
            tracing::warn!("{}", short.why());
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
        let timers = ClusterTimers {
            local: local.clone(),
            consensus: consensus.clone(),
            clock: clock.clone(),
            replica: replica.clone(),
            proposals: proposals.clone(),
            peers: peers.clone(),
            network,
            started: started.clone(),
            last_contact: contact_now,
            node_timeout: config.node_timeout,
            session_ttl: config.session_ttl,
            presence_grace: config.presence_grace,
            limits: LimitAgreement::new(
                node,
                config.limits,
                explicit,
                (config.expect != usize::MAX).then_some(config.expect),
            ),
        };
        tasks.spawn(timers.run());

        let (bus_feed, bus) = mpsc::channel(QUEUED_BUS_FRAMES_MAX);
        let (tunnel_feed, tunnels) = mpsc::channel(QUEUED_TUNNELS_MAX);
        let request_handler = Arc::new(OnceLock::new());
        let responder = Arc::new(PeerCallHandler {
            local: local.clone(),
            consensus: consensus.clone(),
            clock: clock.clone(),
            formation: formation.clone(),
            replica: replica.clone(),
            members: members.clone(),
            election,
            bus: bus_feed,
            tunnels: tunnel_feed,
            request_handler: request_handler.clone(),
        });
        tasks.spawn_graceful(serve(listener, local.clone(), receiving, responder, tasks.stop_token()));

        let sender = BatchSender {
            local: local.clone(),
            leader: leader.clone(),
            clock: clock.clone(),
            proposals: proposals.clone(),
            replica: replica.clone(),
            rollback,
            tasks: tasks.tracker.clone(),
            node_info: config.info,
            started: started_now,
        };
        // This is checked before `run_node` can form a cluster, so that the order of the two tasks decides nothing.
        if local.identity().is_settled() {
            formation.expect_join_check();
            let (formation, join) = (formation.clone(), config.join.clone());
            tasks.spawn(watch_join_addresses(formation, join, consensus.clone(), replica.clone()));
        }
        let store = Store(Arc::new(StoreInner {
            wait_reason: formation.waiting(),
            foreign_cluster: formation.foreign_cluster_status(),
            address_claims,
            local,
            consensus,
            clock,
            divergence,
            leader,
            leadership,
            members,
            peers,
            progress,
            replica,
            proposals,
            log,
            snapshots,
            machine_dropped: Mutex::new(Some(machine_dropped)),
            checkpoints: health,
            fatal: watch::channel(None).0,
            startup_note: watch::Sender::default(),
            started,
            last_contact: contact,
            request_handler,
            compaction: CompactionState::open(&config.data),
            tasks,
        }));
        store.0.tasks.spawn(store.clone().run_node(formation, config.join, sender));
        store.0.tasks.spawn(store.clone().run_compactions(retention));
        store.0.tasks.spawn(store.clone().run_periodic_checkpoints());
        (store, Feeds { plays, bus, tunnels })
    }
}

/// Watches whether `--join` leads to another cluster. `--join` mostly names nodes of this node's own cluster. They are
/// not probed here: if one of them refuses this node, that is reported elsewhere.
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

/// The cluster as this node's connections see it.
struct PeerClusterView {
    replica: Arc<Replica>,
    consensus: RaftHandle,
}

impl ClusterView for PeerClusterView {
    fn level(&self) -> Option<Level> {
        self.replica.read(|state| state.level())
    }

    fn addr_of(&self, node: NodeId) -> Option<String> {
        self.consensus.member_by_id(node).map(|peer| peer.addr)
    }

    fn levels_of(&self, node: NodeId) -> Option<Levels> {
        self.replica.read(|state| state.node(node)).map(|node| node.info.levels)
    }

    /// A removed voter is still needed until a configuration without it is committed.
    fn is_removed(&self, node: NodeId) -> bool {
        self.replica.read(|state| state.is_removed(node)) && self.consensus.is_outside_committed_config(node)
    }

    fn succeeds(&self, cluster: &str) -> Option<bool> {
        self.replica.read(|state| {
            state.predecessors().iter().find(|before| before.cluster == cluster).map(|before| before.is_over)
        })
    }

    fn members(&self) -> usize {
        self.consensus.members().len()
    }

    fn has_quorum(&self) -> bool {
        self.consensus.last_cluster_contact().is_some_and(|at| at.elapsed() < LOST_CLUSTER_TIMEOUT)
    }
}
