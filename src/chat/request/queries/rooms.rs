//! Builds the acks of `rooms`: the names alone, or each room with its last message and its unread count.

use std::cmp::Reverse;

use moim_raft::{
    command::{Position, Room, RoomEntry, Stamp, User},
    state::State,
};
use serde::Serialize;
use serde_json::{json, value::RawValue};
use tokio::task::yield_now;

use super::users::PublicProfile;
use crate::chat::{
    request::EventWorker,
    wire::{
        payload::{EventPayload, PAGE_SIZE_MAX},
        refusal::ChatRefusal,
        server_events,
    },
};

/// Batch sizes: the number of rooms for which one read of the state gets the sort position, or the details. Apply is
/// blocked during a read, and each count of unread messages may read 100 rows.
const ROOM_SORT_BATCH: usize = 250;
const ROOM_DETAILS_BATCH: usize = 5;
/// Maximum size of a last message's text in the list, as JSON.
const PREVIEW_BYTES_MAX: usize = 1024;

#[derive(Serialize)]
struct RoomsPage {
    rooms: Vec<RoomListEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

#[derive(Serialize)]
struct RoomListEntry {
    room: Room,
    #[serde(flatten)]
    direct: Option<ConversationPartner>,
    last: Option<LastMessage>,
    read: Option<String>,
    unread: usize,
}

/// The other user of a direct conversation.
#[derive(Serialize)]
struct ConversationPartner {
    /// `null` if an operator has deleted the user.
    with: Option<User>,
    online: bool,
    #[serde(flatten)]
    profile: PublicProfile,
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
        let text = what.message().map(|content| content.text).filter(|text| text.len() <= PREVIEW_BYTES_MAX);
        let text = text.and_then(|text| RawValue::from_string(text.to_owned()).ok());
        Self { id: position.to_string(), user: Some(user).filter(|user| *user != User::SERVER), at, text }
    }
}

impl EventWorker {
    pub(in crate::chat::request) async fn query_rooms(
        &self,
        payload: &EventPayload<'_>,
    ) -> Result<Box<RawValue>, ChatRefusal> {
        if payload.is_field_true("details") {
            self.query_room_details(payload).await
        } else {
            Ok(self.query_room_names())
        }
    }

    fn query_room_names(&self) -> Box<RawValue> {
        let mut rooms: Vec<Room> = self.chat.seats.rooms(&self.seat.holder).into_iter().collect();
        rooms.sort_unstable();
        server_events::ok_ack(&json!({ "rooms": self.chat.non_direct_room_names(&self.seat.ns, &rooms) }))
    }

    /// Lists the rooms, the one with the newest message first. A room without messages is sorted by the time of the
    /// join.
    async fn query_room_details(&self, payload: &EventPayload<'_>) -> Result<Box<RawValue>, ChatRefusal> {
        let (before, limit) = (payload.message_id("before")?, payload.page_size_or(PAGE_SIZE_MAX)?);
        let (chat, ns, user) = (&self.chat, &self.seat.ns, &self.seat.user);
        chat.marks.flush_user(&chat.store, ns, user).await;
        let rooms = chat.seats.readable_rooms(&self.seat.holder);
        let mut sorted = self
            .read_in_batches(&rooms, ROOM_SORT_BATCH, |state, room| {
                (self.room_sort_position(state, room), room.clone())
            })
            .await;
        sorted.retain(|(position, _)| before.is_none_or(|before| *position < before));
        sorted.sort_unstable_by_key(|(position, _)| Reverse(*position));
        let next = (sorted.len() > limit).then(|| sorted[limit - 1].0.to_string());
        sorted.truncate(limit);
        let rooms =
            self.read_in_batches(&sorted, ROOM_DETAILS_BATCH, |state, (_, room)| self.describe_room(state, room)).await;
        Ok(server_events::ok_ack(&RoomsPage { rooms, next }))
    }

    async fn read_in_batches<T, U>(&self, all: &[T], batch_size: usize, read: impl Fn(&State, &T) -> U) -> Vec<U> {
        let mut found = Vec::with_capacity(all.len());
        for (nth, batch) in all.chunks(batch_size).enumerate() {
            if nth > 0 {
                yield_now().await;
            }
            self.chat.store.read(|state| found.extend(batch.iter().map(|one| read(state, one))));
        }
        found
    }

    /// Position by which a room is sorted.
    fn room_sort_position(&self, state: &State, room: &Room) -> Position {
        let (ns, user) = (&self.seat.ns, &self.seat.user);
        let entered = || {
            let session = state.session(&self.seat.holder.sid)?;
            session.entered.into_iter().find(|(entered, _)| entered == room).map(|(_, position)| position)
        };
        state.newest_message(ns, room).or_else(|| state.joined_at(ns, user, room)).or_else(entered).unwrap_or_default()
    }

    fn describe_room(&self, state: &State, room: &Room) -> RoomListEntry {
        let (ns, user) = (&self.seat.ns, &self.seat.user);
        let direct = state.conversation(ns, room).map(|conversation| {
            // The presence and profile of a user who has left or blocked the conversation are hidden.
            let member = conversation.other_user(user).filter(|other| state.is_member(ns, other, room));
            ConversationPartner {
                with: conversation.other_user(user).cloned(),
                online: member.is_some_and(|other| state.is_online(ns, other)),
                profile: member.map(|other| self.public_profile_of(state, other)).unwrap_or_default(),
            }
        });
        RoomListEntry {
            room: room.clone(),
            direct,
            last: state.newest_message(ns, room).and_then(|id| state.message(ns, room, id)).map(LastMessage::from),
            read: state.read_mark(ns, user, room).map(|id| id.to_string()),
            unread: state.unread_count(ns, user, room),
        }
    }
}
