//! `/v1/webhook`: shows the webhook's backlog, and skips an event that the backend cannot process. In place of skipped
//! or dropped events, the backend receives a *gap*, which can be skipped too.

use std::sync::Arc;

use axum::extract::State;
use moim_raft::command::{Command, EventId, Reply};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    admin::common::{
        mutation_helpers::{BodyWithExample, JsonBody, MutationResponse, change_refused_error},
        request_response::{AdminFailure, AdminReadRequest, AdminReadResponse, await_fresh_state},
    },
    chat::external::commit_change::ExternalChangeError,
    node::{Node, webhook::WebhookEvent},
};

#[derive(Serialize, JsonSchema)]
pub struct WebhookBacklog {
    /// Number of events that the backend has not received.
    events: u64,
    bytes: u64,
    /// Total number of events dropped because the backlog was full.
    dropped: u64,
    /// The next event for the backend, exactly as it will be sent.
    oldest: Option<OldestWebhookEvent>,
}

#[derive(Serialize, JsonSchema)]
struct OldestWebhookEvent {
    id: String,
    #[serde(rename = "type")]
    kind: &'static str,
    data: Box<RawValue>,
}

/// `GET /v1/webhook`
pub async fn get_webhook_backlog(read: AdminReadRequest) -> AdminReadResponse<WebhookBacklog> {
    let outbox = read.read_state(|state| state.outbox().clone());
    let oldest = WebhookEvent::oldest(&read.node.store).and_then(|WebhookEvent { id, kind, data }| {
        Some(OldestWebhookEvent { id: id.to_string(), kind, data: RawValue::from_string(data).ok()? })
    });
    outbox.map(|outbox| WebhookBacklog { events: outbox.events, bytes: outbox.bytes, dropped: outbox.dropped, oldest })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SkipRequest {
    /// Id of the oldest event in the backlog.
    id: String,
    /// True to skip the `gap` with this id. The backend then never learns that it missed events.
    gap: Option<bool>,
}

impl BodyWithExample for SkipRequest {
    const EXAMPLE: &'static str = r#"{"id": "000000000mp-000000"}"#;
}

#[derive(Serialize, JsonSchema)]
pub struct SkipOutcome {
    /// False if the event is no longer in the backlog.
    skipped: bool,
}

/// `POST /v1/webhook/skip`
pub async fn skip_webhook_event(
    State(node): State<Arc<Node>>,
    JsonBody(request): JsonBody<SkipRequest>,
) -> Result<MutationResponse<SkipOutcome>, AdminFailure> {
    let id: EventId = request.id.trim().parse().map_err(|()| {
        AdminFailure::bad_request(format!("{:?} is not an event id, such as 000000000mp-000000", request.id))
    })?;
    await_fresh_state(&node).await?;
    let (last_removed, gap, oldest) =
        node.store.read(|state| (state.outbox().deleted, state.outbox_gap(), state.outbox_events().next()));
    let oldest = oldest.map(|(id, _)| id);
    let is_already_gone = id <= gap.unwrap_or(last_removed);

    let wants_gap = request.gap.unwrap_or_default();
    let detail = format!("{}: {id}", if wants_gap { "gap" } else { "event" });
    let respond = |outcome: SkipOutcome| MutationResponse::new(outcome).with_audit_detail(&detail);
    let command = if wants_gap && gap == Some(id) {
        Command::AckWebhook(id)
    } else if !wants_gap && oldest == Some(id) {
        Command::SkipWebhookEvent(id)
    } else if let Some(oldest) = oldest
        && !is_already_gone
    {
        return Err(not_oldest_error(id, oldest));
    } else {
        return Ok(respond(SkipOutcome { skipped: false }));
    };
    match node.chat.commit_external_change(command).await {
        Ok(applied) => Ok(respond(SkipOutcome { skipped: applied.reply == Reply::Done })),
        // The backend received the event in the meantime.
        Err(ExternalChangeError::Refused(_)) => Ok(respond(SkipOutcome { skipped: false })),
        Err(error) => Err(error.into()),
    }
}

fn not_oldest_error(id: EventId, oldest: EventId) -> AdminFailure {
    change_refused_error(if oldest == id {
        format!("{id} is an event, not a gap")
    } else {
        format!("only the oldest event of the backlog can be skipped. That is {oldest}, not {id}")
    })
}
