//! Wire format of the chat: the events that clients send and receive. They have their own structs, so replicated types
//! never reach a client.
//!
//! Only events that can be replayed carry an offset, and no other event of the chat ends in a string. A stock client
//! remembers the last argument of *any* event as its offset if it is a string. Volatile packets overtake others, so with an offset on
//! them, a returning client would miss some events and get others twice.

mod changes;

use std::sync::{Arc, OnceLock};

use moim_raft::command::{Broadcast, Position, Reactions, Room, RoomEntry, Said, Stamp, User, What};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use self::changes::Added;
pub use self::changes::{Counts, ReactionCounts, change, missed};
use super::refusal::{Refused, cut};
use crate::socketio::Encoded;

/// A message as its receivers get it. `text` is the sender's JSON, which is stored and forwarded verbatim.
#[derive(Serialize)]
pub struct Message<'a> {
    pub room: &'a str,
    /// `null` for a message of the server.
    pub user: Option<&'a str>,
    pub text: &'a RawValue,
    pub id: String,
    pub at: Stamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mid: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    moim: Option<Added<'a>>,
}

#[derive(Serialize)]
struct MemberMoved<'a> {
    room: &'a str,
    user: &'a str,
    id: String,
}

#[derive(Serialize)]
struct MessageId<'a> {
    room: &'a str,
    id: String,
}

#[derive(Serialize)]
pub struct Ready<'a> {
    pub user: &'a str,
    pub sid: &'a str,
    pub rooms: Vec<&'a str>,
    pub recovered: bool,
    pub node: &'a str,
    /// `None` while the cluster has nodes that do not support abilities.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub can: Option<Vec<&'a str>>,
}

#[derive(Serialize)]
struct UserInRoom<'a> {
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
struct MembersEvent<'a> {
    room: &'a str,
    count: u64,
}

#[derive(Serialize)]
struct ErrorEvent<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<String>,
    code: &'static str,
    message: &'a str,
}

#[derive(Serialize)]
struct DrainNotice {
    within: u64,
}

/// Builds `{ ok: true, … }` with the fields of an object. The fields are inserted as text, so that JSON from clients
/// stays unchanged.
pub fn ok(fields: &impl Serialize) -> Box<RawValue> {
    let fields = raw(fields);
    let inner = fields.get().strip_prefix('{').expect("acks are objects");
    let comma = if inner == "}" { "" } else { "," };
    RawValue::from_string(format!("{{\"ok\":true{comma}{inner}")).expect("an object with one field more is one")
}

pub fn refused(refused: &Refused) -> Box<RawValue> {
    raw(&refusal(refused.code, &refused.message, refused.retry))
}

/// `{ ok: false, error: { code, message, retry } }`.
pub fn refusal(code: &str, message: &str, retry: bool) -> serde_json::Value {
    serde_json::json!({ "ok": false, "error": { "code": code, "message": message, "retry": retry } })
}

/// Encodes a value as JSON. Only for types that can always be encoded.
pub fn raw(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("wire structs are plain data")
}

/// An event in its two encodings for sockets.
#[derive(Clone)]
pub struct Played {
    /// For clients that can recover. Ends in the offset if the event is in the log, and never in a string otherwise.
    pub with_offset: Encoded,
    /// For all other clients.
    pub plain: Encoded,
}

/// Encodes events once for all sockets that get them. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Encoder {
    /// Prefix of all offsets: `m1.`, four characters of the cluster id, and a dot.
    prefix: Arc<OnceLock<String>>,
}

impl Encoder {
    /// Sets the cluster id, from which the prefix of all offsets is made. Call it once, before there is a seat: events
    /// that are encoded earlier reach nobody.
    pub fn name(&self, cluster: &str) {
        let tag: String = cluster.chars().chain("----".chars()).take(4).collect();
        // An error means that the id is already set, and to the same value, because a node never changes to another
        // cluster.
        _ = self.prefix.set(format!("m1.{tag}."));
    }

    /// Offset that a client sends back to get everything after `position`.
    pub fn offset(&self, position: Position) -> String {
        format!("{}{position}", self.prefix())
    }

    /// The position in an offset that this cluster gave; `None` for any other text.
    pub fn position(&self, offset: &str) -> Option<Position> {
        offset.strip_prefix(self.prefix())?.parse().ok()
    }

    fn prefix(&self) -> &str {
        self.prefix.get().map_or("m1.----.", String::as_str)
    }

    /// Encodes a stored broadcast of an application handler.
    pub fn broadcast(&self, position: Position, broadcast: &Broadcast) -> Played {
        let encode = |offset| Encoded::broadcast(&broadcast.json, &broadcast.attachments, offset);
        Played { with_offset: encode(Some(&self.offset(position))), plain: encode(None) }
    }

    /// Encodes an event that only moves a client's offset. A client that is left out of all broadcasts of a room could
    /// otherwise not recover once they are trimmed.
    pub fn skipped(&self, position: Position) -> Played {
        let event = Encoded::broadcast(r#"["moim:offset"]"#, &[], Some(&self.offset(position)));
        Played { with_offset: event.clone(), plain: event }
    }

    /// Encodes an entry of a room for its receivers.
    pub fn played(&self, room: &Room, entry: &RoomEntry) -> Played {
        let (name, body) = match &entry.what {
            What::Message { .. } | What::Object { .. } | What::Changed { .. } => ("message", message(room, entry)),
            What::Joined => ("joined", moved(room, entry)),
            What::Left => ("left", moved(room, entry)),
            What::Deleted { message } => (DELETED, raw(&MessageId { room: room.as_str(), id: message.to_string() })),
        };
        self.stored(name, &body, entry.position)
    }

    /// Encodes an event that has a position in the log.
    fn stored(&self, name: &str, body: &RawValue, position: Position) -> Played {
        let with_offset = Encoded::with_offset(name, body, &self.offset(position));
        Played { with_offset, plain: Encoded::new(name, &[body]) }
    }
}

/// Encodes a message entry as JSON, without its reactions. Returns `null` for any other entry.
pub fn message(room: &Room, entry: &RoomEntry) -> Box<RawValue> {
    message_with(room, entry, &Reactions::default())
}

/// The same as [`message_json`], with these reactions.
pub fn message_with(room: &Room, entry: &RoomEntry, reactions: &Reactions) -> Box<RawValue> {
    let Some(Said { text, fields, mid }) = entry.what.message() else { return raw(&()) };
    // The text was checked to be JSON before it was proposed. If it is not, an older node had a bug.
    let Ok(text) = serde_json::from_str::<&RawValue>(text) else { return raw(&()) };
    let message = Message {
        room: room.as_str(),
        user: entry.user.name(),
        text,
        id: entry.position.to_string(),
        at: entry.at,
        mid,
        moim: Added::of(entry, reactions),
    };
    with_members(&message, fields)
}

fn moved(room: &Room, entry: &RoomEntry) -> Box<RawValue> {
    raw(&MemberMoved { room: room.as_str(), user: entry.user.as_str(), id: entry.position.to_string() })
}

pub fn ready(ready: &Ready<'_>) -> Encoded {
    Encoded::new("ready", &[&raw(ready)])
}

/// Name of the event that reports that a message was deleted.
const DELETED: &str = "moim:deleted";

/// Name of the event that reports a refusal if the client requested no ack.
pub const ERROR: &str = "moim:error";

/// Reports a refusal without an ack. It concerns the named event, or the connection if `event` is `None`.
pub fn error(event: Option<&str>, refused: &Refused) -> Encoded {
    let Refused { code, message, .. } = refused;
    Encoded::new(ERROR, &[&raw(&ErrorEvent { event: event.map(cut), code, message })])
}

/// Body of a relayed event. `others` are the members that the client sent, as JSON without braces.
pub fn relayed(room: &Room, user: &User, others: &str) -> Box<RawValue> {
    with_members(&UserInRoom { room: room.as_str(), user: user.as_str() }, others)
}

/// Appends `others`, which are members as JSON without braces, to the members of an object.
fn with_members(object: &impl Serialize, others: &str) -> Box<RawValue> {
    let object = raw(object);
    match object.get().strip_suffix('}') {
        Some(own) if !others.is_empty() => RawValue::from_string(format!("{own},{others}}}")).unwrap_or(object),
        _ => object,
    }
}

pub fn typing_body(room: &Room, user: &User) -> Box<RawValue> {
    raw(&UserInRoom { room: room.as_str(), user: user.as_str() })
}

/// Reports that a member of the room came online or went offline. This is not a room entry, so it has no offset, and
/// does not end in a string.
pub fn presence(room: &Room, user: &User, online: bool, seen: Option<Stamp>) -> Encoded {
    let name = if online { "online" } else { "offline" };
    Encoded::new(name, &[&raw(&PresenceEvent { room: room.as_str(), user: user.as_str(), seen })])
}

/// Reports the number of members of a room, to a client that missed some `joined` and `left` events.
pub fn members(room: &Room, count: u64) -> Encoded {
    Encoded::new("moim:members", &[&raw(&MembersEvent { room: room.as_str(), count })])
}

/// Sent just before a connection is closed for a planned stop.
pub fn drain(within: std::time::Duration) -> Encoded {
    Encoded::new("moim:drain", &[&raw(&DrainNotice { within: within.as_millis() as u64 })])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(text: &str) -> RoomEntry {
        let what = What::Message { text: text.to_owned(), mid: None };
        RoomEntry { position: Position(812), at: 5, user: User::new("ada").unwrap(), what }
    }

    #[test]
    fn text_goes_on_as_it_came() {
        let room = Room::new("r").unwrap();
        let json = message(&room, &entry("{\"n\": 1.0, \"big\": 12345678901234567890123}"));
        assert_eq!(
            json.get(),
            r#"{"room":"r","user":"ada","text":{"n": 1.0, "big": 12345678901234567890123},"id":"000000000mk","at":5}"#
        );
    }

    #[test]
    fn an_ok_answer_keeps_what_it_carries() {
        assert_eq!(ok(&serde_json::json!({})).get(), r#"{"ok":true}"#);
        let page = std::collections::BTreeMap::from([("messages", [RawValue::from_string("1.0".to_owned()).unwrap()])]);
        assert_eq!(ok(&page).get(), r#"{"ok":true,"messages":[1.0]}"#);
    }

    #[test]
    fn only_this_clusters_offsets_are_known() {
        let encoder = Encoder::default();
        encoder.name("ab3dxyz");
        assert_eq!(encoder.offset(Position(812)), "m1.ab3d.000000000mk");
        assert_eq!(encoder.position("m1.ab3d.000000000mk"), Some(Position(812)));
        for foreign in ["m1.zzzz.000000000mk", "m1.ab3d.mk", "m1.ab3d.", "000000000mk", "", "m1.ab3d.000000000mk "] {
            assert_eq!(encoder.position(foreign), None, "{foreign:?}");
        }
    }
}
