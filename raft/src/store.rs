//! The store's public interface: propose commands, read the state, follow the feed of effects, send to other nodes,
//! report the status, change the leader or the members, and close. The `open` module opens a store.

mod cluster_join;
mod compaction;
mod events;
mod full_disk;
mod gauges;
mod growth;
pub(crate) mod node_files;
mod on_demand_snapshot;
pub(crate) mod open;
mod periodic_checkpoint;
mod progress;
mod task_tracker;
#[cfg(test)]
mod tests;
mod tunnels;
mod votes;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

use self::{compaction::CompactionState, task_tracker::StoreTasks};
pub use self::{compaction::CompactionStatus, gauges::StoreGauges, growth::StateGrowth};
pub use crate::net::CallHandler;
use crate::{
    cluster::{
        clock::Clock,
        divergence::{Divergence, DivergenceChecker},
        formation::{AddressClaimMonitor, ForeignClusterStatus},
        leader_client::LeaderClient,
        leadership::Leadership,
        members::{MembershipManager, OwnVote},
        progress::ProgressMonitor,
        raft_handle::RaftHandle,
    },
    command::{Command, Incarnation, LimitSchedule, Limits, Namespace, NodeId, NodeInfo, Room, Stamp, User},
    disk::size_history::SizeHistory,
    disk::{checkpoint::SledHealth, folder_marker, identity::ClusterId, log::Log, snapshot::Snapshots, space},
    error::{Error, Result},
    level::{self, Level},
    machine::{Play, Replica},
    net::{
        CallRequest, CallResponse, Certificates, FromLeader, Lane, Liveness, LocalNode, Member, MembershipChange,
        NODE_REMOVED_MESSAGE, Peers, Secret, dial,
    },
    observe::Observer,
    propose::{Proposals, Ticket},
    raft::Peer,
    state::{AppliedCommand, Cost, State},
};

#[doc(hidden)]
pub use crate::aliases::store::*;

const LINEARIZABLE_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before the read index is requested again, unless the leader changes.
const READ_INDEX_RETRY_DELAY: Duration = Duration::from_millis(20);
const FINAL_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a membership change, including any leadership transfer before it.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(8);
const MEMBERSHIP_RETRY_DELAY: Duration = Duration::from_millis(50);
const LIST_MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);
/// Age beyond which [`StoreInner::last_contact`] is not trusted, and Raft is asked instead.
const RECORDED_CONTACT_AGE_MAX: Duration = Duration::from_millis(250);

/// Settings of a node's store.
pub struct StoreConfig {
    pub data: PathBuf,
    pub info: NodeInfo,
    /// Peer addresses to probe for other nodes. They may include this node's own.
    pub join: Vec<String>,
    /// How many voters form a new cluster. `usize::MAX` if this node only joins one.
    pub expect: usize,
    pub secret: Secret,
    /// Certificates that nodes present in addition to the secret; empty if the operator has none.
    pub certificates: Certificates,
    /// Limits that this node stores when it leads. See also [`Store::open_with_explicit_limits`].
    pub limits: Limits,
    /// A node that is silent for this long is declared down.
    pub node_timeout: Duration,
    /// An empty node automatically replaces one that has been silent for this long. A silent learner is forgotten after
    /// the same time.
    pub replace_after: Duration,
    /// Lifetime of a session without a transport.
    pub session_ttl: Duration,
    /// How long a user without a transport still counts as online.
    pub presence_grace: Duration,
    pub heartbeat: Duration,
    /// Base timeout of elections: see [`ELECTION_TIMEOUT`](crate::cluster::limits::ELECTION_TIMEOUT).
    pub election: Duration,
    /// A snapshot is due after this many entries, even if their size does not call for one yet. The log reaches back to
    /// the second newest snapshot, so this bounds the memory that many tiny entries take.
    pub snapshot_every: u64,
    /// Usage thresholds for the data directory's disk.
    pub disk: space::DiskThresholds,
}

/// The cluster as this node knows it now.
#[derive(Clone, Debug)]
pub struct StoreStatus {
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Highest index that this node knows to be committed by a quorum.
    pub committed: u64,
    pub applied: u64,
    pub voters: BTreeSet<NodeId>,
    pub peers: Vec<(NodeId, Peer)>,
    /// Why the node is not in a cluster yet; empty when it is in one.
    pub waiting: String,
    /// Why the node has stopped serving in favour of another cluster: either the node is alone and `join` leads to that
    /// cluster, or that cluster has a member at this node's address. Empty otherwise.
    pub elsewhere: String,
    /// Warning that another cluster was found in one of those two ways, but that this node keeps serving.
    pub newcomer: Option<String>,
    /// Why the node, although in a cluster, has not started yet; empty once it has, or while the reason is unknown.
    pub entering: String,
    /// Why the node is still a learner; empty for a voter, and until a leader has given a reason.
    pub learner: String,
    /// True once this incarnation has started, so that its proposals count.
    pub started: bool,
    /// Time since the last contact with a leader that has a quorum; `None` when there never was one.
    pub silent_for: Option<Duration>,
    /// Age of this node's oldest uncommitted batch, once its proposals have timed out. `None` while `disk_full`
    /// explains the delay.
    pub stuck_for: Option<Duration>,
    /// Why another node recently refused this one, or was not the node expected at its address.
    pub refused: Option<String>,
    /// Difference between this node's wall clock and the median of the voters, positive if this clock is ahead. A node
    /// that is off by more than [`CLOCK_SKEW_MAX_MS`] does not lead. `None` until a majority has responded.
    ///
    /// [`CLOCK_SKEW_MAX_MS`]: crate::cluster::clock::CLOCK_SKEW_MAX_MS
    pub clock_off_ms: Option<i64>,
    /// Warning that the wall clocks of all nodes have leapt together, until the cluster accepts the leap.
    pub clock_leap: Option<String>,
    pub log_bytes: u64,
    /// Last index of the newest snapshot; 0 if there is none.
    pub snapshot: u64,
    /// Set to the reason while a full disk keeps the node from serving clients.
    pub disk_full: Option<String>,
    /// Warning that the disk will soon be full, or that full disks make the cluster refuse messages.
    pub disk_low: Option<String>,
    /// The cluster's format level, which every node understands, as far as this node has applied it.
    pub level: Option<Level>,
    /// Set while the nodes' states differ.
    pub diverged: Option<Divergence>,
}

/// Channels from the store to the layers above. One task should read each channel.
pub struct Feeds {
    pub plays: mpsc::Receiver<Play>,
    /// Ephemeral frames that other nodes sent with [`Store::bus_send`] or its variants.
    pub bus: mpsc::Receiver<Bytes>,
    /// Connections that other nodes opened with [`Store::tunnel`].
    pub tunnels: mpsc::Receiver<TcpStream>,
}

/// A node's replicated store. Cheap to clone.
///
/// Most async methods return a boxed future, because the body of an `async fn`, and with it all of Raft, would be
/// compiled in each crate that awaits it.
#[derive(Clone)]
pub struct Store(Arc<StoreInner>);

struct StoreInner {
    local: Arc<LocalNode>,
    consensus: RaftHandle,
    clock: Arc<Clock>,
    divergence: Arc<DivergenceChecker>,
    leader: LeaderClient,
    leadership: Arc<Leadership>,
    members: Arc<MembershipManager>,
    own_vote: Arc<OwnVote>,
    peers: Arc<Peers>,
    progress: Arc<ProgressMonitor>,
    replica: Arc<Replica>,
    proposals: Arc<Proposals>,
    log: Log,
    snapshots: Snapshots,
    machine_dropped: Mutex<Option<oneshot::Receiver<()>>>,
    checkpoint_health: SledHealth,
    /// Why [`Store::run_node`] has ended.
    node_failure: watch::Sender<Option<Error>>,
    wait_reason: watch::Receiver<String>,
    foreign_cluster: watch::Receiver<ForeignClusterStatus>,
    address_claims: AddressClaimMonitor,
    startup_note: watch::Sender<String>,
    started: watch::Receiver<bool>,
    /// Time of the last contact with a leader, recorded periodically by the timer task.
    last_contact: watch::Receiver<Option<Instant>>,
    request_handler: Arc<OnceLock<CallHandler>>,
    compaction: CompactionState,
    size_history: Mutex<SizeHistory>,
    tasks: StoreTasks,
}

impl Store {
    /// Queues a command for the log. The ticket receives the result of applying it on this node, `unavailable` or
    /// `disk full`. The ticket's callback runs on the task that reads the feed, so it must not block.
    pub fn propose(&self, command: Command, ticket: Ticket) {
        match self.check_space_for(&command) {
            Ok(()) => self.0.proposals.push(command, ticket),
            Err(why) => ticket.resolve(Err(why)),
        }
    }

    /// The highest level of commands that this node currently proposes. It briefly lags behind the state's level.
    pub fn proposal_level(&self) -> Level {
        self.0.proposals.level()
    }

    /// True if all nodes support this [feature](level), so that this node may use it and propose its commands.
    pub fn cluster_supports(&self, feature: Level) -> bool {
        self.0.proposals.cluster_supports(feature)
    }

    /// Proposes a command and waits until this node has played it.
    pub async fn propose_and_wait(&self, command: Command) -> Result<AppliedCommand> {
        self.check_space_for(&command)?;
        self.0.proposals.push_and_wait(command).await
    }

    /// Waits while this node's checkpoints are behind. A bulk writer calls this before each command. Otherwise apply
    /// would have to wait for the checkpoints, which would hold up all clients.
    pub fn wait_for_bulk_write_capacity(&self) -> BoxFuture<'_, Result<()>> {
        self.0.consensus.run_machine_job(|machine| machine.bulk_write_capacity()).boxed()
    }

    /// The command that releases this node's drain token (its exclusive right to drain), if it was taken in
    /// `incarnation` or earlier. Before `Undrain` is supported, a delayed command may also release a newer token.
    pub fn end_drain_command(&self, incarnation: Incarnation) -> Command {
        let node = self.node();
        if self.cluster_supports(level::FENCED_UNDRAIN) {
            Command::Undrain { node, incarnation }
        } else {
            Command::EndDrain { node }
        }
    }

    /// Reads this node's state, which may lag behind the leader's. Keep the closure short: apply waits for it.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.0.replica.read(read)
    }

    /// Like [`Store::read`], and also passes the state's applied index.
    pub fn read_at<T>(&self, read: impl FnOnce(&State, u64) -> T) -> T {
        self.0.replica.read_at(read)
    }

    /// Waits until a read on this node sees everything that was acknowledged anywhere before the call.
    pub fn linearizable(&self) -> BoxFuture<'_, Result<()>> {
        async move {
            let deadline = Instant::now() + LINEARIZABLE_READ_TIMEOUT;
            let index = timeout_at(deadline, self.read_index_with_retries()).await;
            let index = index.map_err(|_| Error::unavailable("no quorum responded in time"))?;
            let mut applied = self.0.replica.applied();
            match timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await {
                Ok(reached) => reached.map(|_| ()).map_err(|_| Error::unavailable("closing")),
                Err(_) => {
                    let applied = *self.0.replica.applied().borrow();
                    Err(Error::unavailable(format!("{index} is committed, but this node has only applied {applied}")))
                }
            }
        }
        .boxed()
    }

    async fn read_index_with_retries(&self) -> u64 {
        let index_in_response = |response| match response {
            CallResponse::ReadIndex(index) => Some(index),
            _ => None,
        };
        let mut leaders = self.0.consensus.watch_leader();
        loop {
            let asked_leader = leaders.current();
            let if_leading = async { self.0.consensus.read_index().await.map(FromLeader::Leader) };
            let request = || Ok(CallRequest::ReadIndex);
            if let Ok(index) =
                self.0.leader.request(LINEARIZABLE_READ_TIMEOUT, if_leading, request, index_in_response).await
            {
                return index;
            }
            _ = timeout(READ_INDEX_RETRY_DELAY, leaders.wait_for(|leader| *leader != asked_leader)).await;
        }
    }

    /// Prepares [`State::count_online_members`] for a large room, in steps that each lock the state only briefly.
    pub(crate) async fn prepare_online_count(&self, ns: &Namespace, room: &Room) {
        while !self.read(|state| state.advance_online_count(ns, room)) {
            tokio::task::yield_now().await;
        }
    }

    /// Returns `(index, state hash)` at an applied index, or at the newest for `None`. If that hash is not remembered,
    /// the error is the `(oldest, newest)` index whose hash is.
    pub fn hash_at(&self, index: Option<u64>) -> std::result::Result<(u64, u128), (u64, u64)> {
        self.0.replica.hash_at(index)
    }

    /// Sends bytes to all other nodes. They may get lost. Never waits.
    ///
    /// # Errors
    /// `Refused` when the frame is too large for the bus.
    pub fn bus_send(&self, bytes: &Bytes) -> Result<()> {
        self.0.peers.bus_send(None, bytes)
    }

    /// Like [`Store::bus_send`], but to one node.
    pub fn bus_send_to(&self, node: NodeId, bytes: &Bytes) -> Result<()> {
        self.0.peers.bus_send(Some(node), bytes)
    }

    /// Like [`Store::bus_send`], for frames of up to
    /// [`BROADCAST_BYTES_MAX`](crate::net::rpc::bus::BROADCAST_BYTES_MAX). `to` is one node, or `None` for all others.
    ///
    /// # Errors
    /// If it is too large, or a node is too far behind. No node gets it then.
    pub fn bus_broadcast(&self, to: Option<NodeId>, bytes: &Bytes) -> Result<()> {
        self.0.peers.bus_broadcast(to, bytes)
    }

    /// Sends a request to the layers above the store on another node, and returns the response.
    pub fn request_node(&self, node: NodeId, payload: Bytes, within: Duration) -> BoxFuture<'_, Result<Bytes>> {
        async move {
            let peer = self.0.consensus.member_by_id(node).ok_or_else(|| Error::refused("no such node"))?;
            match self.0.peers.call(node, &peer.addr, &CallRequest::Ask(payload), within).await? {
                CallResponse::Ask(response) => Ok(response),
                _ => Err(Error::unavailable("a mismatched response")),
            }
        }
        .boxed()
    }

    /// Tests a new cluster secret against every node that responds.
    ///
    /// # Errors
    /// `Refused` if one of them does not accept it.
    pub fn try_secret(&self, secret: Secret) -> BoxFuture<'_, Result<()>> {
        self.try_credentials(secret, None)
    }

    /// Like [`Store::try_secret`], optionally with new certificates too.
    #[doc(hidden)]
    pub fn try_credentials(&self, secret: Secret, certificates: Option<Certificates>) -> BoxFuture<'_, Result<()>> {
        async move {
            if secret.is_same(&self.0.local.secret) && certificates.is_none() {
                return Ok(());
            }
            let has_new_certificates = certificates.is_some();
            let with_current = &self.0.local;
            let with_new = &self.0.local.with_credentials(secret, certificates);
            let me = self.node();
            let others = self.status().peers.into_iter().filter(|(id, _)| *id != me);
            let checks = join_all(others.map(async |(id, peer)| {
                let failure = dial(with_new, &peer.addr, Lane::Call, Some(id)).await.err();
                // Blame the new secret for a refusal only if the node accepts the current one. Always blame new
                // certificates: the current ones may have expired, so they are no basis for a comparison.
                let blames_new_credentials =
                    has_new_certificates || dial(with_current, &peer.addr, Lane::Call, Some(id)).await.is_ok();
                match failure {
                    Some(refusal @ Error::Refused(_)) if blames_new_credentials => Err(refusal),
                    _ => Ok(()),
                }
            }));
            checks.await.into_iter().collect::<Result<()>>()
        }
        .boxed()
    }

    /// Sets the handler for requests from other nodes. May be called once.
    pub fn set_request_handler(&self, handler: CallHandler) {
        if self.0.request_handler.set(handler).is_err() {
            tracing::error!("a second request handler was ignored");
        }
    }

    /// Sets the observer that receives events for metrics. May be called once.
    pub fn set_observer(&self, observer: Observer) {
        self.0.proposals.observer.set(observer);
    }

    /// Sets the observer that receives the cost of every client command, whichever node the client is on. It runs
    /// inside apply, before the command's ticket is resolved, so it must not read the state. May be called once.
    pub fn set_cost_observer(&self, observer: impl Fn(&User, Cost) + Send + Sync + 'static) {
        _ = self.0.replica.cost_observer.set(Box::new(observer));
    }

    /// How long ago anything arrived from another node, and how long ago one of its connections ended.
    pub fn peer_liveness(&self, of: NodeId) -> Liveness {
        self.0.local.peer_liveness(of)
    }

    /// Bus frames dropped since startup. A frame for several nodes counts once for each.
    pub fn bus_dropped(&self) -> u64 {
        self.0.peers.bus_dropped()
    }

    pub fn node(&self) -> NodeId {
        self.0.local.node()
    }

    pub fn incarnation(&self) -> Incarnation {
        self.0.proposals.incarnation()
    }

    /// True while this node's incarnation is live: false once the node is declared down, until it has started again.
    pub fn started(&self) -> watch::Receiver<bool> {
        self.0.started.clone()
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.0.local.cluster()
    }

    /// The time of day that all nodes agree on, in milliseconds since 1970. It follows a leap of the wall clocks only
    /// once the leap has persisted for a while.
    pub fn time(&self) -> Stamp {
        self.0.clock.time_of_day()
    }

    /// The cluster's limits before this process's settings could change them. `None` until the node has started.
    pub(crate) fn limits_at_start(&self) -> Option<&LimitSchedule> {
        self.0.replica.limits_at_start.get()
    }

    pub fn status(&self) -> StoreStatus {
        let metrics = self.0.consensus.metrics();
        let membership = metrics.membership_config.membership();
        let index = |id: Option<crate::raft::LogId>| id.map_or(0, |id| id.index);
        let disk_full = self.unready_disk_reason();
        let disk_low = if disk_full.is_none() { self.disk_warning() } else { None };
        let leads = self.0.consensus.leading_term().is_some();
        let is_voter = membership.voter_ids().any(|id| id == self.node());
        let foreign = self.0.foreign_cluster.borrow().clone();
        let contact = self.last_leader_contact();
        let (leader, term) = self.0.consensus.newest_leader().unzip();
        StoreStatus {
            node: self.node(),
            cluster: self.cluster(),
            leader,
            term: term.unwrap_or(metrics.current_term),
            committed: index(metrics.cluster_committed).max(index(metrics.local_committed)),
            // Read from the state itself, so that a caller who just got a reply finds its command counted.
            applied: self.read_at(|_, index| index),
            voters: membership.voter_ids().collect(),
            peers: membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect(),
            waiting: self.0.wait_reason.borrow().clone(),
            elsewhere: self.0.local.address_claims.yielded.borrow().clone().unwrap_or(foreign.gives_way),
            newcomer: if foreign.warning.is_empty() { self.0.address_claims.warning() } else { Some(foreign.warning) },
            entering: self.0.startup_note.borrow().clone(),
            // The note is polled only every two seconds, so it may be stale on a node that has just become a voter.
            learner: if is_voter { String::new() } else { self.0.members.state.learner_note.borrow().clone() },
            // After a restart of the whole cluster, the leader counts as started once it has corrected the time of day.
            started: *self.0.started.borrow() && (!leads || !self.0.clock.is_shift_pending()),
            refused: self.0.local.last_refusal_by_peer(),
            silent_for: contact.map(|at| at.elapsed()),
            stuck_for: if disk_full.is_none() { self.0.proposals.stuck_for() } else { None },
            clock_off_ms: self.0.clock.skew_ms(),
            clock_leap: self.0.clock.leap_warning(),
            log_bytes: self.0.log.size_bytes(),
            snapshot: index(metrics.snapshot),
            disk_full,
            disk_low,
            diverged: self.0.divergence.last_finding(),
            level: self.0.replica.read(|state| state.level()),
        }
    }

    /// Prefers the time that the timer task recorded. That task may be busy or just starting, which must not make the
    /// node seem cut off, so an old record is checked against Raft.
    fn last_leader_contact(&self) -> Option<Instant> {
        let recorded = *self.0.last_contact.borrow();
        if recorded.is_some_and(|at| at.elapsed() < RECORDED_CONTACT_AGE_MAX) {
            return recorded;
        }
        self.0.consensus.last_quorum_contact().max(recorded)
    }

    /// If this node leads, transfers leadership to the most caught-up voter that may lead, if there is one.
    pub fn transfer_leadership(&self) -> BoxFuture<'_, ()> {
        async move {
            self.0.leadership.transfer_leadership().await;
        }
        .boxed()
    }

    /// Transfers leadership to `to` if this node leads and `to` [may lead](Store::check_may_lead). Waits
    /// until another node leads, for at most three seconds.
    pub fn transfer_leadership_to(&self, to: NodeId) -> BoxFuture<'_, ()> {
        async move {
            if let Err(e) = self.0.leadership.transfer_leadership_to(to).await {
                tracing::warn!("leadership was not transferred: {}", e.why());
            }
        }
        .boxed()
    }

    /// Checks that a node may lead, as far as this node knows.
    ///
    /// # Errors
    /// `Refused` with the reason: it was removed, its state differs from that of the majority, its wall clock is
    /// wrong, or it has stalled.
    pub fn check_may_lead(&self, node: NodeId) -> Result<()> {
        self.0.leadership.check_may_lead(node)
    }

    /// Changes the cluster's membership through the leader. Idempotent: a change that is already done succeeds.
    ///
    /// # Errors
    /// `Refused` with the reason when the change would not be safe, or something else has to be done first.
    /// `Unavailable` when it did not finish in time: it may still finish, and it is safe to retry.
    pub fn change_members<'a>(&'a self, change: &'a MembershipChange) -> BoxFuture<'a, Result<()>> {
        async move {
            let deadline = Instant::now() + MEMBERSHIP_CHANGE_TIMEOUT;
            loop {
                let time_left = deadline.saturating_duration_since(Instant::now());
                match self.0.members.change_via_leader(change, time_left).await {
                    Ok(leader_decision) => return leader_decision.map_err(Error::refused),
                    // The change removed this node itself, so it was refused as a peer before it got the response.
                    Err(Error::Refused(_)) if change.removes(self.node()) && self.is_removed() => return Ok(()),
                    Err(Error::Unavailable(_)) if Instant::now() < deadline => {}
                    Err(e) => return Err(e),
                }
                tokio::time::sleep(MEMBERSHIP_RETRY_DELAY).await;
            }
        }
        .boxed()
    }

    /// Lists the cluster's nodes as the leader sees them now.
    ///
    /// # Errors
    /// `Unavailable` when there is no leader or it does not respond.
    pub fn members(&self) -> BoxFuture<'_, Result<Vec<Member>>> {
        async move { self.0.members.list_via_leader(LIST_MEMBERS_TIMEOUT).await }.boxed()
    }

    #[cfg(test)]
    pub(crate) fn membership_manager(&self) -> &MembershipManager {
        &self.0.members
    }

    /// True if this node serves nobody, because another cluster has a member at its address. [`StoreStatus::elsewhere`]
    /// says what to do.
    #[doc(hidden)]
    pub fn has_yielded_address(&self) -> bool {
        self.0.local.address_claims.has_yielded()
    }

    #[doc(hidden)]
    pub async fn wait_until_address_yielded(&self) {
        _ = self.0.local.address_claims.yielded.subscribe().wait_for(Option::is_some).await;
    }

    pub fn is_removed(&self) -> bool {
        self.0.leadership.is_removed(self.node())
    }

    /// Waits until the node can no longer keep its guarantees, and returns the reason. The process must then exit.
    pub fn wait_for_fatal_error(&self) -> BoxFuture<'_, Error> {
        async move {
            let mut node_failure = self.0.node_failure.subscribe();
            let mut apply_failure = self.0.replica.failed();
            let mut expelled = self.0.local.expelled();
            let mut superseded = self.0.local.superseded();
            let reason = |failure: &Option<Error>| failure.clone().unwrap_or_else(|| Error::fatal("stopped"));
            tokio::select! {
                biased;
                // The order is the priority. Raft comes last, because when one of its parts fails, Raft stops too, with
                // an error that does not name the cause.
                Ok(failure) = apply_failure.wait_for(Option::is_some) => reason(&failure),
                e = self.0.log.wait_for_failure() => e,
                why = self.0.checkpoint_health.failure() => Error::fatal(why),
                Ok(failure) = node_failure.wait_for(Option::is_some) => reason(&failure),
                Ok(_) = expelled.wait_for(|expelled| *expelled) => Error::refused(NODE_REMOVED_MESSAGE),
                Ok(why) = superseded.wait_for(Option::is_some) => Error::refused(why.as_deref().unwrap_or_default()),
                why = self.0.consensus.wait_until_stopped() => Error::fatal(why),
            }
        }
        .boxed()
    }

    /// Writes a checkpoint now, so that [`Store::close`] has little left to write.
    pub fn checkpoint(&self) -> BoxFuture<'_, Result<()>> {
        self.0.consensus.run_machine_job(|machine| machine.checkpoint()).boxed()
    }

    /// Closes the store: refuses proposals, syncs the log, writes a last checkpoint and unlocks the data directory.
    pub fn close(&self) -> BoxFuture<'_, Result<()>> {
        async move {
            self.0.proposals.refuse("this node is stopping");
            self.0.tasks.shutdown().await;
            // Refuse again, permanently, because the node's tasks could have queued proposals until they stopped.
            self.0.proposals.close("this node is stopping");
            if let Err(e) = self.0.consensus.raft.shutdown().await {
                tracing::error!("Raft did not stop cleanly: {e}");
            }
            self.save_events().await;
            // openraft drops the state machine in the background, and the last checkpoint is written then.
            let machine_dropped = self.0.machine_dropped.lock().take();
            if let Some(machine_dropped) = machine_dropped
                && timeout(FINAL_CHECKPOINT_TIMEOUT, machine_dropped).await.is_err()
            {
                tracing::warn!("the last checkpoint is taking too long: the next start applies more of the log");
            }
            self.0.log.close().await?;
            // The marker, a file beside the data directory, lets the next start detect an older copy of the directory.
            let identity = self.0.local.identity();
            if let Err(e) = identity.marker().record_applied(self.node(), *self.0.replica.applied().borrow()) {
                folder_marker::warn_marker_not_updated(&e);
            }
            identity.unlock();
            Ok(())
        }
        .boxed()
    }
}
