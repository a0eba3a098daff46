//! Emits: events that a backend or an application sends to the chat's rooms, users or sessions.

use serde::{Deserialize, Serialize};

use super::{Room, Sid, User, socket_change::names_size_with_row_keys};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Emit {
    pub targets: EmitTargets,
    /// `["name", args…]`.
    pub json: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmitTargets {
    /// `None` means all sessions of the namespace.
    pub to: Option<EmitRecipients>,
    pub except: EmitRecipients,
}

/// The sessions that receive one of these rooms' messages, belong to one of these users, or have one of these sids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmitRecipients {
    pub rooms: Vec<Room>,
    pub users: Vec<User>,
    pub sids: Vec<Sid>,
}

impl Emit {
    /// Rough size in bytes.
    pub fn bytes(&self) -> usize {
        self.targets.bytes() + self.json.len()
    }
}

impl EmitTargets {
    /// Rough size in bytes.
    pub fn bytes(&self) -> usize {
        self.to.iter().chain([&self.except]).map(|recipients| names_size_with_row_keys(recipients.names())).sum()
    }

    /// True if the emit is for this session. `receives_in` tells whether the session receives a room's messages.
    pub fn include(&self, sid: &Sid, user: &User, mut receives_in: impl FnMut(&Room) -> bool) -> bool {
        let mut is_among = |EmitRecipients { rooms, users, sids }: &EmitRecipients| {
            sids.contains(sid) || users.contains(user) || rooms.iter().any(&mut receives_in)
        };
        self.to.as_ref().is_none_or(&mut is_among) && !is_among(&self.except)
    }
}

impl EmitRecipients {
    fn names(&self) -> impl Iterator<Item = &str> {
        let Self { rooms, users, sids } = self;
        rooms.iter().map(Room::as_str).chain(users.iter().map(User::as_str)).chain(sids.iter().map(Sid::as_str))
    }
}
