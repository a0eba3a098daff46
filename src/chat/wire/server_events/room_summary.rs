//! Wire format of a room's last message and unread count, and of the events that carry them.

use moim_raft::{
    command::{Namespace, Position, Room, RoomEntry, Stamp, User},
    internal,
    state::State,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::to_raw_json;
use crate::{
    json::readable_json,
    session::offsets::{EventEncoder, EventEncodings},
    socketio::EncodedEvent,
};

/// A last message whose text exceeds this size as JSON is sent without its text.
const PREVIEW_BYTES_MAX: usize = 1024;

/// How much of a room's history a new member can read: `all` of it, or the messages since they `joined`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum HistoryAccess {
    All,
    Joined,
}

impl HistoryAccess {
    /// `None` for the default, which is never sent.
    pub fn if_limited(state: &State, ns: &Namespace, room: &Room) -> Option<Self> {
        internal::history_hidden_since(state, ns, room).map(|_| Self::Joined)
    }
}

#[derive(Clone, Serialize)]
pub(crate) struct LastMessage {
    #[serde(skip)]
    position: Position,
    id: String,
    user: Option<User>,
    at: Stamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<Box<RawValue>>,
}

impl LastMessage {
    /// The room's last message at position `upto`. Text edited after that is omitted, because the client may have lost
    /// access to the room in between. If it has not, `moim:edited` delivers the text.
    pub fn read(state: &State, ns: &Namespace, room: &Room, upto: Position) -> Option<Self> {
        let entry = state.last_message_at(ns, room, upto)?;
        let is_later_text = state.is_edited_after(ns, room, &entry, upto);
        Some(Self::new(entry, is_later_text))
    }

    pub fn read_newest(state: &State, ns: &Namespace, room: &Room) -> Option<Self> {
        let entry = state.message(ns, room, internal::cached_newest_message(state, ns, room)?.position)?;
        let is_later_text = false;
        Some(Self::new(entry, is_later_text))
    }

    /// False if the message is hidden from a session with this history floor.
    pub fn is_above(&self, floor: Position) -> bool {
        self.position > floor
    }

    fn new(entry: RoomEntry, is_later_text: bool) -> Self {
        let RoomEntry { position, at, user, what } = entry;
        let content = what.message().filter(|content| content.text.len() <= PREVIEW_BYTES_MAX && !is_later_text);
        let text = content.and_then(|content| readable_json(content.text));
        let user = (user != User::SERVER).then_some(user);
        Self { position, id: position.to_string(), user, at, text }
    }
}

/// A room's unread count and last message, as a list of rooms shows them.
#[derive(Serialize)]
pub(crate) struct RoomSummary {
    pub unread: usize,
    pub last: Option<LastMessage>,
}

impl RoomSummary {
    /// One user's summary at a position. `None` if the count would take too long.
    pub fn read(state: &State, ns: &Namespace, room: &Room, user: &User, upto: Position) -> Option<Self> {
        let unread = state.unread_counts_at(ns, room, upto, &[user]).pop().flatten()?;
        Some(Self { unread, last: LastMessage::read(state, ns, room, upto) })
    }
}

/// An event that changes a room's summary in a way that clients cannot compute themselves.
#[derive(Clone, Copy)]
pub(crate) struct SummaryEvent<'a> {
    kind: SummaryEventKind,
    pub room: &'a Room,
    pub message: Position,
    /// Position of the event itself.
    pub position: Position,
}

impl<'a> SummaryEvent<'a> {
    pub fn read(room: &'a Room, message: Position, position: Position) -> Self {
        Self { kind: SummaryEventKind::Read, room, message, position }
    }

    pub fn deleted(room: &'a Room, message: Position, position: Position) -> Self {
        Self { kind: SummaryEventKind::Deleted, room, message, position }
    }

    pub fn expired(room: &'a Room, message: Position, position: Position) -> Self {
        Self { kind: SummaryEventKind::Expired, room, message, position }
    }
}

#[derive(Clone, Copy)]
enum SummaryEventKind {
    Read,
    Deleted,
    Expired,
}

#[derive(Serialize)]
struct SummaryEventBody<'a> {
    room: &'a Room,
    id: String,
    #[serde(flatten)]
    summary: Option<RoomSummary>,
}

impl EventEncoder {
    pub(crate) fn encode_summary_event(&self, event: SummaryEvent, summary: Option<RoomSummary>) -> EventEncodings {
        let body = to_raw_json(&SummaryEventBody { room: event.room, id: event.message.to_string(), summary });
        match event.kind {
            SummaryEventKind::Read => self.encode_logged("moim:read", &body, event.position),
            SummaryEventKind::Deleted => self.encode_logged("moim:deleted", &body, event.position),
            SummaryEventKind::Expired => EncodedEvent::new("moim:expired", &[&body]).into(),
        }
    }
}
