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
    let target = if request.gap.unwrap_or_default() { SkipTarget::Gap(id) } else { SkipTarget::Event(id) };
    await_fresh_state(&node).await?;
    let front = node.store.read(|state| BacklogFront {
        last_removed: state.outbox().deleted,
        pending_gap: state.outbox_gap(),
        oldest_event: state.outbox_events().next().map(|(id, _)| id),
    });
    let skipped = match front.skip_command(target)? {
        Some(command) => commit_skip(&node, command).await?,
        None => false,
    };
    let detail = match target {
        SkipTarget::Gap(id) => format!("gap: {id}"),
        SkipTarget::Event(id) => format!("event: {id}"),
    };
    Ok(MutationResponse::new(SkipOutcome { skipped }).with_audit_detail(detail))
}

#[derive(Clone, Copy)]
enum SkipTarget {
    Event(EventId),
    Gap(EventId),
}

struct BacklogFront {
    /// The last event that was acknowledged, dropped or skipped.
    last_removed: EventId,
    /// Id of the gap that the backend has yet to receive. It equals `last_removed`, or is higher after a restore.
    pending_gap: Option<EventId>,
    oldest_event: Option<EventId>,
}

impl BacklogFront {
    /// Returns `None` if the target is already gone or the backlog has no events.
    fn skip_command(&self, target: SkipTarget) -> Result<Option<Command>, AdminFailure> {
        let id = match target {
            // Acknowledging the gap on the backend's behalf means that it is never sent.
            SkipTarget::Gap(id) if self.pending_gap == Some(id) => return Ok(Some(Command::AckWebhook(id))),
            SkipTarget::Event(id) if self.oldest_event == Some(id) => return Ok(Some(Command::SkipWebhookEvent(id))),
            SkipTarget::Gap(id) | SkipTarget::Event(id) => id,
        };
        let Some(oldest) = self.oldest_event else { return Ok(None) };
        let gone_up_to = self.pending_gap.unwrap_or(self.last_removed);
        if id <= gone_up_to {
            return Ok(None);
        }
        Err(change_refused_error(if id == oldest {
            format!("{id} is an event, not a gap")
        } else {
            format!("only the oldest event of the backlog can be skipped. That is {oldest}, not {id}")
        }))
    }
}

/// Returns false if the backend received the target in the meantime.
async fn commit_skip(node: &Node, command: Command) -> Result<bool, AdminFailure> {
    match node.chat.commit_external_change(command).await {
        Ok(applied) => Ok(applied.reply == Reply::Done),
        Err(ExternalChangeError::Refused(_)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
