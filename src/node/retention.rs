//! Reports and logs a fall of the history's limits.

use moim_raft::{
    Store,
    command::{Limits, Stamp},
    internal::{self, LimitSchedule},
    state::State,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::config::limit_falls::LimitFalls;

/// Lower limits that wait for the end of `history.grace`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PendingFall")]
pub struct PendingFallStatus {
    limits: LimitFalls,
    /// Time of the fall, in milliseconds since the Unix epoch.
    at: Stamp,
    /// Milliseconds until then, for a reader whose clock differs.
    pub in_ms: u64,
    /// The same in words, with the operator's choices.
    pub warning: String,
}

impl PendingFallStatus {
    /// `now` is the time of day.
    pub fn of(state: &State, now: Stamp) -> Option<Self> {
        let schedule = internal::limit_schedule(state);
        let limits = LimitFalls::pending(&schedule)?;
        let at = state.time_of_day_at(schedule.deadline()?);
        let in_ms = at.saturating_sub(now);
        Some(Self { warning: limits.pending_warning(in_ms), limits, at, in_ms })
    }
}

/// Logs when a fall is scheduled, cancelled and applied.
#[derive(Default)]
pub struct RetentionLogger {
    logged: Option<LimitSchedule>,
}

impl RetentionLogger {
    /// Called periodically.
    pub fn log_changes(&mut self, store: &Store) {
        let Some(before) = self.logged.as_ref().or(internal::limits_at_start(store)) else { return };
        let now = store.time();
        let (after, pending) = store.read(|state| (internal::limit_schedule(state), PendingFallStatus::of(state, now)));
        if let Some(falls) = LimitFalls::cancelled(before, &after) {
            tracing::info!("{}", falls.list("no longer falls"));
        }
        if let Some(falls) = LimitFalls::between(before, &after)
            && before.limits != Limits::UNBOUNDED
        {
            tracing::warn!("{}. Any messages beyond the limits are deleted now", falls.list("has fallen"));
        }
        if let Some(pending) = pending
            && self.logged.as_ref() != Some(&after)
        {
            tracing::warn!("{}", pending.warning);
        }
        self.logged = Some(after);
    }
}
