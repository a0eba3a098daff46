//! Counts refused clients, and delays the refusal of one that has a session while a deploy is under way.
//!
//! A session proves that a node has admitted its client. If a restarted node refuses that client, the new settings may be wrong,
//! and a permanent refusal would lock the client out although the old nodes still serve. So its transport is cut instead, and it
//! retries. The node's verdict sees the count meanwhile.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use moim_raft::command::PidHash;
use parking_lot::Mutex;

use crate::{
    chat::Chat,
    limits::outcomes::{CauseClass, ClientCause, RECENT_WINDOW},
    session::connect_error::ConnectRefusal,
    socketio::{SocketRef, service},
};

/// Longest delay of a refusal. A client that reaches no other node in this time must learn that it is refused.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(15);

/// The refusal of a CONNECT, with its cause for the counts.
#[derive(Debug)]
pub struct Denial {
    /// `None` if the client was not judged, for example because it has gone.
    pub cause: Option<ClientCause>,
    pub refusal: ConnectRefusal,
}

impl Denial {
    pub fn new(cause: ClientCause, refusal: ConnectRefusal) -> Self {
        Self { cause: Some(cause), refusal }
    }
}

impl From<ConnectRefusal> for Denial {
    fn from(refusal: ConnectRefusal) -> Self {
        let cause = match refusal {
            ConnectRefusal::Unauthorized(..) => Some(ClientCause::Malformed),
            ConnectRefusal::NotAdmitted(..) => Some(ClientCause::Application),
            _ => None,
        };
        Self { cause, refusal }
    }
}

#[derive(Default)]
pub struct RefusedSessions {
    old_node_may_admit: AtomicBool,
    /// Time at which each session was first refused. The table needs no limit, because it takes only sessions of the state.
    first_refusals: Mutex<BTreeMap<PidHash, Instant>>,
}

impl RefusedSessions {
    /// Records whether a node that began before this one has other rules or another program.
    pub fn set_old_node_may_admit(&self, may_admit: bool) {
        self.old_node_may_admit.store(may_admit, Relaxed);
    }

    /// Forgets the refusals that are too old for the counts. Call it periodically.
    pub fn forget_old_refusals(&self) {
        self.first_refusals.lock().retain(|_, at| at.elapsed() < RECENT_WINDOW);
    }

    /// Records a refusal, and returns the time since the session's first one. `None` if this is the first.
    fn record(&self, pid: PidHash) -> Option<Duration> {
        let mut all = self.first_refusals.lock();
        let earlier = all.get(&pid).map(Instant::elapsed);
        all.entry(pid).or_insert_with(Instant::now);
        earlier
    }
}

impl Chat {
    /// Counts a denial, and returns the refusal that the client gets. `pid` is the hash of the one that it has sent.
    pub(super) fn count_denial(
        &self,
        socket: &SocketRef,
        Denial { cause, refusal }: Denial,
        pid: Option<PidHash>,
    ) -> ConnectRefusal {
        let Some(cause) = cause else { return refusal };
        self.metrics.outcomes.count_refused_client(cause);
        if let Some(transport) = service::transport_of_socket(socket) {
            transport.settle_arrival();
        }
        let Some(pid) = pid.filter(|pid| self.store.read(|state| state.session_of_pid(pid).is_some())) else {
            return refusal;
        };
        let refused_for = self.refused_sessions.record(pid);
        if refused_for.is_none() {
            self.metrics.outcomes.count_refused_session(cause);
        }
        let is_delayed = cause.class() != CauseClass::Unrelated
            && self.refused_sessions.old_node_may_admit.load(Relaxed)
            && refused_for.unwrap_or_default() < REFUSAL_DELAY_MAX;
        if is_delayed { ConnectRefusal::Cut } else { refusal }
    }
}
