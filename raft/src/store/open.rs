//! Opens a store: first its [files](NodeFiles), then Raft on top of them, then the tasks that live as long as the
//! store.

mod node_tasks;

use std::sync::Arc;

use futures_util::{FutureExt, future::BoxFuture};
use openraft::{Raft, storage::RaftStateMachine};
use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::{mpsc, oneshot},
};
use tokio_util::sync::CancellationToken;

use super::{Feeds, Store, StoreConfig, node_files::NodeFiles, task_tracker::StoreTasks};
use crate::{
    cluster::{
        formation::AddressClaimMonitor,
        limits::{LOST_CLUSTER_TIMEOUT, TRANSFER_VOTERS_MIN},
        raft_handle::{self, RaftHandle},
        rollback,
    },
    command::{ExplicitLimits, LimitSettings},
    disk::{
        checkpoint::SledHealth,
        identity::{
            check_empty_directory_may_form_cluster,
            data_directory::{is_unused, wait_until_directory_unlocked},
            owner::check_owner,
        },
        log::Log,
        role_file::{Role, RoleFile},
        snapshot::Snapshots,
    },
    error::{Error, Result},
    level::{self, Level, Levels},
    machine::{FEED_ENTRIES, Play, Replica, StateMachine},
    net::{ClusterView, LeaderContact, LocalNode, PeerClientFactory, StoreAndAppRuntimes},
    propose::Proposals,
    raft::{NodeId, Peer},
    state::State,
};

/// Settings that are not in [`StoreConfig`], because a new field there would break code that constructs it.
#[derive(Default)]
pub struct StoreOptions {
    /// The limits that an operator has set on this node. With `None`, the node enforces [`StoreConfig::limits`] instead
    /// whenever it leads.
    pub limits: Option<LimitSettings>,
    /// True if this node takes the vote of a voter that stops or fails.
    pub takes_votes: bool,
    /// Can refuse the start. It sees the stored state, before the node has contacted its cluster.
    pub check_state: Option<StateCheck>,
}

pub type StateCheck = Box<dyn Fn(&State) -> Result<()> + Send + Sync>;

impl StoreOptions {
    /// `None` if the node only joins a cluster, which [`StoreConfig::expect`] expresses as `usize::MAX`.
    fn expected_voters(&self, config: &StoreConfig) -> Option<usize> {
        if self.takes_votes {
            return Some(TRANSFER_VOTERS_MIN);
        }
        (config.expect != usize::MAX).then_some(config.expect)
    }
}

impl Store {
    /// Opens the data directory and starts the node. It serves its peers on `listener`, forms or finds its cluster,
    /// catches up with it, and starts its incarnation.
    ///
    /// The store's tasks run on the runtime that polls the future, and tunnels on the one that called this function.
    ///
    /// # Errors
    /// `Refused` for a directory that is damaged or foreign; `Unavailable` while another process uses it; `Fatal` when
    /// the disk fails.
    pub fn open(config: StoreConfig, listener: TcpListener) -> BoxFuture<'static, Result<(Self, Feeds)>> {
        Self::open_with_options(config, StoreOptions::default(), listener)
    }

    /// Like [`Store::open`], but [`StoreConfig::limits`] applies only to a new cluster. After that, a limit rises if
    /// one voter has a higher value in `explicit`, and falls if all voters have a lower one.
    pub fn open_with_explicit_limits(
        config: StoreConfig,
        explicit: ExplicitLimits,
        listener: TcpListener,
    ) -> BoxFuture<'static, Result<(Self, Feeds)>> {
        let limits = Some(LimitSettings { limits: explicit, grace_ms: None });
        Self::open_with_options(config, StoreOptions { limits, ..StoreOptions::default() }, listener)
    }

    pub(crate) fn open_with_options(
        config: StoreConfig,
        options: StoreOptions,
        listener: TcpListener,
    ) -> BoxFuture<'static, Result<(Self, Feeds)>> {
        let caller_runtime = Handle::try_current().ok();
        async move {
            check_before_writing(&config)?;
            wait_until_directory_unlocked(&config.data).await?;
            let proposals = Arc::new(Proposals::default());
            let tasks = StoreTasks::default();
            let files = NodeFiles::open(&config.data, config.disk, &proposals.observer).await?;
            // An earlier process may have recorded that the disk was rolled back, which refuses this start, or that
            // another cluster claims this address, which keeps the node from serving.
            rollback::check_stored_verdict(&config.data, files.identity.node())?;
            let stored_claim = AddressClaimMonitor::read_stored_claim(&config.data)?;
            let (feed, plays) = mpsc::channel(FEED_ENTRIES);
            let health = files.checkpoints.health();
            // Boxed separately, because this future holds all of Raft, and the outer one is on the caller's stack.
            let start = Box::pin(async move {
                let parts = StartedRaftParts::start(
                    &config,
                    &options,
                    caller_runtime,
                    files,
                    proposals,
                    feed,
                    tasks.stop_token(),
                )
                .await?;
                parts.record_past_role(options.takes_votes, &tasks).await?;
                Ok(parts.spawn_node_tasks(config, options, stored_claim, listener, tasks, plays))
            });
            // A damaged checkpoint makes the start panic; this turns that into an error.
            health.catch_damage(start).await
        }
        .boxed()
    }
}

/// Refuses a start that cannot succeed, while the data directory is still untouched.
fn check_before_writing(config: &StoreConfig) -> Result<()> {
    let forms_new_cluster = config.join.is_empty() && is_unused(&config.data);
    if forms_new_cluster {
        check_empty_directory_may_form_cluster(&config.data)?;
        config.secret.check_strength()?;
    }
    check_owner(&config.data)
}

/// A running Raft instance and the parts that it was started with.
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
    role_file: Arc<RoleFile>,
    /// True if this node votes in a configuration that its log or its state has kept.
    has_voted: bool,
    machine_dropped: oneshot::Receiver<()>,
}

impl StartedRaftParts {
    async fn start(
        config: &StoreConfig,
        options: &StoreOptions,
        caller_runtime: Option<Handle>,
        files: NodeFiles,
        proposals: Arc<Proposals>,
        feed: mpsc::Sender<Play>,
        stop: CancellationToken,
    ) -> Result<Self> {
        let NodeFiles { identity, space, log, snapshots, checkpoints, initial_state, events } = files;
        let node = identity.node();
        let levels = config.info.levels;
        let peer = Peer { name: config.info.name.clone(), addr: config.info.peer.clone() };
        let mut local = LocalNode::new(identity, peer, config.secret.clone());
        local.levels = levels;
        local.certificates = config.certificates.clone();
        local.runtimes = caller_runtime.map(StoreAndAppRuntimes::new).unwrap_or_default();
        let local = Arc::new(local);

        let (mut machine, machine_dropped) = StateMachine::open(
            node,
            levels,
            checkpoints,
            initial_state,
            snapshots.clone(),
            proposals.clone(),
            feed,
            stop,
        )?;
        machine.set_payload_loader(log.defer_payloads());
        let replica = machine.replica();
        let health = machine.health();
        replica.events.load(events, &config.data, replica.read(|state| state.hash()))?;
        // The files are repaired, so from now on it is an error to truncate a committed entry or to skip one.
        log.protect_committed();
        replica.refuse_gaps();
        let (_, applied_config) = machine.applied_state().await.map_err(Error::fatal)?;
        let has_voted = log.had_voter(node) || applied_config.voter_ids().any(|voter| voter == node);

        // For a grace period, the leader keeps sending appends to a follower that has stopped responding. They renew
        // the leader's lease there and so delay an election. Keep the period short.
        let network = PeerClientFactory::new(local.clone()).with_append_grace(config.election / 3);
        let settings = Arc::new(raft_handle::raft_config(config.election, config.heartbeat)?);
        let raft = Raft::build(node, settings, network.clone(), log.clone(), machine).await.map_err(Error::fatal)?;
        if let Some(check) = &options.check_state {
            replica.read(check)?;
        }
        let leader_contact = LeaderContact::default();
        let consensus = RaftHandle::new(raft.clone(), leader_contact.clone(), &local, space, log.clone());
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
            role_file: Arc::new(RoleFile::read(&config.data)),
            has_voted,
            machine_dropped,
        })
    }

    /// Brings the role file up to date before anything reads it.
    async fn record_past_role(&self, takes_votes: bool, tasks: &StoreTasks) -> Result<()> {
        let file = self.role_file.clone();
        // A version without the file leaves no trace of having been a spare. A node that has copied the data therefore
        // counts as one, so that it is never taken for expendable.
        let has_started_without_file = file.highest().is_none() && self.local.identity().has_started();
        let cluster_level = self.replica.read(|state| state.level());
        let could_move_votes = cluster_level.is_none_or(|known| level::supports(known, level::VOTE_TRANSFER));
        let role = if self.has_voted {
            Role::Voter
        } else if takes_votes && has_started_without_file && could_move_votes {
            Role::Spare
        } else {
            Role::Learner
        };
        tasks.tracker.spawn_blocking(move || file.raise(role)).await.map_err(Error::fatal)
    }
}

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

    /// A removed voter is still needed until a configuration without it is committed. The configuration is checked
    /// first, so that a member's heartbeat does not wait for the state.
    fn is_removed(&self, node: NodeId) -> bool {
        self.consensus.is_outside_committed_config(node) && self.replica.read(|state| state.is_removed(node))
    }

    fn succeeds(&self, cluster: &str) -> Option<bool> {
        self.replica.read(|state| {
            let predecessor = state.predecessors().iter().find(|predecessor| predecessor.cluster == cluster)?;
            Some(predecessor.is_over)
        })
    }

    fn members(&self) -> usize {
        self.consensus.members().len()
    }

    fn has_quorum(&self) -> bool {
        self.consensus.last_quorum_contact().is_some_and(|at| at.elapsed() < LOST_CLUSTER_TIMEOUT)
    }
}
