//! Queries for push notifications: who was offline when a message was sent, and what a user has not read.

use std::collections::BTreeMap;

use moim_raft::{
    command::{Namespace, Position, Reactions, Room, User},
    state::State,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::task::yield_now;

use super::messages::parse_message_id;
use crate::{
    admin::common::{
        canonical_names::{parse_canonical_room, parse_canonical_user_in},
        request_response::{
            AdminFailure, AdminReadRequest, AdminReadResult, PathNameExtractor, STATE_SCAN_BATCH_ROWS,
            await_fresh_state,
        },
    },
    chat::wire::server_events::{BackendMetadata, encode_message},
};

const SCANNED_MEMBERS_PER_PAGE_MAX: usize = 1000;
const UNREAD_PAGE_BYTES_MAX: usize = 8 << 20;
/// A page of unread messages ends early after skipping this many, mostly because the user wrote them.
const SKIPPED_MESSAGES_MAX: usize = 10_000;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OfflineMembers")]
pub struct OfflineRecipients {
    users: Vec<User>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
}

/// `GET /v1/rooms/{room}/messages/{id}/offline?ns=&after=`
pub async fn list_offline_recipients(
    PathNameExtractor((name, id)): PathNameExtractor<(String, String)>,
    read: AdminReadRequest,
) -> AdminReadResult<OfflineRecipients> {
    let id = parse_message_id(&id)?;
    catch_up_with(&read, id).await?;
    let ns = read.ns()?;
    let room = parse_canonical_room(&read.node, &ns, &name)?;
    let mut users = Vec::new();
    let mut next = read.params.parse_name("after", |text| User::new(text))?;
    let sender_read = read.read_or_not_found("message", |state| Some(state.message(&ns, &room, id)?.user))?;
    let sender = &sender_read.data;
    let store = &read.node.store;
    for _ in 0..SCANNED_MEMBERS_PER_PAGE_MAX / STATE_SCAN_BATCH_ROWS {
        let (offline, cursor) =
            store.read(|state| state.offline_recipients((&ns, &room), id, next.as_ref(), STATE_SCAN_BATCH_ROWS));
        next = cursor;
        users.extend(offline.into_iter().filter(|user| user != sender));
        if next.is_none() {
            break;
        }
        yield_now().await;
    }
    Ok(read.response_at_index(sender_read.applied, OfflineRecipients { users, next }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UnreadMessages")]
pub struct UnreadMessages {
    /// Oldest first, each in the format of the `message` event.
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    messages: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// `GET /v1/users/{user}/unread?ns=&after=&before=&limit=`: merges the user's rooms by position, one message at a time.
pub async fn list_unread_messages(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<UnreadMessages> {
    let mut after = read.params.message_id("after")?.unwrap_or_default();
    let before = read.params.message_id("before")?;
    catch_up_with(&read, before.unwrap_or_default()).await?;
    let ns = read.ns()?;
    let limit = read.params.page_limit()?;
    let store = &read.node.store;
    let user = parse_canonical_user_in(&read.node, &ns, &name)?;
    let snapshot = read.read_state(|state| (state.rooms_of_user(&ns, &user), state.position()));
    let (rooms, latest) = &snapshot.data;
    let newest_included = before.map_or(*latest, |before| Position(before.0.saturating_sub(1)).min(*latest));

    let next_unread_in = |room, after| {
        let range = (after, newest_included);
        let next = store.read(|state| state.messages_above_read_mark((&ns, room), &user, range).next());
        next.map(|message| (message.position, room))
    };
    let mut candidates = BTreeMap::new();
    for room in rooms {
        candidates.extend(next_unread_in(room, after));
        yield_now().await;
    }

    // Each room's candidate is its oldest remaining message. Repeatedly take the oldest, and refill from its room.
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut skipped = 0;
    while messages.len() < limit && bytes < UNREAD_PAGE_BYTES_MAX && skipped < SKIPPED_MESSAGES_MAX {
        let Some((id, room)) = candidates.pop_first() else { break };
        match store.read(|state| encode_message_of_other_user(state, &ns, room, id, &user)) {
            Some(message) => {
                bytes += message.get().len();
                messages.push(message);
            }
            None => skipped += 1,
        }
        after = id;
        candidates.extend(next_unread_in(room, after));
        yield_now().await;
    }
    let next = (!candidates.is_empty()).then(|| after.to_string());
    Ok(read.response_at_index(snapshot.applied, UnreadMessages { messages, next }))
}

fn encode_message_of_other_user(
    state: &State,
    ns: &Namespace,
    room: &Room,
    id: Position,
    user: &User,
) -> Option<Box<RawValue>> {
    let message = state.message(ns, room, id).filter(|message| message.user != *user)?;
    let direct = state.conversation(ns, room).map(|conversation| conversation.users);
    let for_backend = BackendMetadata { direct: direct.as_deref(), by: None };
    Some(encode_message(Some(ns), for_backend, room, &message, &Reactions::default()))
}

/// Waits until this node has applied `position`, which the caller may have learned from a node that is ahead.
async fn catch_up_with(
    AdminReadRequest { node, .. }: &AdminReadRequest,
    position: Position,
) -> Result<(), AdminFailure> {
    if node.store.read(State::position) < position { await_fresh_state(node).await } else { Ok(()) }
}
