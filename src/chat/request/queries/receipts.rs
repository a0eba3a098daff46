//! Answers `receipts` (how far the other members have read) and `reactions` (who has reacted to a message).

use moim_raft::{
    command::{Room, User},
    state::{EmojiTally, State},
};
use serde_json::{Value, json};

use super::{Query, QueryResult};
use crate::chat::wire::{
    refusal::{ChatRefusal, MESSAGE_NOT_FOUND, TOO_LARGE_FOR_RECEIPTS},
    server_events,
};

impl Query<'_> {
    pub(super) fn receipts(&mut self) -> QueryResult {
        let seat = &self.worker.seat;
        let receipts: Vec<Value> = self.read_small_room(|state, room| {
            let others = state.members(&seat.ns, room, None, usize::MAX).into_iter().filter(|user| *user != seat.user);
            let floor = seat.history_floor(state, room);
            let receipt = |user: User| {
                let mark = state.visible_read_mark(&seat.ns, room, &user).filter(|mark| mark.message > floor)?;
                Some(json!({ "user": user, "id": mark.message.to_string() }))
            };
            others.filter_map(receipt).collect()
        })?;
        Ok(server_events::ok_ack(&json!({ "receipts": receipts })))
    }

    pub(super) fn reactions(&mut self) -> QueryResult {
        let seat = &self.worker.seat;
        let (_, id) = self.payload.room_and_message_id()?;
        let read_tallies = |state: &State, room: &Room| {
            state.emoji_tallies(&seat.ns, room, id).filter(|_| id > seat.history_floor(state, room))
        };
        let tallies = self.read_small_room(read_tallies)?.ok_or(MESSAGE_NOT_FOUND)?;
        let reaction = |EmojiTally { emoji, count, users }| {
            let users: Vec<_> = users.names().collect();
            json!({ "emoji": emoji, "count": count, "users": users })
        };
        let reactions: Vec<Value> = tallies.into_iter().map(reaction).collect();
        Ok(server_events::ok_ack(&json!({ "id": id.to_string(), "reactions": reactions })))
    }

    /// Like `read_room`, but refuses a room that is too large for receipts.
    fn read_small_room<T>(&mut self, read: impl FnOnce(&State, &Room) -> T) -> Result<T, ChatRefusal> {
        let ns = &self.worker.seat.ns;
        self.read_room(|state, room| {
            state.has_receipts(ns, room).then(|| read(state, room)).ok_or(TOO_LARGE_FOR_RECEIPTS)
        })
    }
}
