//! Reports and logs a *fall*: a lowering of the history limits, which deletes messages and therefore waits for
//! `history.grace` first.

use moim_raft::{
    Store,
    command::{Limits, Stamp},
    internal::{self, LimitSchedule},
    state::State,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::config::limit_falls::{LimitFalls, ended_limits_warning};

/// Lower limits that take effect when `history.grace` ends.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PendingFall")]
pub struct PendingFallStatus {
    limits: LimitFalls,
    /// When the limits will be lowered, in milliseconds since the Unix epoch.
    at: Stamp,
    /// Milliseconds until then, for a reader whose clock differs.
    pub in_ms: u64,
    /// A readable description, including the operator's options.
    pub warning: String,
}

impl PendingFallStatus {
    /// Returns the pending fall, if any. `now` is the wall-clock time.
    pub fn of(state: &State, now: Stamp) -> Option<Self> {
        let schedule = internal::limit_schedule(state);
        let limits = LimitFalls::pending(&schedule)?;
        let at = state.time_of_day_at(schedule.deadline()?);
        let in_ms = at.saturating_sub(now);
        Some(Self { warning: limits.pending_warning(in_ms), limits, at, in_ms })
    }
}

/// Logs when a fall is scheduled, cancelled and applied, and when a limit ends.
#[derive(Default)]
pub struct RetentionLogger {
    last_schedule: Option<LimitSchedule>,
}

impl RetentionLogger {
    /// Called periodically.
    pub fn log_changes(&mut self, store: &Store) {
        let Some(before) = self.last_schedule.as_ref().or(internal::limits_at_start(store)) else { return };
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
        if let Some(warning) = ended_limits_warning(before, &after) {
            tracing::warn!("{warning}");
        }
        // The first call also warns about a fall that was already pending at the start.
        if let Some(pending) = pending
            && self.last_schedule.as_ref() != Some(&after)
        {
            tracing::warn!("{}", pending.warning);
        }
        self.last_schedule = Some(after);
    }
}
