//! `POST /v1/direct`: posts a message to the direct conversation between two users.

use std::sync::Arc;

use axum::extract::State;
use moim_raft::{
    command::{Command, DirectMessage, Room, Stamp},
    state::Conversation,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    admin::common::{
        canonical_names::parse_canonical_user_in,
        mutation_helpers::{BodyWithExample, JsonBody, MutationResponse, quote_name, sender_detail},
        request_response::{AdminFailure, QueryParams},
    },
    chat::{
        external::post_message::{checked_content, checked_mid},
        wire::{names::UncheckedName, payload::IncomingMessage},
    },
    node::Node,
    session::random_ids::random_bytes,
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DirectPost")]
pub struct PostDirectRequest {
    /// The two users.
    #[schemars(length(equal = 2))]
    between: Vec<UncheckedName>,
    /// The sender, who must be one of the two. If omitted, the message comes from the server.
    user: Option<UncheckedName>,
    /// A string, or any JSON with `text-type = "any"`.
    text: Box<RawValue>,
    /// Additional fields of the message, as an object.
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    fields: Option<Box<RawValue>>,
    /// Idempotency key, unique per sender.
    #[schemars(length(min = 1, max = moim_raft::command::MID_CHARS_MAX))]
    mid: Option<String>,
}

impl BodyWithExample for PostDirectRequest {
    const EXAMPLE: &'static str = r#"{ "between": ["ada", "bob"], "text": "The offer is accepted." }"#;
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DirectPostMade")]
pub struct PostDirectResponse {
    id: String,
    /// Time in milliseconds since the Unix epoch.
    at: Stamp,
    /// The conversation's room, or `null` if it has since been deleted.
    room: Option<Room>,
}

/// `POST /v1/direct?ns=`: creates the conversation if necessary.
pub async fn post_direct_message(
    State(node): State<Arc<Node>>,
    params: QueryParams,
    JsonBody(body): JsonBody<PostDirectRequest>,
) -> Result<MutationResponse<PostDirectResponse>, AdminFailure> {
    let ns = params.chat_namespace(&node)?;
    let parse = |UncheckedName(name): &UncheckedName| parse_canonical_user_in(&node, &ns, name);
    let sender = body.user.as_ref().map(parse).transpose()?;
    let between = body.between.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    // Orders the pair so that the sender, if any, comes first.
    let (user, to) = match &between[..] {
        [user, to] | [to, user] if user != to && sender.as_ref().is_none_or(|sender| sender == user) => (user, to),
        _ => {
            return Err(AdminFailure::bad_request(
                "between must list two different users, and user, if given, must be one of them",
            ));
        }
    };

    let IncomingMessage { text, fields, .. } = checked_content(
        body.text.to_string(),
        body.fields.as_deref().map(RawValue::get),
        node.chat.settings.message_rules,
    )?;
    let name = Some(Conversation::random_name(random_bytes()));
    let message = Box::new(DirectMessage { to: to.clone(), name, text, fields, mid: checked_mid(body.mid)? });
    let command = Command::PostDirect { ns: ns.clone(), user: user.clone(), as_server: sender.is_none(), message };
    let (position, at) = node.chat.post_message(command, "(admin port)").await?;
    let room = node.store.read(|state| state.conversation_of(&ns, user, to));
    let sender = sender_detail(sender.as_ref().map(|sender| sender.as_str()));
    let detail = format!("between: {}, {}; {sender}", quote_name(user.as_str()), quote_name(to.as_str()));
    Ok(MutationResponse::new(PostDirectResponse { id: position.to_string(), at, room }).with_audit_detail(detail))
}
