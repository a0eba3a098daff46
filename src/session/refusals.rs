//! Counts refused clients, and delays refusing a known user during a deploy.
//!
//! If a changed node refuses a [known user](crate::deploy::evidence), its settings may be wrong. A permanent refusal
//! would lock that user out even though the old nodes would serve it. The transport is cut instead, so that the client
//! retries. The outcome on an old node then tells the [verdict](crate::deploy::verdict) whether the node or the client
//! was at fault.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use moim_raft::command::{PidHash, User};
use parking_lot::Mutex;

use super::{Sessions, connect_error::ConnectRefusal, pid_hashes};
use crate::{
    client::accept::redispatch::Redispatches,
    deploy::evidence::{ConnectCause, Fingerprint},
    limits::outcomes::{CauseClass, ClientCause, RECENT_WINDOW},
};

/// How long a refusal may be delayed. A client that reaches no other node in this time must learn that it is refused.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub struct RefusedClient {
    /// The hash of the `pid` that it sent.
    pub pid: Option<PidHash>,
    /// The user in its token, if the signature is valid.
    pub signed_user: Option<User>,
    /// That token's issuer and audience, if one of them caused the refusal.
    pub token_kind: Option<Fingerprint>,
    pub credentials: Option<Fingerprint>,
}

#[derive(Default)]
pub struct RefusalDelay {
    old_node_may_admit: AtomicBool,
    /// Enabled while this node has a verdict, and an old node may admit its clients.
    pub(crate) redispatches: Redispatches,
    /// When each known client was first refused. The table needs no limit, because strangers cannot add to it.
    first_refusals: Mutex<BTreeMap<PidHash, Instant>>,
}

impl RefusalDelay {
    pub fn update(&self, old_node_may_admit: bool, has_verdict: bool) {
        self.old_node_may_admit.store(old_node_may_admit, Relaxed);
        self.redispatches.set_enabled(has_verdict && old_node_may_admit);
    }

    pub fn old_node_may_admit(&self) -> bool {
        self.old_node_may_admit.load(Relaxed)
    }

    /// Forgets refusals that are too old to be counted or delayed. Call it periodically.
    pub fn forget_old_refusals(&self) {
        let retention = RECENT_WINDOW.max(REFUSAL_DELAY_MAX * 2);
        self.first_refusals.lock().retain(|_, at| at.elapsed() < retention);
    }

    /// A node with a verdict delays refusals without a limit. Only one node can withdraw, so a balancer may keep
    /// choosing the others until an operator acts.
    fn delays(&self, since_first_refusal: Duration) -> bool {
        self.redispatches.is_enabled() || (self.old_node_may_admit() && since_first_refusal < REFUSAL_DELAY_MAX)
    }

    /// Records a refusal, and returns the time since the client's first one. `None` if this is the first.
    fn record(&self, key: PidHash) -> Option<Duration> {
        let mut first_refusals = self.first_refusals.lock();
        let since_first = first_refusals.get(&key).map(Instant::elapsed);
        first_refusals.entry(key).or_insert_with(Instant::now);
        since_first
    }
}

struct IdentifiedClient {
    user: User,
    /// `None` if it named no session that still exists.
    session_pid: Option<PidHash>,
}

impl Sessions {
    /// Counts a refusal, and returns the one to send, which is `Cut` while the refusal is delayed.
    pub fn count_refusal(&self, cause: ClientCause, client: RefusedClient, refusal: ConnectRefusal) -> ConnectRefusal {
        self.metrics.outcomes.count_refused_client(cause);
        let token_kind = client.token_kind;
        let Some(IdentifiedClient { user, session_pid }) = self.identify(client) else { return refusal };

        // The hash of the user's name stands in for the `pid` of a client without a session.
        let client_key = session_pid.unwrap_or_else(|| pid_hashes::of_chat(user.as_str()));
        let since_first_refusal = self.refusal_delay.record(client_key);
        if session_pid.is_some() && since_first_refusal.is_none() {
            self.metrics.outcomes.count_refused_session(cause);
        }

        // A `Cut` is transient, so it is not evidence against this node.
        let is_evidence = cause.class() != CauseClass::Unrelated && !matches!(refusal, ConnectRefusal::Cut);
        let suspect_cause = is_evidence.then_some(ConnectCause { cause, token_kind });
        let mut evidence = self.evidence.lock();
        evidence.connects.record_refused(&user, suspect_cause, Instant::now());
        if let Some(kind) = token_kind {
            evidence.record_refused_token_kind(kind);
        }

        let is_delayed = is_evidence && self.refusal_delay.delays(since_first_refusal.unwrap_or_default());
        if is_delayed { self.send_elsewhere(refusal) } else { refusal }
    }

    /// Turns a permanent refusal into a `Cut`, because another node may admit the client.
    pub(super) fn send_elsewhere(&self, refusal: ConnectRefusal) -> ConnectRefusal {
        if !matches!(refusal, ConnectRefusal::Cut) {
            self.refusal_delay.redispatches.add();
        }
        ConnectRefusal::Cut
    }

    /// Identifies the user by its session, or else by its token, or else by credentials that were admitted before.
    fn identify(&self, client: RefusedClient) -> Option<IdentifiedClient> {
        if let Some(pid) = client.pid
            && let Some(session) = self.store.read(|state| state.session_of_pid(&pid))
        {
            return Some(IdentifiedClient { user: session.user, session_pid: Some(session.pid) });
        }
        if let Some(user) = client.signed_user {
            return Some(IdentifiedClient { user, session_pid: None });
        }
        let Fingerprint(number) =
            client.credentials.filter(|fingerprint| self.evidence.lock().knows_credentials(*fingerprint))?;
        let placeholder_user = User::new(format!("client {number:016x}"))?;
        Some(IdentifiedClient { user: placeholder_user, session_pid: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_with_a_verdict_delays_a_refusal_for_as_long_as_an_old_node_remains() {
        let delayed_after = |old_node_may_admit, has_verdict| {
            let delay = RefusalDelay::default();
            delay.update(old_node_may_admit, has_verdict);
            [0, 14, 15, 3600].into_iter().filter(|&seconds| delay.delays(Duration::from_secs(seconds))).max()
        };
        assert_eq!(delayed_after(true, true), Some(3600));
        assert_eq!(delayed_after(true, false), Some(14));
        assert_eq!(delayed_after(false, true), None);
    }
}
