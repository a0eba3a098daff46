//! Limits the number of connections per user (`limits.connections-per-user`).
//!
//! A node checks its local state before proposing anything, because a refused client retries about once a second and
//! must not cost a log entry each time. If many clients connect at once, the limit may be exceeded slightly.

use moim_raft::command::{Namespace, User};

use crate::{
    chat::Chat,
    limits::{limit_hits::ClientLimit, outcomes::ClientCause},
};

impl Chat {
    pub(super) fn is_at_user_limit(&self, ns: &Namespace, user: &User) -> bool {
        let max = self.settings.connections_per_user;
        self.store.read(|state| {
            // Count the ids first: most users are far below the limit, so their sessions need not be read.
            state.sids_of_user(ns, user).len() >= max
                && state.sessions_of(ns, user).iter().filter(|session| state.is_attached(session)).count() >= max
        })
    }

    /// Counts a client refused by this limit, and logs a warning at most once a minute.
    pub(super) fn count_user_limit_refusal(&self, ns: &Namespace, user: &User) {
        self.metrics.count_refused_connection("too_many_sessions");
        self.metrics.outcomes.count_refused_client(ClientCause::UserLimit);
        if let Some(refused) = self.metrics.limit_hits.record(ClientLimit::ConnectionsPerUser) {
            let connections = self.store.read(|state| state.sids_of_user(ns, user).len());
            let max = self.settings.connections_per_user;
            tracing::warn!(
                %ns, %user, connections, max, refused,
                "a user has too many connections: further ones are refused; limits.connections-per-user sets the limit"
            );
        }
    }
}
