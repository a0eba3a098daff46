//! Limits of the replicated state. They are stored, so no field can be added.

use serde::{Deserialize, Serialize};

/// Limits that `apply` needs. They are part of the state, because nodes with different settings must still agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Largest number of messages that each room keeps.
    pub history_size: u64,
    /// Age at which an entry is deleted, in milliseconds.
    pub history_ttl_ms: u64,
    /// Largest number of bytes that a room's messages may take.
    pub history_bytes: u64,
    /// Deduplication window: the time in which a repeated `mid` is recognised, in milliseconds.
    pub mid_window_ms: u64,
    /// Largest number of `mid`s that are stored for one user.
    pub mids_per_user: u64,
    pub rooms_per_user: u64,
    pub sessions_per_user: u64,
    /// Largest number of members at which a room is still notified of joins, leaves and presence.
    pub presence_limit: u64,
}

impl Limits {
    /// No limits. This applies until a leader has stored the cluster's limits. Defaults must not be used here: two
    /// versions may have different ones, and then their states would differ.
    pub const UNBOUNDED: Self = Self {
        history_size: u64::MAX,
        history_ttl_ms: u64::MAX,
        history_bytes: u64::MAX,
        mid_window_ms: u64::MAX,
        mids_per_user: u64::MAX,
        rooms_per_user: u64::MAX,
        sessions_per_user: u64::MAX,
        presence_limit: u64::MAX,
    };
}

/// The limits that a leader proposes if its settings name no others.
impl Default for Limits {
    fn default() -> Self {
        Self {
            history_size: 1000,
            history_ttl_ms: 7 * 24 * 3600 * 1000,
            history_bytes: 4 << 20,
            mid_window_ms: 600_000,
            mids_per_user: 1024,
            rooms_per_user: 1000,
            sessions_per_user: 32,
            presence_limit: 1000,
        }
    }
}
