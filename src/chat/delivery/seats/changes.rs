//! Changes of messages and read marks, played to the seats of this node.

use std::sync::Arc;

use moim_raft::command::{Mark, MessageChange, Namespace, Position, Room};

use super::{Seats, Touched};
use crate::chat::delivery::seat::Seat;

impl Seats {
    pub(super) fn changed(
        &self,
        ns: &Namespace,
        room: &Room,
        at: Position,
        change: &MessageChange,
        touched: &mut Touched,
    ) {
        let reactor = match change {
            MessageChange::Reacted { cause: Some(cause), .. } => Some(&cause.user),
            _ => None,
        };
        let (own, others): (Vec<Arc<Seat>>, _) =
            self.in_room(ns, room).into_iter().partition(|seat| Some(&seat.user) == reactor);
        for (seats, with_mine) in [(own, true), (others, false)] {
            if !seats.is_empty() {
                touched.write_minor(seats, &self.encoder.changed(room, at, change, with_mine));
            }
        }
    }

    /// Plays a read mark to the user's seats. This includes sessions that alone have left the room: they may still list
    /// it.
    pub(super) fn marked(&self, position: Position, Mark { ns, user, room, message }: Mark, touched: &mut Touched) {
        let tables = self.tables.lock();
        let Some(sids) = tables.by_user.get(&(ns, user)) else { return };
        let places = sids.iter().filter_map(|sid| tables.seats.get(sid)).filter(|place| place.may_read(&room));
        let seats = places.map(|place| place.seat.clone()).collect();
        drop(tables);
        let event = self.encoder.marked(&room, position, message);
        touched.write(seats, |seat| seat.event(&event));
    }
}
