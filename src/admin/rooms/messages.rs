//! Routes that read, post and delete a room's messages, and remove their reactions.

use std::{collections::BTreeMap, sync::Arc};

use axum::extract::State;
use moim_raft::{
    command::{
        Command, Namespace, Position, ReactionFilter, Reactions, Reply, Room, RoomEntry, RoomEntryBody, Stamp, User,
    },
    state::{State as Replicated, read::EntryKind},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    admin::common::{
        canonical_names::{parse_canonical_room, parse_canonical_user_in},
        mutation_helpers::{
            BodyWithExample, EmptyResponseData, JsonBody, MutationResponse, propose_and_await_play, sender_detail,
        },
        request_response::{
            AdminFailure, AdminReadRequest, AdminReadResult, PathNameExtractor, QueryParams, await_fresh_state,
        },
    },
    chat::{
        external::post_message::ExternalMessage,
        wire::{names::UncheckedName, payload::parse_emoji, refusal::ChatRefusal},
    },
    json::readable_json,
    node::Node,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "History")]
pub struct HistoryResponse {
    messages: Vec<HistoryEntry>,
    /// True if there are more entries in the direction of the request.
    more: bool,
    /// Cursor for the next request: pass it as `after` if this request had `after`, otherwise as `before`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// An entry in a room's history: a message, a join, a leave or a deletion.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Entry")]
pub struct HistoryEntry {
    id: String,
    /// Time in milliseconds since the Unix epoch.
    at: Stamp,
    /// `null` for the server.
    user: Option<User>,
    /// `message`, `joined`, `left` or `deleted`.
    what: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<Box<RawValue>>,
    /// Additional fields that the sender included with the text. Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mid: Option<String>,
    /// Id of the deleted message.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<String>,
    /// Time of the last edit.
    #[serde(skip_serializing_if = "Option::is_none")]
    edited: Option<Stamp>,
    /// Number of users per emoji. Omitted if there are no reactions.
    #[serde(skip_serializing_if = "Option::is_none")]
    reactions: Option<BTreeMap<String, u64>>,
}

struct EntryWithReactions {
    entry: RoomEntry,
    reactions: Reactions,
}

fn entry_with_reactions(state: &Replicated, ns: &Namespace, room: &Room, entry: RoomEntry) -> EntryWithReactions {
    let reactions = state.reactions(ns, room, &entry, None);
    EntryWithReactions { entry, reactions }
}

impl From<EntryWithReactions> for HistoryEntry {
    fn from(EntryWithReactions { entry, reactions }: EntryWithReactions) -> Self {
        let (what, deleted) = match entry.what {
            RoomEntryBody::Message { .. } | RoomEntryBody::Object { .. } | RoomEntryBody::Changed { .. } => {
                ("message", None)
            }
            RoomEntryBody::Joined => ("joined", None),
            RoomEntryBody::Left => ("left", None),
            RoomEntryBody::Deleted { message } => ("deleted", Some(message.to_string())),
        };
        let content = entry.what.message();
        let fields = content.map(|content| content.fields).filter(|fields| !fields.is_empty());
        let reaction_counts: BTreeMap<_, _> = reactions.counts.into_iter().collect();
        Self {
            text: content.and_then(|content| readable_json(content.text)),
            fields: fields.and_then(|fields| readable_json(&format!("{{{fields}}}"))),
            mid: content.and_then(|content| content.mid).map(str::to_owned),
            id: entry.position.to_string(),
            at: entry.at,
            user: Some(entry.user).filter(|user| *user != User::SERVER),
            what,
            deleted,
            edited: entry.what.edited_at(),
            reactions: (!reaction_counts.is_empty()).then_some(reaction_counts),
        }
    }
}

/// `GET /v1/rooms/{room}/messages?ns=&before=&after=&limit=&what=`: the room's history, oldest first. It includes joins
/// and leaves, unless `what` is `message`.
pub async fn list_messages(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<HistoryResponse> {
    let ns = read.ns()?;
    let limit = read.params.page_limit()?;
    let after = read.params.message_id("after")?;
    let before = read.params.message_id("before")?;
    let only_messages =
        read.params.parse_value("what", "message", |text| (text == "message").then_some(EntryKind::Message))?;
    let kind = only_messages.unwrap_or(EntryKind::Any);
    let entries = read.read_or_not_found("room", |state| {
        let room = state.canonical_room(&ns, Room::new(name)?);
        state.room(&ns, &room)?;
        let (entries, more) = state.history(&ns, &room, after, before, limit, kind);
        let entries = entries.into_iter().map(|entry| entry_with_reactions(state, &ns, &room, entry));
        Some((entries.collect::<Vec<_>>(), more))
    })?;
    Ok(entries.map(|(entries, more)| {
        let last_in_direction = if after.is_some() { entries.last() } else { entries.first() };
        let next = if more { last_in_direction.map(|last| last.entry.position.to_string()) } else { None };
        HistoryResponse { messages: entries.into_iter().map(HistoryEntry::from).collect(), more, next }
    }))
}

/// `GET /v1/rooms/{room}/messages/{id}?ns=`
pub async fn get_message(
    PathNameExtractor((name, id)): PathNameExtractor<(String, String)>,
    read: AdminReadRequest,
) -> AdminReadResult<HistoryEntry> {
    let ns = read.ns()?;
    let id = parse_message_id(&id)?;
    let room = parse_canonical_room(&read.node, &ns, &name)?;
    let message = read.read_or_not_found("message", |state| {
        let entry = state.message(&ns, &room, id)?;
        Some(entry_with_reactions(state, &ns, &room, entry))
    })?;
    Ok(message.map(HistoryEntry::from))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Post")]
pub struct PostMessageRequest {
    /// A string, or any JSON with `text-type = "any"`.
    text: Box<RawValue>,
    /// The sender, who need not be a member. If omitted, the message comes from the server and its `user` is `null`.
    user: Option<UncheckedName>,
    /// Additional fields, as an object. They are delivered with the text.
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    fields: Option<Box<RawValue>>,
    /// Idempotency key of up to 64 characters, unique per sender. A retry with the same `mid` creates no duplicate.
    #[schemars(length(min = 1, max = moim_raft::command::MID_CHARS_MAX))]
    mid: Option<String>,
}

impl BodyWithExample for PostMessageRequest {
    const EXAMPLE: &'static str = r#"{ "text": "We restart at noon.", "mid": "3f2a" }"#;
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PostMade")]
pub struct PostMessageResponse {
    id: String,
    /// Time in milliseconds since the Unix epoch.
    at: Stamp,
}

/// `POST /v1/rooms/{room}/messages?ns=`: posts an ordinary message. The room need not exist yet.
pub async fn post_message(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    JsonBody(body): JsonBody<PostMessageRequest>,
) -> Result<MutationResponse<PostMessageResponse>, AdminFailure> {
    let ns = params.chat_namespace(&node)?;
    let room = parse_canonical_room(&node, &ns, &name)?;
    let user = body.user.map_or(Ok(User::SERVER), |UncheckedName(name)| parse_canonical_user_in(&node, &ns, &name))?;
    let detail = sender_detail(user.name());
    let fields = body.fields.as_deref().map(RawValue::get);
    let posted = ExternalMessage { ns, room, user, text: body.text.get(), fields, mid: body.mid };
    let command = posted.into_command(node.chat.settings.message_rules)?;
    let (position, at) = node.chat.post_message(command, "(admin port)").await?;
    Ok(MutationResponse::new(PostMessageResponse { id: position.to_string(), at }).with_audit_detail(detail))
}

impl From<ChatRefusal> for AdminFailure {
    fn from(refused: ChatRefusal) -> Self {
        let status = match refused.code {
            "too_large" => http::StatusCode::PAYLOAD_TOO_LARGE,
            _ => http::StatusCode::BAD_REQUEST,
        };
        Self::new(status, refused.code, refused.message)
    }
}

/// `DELETE /v1/rooms/{room}/messages/{id}?ns=`: notifies clients that show the message, even disconnected ones.
pub async fn delete_message(
    State(node): State<Arc<Node>>,
    PathNameExtractor((name, id)): PathNameExtractor<(String, String)>,
    params: QueryParams,
) -> Result<MutationResponse, AdminFailure> {
    let ns = params.served_namespace(&node)?;
    let id = parse_message_id(&id)?;
    let room = parse_canonical_room(&node, &ns, &name)?;
    // Check that the id belongs to a message, because `DeleteEntries` would also delete a join.
    await_fresh_state(&node).await?;
    if node.store.read(|state| state.message(&ns, &room, id)).is_some() {
        let command = Command::DeleteEntries { ns: ns.clone(), room: room.clone(), entries: vec![id] };
        match propose_and_await_play(&node, command).await {
            Ok(_) => return Ok(MutationResponse::new(EmptyResponseData {})),
            // The message may have been trimmed from the history in the meantime, which is handled below.
            Err(failure) if failure.status == http::StatusCode::NOT_FOUND => {}
            Err(failure) => return Err(failure),
        }
    }
    // Clients may still show a message that was trimmed from the history, so its deletion is announced too.
    if !node.store.read(|state| state.is_trimmed_message(&ns, &room, id)) {
        return Err(AdminFailure::not_found("there is no such message"));
    }
    propose_and_await_play(&node, Command::DeleteTrimmed { ns, room, message: id }).await?;
    Ok(MutationResponse::new(EmptyResponseData {}))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ReactionsRemoved")]
pub struct RemoveReactionsResponse {
    /// Number of reactions that were removed.
    removed: u64,
}

/// `DELETE /v1/rooms/{room}/messages/{id}/reactions?ns=&emoji=&user=`
pub async fn remove_reactions(
    State(node): State<Arc<Node>>,
    PathNameExtractor((name, id)): PathNameExtractor<(String, String)>,
    params: QueryParams,
) -> Result<MutationResponse<RemoveReactionsResponse>, AdminFailure> {
    let ns = params.served_namespace(&node)?;
    let message = parse_message_id(&id)?;
    let room = parse_canonical_room(&node, &ns, &name)?;
    // An empty value is refused. If it counted as missing, a script with an unset variable would remove all reactions.
    let user = params.get("user").map(|name| parse_canonical_user_in(&node, &ns, name)).transpose()?;
    let emoji = params.get("emoji").map(|emoji| parse_emoji(emoji).map_err(AdminFailure::bad_request)).transpose()?;
    let command = Command::RemoveReactions { ns, room, message, filter: Box::new(ReactionFilter { emoji, user }) };
    match propose_and_await_play(&node, command).await?.reply {
        Reply::ReactionsRemoved(removed) => Ok(MutationResponse::new(RemoveReactionsResponse { removed })),
        other => Err(AdminFailure::service_unavailable(format!("the log gave an unexpected reply: {other:?}"))),
    }
}

pub(super) fn parse_message_id(id: &str) -> Result<Position, AdminFailure> {
    id.parse().map_err(|()| AdminFailure::bad_request(format!("{id:?} is not a message id, such as 000000000mk")))
}
