//! Chat-wide totals for the cluster status. They contain no names or texts, so the `monitor` role may see them.

use moim_raft::{
    command::{Limit, Limits, NO_LIMIT, Stamp},
    internal::LimitSettings,
    state::State,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::node::retention::PendingFallStatus;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Chat")]
pub struct ChatSummary {
    /// Rooms and conversations. Like `users`, this is `null` until the cluster has counted them.
    rooms: Option<u64>,
    /// Users with a session or a room, counted once per namespace.
    users: Option<u64>,
    /// The history limits in force for each room. `null` until the cluster has any.
    retention: Option<Retention>,
    /// Omitted unless a lower limit is waiting for `history.grace` to pass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pending_fall: Option<PendingFallStatus>,
    /// `null` if no node has a webhook.
    webhook: Option<WebhookSummary>,
}

/// The largest integer that every JSON parser reads exactly.
const JSON_INTEGER_MAX: u64 = (1 << 53) - 1;

/// A value of 9007199254740991 means no limit.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Retention {
    messages: u64,
    bytes: u64,
    ttl_ms: u64,
}

/// Events not yet delivered to the webhook.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct WebhookSummary {
    events: u64,
    bytes: u64,
    /// Size above which events are dropped.
    bytes_max: u64,
    /// Age of the oldest event.
    age_ms: u64,
}

impl ChatSummary {
    pub(crate) fn history_limits(&self) -> Option<LimitSettings> {
        let Retention { messages, bytes, ttl_ms } = *self.retention.as_ref()?;
        let limits = [(Limit::HistorySize, messages), (Limit::HistoryBytes, bytes), (Limit::HistoryTtl, ttl_ms)];
        let limits = limits.map(|(limit, value)| (limit, if value < JSON_INTEGER_MAX { value } else { NO_LIMIT }));
        Some(LimitSettings { limits: limits.into(), grace_ms: None })
    }

    pub(crate) fn pending_fall_warning(&self) -> Option<&str> {
        Some(&self.pending_fall.as_ref()?.warning)
    }

    pub(super) fn of(state: &State, now: Stamp) -> Self {
        let limits = state.limits();
        let outbox = state.outbox();
        let retention = Retention {
            messages: limits.history_size.min(JSON_INTEGER_MAX),
            bytes: limits.history_bytes.min(JSON_INTEGER_MAX),
            ttl_ms: limits.history_ttl_ms.min(JSON_INTEGER_MAX),
        };
        let age_ms = state.oldest_outbox_event().map_or(0, |event| now.saturating_sub(event.at));
        let webhook =
            WebhookSummary { events: outbox.events, bytes: outbox.bytes, bytes_max: outbox.bytes_max(), age_ms };
        let has_stored_limits = *limits != Limits::UNBOUNDED;
        Self {
            rooms: state.room_total(),
            users: state.user_total(),
            retention: has_stored_limits.then_some(retention),
            pending_fall: PendingFallStatus::of(state, now),
            webhook: (!outbox.subscriptions.is_empty()).then_some(webhook),
        }
    }
}
