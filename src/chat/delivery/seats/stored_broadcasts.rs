//! Plays the stored broadcasts of application handlers to the seats that the log has in the target rooms.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use moim_raft::command::{Broadcast, Namespace, Position, Sid};

use super::{FanoutWriter, Seats};
use crate::session::seat::Seat;

/// The socket rooms of this node's seats at the played position, indexed by room and by sid.
#[derive(Default)]
pub struct SocketRoomIndex {
    by_room: HashMap<(Namespace, String), HashSet<Sid>>,
    by_sid: HashMap<Sid, HashSet<String>>,
}

impl SocketRoomIndex {
    fn join(&mut self, sid: &Sid, ns: &Namespace, room: String) {
        self.by_sid.entry(sid.clone()).or_default().insert(room.clone());
        self.by_room.entry((ns.clone(), room)).or_default().insert(sid.clone());
    }

    fn leave(&mut self, sid: &Sid, ns: &Namespace, room: String) {
        self.by_sid.get_mut(sid).map(|rooms| rooms.remove(&room));
        let key = (ns.clone(), room);
        if self.by_room.get_mut(&key).is_some_and(|sids| sids.remove(sid) && sids.is_empty()) {
            self.by_room.remove(&key);
        }
    }

    pub fn leave_all(&mut self, sid: &Sid, ns: &Namespace) {
        for room in self.by_sid.remove(sid).into_iter().flatten() {
            self.leave(sid, ns, room);
        }
    }

    /// The sessions in these rooms. A room that is named like a sid also includes that session.
    fn sids(&self, ns: &Namespace, rooms: &[String]) -> BTreeSet<Sid> {
        let joined = rooms.iter().filter_map(|room| self.by_room.get(&(ns.clone(), room.clone()))).flatten();
        joined.cloned().chain(rooms.iter().filter_map(|room| Sid::parse(room))).collect()
    }
}

impl Seats {
    pub(super) fn update_socket_rooms(&self, sid: &Sid, rooms: Vec<String>, joined: bool) {
        let mut tables = self.tables.lock();
        let Some(ns) = tables.seats.get(sid).map(|record| record.seat.ns.clone()) else { return };
        let change = if joined { SocketRoomIndex::join } else { SocketRoomIndex::leave };
        rooms.into_iter().for_each(|room| change(&mut tables.socket_rooms, sid, &ns, room));
    }

    pub(super) fn play_broadcast(
        &self,
        position: Position,
        ns: &Namespace,
        broadcast: &Broadcast,
        fanout: &mut FanoutWriter,
    ) {
        let tables = self.tables.lock();
        let [named, except] = [&broadcast.rooms, &broadcast.except].map(|rooms| tables.socket_rooms.sids(ns, rooms));
        let all = broadcast.rooms.is_empty().then(|| tables.seats.values()).into_iter().flatten();
        let records = named.iter().filter_map(|sid| tables.seats.get(sid)).chain(all);
        let seats = records.map(|record| &record.seat).filter(|seat| seat.ns == *ns).cloned();
        let (mut skipped, receivers): (Vec<Arc<Seat>>, _) = seats.partition(|seat| except.contains(&seat.holder.sid));
        drop(tables);
        if !receivers.is_empty() {
            let event = self.encoder.encode_broadcast(position, broadcast);
            fanout.write_to_seats(receivers, |seat| seat.write_event(&event));
        }
        skipped.retain(|seat| seat.wants_offsets());
        fanout.write_to_seats(skipped, |seat| seat.write_event(&self.encoder.encode_offset_only(position)));
    }
}
