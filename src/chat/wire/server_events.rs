//! Encodes the events and acks that the chat sends to clients. They have their own structs, so that replicated types
//! never reach a client.
//!
//! A stock client takes a trailing string argument of *any* event as its recovery offset. Only replayable events
//! therefore end in a string. Volatile packets overtake others, so an offset on them would make a returning client miss
//! some events and receive others twice.

mod message_changes;
pub(crate) mod room_summary;
mod user_events;

use moim_raft::{
    command::{MessageContent, Namespace, Position, Reactions, Room, RoomEntry, RoomEntryBody, Stamp, User},
    state::State,
};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

pub use self::message_changes::{
    BackendMetadata, EmojiCounts, ReactionAck, message_change_event, missed_changes_event,
};
use self::{
    message_changes::MessageMetadata,
    room_summary::{HistoryAccess, SummaryEvent},
};
use super::{
    custom_fields::with_custom_fields,
    payload::RESERVED_MESSAGE_FIELDS,
    refusal::{ChatRefusal, truncate_client_text},
};
use crate::{
    json::readable_json,
    session::offsets::{EventEncoder, EventEncodings},
    socketio::EncodedEvent,
};

/// A message as clients receive it. `text` is the sender's JSON, except for values that parsers reject.
#[derive(Serialize)]
pub struct Message<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    ns: Option<&'a Namespace>,
    pub room: &'a str,
    /// `null` for a message from the server.
    pub user: Option<&'a str>,
    pub text: &'a RawValue,
    pub id: String,
    pub at: Stamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mid: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    moim: Option<MessageMetadata<'a>>,
}

#[derive(Serialize)]
struct MembershipEvent<'a> {
    room: &'a str,
    user: &'a str,
    id: String,
}

#[derive(Serialize)]
pub struct ReadyPayload<'a> {
    pub user: &'a str,
    pub sid: &'a str,
    pub rooms: Vec<&'a str>,
    pub recovered: bool,
    pub node: &'a str,
    /// The optional features that clients may use. `None` while the cluster has older nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub can: Option<Vec<&'a str>>,
}

#[derive(Serialize)]
struct RoomAndUserFields<'a> {
    room: &'a str,
    user: &'a str,
}

#[derive(Serialize)]
struct PresenceEvent<'a> {
    room: &'a str,
    user: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    seen: Option<Stamp>,
}

#[derive(Serialize)]
struct MemberCountEvent<'a> {
    room: &'a str,
    count: u64,
}

#[derive(Serialize)]
struct RoomDataEvent<'a> {
    room: &'a Room,
    data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<HistoryAccess>,
}

#[derive(Serialize)]
struct ProfileEvent<'a> {
    room: &'a Room,
    user: &'a User,
    info: Option<Box<RawValue>>,
}

#[derive(Serialize)]
struct ErrorEvent<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<String>,
    code: &'a str,
    message: &'a str,
}

/// Builds `{ ok: true, … }` with the fields of an object. The fields are inserted as text, so that JSON from clients
/// stays unchanged.
pub fn ok_ack(fields: &impl Serialize) -> Box<RawValue> {
    let fields = to_raw_json(fields);
    let after_opening_brace = fields.get().strip_prefix('{').expect("acks are objects");
    let comma = if after_opening_brace == "}" { "" } else { "," };
    RawValue::from_string(format!("{{\"ok\":true{comma}{after_opening_brace}"))
        .expect("adding a field keeps the JSON valid")
}

pub fn refusal_ack(refused: &ChatRefusal<impl AsRef<str>>) -> Box<RawValue> {
    to_raw_json(&refusal_json(refused.code.as_ref(), &refused.message, refused.retry))
}

pub fn refusal_json(code: &str, message: &str, retry: bool) -> serde_json::Value {
    serde_json::json!({ "ok": false, "error": { "code": code, "message": message, "retry": retry } })
}

/// Encodes a value as JSON. Use only for types whose serialization cannot fail.
pub fn to_raw_json(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("wire structs are plain data")
}

impl EventEncoder {
    pub fn encode_room_entry(&self, room: &Room, entry: &RoomEntry) -> EventEncodings {
        let (name, body) = match &entry.what {
            RoomEntryBody::Message { .. } | RoomEntryBody::Object { .. } | RoomEntryBody::Changed { .. } => {
                ("message", message_json(room, entry))
            }
            RoomEntryBody::Joined => ("joined", membership_json(room, &entry.user, entry.position)),
            RoomEntryBody::Left => ("left", membership_json(room, &entry.user, entry.position)),
            RoomEntryBody::Deleted { message } => {
                return self.encode_summary_event(SummaryEvent::deleted(room, *message, entry.position), None);
            }
        };
        self.encode_logged(name, &body, entry.position)
    }

    pub fn encode_room_data(&self, room: &Room, position: Position, data: Option<&str>) -> EventEncodings {
        self.encode_room_change(room, position, data, None)
    }

    pub(crate) fn encode_room_change(
        &self,
        room: &Room,
        position: Position,
        data: Option<&str>,
        history: Option<HistoryAccess>,
    ) -> EventEncodings {
        let data = data.and_then(readable_json);
        self.encode_logged("moim:room", &to_raw_json(&RoomDataEvent { room, data, history }), position)
    }

    /// Encodes a replayable event twice: with its offset, and without.
    fn encode_logged(&self, name: &str, body: &RawValue, position: Position) -> EventEncodings {
        let with_offset = EncodedEvent::with_offset(name, body, &self.offset(position));
        EventEncodings { with_offset, plain: EncodedEvent::new(name, &[body]) }
    }
}

/// Encodes a message entry as JSON, without its reactions. Returns `null` for any other entry.
pub fn message_json(room: &Room, entry: &RoomEntry) -> Box<RawValue> {
    message_json_with_reactions(room, entry, &Reactions::default())
}

pub fn message_json_with_reactions(room: &Room, entry: &RoomEntry, reactions: &Reactions) -> Box<RawValue> {
    encode_message(None, BackendMetadata::default(), room, entry, reactions)
}

/// Encodes a message for clients or backends. Pass `ns` if the receiver sees several namespaces.
pub fn encode_message(
    ns: Option<&Namespace>,
    for_backend: BackendMetadata,
    room: &Room,
    entry: &RoomEntry,
    reactions: &Reactions,
) -> Box<RawValue> {
    let json_null = || to_raw_json(&());
    let Some(MessageContent { text, fields, mid }) = entry.what.message() else { return json_null() };
    // The text was validated as JSON before it was proposed, so a failure means that an older node had a bug.
    let Some(text) = readable_json(text) else { return json_null() };
    let message = Message {
        ns,
        room: room.as_str(),
        user: entry.user.name(),
        text: &text,
        id: entry.position.to_string(),
        at: entry.at,
        mid,
        moim: MessageMetadata::of(entry, reactions, for_backend),
    };
    let is_reserved = |name: &str| RESERVED_MESSAGE_FIELDS.contains(&name) || (ns.is_some() && name == "ns");
    with_custom_fields(to_raw_json(&message), fields, is_reserved)
}

/// A client's custom fields as an object, without the reserved names.
pub fn custom_fields_json(fields: &str) -> Box<RawValue> {
    with_custom_fields(to_raw_json(&serde_json::json!({})), fields, |name| RESERVED_MESSAGE_FIELDS.contains(&name))
}

pub fn room_data_json(state: &State, ns: &Namespace, room: &Room) -> Option<Box<RawValue>> {
    readable_json(&state.room_data(ns, room).json?)
}

fn membership_json(room: &Room, user: &User, position: Position) -> Box<RawValue> {
    to_raw_json(&MembershipEvent { room: room.as_str(), user: user.as_str(), id: position.to_string() })
}

pub fn ready(ready: &ReadyPayload<'_>) -> EncodedEvent {
    EncodedEvent::new("ready", &[&to_raw_json(ready)])
}

/// The event that reports a refusal when the client did not request an ack.
pub const ERROR_EVENT: &str = "moim:error";

/// Reports the refusal of an event, or of the connection if `event` is `None`.
pub fn error(event: Option<&str>, refused: &ChatRefusal<impl AsRef<str>>) -> EncodedEvent {
    let ChatRefusal { code, message, .. } = refused;
    EncodedEvent::new(
        ERROR_EVENT,
        &[&to_raw_json(&ErrorEvent { event: event.map(truncate_client_text), code: code.as_ref(), message })],
    )
}

/// The body of a relayed event. `fields` are the members that the client sent, as JSON without braces.
pub fn relayed_event_body(room: &Room, user: &User, fields: &str) -> Box<RawValue> {
    let room_and_user = to_raw_json(&RoomAndUserFields { room: room.as_str(), user: user.as_str() });
    with_custom_fields(room_and_user, fields, |name| ["room", "user"].contains(&name))
}

pub fn typing_body(room: &Room, user: &User) -> Box<RawValue> {
    to_raw_json(&RoomAndUserFields { room: room.as_str(), user: user.as_str() })
}

/// Presence is not a room entry, so this event has no offset.
pub fn presence(room: &Room, user: &User, online: bool, seen: Option<Stamp>) -> EncodedEvent {
    let name = if online { "online" } else { "offline" };
    EncodedEvent::new(name, &[&to_raw_json(&PresenceEvent { room: room.as_str(), user: user.as_str(), seen })])
}

/// Like [`presence`], this event has no offset.
pub(crate) fn profile_event(room: &Room, user: &User, info: Option<&str>) -> EncodedEvent {
    EncodedEvent::new("moim:profile", &[&to_raw_json(&ProfileEvent { room, user, info: info.and_then(readable_json) })])
}

/// Reports a room's member count, telling the client to fetch the members again.
pub fn member_count_event(room: &Room, count: u64) -> EncodedEvent {
    EncodedEvent::new("moim:members", &[&to_raw_json(&MemberCountEvent { room: room.as_str(), count })])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message_entry(text: &str) -> RoomEntry {
        let what = RoomEntryBody::Message { text: text.to_owned(), mid: None };
        RoomEntry { position: Position(812), at: 5, user: User::new("ada").unwrap(), what }
    }

    #[test]
    fn message_text_is_sent_unchanged() {
        let room = Room::new("r").unwrap();
        let json = message_json(&room, &message_entry("{\"n\": 1.0, \"big\": 12345678901234567890123}"));
        assert_eq!(
            json.get(),
            r#"{"room":"r","user":"ada","text":{"n": 1.0, "big": 12345678901234567890123},"id":"000000000mk","at":5}"#
        );
    }

    #[test]
    fn ok_ack_keeps_its_fields_unchanged() {
        assert_eq!(ok_ack(&serde_json::json!({})).get(), r#"{"ok":true}"#);
        let page = std::collections::BTreeMap::from([("messages", [RawValue::from_string("1.0".to_owned()).unwrap()])]);
        assert_eq!(ok_ack(&page).get(), r#"{"ok":true,"messages":[1.0]}"#);
    }
}
