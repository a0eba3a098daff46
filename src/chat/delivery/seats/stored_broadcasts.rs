//! Plays the application's stored broadcasts to the seats that are in the target rooms at that point in the log.
//!
//! The targets are *socket rooms*: Socket.IO's own rooms, which handlers add sockets to, as opposed to chat rooms.

use std::{collections::BTreeSet, sync::Arc};

use moim_raft::command::{Broadcast, Namespace, Position, Sid};

use super::{FanoutWriter, Seats, tables::SeatTables};
use crate::{session::seat::Seat, socketio::EncodedEvent};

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
        if broadcast.is_placeholder() {
            return;
        }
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

        if !self.hub.has_offset_argument(ns.as_str()) {
            self.deliver_without_offset(ns, broadcast, &receivers, except, fanout);
            fanout.request_offsets(&receivers);
        } else if !receivers.is_empty() {
            let event = self.encoder.encode_broadcast(position, broadcast);
            fanout.write_to_seats(receivers, |seat| seat.write_broadcast(&event));
        }
        fanout.write_to_seats(skipped, |seat| seat.skip_broadcast(&self.encoder, position));
    }

    /// An event without an offset can bypass the seats. It then stays in order with a connect handler's `socket.emit`,
    /// and reaches sockets whose joins are not in the log yet. Only a client that recovers needs its seat, because the
    /// event must follow the replay.
    fn deliver_without_offset(
        &self,
        ns: &Namespace,
        broadcast: &Broadcast,
        receivers: &[Arc<Seat>],
        mut skipped: BTreeSet<Sid>,
        fanout: &mut FanoutWriter,
    ) {
        let is_recovering = |seat: &&Arc<Seat>| seat.holder.generation > 1 && !seat.is_live();
        let recovering: Vec<_> = receivers.iter().filter(is_recovering).cloned().collect();
        skipped.extend(recovering.iter().map(|seat| seat.holder.sid.clone()));
        self.hub.deliver_stored(ns.as_str(), broadcast, &skipped);
        if !recovering.is_empty() {
            let event = EncodedEvent::broadcast(&broadcast.json, &broadcast.attachments, None);
            fanout.write_to_seats(recovering, |seat| seat.write_unlogged(&event));
        }
    }
}
