//! `POST /v1/rooms/{room}/messages/{id}`: lets a backend edit any message.

use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use moim_raft::command::{Command, MessageEdit, Reply, Stamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::messages::parse_message_id;
use crate::{
    admin::common::{
        canonical_names::parse_canonical_room,
        mutation_helpers::{BodyWithExample, JsonBody, MutationResponse, propose_and_await_play},
        request_response::{AdminFailure, PathNameExtractor, QueryParams},
    },
    chat::{external::post_message::checked_content, wire::payload::IncomingMessage},
    node::Node,
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Edit")]
pub struct EditMessageRequest {
    /// The complete new text: a string, or any JSON with `text-type = "any"`.
    text: Box<RawValue>,
    /// The message's additional fields, as an object. They replace all previous ones.
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    fields: Option<Box<RawValue>>,
    /// A number that increases with each edit of this message, so that a delayed request cannot undo a later one.
    #[schemars(range(max = i64::MAX))]
    revision: Option<u64>,
}

impl BodyWithExample for EditMessageRequest {
    const EXAMPLE: &'static str = r#"{ "text": "We restart at one.", "revision": 1 }"#;
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "EditMade")]
pub struct EditMessageResponse {
    id: String,
    /// Time of the edit, in milliseconds since the Unix epoch.
    at: Stamp,
}

/// `POST /v1/rooms/{room}/messages/{id}?ns=`: replaces the text and the fields. The message keeps its author.
pub async fn edit_message(
    State(node): State<Arc<Node>>,
    PathNameExtractor((name, id)): PathNameExtractor<(String, String)>,
    params: QueryParams,
    JsonBody(body): JsonBody<EditMessageRequest>,
) -> Result<MutationResponse<EditMessageResponse>, AdminFailure> {
    let ns = params.chat_namespace(&node)?;
    let message = parse_message_id(&id)?;
    let room = parse_canonical_room(&node, &ns, &name)?;
    let fields = body.fields.as_deref().map(RawValue::get);
    let IncomingMessage { text, fields, .. } =
        checked_content(body.text.to_string(), fields, node.chat.settings.message_rules)?;
    let edit = Box::new(MessageEdit { message, text, fields, revision: body.revision });
    match propose_and_await_play(&node, Command::PostEdit { ns, room, edit }).await.map(|applied| applied.reply) {
        Ok(Reply::Edited { at, .. }) => Ok(MutationResponse::new(EditMessageResponse { id, at })),
        Ok(other) => Err(AdminFailure::service_unavailable(format!("the log gave an unexpected reply: {other:?}"))),
        Err(failure) if failure.status == StatusCode::NOT_FOUND => {
            Err(AdminFailure::not_found("this room has no such message; it may have been deleted or expired"))
        }
        Err(failure) => Err(failure),
    }
}
