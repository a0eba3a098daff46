//! Tracks whether this node should receive clients, and if not, why. This module holds the node's phase and samples its
//! state; the rules are in `decision`. Load balancers get a stricter answer than other callers: for them, a healthy
//! node is also not ready while it is full or withdrawn.

mod decision;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use moim_raft::{NodeId, Store, StoreStatus, cluster::limits::READY_WITHOUT_LEADER_TIMEOUT, internal};
use parking_lot::Mutex;

pub(crate) use self::decision::Cause;
use self::decision::{ClientService, HealthDecision, Reason, Sample, decide};
use crate::limits::capacity::ConnectionCapacity;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a node is not ready: a word for load balancers, and a sentence for people.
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
    /// The `node.isolation` setting.
    isolation: Duration,
    started_at: Instant,
    draining_since: Mutex<Option<Instant>>,
    drain_refuses_clients: AtomicBool,
    stopping: AtomicBool,
    /// True once the namespaces are registered and the log is being played to sockets.
    serving: AtomicBool,
    /// Set after the leader was silent, until this node has caught up with what was committed meanwhile.
    catching_up: AtomicBool,
    /// True once this node or its predecessor has been ready. From then on, `Cause::NoVote` no longer applies.
    is_past_vote_check: AtomicBool,
    withdrawal: Mutex<Option<String>>,
}

impl NodeHealth {
    pub fn new(store: Store, capacity: ConnectionCapacity, isolation: Duration) -> Self {
        Self(Arc::new(NodeHealthInner {
            store,
            capacity,
            isolation,
            started_at: Instant::now(),
            draining_since: Mutex::default(),
            drain_refuses_clients: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            serving: AtomicBool::new(false),
            catching_up: AtomicBool::new(false),
            is_past_vote_check: AtomicBool::new(false),
            withdrawal: Mutex::default(),
        }))
    }

    pub(crate) fn started_at(&self) -> Instant {
        self.0.started_at
    }

    /// Starts or ends a drain. Idempotent: starting it twice keeps the first start time.
    pub fn set_draining(&self, draining: bool) {
        let mut since = self.0.draining_since.lock();
        *since = draining.then(|| since.unwrap_or_else(Instant::now));
        if !draining {
            self.0.drain_refuses_clients.store(false, Ordering::Relaxed);
        }
    }

    /// Refuses new clients from now on, until the drain ends.
    pub fn stop_admitting(&self) {
        self.0.drain_refuses_clients.store(true, Ordering::Relaxed);
    }

    pub fn is_draining(&self) -> bool {
        self.draining_since().is_some()
    }

    pub fn draining_since(&self) -> Option<Instant> {
        *self.0.draining_since.lock()
    }

    pub fn set_stopping(&self) {
        self.0.stopping.store(true, Ordering::Relaxed);
    }

    pub fn set_serving(&self) {
        self.0.serving.store(true, Ordering::Relaxed);
    }

    /// True once [`Self::set_serving`] was called, even if something else has kept the node unready since.
    pub fn was_ever_ready(&self) -> bool {
        self.0.serving.load(Ordering::Relaxed)
    }

    /// Skips the vote check after an upgrade in place, which only a ready node begins. A node that has just been given
    /// `node.take-votes` still has to become a spare.
    pub(crate) fn inherit_vote_check(&self) {
        self.0.is_past_vote_check.store(!internal::is_on_probation(&self.0.store), Ordering::Relaxed);
    }

    pub fn set_withdrawal(&self, why: Option<String>) {
        *self.0.withdrawal.lock() = why;
    }

    /// Why this node has withdrawn, i.e. leaves new clients to other nodes because it admits nobody.
    pub fn withdrawal(&self) -> Option<NotReadyReason> {
        self.0.withdrawal.lock().clone().map(|why| NotReadyReason { word: Cause::CannotAdmit.word(), why })
    }

    /// All reasons why load balancers should send no clients, most important first.
    pub fn balancer_unready_reasons(&self) -> Vec<NotReadyReason> {
        with_words(self.decision(self.0.capacity.full_reason()).reasons)
    }

    /// All reasons why the node is not ready, most important first.
    pub fn not_ready_reasons(&self) -> Vec<NotReadyReason> {
        with_words(self.not_ready_causes())
    }

    /// Like [`Self::not_ready_reasons`], but with typed causes.
    pub(crate) fn not_ready_causes(&self) -> Vec<Reason> {
        let mut reasons = self.decision(None).reasons;
        reasons.retain(|reason| !reason.cause.is_only_for_balancers());
        reasons
    }

    /// Why this node must disconnect its clients, if it must. It is then also not ready.
    pub fn release_reason(&self) -> Option<&'static str> {
        let ClientService::Release { why, .. } = self.decision(None).service else { return None };
        Some(why)
    }

    /// Decides from a fresh sample, and updates `is_past_vote_check`. The caller passes in `full_reason`, because it
    /// can cost a system call, and only load balancers need it.
    fn decision(&self, full_reason: Option<String>) -> HealthDecision {
        let NodeHealthInner { store, is_past_vote_check, .. } = &*self.0;
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        let withdrawal = self.0.withdrawal.lock().clone();
        let decision = decide(&Sample {
            status: store.status(),
            progress: store.progress(),
            has_yielded_address: store.has_yielded_address(),
            uptime: self.0.started_at.elapsed(),
            isolation: self.0.isolation,
            is_serving: is_set(&self.0.serving),
            is_stopping: is_set(&self.0.stopping),
            is_draining: self.is_draining(),
            drain_refuses_clients: is_set(&self.0.drain_refuses_clients),
            is_catching_up: is_set(&self.0.catching_up),
            no_vote: if is_set(is_past_vote_check) { None } else { internal::no_vote_reason(store) },
            withdrawal,
            full: full_reason,
        });
        let is_ready = decision.reasons.iter().all(|reason| reason.cause.is_only_for_balancers());
        if is_ready {
            is_past_vote_check.store(true, Ordering::Relaxed);
        }
        decision
    }

    /// Marks the node as not ready after the leader has been silent, until it has caught up. Never returns.
    pub async fn watch_leader_silence(&self) {
        let catching_up = &self.0.catching_up;
        loop {
            tokio::time::sleep(self.time_until_next_silence_check()).await;

            if self.is_leader_silent() {
                // A node that is still starting needs no flag, because it is unready anyway.
                catching_up.store(self.was_ever_ready(), Ordering::Relaxed);
            } else if catching_up.load(Ordering::Relaxed)
                && self.0.store.linearizable().await.is_ok()
                && self.is_live_in_cluster()
            {
                catching_up.store(false, Ordering::Relaxed);
            }
        }
    }

    fn time_until_next_silence_check(&self) -> Duration {
        match self.time_since_leader_contact() {
            // Nothing can change before the last contact is as old as the timeout.
            Some(silent) if !self.0.catching_up.load(Ordering::Relaxed) => {
                READY_WITHOUT_LEADER_TIMEOUT.checked_sub(silent).unwrap_or(LEADER_POLL_INTERVAL)
            }
            _ => LEADER_POLL_INTERVAL,
        }
    }

    fn is_live_in_cluster(&self) -> bool {
        let store = &self.0.store;
        let stored = store.read(|state| state.node(store.node()));
        stored.is_some_and(|node| node.live && node.incarnation == store.incarnation())
    }

    /// Readiness as reported to load balancers: `Ok`, or the word for the first reason against it.
    pub fn check_ready(&self) -> Result<(), &'static str> {
        self.balancer_unready_reasons().first().map_or(Ok(()), |reason| Err(reason.word))
    }

    /// Liveness: `Ok`, or the word for what keeps a new node with `node.take-votes` from becoming a spare.
    ///
    /// An autoscaling group uses one check both to replace an instance and to stop the next old one. So this fails
    /// until the node can take over a vote, and never afterwards, when it may hold the last copy of the data.
    /// A withdrawal does not fail it either: `src/docs/develop/design.md` shows how that would cost the quorum.
    pub(crate) fn check_live(&self) -> Result<(), &'static str> {
        if !internal::is_on_probation(&self.0.store) {
            return Ok(());
        }
        Err(self.not_ready_causes().first().map_or(Cause::NoVote, |reason| reason.cause).word())
    }

    pub fn check_admission(&self) -> Result<(), &'static str> {
        match self.decision(None).service {
            ClientService::Admit => Ok(()),
            ClientService::Refuse(cause) | ClientService::Release { cause, .. } => Err(cause.word()),
        }
    }

    /// True if this node has had no recent contact with a leader that has a quorum.
    pub(crate) fn is_leader_silent(&self) -> bool {
        self.time_since_leader_contact().is_none_or(|silent| silent >= READY_WITHOUT_LEADER_TIMEOUT)
    }

    /// True if the cluster has a quorum and other live nodes, as far as this node knows.
    pub(crate) fn is_in_contact_with_live_peers(&self) -> bool {
        let store = &self.0.store;
        !self.is_leader_silent() && store.read(internal::live_nodes).iter().any(|node| node.id != store.node())
    }

    /// Time since the last contact with a leader that has a quorum, or `None` if there has been none.
    pub fn time_since_leader_contact(&self) -> Option<Duration> {
        self.0.store.status().silent_for
    }
}

fn with_words(reasons: Vec<Reason>) -> Vec<NotReadyReason> {
    reasons.into_iter().map(|Reason { cause, why }| NotReadyReason { word: cause.word(), why }).collect()
}

/// Returns the leader if this node has heard from it recently. A node that was cut off still remembers the old one.
pub fn recently_seen_leader(status: &StoreStatus) -> Option<NodeId> {
    if status.silent_for? < READY_WITHOUT_LEADER_TIMEOUT { status.leader } else { None }
}
