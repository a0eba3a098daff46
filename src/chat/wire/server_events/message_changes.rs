//! Wire format of edits, reactions and read marks.

use moim_raft::command::{MessageChange, Position, Reactions, Room, RoomEntry, Stamp, User};
use serde::{Serialize, Serializer};

use super::{message_json_with_reactions, to_raw_json};
use crate::{
    session::offsets::{EventEncoder, EventEncodings},
    socketio::EncodedEvent,
};

/// A message's `moim` field: everything that the server adds after the message was sent. No version has let clients
/// send a field with this name, so it cannot be forged.
#[derive(Serialize)]
pub struct MessageMetadata<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    edited: Option<Stamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reactions: Option<EmojiCounts<'a>>,
    /// The emojis with which the receiving user has reacted.
    #[serde(skip_serializing_if = "Option::is_none")]
    mine: Option<&'a [String]>,
    #[serde(flatten)]
    for_backend: BackendMetadata<'a>,
}

/// The part of the `moim` field that only backends receive.
#[derive(Clone, Copy, Default, Serialize)]
pub struct BackendMetadata<'a> {
    /// The users of a conversation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub direct: Option<&'a [User]>,
    /// Who made the change, unless it was a client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<&'static str>,
}

impl BackendMetadata<'_> {
    pub fn is_empty(&self) -> bool {
        self.direct.is_none() && self.by.is_none()
    }
}

impl<'a> MessageMetadata<'a> {
    /// `None` if there is nothing to add.
    pub fn of(entry: &RoomEntry, reactions: &'a Reactions, for_backend: BackendMetadata<'a>) -> Option<Self> {
        let edited = entry.what.edited_at();
        let has_reactions = !reactions.counts.is_empty();
        if edited.is_none() && !has_reactions && for_backend.is_empty() {
            return None;
        }
        let mine = if has_reactions { reactions.mine.as_deref() } else { None };
        Some(Self { edited, reactions: has_reactions.then_some(EmojiCounts(&reactions.counts)), mine, for_backend })
    }
}

/// The number of users per emoji, serialized as one object.
pub struct EmojiCounts<'a>(pub &'a [(String, u64)]);

impl Serialize for EmojiCounts<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(emoji, count)| (emoji, count)))
    }
}

#[derive(Serialize)]
pub struct ReactionAck<'a> {
    pub id: String,
    pub reactions: EmojiCounts<'a>,
}

#[derive(Serialize)]
struct ReactionEvent<'a> {
    room: &'a Room,
    id: String,
    reactions: EmojiCounts<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mine: Option<&'a [String]>,
    #[serde(flatten)]
    cause: Option<UserReactionChange<'a>>,
}

#[derive(Serialize)]
struct UserReactionChange<'a> {
    user: &'a User,
    emoji: &'a str,
    removed: bool,
}

/// The name and body of the event for a change. Set `with_mine` only if the receiver is the user whose emojis are in
/// `Reactions::mine`.
pub fn message_change_event(
    room: &Room,
    change: &MessageChange,
    with_mine: bool,
) -> (&'static str, Box<serde_json::value::RawValue>) {
    match change {
        MessageChange::Edited { message, reactions } => {
            ("moim:edited", message_json_with_reactions(room, message, reactions))
        }
        MessageChange::Reacted { message, reactions, cause } => {
            let cause = cause.as_ref().map(|cause| UserReactionChange {
                user: &cause.user,
                emoji: &cause.emoji,
                removed: cause.removed,
            });
            let id = message.to_string();
            let mine = if with_mine { reactions.mine.as_deref() } else { None };
            let event = ReactionEvent { room, id, reactions: EmojiCounts(&reactions.counts), mine, cause };
            ("moim:reacted", to_raw_json(&event))
        }
    }
}

/// Notifies a client that some edits and reactions of a room are not replayed.
pub fn missed_changes_event(room: &Room) -> EncodedEvent {
    EncodedEvent::new("moim:missed", &[&to_raw_json(&serde_json::json!({ "room": room }))])
}

impl EventEncoder {
    pub fn encode_message_change(
        &self,
        room: &Room,
        position: Position,
        change: &MessageChange,
        with_mine: bool,
    ) -> EventEncodings {
        let (name, body) = message_change_event(room, change, with_mine);
        self.encode_logged(name, &body, position)
    }

    /// Encodes a user's read mark for the other receivers of its room.
    pub fn encode_receipt(&self, room: &Room, position: Position, user: &User, message: Position) -> EventEncodings {
        let body = serde_json::json!({ "room": room, "user": user, "id": message.to_string() });
        self.encode_logged("moim:receipt", &to_raw_json(&body), position)
    }
}
