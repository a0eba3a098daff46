//! Builds the acks of `rooms`: the names alone, or each room with its last message and its unread count.

use std::cmp::Reverse;

use moim_raft::{
    command::{Position, Room, RoomEntry, Stamp, User},
    state::State,
};
use serde::Serialize;
use serde_json::{json, value::RawValue};
use tokio::task::yield_now;

use super::users::ShownProfile;
use crate::chat::{
    request::Worker,
    wire::{
        payload::{EventPayload, PAGE_MAX},
        refusal::Refused,
        server_events,
    },
};

/// Batch sizes: the number of rooms for which one read of the state gets the sort position, or the details. Apply is
/// blocked during a read, and each count of unread messages may read 100 rows.
const SORTED_AT_ONCE: usize = 250;
const DESCRIBED_AT_ONCE: usize = 5;
/// Maximum size of a last message's text in the list, as JSON.
const TEXT_BYTES_MAX: usize = 1024;

#[derive(Serialize)]
struct RoomsPage {
    rooms: Vec<RoomDetails>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

#[derive(Serialize)]
struct RoomDetails {
    room: Room,
    #[serde(flatten)]
    direct: Option<Partner>,
    last: Option<LastMessage>,
    read: Option<String>,
    unread: usize,
}

/// The other user of a direct conversation.
#[derive(Serialize)]
struct Partner {
    /// `null` if an operator has deleted the user.
    with: Option<User>,
    online: bool,
    #[serde(flatten)]
    profile: ShownProfile,
}

#[derive(Serialize)]
struct LastMessage {
    id: String,
    user: Option<User>,
    at: Stamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<Box<RawValue>>,
}

impl From<RoomEntry> for LastMessage {
    fn from(RoomEntry { position, at, user, what }: RoomEntry) -> Self {
        let text = what.message().map(|said| said.text).filter(|text| text.len() <= TEXT_BYTES_MAX);
        let text = text.and_then(|text| RawValue::from_string(text.to_owned()).ok());
        Self { id: position.to_string(), user: Some(user).filter(|user| *user != User::SERVER), at, text }
    }
}

impl Worker {
    pub(in crate::chat::request) async fn rooms(&self, payload: &EventPayload<'_>) -> Result<Box<RawValue>, Refused> {
        if payload.asks_for("details") { self.room_details(payload).await } else { Ok(self.room_names()) }
    }

    fn room_names(&self) -> Box<RawValue> {
        let mut rooms: Vec<Room> = self.chat.seats.rooms(&self.seat.holder).into_iter().collect();
        rooms.sort_unstable();
        server_events::ok(&json!({ "rooms": self.chat.without_conversations(&self.seat.ns, &rooms) }))
    }

    /// Lists the rooms, the one with the newest message first. A room without messages is sorted by the time of the
    /// join.
    async fn room_details(&self, payload: &EventPayload<'_>) -> Result<Box<RawValue>, Refused> {
        let (before, limit) = (payload.id("before")?, payload.limit_or(PAGE_MAX)?);
        let (chat, ns, user) = (&self.chat, &self.seat.ns, &self.seat.user);
        chat.marks.flush_of(&chat.store, ns, user).await;
        let rooms = chat.seats.readable(&self.seat.holder);
        let mut sorted =
            self.in_parts(&rooms, SORTED_AT_ONCE, |state, room| (self.place(state, room), room.clone())).await;
        sorted.retain(|(place, _)| before.is_none_or(|before| *place < before));
        sorted.sort_unstable_by_key(|(place, _)| Reverse(*place));
        let next = (sorted.len() > limit).then(|| sorted[limit - 1].0.to_string());
        sorted.truncate(limit);
        let rooms = self.in_parts(&sorted, DESCRIBED_AT_ONCE, |state, (_, room)| self.details(state, room)).await;
        Ok(server_events::ok(&RoomsPage { rooms, next }))
    }

    async fn in_parts<T, U>(&self, all: &[T], at_once: usize, read: impl Fn(&State, &T) -> U) -> Vec<U> {
        let mut found = Vec::with_capacity(all.len());
        for (nth, part) in all.chunks(at_once).enumerate() {
            if nth > 0 {
                yield_now().await;
            }
            self.chat.store.read(|state| found.extend(part.iter().map(|one| read(state, one))));
        }
        found
    }

    /// Position by which a room is sorted.
    fn place(&self, state: &State, room: &Room) -> Position {
        let (ns, user) = (&self.seat.ns, &self.seat.user);
        let entered = || {
            let session = state.session(&self.seat.holder.sid)?;
            session.entered.into_iter().find(|(entered, _)| entered == room).map(|(_, position)| position)
        };
        state.newest_message(ns, room).or_else(|| state.joined_at(ns, user, room)).or_else(entered).unwrap_or_default()
    }

    fn details(&self, state: &State, room: &Room) -> RoomDetails {
        let (ns, user) = (&self.seat.ns, &self.seat.user);
        let direct = state.conversation(ns, room).map(|conversation| {
            // The presence and profile of a user who has left or blocked the conversation are hidden.
            let member = conversation.other(user).filter(|other| state.is_member(ns, other, room));
            Partner {
                with: conversation.other(user).cloned(),
                online: member.is_some_and(|other| state.is_online(ns, other)),
                profile: member.map(|other| self.profile(state, other)).unwrap_or_default(),
            }
        });
        RoomDetails {
            room: room.clone(),
            direct,
            last: state.newest_message(ns, room).and_then(|id| state.message(ns, room, id)).map(LastMessage::from),
            read: state.mark_of(ns, user, room).map(|id| id.to_string()),
            unread: state.unread(ns, user, room),
        }
    }
}
