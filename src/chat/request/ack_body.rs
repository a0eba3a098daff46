//! Translates the log's reply to a client's command into the body of its ack.

use moim_raft::{
    Store,
    command::{Mute, Namespace, Position, Refusal, Reply, Room, User},
    internal,
};
use serde::Serialize;
use serde_json::{json, value::RawValue};

use crate::chat::{
    budget::UserBudget,
    wire::{
        refusal::{ChatRefusal, SESSION_MOVED_REFUSAL},
        server_events::{self, EmojiCounts},
    },
};

/// Maximum number of members listed in a `join` ack.
const JOIN_ACK_MEMBERS_MAX: usize = 100;

/// The ack of a `join`. A session-only join lists no members.
#[derive(Serialize)]
struct JoinAck<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
    room: &'a Room,
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<Vec<User>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    muted: Option<Mute>,
}

/// The part of a command that its ack repeats.
pub enum AckEchoedFields {
    JoinedRoom(Room),
    Room(Room),
    Message(Position),
    User(User),
    /// The log's reply contains everything that the ack needs.
    None,
}

impl AckEchoedFields {
    pub fn ack_body(
        &self,
        store: &Store,
        budget: &UserBudget,
        ns: &Namespace,
        user: &User,
        reply: &Reply,
    ) -> Result<Box<RawValue>, ChatRefusal> {
        Ok(match (reply, self) {
            // A `leave` is idempotent, so `NotMember` is a success: the client may be retrying after a lost ack.
            (Reply::Done | Reply::Refused(Refusal::NotMember), Self::Room(room)) => {
                server_events::ok_ack(&json!({ "room": room }))
            }
            (Reply::Done, Self::Message(id)) => server_events::ok_ack(&json!({ "id": id.to_string() })),
            (Reply::Done, Self::User(user)) => server_events::ok_ack(&json!({ "user": user })),
            (Reply::Joined { .. } | Reply::Done, Self::JoinedRoom(room)) => {
                // The members come from the current state, which may be newer than this join, while later changes are
                // played after this ack. The client may therefore see `joined` for a user it already knows, or `left`
                // for one it does not.
                let count = if let Reply::Joined { count } = reply { Some(*count) } else { None };
                server_events::ok_ack(&budget.read_state(store, |state| JoinAck {
                    count,
                    room,
                    users: count.is_some().then(|| state.members(ns, room, None, JOIN_ACK_MEMBERS_MAX)),
                    data: server_events::room_data_json(state, ns, room),
                    muted: internal::mute(state, ns, room, user),
                }))
            }
            (Reply::Published { position: id, at } | Reply::Edited { message: id, at }, _) => {
                server_events::ok_ack(&json!({ "id": id.to_string(), "at": at }))
            }
            (Reply::Direct { room, position, at }, _) => {
                server_events::ok_ack(&json!({ "id": position.to_string(), "at": at, "room": room }))
            }
            (Reply::Reacted(counts), Self::Message(id)) => server_events::ok_ack(&server_events::ReactionAck {
                id: id.to_string(),
                reactions: EmojiCounts(counts),
            }),
            (Reply::Refused(refusal), _) => return Err((*refusal).into()),
            // These replies do not fit the command.
            (
                Reply::Done
                | Reply::Joined { .. }
                | Reply::Reacted(_)
                | Reply::Seated { .. }
                | Reply::ReactionsRemoved(_)
                | Reply::Imported(_)
                | Reply::ImportedWithIds { .. }
                | Reply::RecordsImported(_)
                | Reply::Unfinished,
                _,
            ) => {
                return Err(SESSION_MOVED_REFUSAL);
            }
        })
    }
}
