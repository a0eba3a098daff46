//! Health: whether this node may get clients, and the reason if not. This module holds the node's phase and takes the
//! samples; `decision` has the rules.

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

/// Interval at which [`NodeHealth::watch_leader_silence`] checks whether the leader is silent.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reason why a node is not ready: a word for balancers, a sentence for people.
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
    /// The setting `node.isolation`.
    isolation: Duration,
    started_at: Instant,
    /// Time at which the current drain began.
    draining: Mutex<Option<Instant>>,
    /// True once the current drain rejects new clients.
    rejects_clients: AtomicBool,
    stopping: AtomicBool,
    /// True once the namespaces are registered and the player runs.
    serving: AtomicBool,
    /// True after a silence of the leader, until this node has everything that was committed meanwhile.
    catching_up: AtomicBool,
    /// True once this node was ready.
    was_ready: AtomicBool,
    /// Reason why the node has withdrawn.
    withdrawal: Mutex<Option<String>>,
}

impl NodeHealth {
    pub fn new(store: Store, capacity: ConnectionCapacity, isolation: Duration) -> Self {
        Self(Arc::new(NodeHealthInner {
            store,
            capacity,
            isolation,
            started_at: Instant::now(),
            draining: Mutex::default(),
            rejects_clients: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            serving: AtomicBool::new(false),
            catching_up: AtomicBool::new(false),
            was_ready: AtomicBool::new(false),
            withdrawal: Mutex::default(),
        }))
    }

    pub(crate) fn started_at(&self) -> Instant {
        self.0.started_at
    }

    /// Begins or ends a drain. Idempotent: beginning it twice keeps the first start time.
    pub fn set_draining(&self, draining: bool) {
        let mut since = self.0.draining.lock();
        *since = draining.then(|| since.unwrap_or_else(Instant::now));
        self.0.rejects_clients.fetch_and(draining, Ordering::Relaxed);
    }

    /// Rejects new clients from now on, until the drain ends.
    pub fn stop_admitting(&self) {
        self.0.rejects_clients.store(true, Ordering::Relaxed);
    }

    pub fn is_draining(&self) -> bool {
        self.draining_since().is_some()
    }

    /// Time at which the current drain began.
    pub fn draining_since(&self) -> Option<Instant> {
        *self.0.draining.lock()
    }

    pub fn set_stopping(&self) {
        self.0.stopping.store(true, Ordering::Relaxed);
    }

    pub fn set_serving(&self) {
        self.0.serving.store(true, Ordering::Relaxed);
    }

    /// True if this process has ever been ready for clients.
    pub fn was_ever_ready(&self) -> bool {
        self.0.serving.load(Ordering::Relaxed)
    }

    pub fn set_withdrawal(&self, why: Option<String>) {
        *self.0.withdrawal.lock() = why;
    }

    /// Reason why this node leaves new clients to the others, if it admits nobody.
    pub fn withdrawal(&self) -> Option<NotReadyReason> {
        self.0.withdrawal.lock().clone().map(|why| NotReadyReason { word: Cause::CannotAdmit.word(), why })
    }

    /// All reasons why balancers should send no clients, the most important one first. A full node and a withdrawn one are
    /// healthy, but cannot take them.
    pub fn balancer_unready_reasons(&self) -> Vec<NotReadyReason> {
        with_words(self.decision(self.0.capacity.full_reason()).reasons)
    }

    /// All reasons why the node is not ready, the most important one first.
    pub fn not_ready_reasons(&self) -> Vec<NotReadyReason> {
        with_words(self.not_ready_causes())
    }

    /// The same reasons with their causes, for code that has to tell them apart.
    pub(crate) fn not_ready_causes(&self) -> Vec<Reason> {
        let mut reasons = self.decision(None).reasons;
        reasons.retain(|reason| !reason.cause.is_only_for_balancers());
        reasons
    }

    /// Reason why this node must disconnect its clients, if there is one. It is not ready then either.
    pub fn release_reason(&self) -> Option<&'static str> {
        let ClientService::Release { why, .. } = self.decision(None).service else { return None };
        Some(why)
    }

    /// Decides from a new sample. Only readiness for balancers depends on `full`, which can cost a system call.
    fn decision(&self, full: Option<String>) -> HealthDecision {
        let NodeHealthInner { store, was_ready, .. } = &*self.0;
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
            drain_refuses_clients: is_set(&self.0.rejects_clients),
            is_catching_up: is_set(&self.0.catching_up),
            no_vote: if is_set(was_ready) { None } else { internal::no_vote_reason(store) },
            withdrawal,
            full,
        });
        if decision.reasons.iter().all(|reason| reason.cause.is_only_for_balancers()) {
            was_ready.store(true, Ordering::Relaxed);
        }
        decision
    }

    /// Runs forever. Declares the node not ready after a silence of the leader, until the node has caught up.
    pub async fn watch_leader_silence(&self) {
        let catching_up = &self.0.catching_up;
        loop {
            // Nothing can change before the last contact is as old as the timeout.
            let left = match self.time_since_leader_contact() {
                Some(silent) if !catching_up.load(Ordering::Relaxed) => {
                    READY_WITHOUT_LEADER_TIMEOUT.checked_sub(silent)
                }
                _ => None,
            };
            tokio::time::sleep(left.unwrap_or(LEADER_POLL_INTERVAL)).await;
            if self.time_since_leader_contact().is_none_or(|silent| silent >= READY_WITHOUT_LEADER_TIMEOUT) {
                catching_up.store(self.was_ever_ready(), Ordering::Relaxed);
            } else if catching_up.load(Ordering::Relaxed)
                && self.0.store.linearizable().await.is_ok()
                && self.is_live_in_cluster()
            {
                catching_up.store(false, Ordering::Relaxed);
            }
        }
    }

    /// True if the cluster counts this incarnation of the node as live.
    fn is_live_in_cluster(&self) -> bool {
        let store = &self.0.store;
        let stored = store.read(|state| state.node(store.node()));
        stored.is_some_and(|node| node.live && node.incarnation == store.incarnation())
    }

    /// Readiness as reported to balancers: `Ok`, or the word for the first reason against it.
    pub fn check_ready(&self) -> Result<(), &'static str> {
        self.balancer_unready_reasons().first().map_or(Ok(()), |reason| Err(reason.word))
    }

    /// Checks whether a new client may connect.
    pub fn check_admission(&self) -> Result<(), &'static str> {
        match self.decision(None).service {
            ClientService::Admit => Ok(()),
            ClientService::Refuse(cause) | ClientService::Release { cause, .. } => Err(cause.word()),
        }
    }

    /// Time since the last contact with a leader that has a quorum; `None` if there was none since the start.
    pub fn time_since_leader_contact(&self) -> Option<Duration> {
        self.0.store.status().silent_for
    }
}

fn with_words(reasons: Vec<Reason>) -> Vec<NotReadyReason> {
    reasons.into_iter().map(|Reason { cause, why }| NotReadyReason { word: cause.word(), why }).collect()
}

/// The leader, if this node had contact with it recently. A node that was cut off still remembers the previous one.
pub fn recently_seen_leader(status: &StoreStatus) -> Option<NodeId> {
    if status.silent_for? < READY_WITHOUT_LEADER_TIMEOUT { status.leader } else { None }
}
