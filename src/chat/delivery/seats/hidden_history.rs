//! Keeps the events about a message from the seats that joined a room with a hidden history after it.
//!
//! The state may be ahead of the player. A seat whose user has left the room meanwhile then receives none of them.

use std::sync::Arc;

use moim_raft::{
    command::{Namespace, Position, Room},
    internal,
};

use super::{SEATS_PER_READ, Seats};
use crate::session::seat::Seat;

impl Seats {
    /// The room's seats that may know of this message.
    pub(super) fn readers_of(&self, ns: &Namespace, room: &Room, message: Position) -> Vec<Arc<Seat>> {
        let seats = self.in_room(ns, room);
        let Some(store) = self.store.as_ref().filter(|_| !seats.is_empty()) else { return seats };
        if store.read(|state| internal::history_hidden_since(state, ns, room)).is_none() {
            return seats;
        }
        let mut readers = Vec::with_capacity(seats.len());
        for batch in seats.chunks(SEATS_PER_READ) {
            store.read(|state| {
                readers.extend(batch.iter().filter(|seat| message > seat.history_floor(state, room)).cloned());
            });
        }
        readers
    }
}
