//! Encodes the events about a user's own memberships, conversations, blocks and mutes.

use moim_raft::command::{MemberRoom, Room, User, UserChange, UserEvent};
use serde_json::json;

use super::{membership_json, to_raw_json};
use crate::session::offsets::{EventEncoder, EventEncodings};

const LISTED: bool = true;
const UNLISTED: bool = false;

impl EventEncoder {
    /// Encodes an event for the sessions of `user`. Conversations use a separate event, because older clients display
    /// the room name of every `joined`.
    pub fn encode_user_event(&self, user: &User, UserEvent { position, change }: &UserEvent) -> EventEncodings {
        let membership = |name, room| (name, membership_json(room, user, *position));
        let conversation = |room: &Room, with: &Option<User>, listed: bool| {
            ("moim:conversation", to_raw_json(&json!({ "room": room, "with": with, "listed": listed })))
        };
        let (name, body) = match change {
            UserChange::Joined(MemberRoom::Ordinary { room, .. }) | UserChange::Granted(room) => {
                membership("joined", room)
            }
            UserChange::Left { room: MemberRoom::Ordinary { room, .. }, .. } | UserChange::Removed { room, .. } => {
                membership("left", room)
            }
            UserChange::Joined(MemberRoom::Conversation { room, with }) => conversation(room, with, LISTED),
            UserChange::Left { room: MemberRoom::Conversation { room, with }, .. } => {
                conversation(room, with, UNLISTED)
            }
            UserChange::OtherUserDeleted(room) => conversation(room, &None, LISTED),
            UserChange::Blocked { user, removed } => {
                ("moim:blocked", to_raw_json(&json!({ "user": user, "removed": removed })))
            }
            UserChange::Muted { room, mute, .. } => {
                ("moim:muted", to_raw_json(&json!({ "room": room, "muted": mute })))
            }
        };
        self.encode_logged(name, &body, *position)
    }
}
