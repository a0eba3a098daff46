//! Limits of the replicated state. They are stored, so no field can be added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The value of a limit that does not apply.
pub const NO_LIMIT: u64 = u64::MAX;

/// Limits that `apply` needs. They are part of the state, because nodes with different settings must still agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub history_size: u64,
    pub history_ttl_ms: u64,
    /// Maximum total size of a room's messages, in bytes.
    pub history_bytes: u64,
    /// How long a repeated `mid`, the client's idempotency key for a message, is recognised.
    pub mid_window_ms: u64,
    /// Maximum number of `mid`s stored for one user.
    pub mids_per_user: u64,
    pub rooms_per_user: u64,
    pub sessions_per_user: u64,
    /// A room with more members than this is not notified of joins, leaves and presence.
    pub presence_limit: u64,
}

/// Names a field of [`Limits`]. It is stored, so new variants must go at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Limit {
    HistorySize,
    HistoryTtl,
    HistoryBytes,
    MidWindow,
    MidsPerUser,
    RoomsPerUser,
    SessionsPerUser,
    PresenceLimit,
}

/// The limits that one node asks for. For all others, it accepts the cluster's value.
pub type ExplicitLimits = BTreeMap<Limit, u64>;

impl Limits {
    /// No limits, which applies until a leader has stored the cluster's limits. The defaults cannot serve here: two
    /// versions may have different ones, and their states would diverge.
    pub const UNBOUNDED: Self = Self {
        history_size: NO_LIMIT,
        history_ttl_ms: NO_LIMIT,
        history_bytes: NO_LIMIT,
        mid_window_ms: NO_LIMIT,
        mids_per_user: NO_LIMIT,
        rooms_per_user: NO_LIMIT,
        sessions_per_user: NO_LIMIT,
        presence_limit: NO_LIMIT,
    };

    pub fn from_fn(value: impl Fn(Limit) -> u64) -> Self {
        Self {
            history_size: value(Limit::HistorySize),
            history_ttl_ms: value(Limit::HistoryTtl),
            history_bytes: value(Limit::HistoryBytes),
            mid_window_ms: value(Limit::MidWindow),
            mids_per_user: value(Limit::MidsPerUser),
            rooms_per_user: value(Limit::RoomsPerUser),
            sessions_per_user: value(Limit::SessionsPerUser),
            presence_limit: value(Limit::PresenceLimit),
        }
    }

    pub fn get(&self, limit: Limit) -> u64 {
        match limit {
            Limit::HistorySize => self.history_size,
            Limit::HistoryTtl => self.history_ttl_ms,
            Limit::HistoryBytes => self.history_bytes,
            Limit::MidWindow => self.mid_window_ms,
            Limit::MidsPerUser => self.mids_per_user,
            Limit::RoomsPerUser => self.rooms_per_user,
            Limit::SessionsPerUser => self.sessions_per_user,
            Limit::PresenceLimit => self.presence_limit,
        }
    }
}

/// The limits of a new cluster, unless its settings override them.
impl Default for Limits {
    fn default() -> Self {
        Self {
            history_size: NO_LIMIT,
            history_ttl_ms: NO_LIMIT,
            history_bytes: NO_LIMIT,
            mid_window_ms: 600_000,
            mids_per_user: 1024,
            rooms_per_user: 1000,
            sessions_per_user: 32,
            presence_limit: 1000,
        }
    }
}
