//! Wire format of edits, reactions and read marks.

use moim_raft::command::{MessageChange, Position, Reactions, Room, RoomEntry, Stamp, User};
use serde::{Serialize, Serializer};

use super::{Encoder, Played, message_with, raw};
use crate::socketio::Encoded;

/// The member `moim` of a message: everything that the server adds after it was sent. Clients could never send this name, so
/// none of them can forge it.
#[derive(Serialize)]
pub struct Added<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    edited: Option<Stamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reactions: Option<Counts<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mine: Option<&'a [String]>,
}

impl<'a> Added<'a> {
    /// `None` for a message that has neither an edit nor a reaction.
    pub fn of(entry: &RoomEntry, reactions: &'a Reactions) -> Option<Self> {
        let (edited, any) = (entry.what.edited(), Some(reactions).filter(|all| !all.counts.is_empty()));
        let (reactions, mine) = (any.map(|all| Counts(&all.counts)), any.and_then(|all| all.mine.as_deref()));
        (edited.is_some() || any.is_some()).then_some(Self { edited, reactions, mine })
    }
}

/// Emojis with their numbers of users, as one object.
pub struct Counts<'a>(pub &'a [(String, u64)]);

impl Serialize for Counts<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(emoji, count)| (emoji, count)))
    }
}

/// The fields of the ack of `react`.
#[derive(Serialize)]
pub struct ReactionCounts<'a> {
    pub id: String,
    pub reactions: Counts<'a>,
}

#[derive(Serialize)]
struct Reacted<'a> {
    room: &'a Room,
    id: String,
    reactions: Counts<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mine: Option<&'a [String]>,
    #[serde(flatten)]
    cause: Option<Cause<'a>>,
}

#[derive(Serialize)]
struct Cause<'a> {
    user: &'a User,
    emoji: &'a str,
    removed: bool,
}

/// Name and body of the event for a change. `with_mine` is true for the user for whom its reactions were read.
pub fn change(
    room: &Room,
    change: &MessageChange,
    with_mine: bool,
) -> (&'static str, Box<serde_json::value::RawValue>) {
    match change {
        MessageChange::Edited { message, reactions } => ("moim:edited", message_with(room, message, reactions)),
        MessageChange::Reacted { message, reactions, cause } => {
            let cause = cause.as_ref().map(|it| Cause { user: &it.user, emoji: &it.emoji, removed: it.removed });
            let (id, mine) = (message.to_string(), reactions.mine.as_deref().filter(|_| with_mine));
            ("moim:reacted", raw(&Reacted { room, id, reactions: Counts(&reactions.counts), mine, cause }))
        }
    }
}

/// Notifies a client that some edits and reactions of a room are not replayed.
pub fn missed(room: &Room) -> Encoded {
    Encoded::new("moim:missed", &[&raw(&serde_json::json!({ "room": room }))])
}

impl Encoder {
    /// Encodes a [`change_event`] for the receivers of its room.
    pub fn changed(&self, room: &Room, position: Position, made: &MessageChange, with_mine: bool) -> Played {
        let (name, body) = change(room, made, with_mine);
        self.stored(name, &body, position)
    }

    /// Encodes a read mark for the sessions of its user.
    pub fn marked(&self, room: &Room, position: Position, message: Position) -> Played {
        self.stored("moim:read", &raw(&super::MessageId { room: room.as_str(), id: message.to_string() }), position)
    }
}
