//! The seats of this node, and the rooms that each of them is in.
//!
//! Invariants:
//! - The seats are in exactly the rooms that the state had at the *played* position. Rooms are taken from the
//!   effects, never from the state, which is ahead.
//! - Only the [player](crate::chat::delivery::player) adds, moves and removes seats. All other code only reads.

mod broadcast;
mod changes;
mod fanout;
mod play;
mod tables;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use moim_raft::{
    NodeId,
    command::{Holder, Namespace, Room, Sid, User},
};
use parking_lot::Mutex;
use prometheus::IntCounter;

pub use self::fanout::Touched;
use self::tables::{Expectation, SeatRooms, SeatTables};
use super::seat::Seat;
use crate::{
    auth::Rights, chat::wire::server_events::Encoder, client::Transport, observe::metrics::Metrics, socketio::Encoded,
};

/// Timeout for a new seat to be claimed for its socket.
const PATIENCE: Duration = Duration::from_secs(5);

/// The seats of this node, and the rooms of each.
pub struct Seats {
    node: NodeId,
    queue_bytes_max: usize,
    encoder: Encoder,
    slow: IntCounter,
    delivered: IntCounter,
    tables: Mutex<SeatTables>,
}

impl Seats {
    /// Creates an empty table. `metrics` counts delivered messages, and seats that are evicted as slow consumers.
    pub fn new(node: NodeId, queue_bytes_max: usize, encoder: Encoder, metrics: &Metrics) -> Self {
        let (slow, delivered) = (metrics.slow_consumers(), metrics.delivered());
        Self { node, queue_bytes_max, encoder, slow, delivered, tables: Mutex::default() }
    }

    /// The seat of this session and generation, if it is on this node.
    pub fn get(&self, holder: &Holder) -> Option<Arc<Seat>> {
        let tables = self.tables.lock();
        let seat = match tables.seats.get(&holder.sid) {
            Some(place) => &place.seat,
            None => tables.expected.get(&holder.sid)?.disconnected.as_ref()?,
        };
        (seat.holder.generation == holder.generation).then(|| seat.clone())
    }

    pub fn all(&self) -> Vec<Arc<Seat>> {
        self.tables.lock().seats.values().map(|place| place.seat.clone()).collect()
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn len(&self) -> usize {
        self.tables.lock().seats.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Reads the rooms and rights of a seat at the played position. `None` if the seat is not on this node.
    fn read<T>(&self, holder: &Holder, read: impl FnOnce(&SeatRooms) -> T) -> Option<T> {
        self.tables.lock().seats.get(&holder.sid).filter(|place| place.seat.holder == *holder).map(read)
    }

    /// Rooms in which a seat receives.
    pub fn rooms(&self, holder: &Holder) -> HashSet<Room> {
        self.read(holder, |place| place.rooms().cloned().collect()).unwrap_or_default()
    }

    pub fn receives_in(&self, holder: &Holder, room: &Room) -> bool {
        self.read(holder, |place| place.receives_in(room)).unwrap_or(false)
    }

    /// The same as [`Seats::rooms`], plus the user's rooms that only this session has left.
    pub fn readable(&self, holder: &Holder) -> Vec<Room> {
        let readable = |place: &SeatRooms| {
            place.member_of.union(&place.entered).filter(|room| place.may_read(room)).cloned().collect()
        };
        self.read(holder, readable).unwrap_or_default()
    }

    /// Sets the rights of a session that is about to be attached to this node. Keep the guard until it is attached.
    pub fn expect(&self, sid: &Sid, rights: &Arc<Rights>) -> Expected<'_> {
        let mut tables = self.tables.lock();
        let new = || Expectation { rights: rights.clone(), waiting: 0, disconnected: None };
        let expected = tables.expected.entry(sid.clone()).or_insert_with(new);
        expected.rights = rights.clone();
        expected.waiting += 1;
        Expected { seats: self, sid: sid.clone() }
    }

    /// Rights of a seat's session.
    pub fn rights(&self, holder: &Holder) -> Option<Arc<Rights>> {
        self.read(holder, |place| place.rights.clone())
    }

    /// True if a seat's session needs no right for the room.
    pub fn is_granted(&self, holder: &Holder, room: &Room) -> bool {
        self.read(holder, |place| place.granted.contains(room)).unwrap_or(false)
    }

    /// Changes the rights of a seat's session, and with them the rooms that it receives in.
    pub fn limit(&self, holder: &Holder, rights: Arc<Rights>) {
        let mut tables = self.tables.lock();
        let Some(place) = tables.seats.get_mut(&holder.sid).filter(|place| place.seat.holder == *holder) else {
            return;
        };
        place.rights = rights;
        let (ns, rooms) = (place.seat.ns.clone(), place.member_of.union(&place.entered).cloned().collect::<Vec<_>>());
        for room in rooms {
            tables.settle(&holder.sid, &ns, &room);
        }
    }

    /// Sends an event that may be lost to the room's seats on this node, except one.
    pub fn volatile(&self, ns: &Namespace, room: &Room, except: Option<&Sid>, event: &Encoded) {
        for seat in self.in_room(ns, room) {
            if Some(&seat.holder.sid) != except {
                seat.volatile(event);
            }
        }
    }

    /// The seats of this node that are in one of these rooms, or belong to one of these users, or have one of these
    /// sids. Each is returned once.
    pub fn named(&self, ns: &Namespace, rooms: &[Room], users: &[User], sids: &[Sid]) -> Vec<Arc<Seat>> {
        let tables = self.tables.lock();
        let in_rooms = rooms.iter().filter_map(|room| tables.by_room.get(&(ns.clone(), room.clone())));
        let of_users = users.iter().filter_map(|user| tables.by_user.get(&(ns.clone(), user.clone()))).flatten();
        let named = of_users.chain(sids).filter_map(|sid| Some(&tables.seats.get(sid)?.seat));
        let all = in_rooms.flat_map(BTreeMap::values).chain(named).filter(|seat| seat.ns == *ns);
        let once: BTreeMap<&Sid, &Arc<Seat>> = all.map(|seat| (&seat.holder.sid, seat)).collect();
        once.into_values().cloned().collect()
    }

    fn in_room(&self, ns: &Namespace, room: &Room) -> Vec<Arc<Seat>> {
        let tables = self.tables.lock();
        let seats = tables.by_room.get(&(ns.clone(), room.clone()));
        seats.map(|seats| seats.values().cloned().collect()).unwrap_or_default()
    }

    /// Evicts every seat, which also cuts its transport.
    pub fn let_all_go(&self) {
        let tables = std::mem::take(&mut *self.tables.lock());
        for place in tables.seats.into_values() {
            place.seat.let_go();
        }
    }

    /// Seats whose transport has ended, or that got no socket in time.
    pub fn abandoned(&self) -> Vec<Arc<Seat>> {
        let late = |seat: &Seat| seat.is_free() && seat.made.elapsed() >= PATIENCE;
        self.all().into_iter().filter(|seat| seat.is_cut_off() || late(seat)).collect()
    }

    /// The seats on one transport, one for each of its namespaces.
    pub fn on(&self, transport: &Transport) -> Vec<Arc<Seat>> {
        let is_on = |seat: &Arc<Seat>| seat.transport().is_some_and(|of| of.same(transport));
        self.all().into_iter().filter(is_on).collect()
    }

    /// Transports with their seats, each transport once.
    pub fn transports(&self) -> Vec<(Transport, Vec<Arc<Seat>>)> {
        let mut found: HashMap<u64, (Transport, Vec<Arc<Seat>>)> = HashMap::new();
        for seat in self.all() {
            let Some(transport) = seat.transport() else { continue };
            found.entry(transport.id()).or_insert_with(|| (transport, Vec::new())).1.push(seat);
        }
        found.into_values().collect()
    }
}

/// Keeps a pending attach registered until it is dropped: see [`Seats::expect_attach`].
pub struct Expected<'a> {
    seats: &'a Seats,
    sid: Sid,
}

impl Drop for Expected<'_> {
    fn drop(&mut self) {
        let mut tables = self.seats.tables.lock();
        if let Some(expected) = tables.expected.get_mut(&self.sid) {
            expected.waiting -= 1;
            if expected.waiting == 0 {
                tables.expected.remove(&self.sid);
            }
        }
    }
}

#[cfg(test)]
mod tests;
