//! Plays the application's stored broadcasts to the seats that are in the target rooms at that point in the log.
//!
//! The targets are *socket rooms*: Socket.IO's own rooms, which handlers add sockets to, as opposed to chat rooms.

use std::{collections::BTreeSet, sync::Arc};

use moim_raft::command::{Broadcast, Namespace, Position, Sid};

use super::{FanoutWriter, Seats, tables::SeatTables};
use crate::session::seat::Seat;

impl SeatTables {
    /// The sessions in these socket rooms, or in the whole namespace if `rooms` is empty. Each session is also in a
    /// room named after its sid, which is not indexed because that would cost memory for every chat client.
    fn sids_in_socket_rooms(&self, ns: &Namespace, rooms: &[String]) -> BTreeSet<Sid> {
        let joined = self.socket_rooms.in_rooms(ns.as_str(), rooms).into_iter();
        joined.chain(rooms.iter().filter_map(|room| Sid::parse(room))).collect()
    }
}

impl Seats {
    pub(super) fn update_socket_rooms(&self, sid: &Sid, rooms: &[String], joined: bool) {
        let SeatTables { seats, socket_rooms, .. } = &mut *self.tables.lock();
        if let Some(record) = seats.get_mut(sid) {
            socket_rooms.change_rooms(record.seat.ns.as_str(), sid, &mut record.socket_rooms, rooms, joined);
        }
    }

    pub(super) fn play_broadcast(
        &self,
        position: Position,
        ns: &Namespace,
        broadcast: &Broadcast,
        fanout: &mut FanoutWriter,
    ) {
        let tables = self.tables.lock();
        let targets = tables.sids_in_socket_rooms(ns, &broadcast.rooms);
        let except = if broadcast.except.is_empty() {
            BTreeSet::new()
        } else {
            tables.sids_in_socket_rooms(ns, &broadcast.except)
        };
        let records = targets.iter().filter_map(|sid| tables.seats.get(sid));
        let seats = records.map(|record| &record.seat).filter(|seat| seat.ns == *ns).cloned();
        let (skipped, receivers): (Vec<Arc<Seat>>, _) = seats.partition(|seat| except.contains(&seat.holder.sid));
        drop(tables);

        if !receivers.is_empty() {
            let event = self.encoder.encode_broadcast(position, broadcast);
            fanout.write_to_seats(receivers, |seat| seat.write_broadcast(&event));
        }
        fanout.write_to_seats(skipped, |seat| seat.skip_broadcast(&self.encoder, position));
    }
}
