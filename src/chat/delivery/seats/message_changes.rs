//! Changes of messages and read marks, played to the seats of this node.

use std::sync::Arc;

use moim_raft::command::{MessageChange, Namespace, Position, ReadMark, Room};

use super::{FanoutWriter, Seats};
use crate::chat::delivery::seat::Seat;

impl Seats {
    pub(super) fn play_message_change(
        &self,
        ns: &Namespace,
        room: &Room,
        at: Position,
        change: &MessageChange,
        fanout: &mut FanoutWriter,
    ) {
        let reactor = match change {
            MessageChange::Reacted { cause: Some(cause), .. } => Some(&cause.user),
            _ => None,
        };
        let (reactor_seats, others): (Vec<Arc<Seat>>, _) =
            self.in_room(ns, room).into_iter().partition(|seat| Some(&seat.user) == reactor);
        for (seats, with_mine) in [(reactor_seats, true), (others, false)] {
            if !seats.is_empty() {
                fanout.write_non_message(seats, &self.encoder.encode_message_change(room, at, change, with_mine));
            }
        }
    }

    /// Plays a read mark to the user's seats. This includes sessions that alone have left the room: they may still list
    /// it.
    pub(super) fn play_read_mark(
        &self,
        position: Position,
        ReadMark { ns, user, room, message }: ReadMark,
        fanout: &mut FanoutWriter,
    ) {
        let tables = self.tables.lock();
        let Some(sids) = tables.by_user.get(&(ns, user)) else { return };
        let records = sids.iter().filter_map(|sid| tables.seats.get(sid)).filter(|record| record.may_read(&room));
        let seats = records.map(|record| record.seat.clone()).collect();
        drop(tables);
        let event = self.encoder.encode_read_mark(&room, position, message);
        fanout.write_to_seats(seats, |seat| seat.write_event(&event));
    }
}
