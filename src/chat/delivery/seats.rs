//! This node's seats (the ordered queue in front of each socket), indexed by session, user and room.
//!
//! Invariants:
//! - A seat's rooms are exactly those that the state had at the *played* position, the last one whose effects were
//!   written to the seats. They are taken from the effects, never from the state, which runs ahead.
//! - Only the [player](crate::chat::delivery::player) adds and removes seats, except for [`Seats::evict_all`].

mod emits;
mod fanout;
mod hidden_history;
mod message_changes;
mod play;
mod presence;
mod room_summaries;
mod stored_broadcasts;
mod tables;

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use moim_raft::{
    NodeId, Store,
    access::AccessFacts,
    command::{Namespace, Room, SessionEpoch, Sid, User},
};
use parking_lot::Mutex;
use prometheus::IntCounter;

pub use self::fanout::FanoutWriter;
use self::tables::{PendingAttach, SeatTables, SeatWithRooms};
use super::{
    expiry_queue::ExpiryQueue, presence_budget::PresenceBudget, profile_visibility::ProfileVisibility,
    read_barriers::ReadBarriers, typing_throttle::TypingThrottle, user_patterns::UserPatternScope,
};
use crate::{
    auth::Rights,
    observe::metrics::Metrics,
    session::{Sessions, clients::Clients, offsets::EventEncoder, seat::Seat},
    socketio::{EncodedEvent, Hub},
};

/// How long a new seat waits for its socket to claim it.
const SEAT_CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// Seats checked per batch. A batch blocks the player for about a millisecond.
const SEAT_SCAN_BATCH: usize = 1000;
/// Seats whose unread counts or history floors are fetched per read of the state. A read blocks `apply`.
const SEATS_PER_READ: usize = 250;
/// A room with this many local seats is *crowded*: its reactions are merged, and `typing` is throttled.
const CROWDED_ROOM_SEATS_MIN: usize = 101;

pub struct Seats {
    node: NodeId,
    queue_bytes_max: usize,
    encoder: EventEncoder,
    slow_consumers: IntCounter,
    delivered: IntCounter,
    tables: Mutex<SeatTables>,
    /// The node's client list. A seat is removed from it when it ends.
    pub(crate) clients: Clients,
    typing: Mutex<TypingThrottle>,
    expiries: Mutex<ExpiryQueue>,
    presence: Mutex<PresenceBudget>,
    /// Used to read the room summaries for events. If `None`, events carry no summary.
    store: Option<Store>,
    hub: Hub,
    /// True if clients receive other users' read marks.
    pub(crate) has_receipts: bool,
    pub(crate) profiles: ProfileVisibility,
    pub(crate) user_patterns: UserPatternScope,
    pub(crate) read_barriers: ReadBarriers,
}

impl Seats {
    pub fn new(node: NodeId, queue_bytes_max: usize, encoder: EventEncoder, metrics: &Metrics) -> Self {
        Self {
            node,
            queue_bytes_max,
            encoder: encoder.with_separate_mark(),
            slow_consumers: metrics.slow_consumers_counter(),
            delivered: metrics.delivered_messages_counter(),
            tables: Mutex::default(),
            clients: Clients::default(),
            typing: Mutex::default(),
            expiries: Mutex::default(),
            presence: Mutex::new(PresenceBudget::new(Instant::now())),
            store: None,
            hub: Hub::default(),
            has_receipts: false,
            profiles: ProfileVisibility::default(),
            user_patterns: UserPatternScope::Everybody,
            read_barriers: ReadBarriers::default(),
        }
    }

    pub(crate) fn with_sessions(self, sessions: &Sessions) -> Self {
        Self {
            store: Some(sessions.store.clone()),
            hub: sessions.hub.clone(),
            clients: sessions.clients.clone(),
            ..self
        }
    }

    pub fn with_receipts(self, has_receipts: bool) -> Self {
        Self { has_receipts, ..self }
    }

    pub(crate) fn with_own_profiles(self, shows_own_profiles: bool) -> Self {
        Self { profiles: ProfileVisibility { shows_own_profiles }, ..self }
    }

    pub(crate) fn with_direct_messages(self, is_enabled: bool) -> Self {
        Self { user_patterns: if is_enabled { UserPatternScope::Members } else { UserPatternScope::Everybody }, ..self }
    }

    /// The seat of this session and generation, if it is on this node. A seat that an operator has disconnected is
    /// still found while its attach is pending, so that the connecting client can be told.
    pub fn get(&self, epoch: &SessionEpoch) -> Option<Arc<Seat>> {
        let tables = self.tables.lock();
        let seat = match tables.seats.get(&epoch.sid) {
            Some(record) => &record.seat,
            None => tables.pending_attaches.get(&epoch.sid)?.disconnected.as_ref()?,
        };
        (seat.holder.generation == epoch.generation).then(|| seat.clone())
    }

    pub fn all(&self) -> Vec<Arc<Seat>> {
        self.tables.lock().seats.values().map(|record| record.seat.clone()).collect()
    }

    pub(crate) fn count_in_room(&self, ns: &Namespace, room: &Room) -> usize {
        self.tables.lock().by_room.get(&(ns.clone(), room.clone())).map_or(0, |seats| seats.len())
    }

    /// Counts a user's `typing`. Returns false if it must be dropped, which happens only in a crowded room.
    pub(crate) fn admit_typing(&self, ns: &Namespace, room: &Room, user: &User) -> bool {
        self.count_in_room(ns, room) < CROWDED_ROOM_SEATS_MIN
            || self.typing.lock().admit(ns, room, user, Instant::now())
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

    fn read_seat_rooms<T>(&self, epoch: &SessionEpoch, read: impl FnOnce(&SeatWithRooms) -> T) -> Option<T> {
        let tables = self.tables.lock();
        let record = tables.seats.get(&epoch.sid).filter(|record| record.seat.holder == *epoch)?;
        Some(read(record))
    }

    /// The rooms whose events a seat receives.
    pub fn rooms(&self, epoch: &SessionEpoch) -> HashSet<Room> {
        self.read_seat_rooms(epoch, |record| record.rooms.received_rooms().cloned().collect()).unwrap_or_default()
    }

    /// The number of a seat's memberships and session-only joins.
    pub(crate) fn count_rooms(&self, epoch: &SessionEpoch) -> usize {
        self.read_seat_rooms(epoch, |record| record.rooms.member_of.len() + record.rooms.entered.len()).unwrap_or(0)
    }

    /// A seat's access facts for a room, at the played position.
    pub fn access_facts(&self, epoch: &SessionEpoch, room: &Room) -> Option<AccessFacts> {
        self.read_seat_rooms(epoch, |record| record.rooms.access_facts(room))
    }

    pub fn receives_in(&self, epoch: &SessionEpoch, room: &Room) -> bool {
        self.read_seat_rooms(epoch, |record| record.rooms.receives_in(room)).unwrap_or(false)
    }

    /// Like [`Seats::rooms`], but also includes the user's rooms that only this session has left.
    pub fn readable_rooms(&self, epoch: &SessionEpoch) -> Vec<Room> {
        let readable = |record: &SeatWithRooms| {
            let rooms = &record.rooms;
            rooms.member_of.union(&rooms.entered).filter(|room| rooms.lists(room)).cloned().collect()
        };
        self.read_seat_rooms(epoch, readable).unwrap_or_default()
    }

    /// Sets the rights with which the player will create a session's seat. If several connections attach the same
    /// session at once, the last one's rights apply. Keep the guard until the session is attached.
    pub fn register_pending_attach(&self, sid: &Sid, rights: &Arc<Rights>) -> PendingAttachGuard<'_> {
        let mut tables = self.tables.lock();
        let new = || PendingAttach { rights: rights.clone(), waiting: 0, disconnected: None };
        let pending = tables.pending_attaches.entry(sid.clone()).or_insert_with(new);
        pending.rights = rights.clone();
        pending.waiting += 1;
        PendingAttachGuard { seats: self, sid: sid.clone() }
    }

    pub fn rights(&self, epoch: &SessionEpoch) -> Option<Arc<Rights>> {
        self.read_seat_rooms(epoch, |record| record.rooms.rights.clone())
    }

    /// True if the seat needs no right from its token for this room, for example because an operator added the user.
    pub fn is_granted(&self, epoch: &SessionEpoch, room: &Room) -> bool {
        self.read_seat_rooms(epoch, |record| record.rooms.granted.contains(room)).unwrap_or(false)
    }

    /// Changes a seat's rights, and with them the rooms whose events it receives.
    pub fn set_rights(&self, epoch: &SessionEpoch, rights: Arc<Rights>) {
        let mut tables = self.tables.lock();
        let Some(record) = tables.seats.get_mut(&epoch.sid).filter(|record| record.seat.holder == *epoch) else {
            return;
        };
        record.rooms.rights = rights;
        let ns = record.seat.ns.clone();
        let rooms = record.rooms.member_of.union(&record.rooms.entered).cloned().collect::<Vec<_>>();
        for room in rooms {
            tables.update_room_index(&epoch.sid, &ns, &room);
        }
    }

    /// Sends a droppable event to the room's seats on this node, other than `except`.
    pub fn send_volatile(&self, ns: &Namespace, room: &Room, except: Option<&Sid>, event: &EncodedEvent) {
        for seat in self.in_room(ns, room) {
            if Some(&seat.holder.sid) != except {
                seat.write_volatile(event);
            }
        }
    }

    /// A seat that matches several times is returned once.
    pub fn by_rooms_users_or_sids(
        &self,
        ns: &Namespace,
        rooms: &[Room],
        users: &[User],
        sids: &[Sid],
    ) -> Vec<Arc<Seat>> {
        let tables = self.tables.lock();
        let room_indexes = rooms.iter().filter_map(|room| tables.by_room.get(&(ns.clone(), room.clone())));
        let seats_in_rooms = room_indexes.flat_map(BTreeMap::values);
        let sids_of_users = users.iter().filter_map(|user| tables.by_user.get(&(ns.clone(), user.clone()))).flatten();
        let seats_by_sid = sids_of_users.chain(sids).filter_map(|sid| Some(&tables.seats.get(sid)?.seat));
        let matching = seats_in_rooms.chain(seats_by_sid).filter(|seat| seat.ns == *ns);
        let unique: BTreeMap<&Sid, &Arc<Seat>> = matching.map(|seat| (&seat.holder.sid, seat)).collect();
        unique.into_values().cloned().collect()
    }

    fn in_room(&self, ns: &Namespace, room: &Room) -> Vec<Arc<Seat>> {
        let tables = self.tables.lock();
        let seats = tables.by_room.get(&(ns.clone(), room.clone()));
        seats.map(|seats| seats.values().cloned().collect()).unwrap_or_default()
    }

    fn in_room_except(&self, ns: &Namespace, room: &Room, user: &User) -> Vec<Arc<Seat>> {
        self.in_room(ns, room).into_iter().filter(|seat| seat.user != *user).collect()
    }

    fn of_user(&self, ns: &Namespace, user: &User, condition: impl Fn(&SeatWithRooms) -> bool) -> Vec<Arc<Seat>> {
        let tables = self.tables.lock();
        let sids = tables.by_user.get(&(ns.clone(), user.clone())).into_iter().flatten();
        sids.filter_map(|sid| tables.seats.get(sid))
            .filter(|record| condition(record))
            .map(|record| record.seat.clone())
            .collect()
    }

    /// Evicts every seat, which also cuts its transport.
    pub fn evict_all(&self) {
        let tables = std::mem::take(&mut *self.tables.lock());
        for record in tables.seats.into_values() {
            record.seat.evict();
            self.clients.remove(&record.seat);
        }
    }

    /// Seats whose transport is closed, or that no socket claimed in time.
    pub fn abandoned(&self) -> Vec<Arc<Seat>> {
        self.all().into_iter().filter(|seat| is_abandoned(seat)).collect()
    }

    /// Like [`Seats::abandoned`], but checks only the next batch. `unchecked` holds the rest of the current pass.
    pub(crate) fn next_abandoned(&self, unchecked: &mut Vec<Sid>) -> Vec<Arc<Seat>> {
        let tables = self.tables.lock();
        if unchecked.is_empty() {
            unchecked.extend(tables.seats.keys().cloned());
        }
        let batch_start = unchecked.len().saturating_sub(SEAT_SCAN_BATCH);
        let batch = unchecked.drain(batch_start..);
        let mut seats: Vec<_> = batch.filter_map(|sid| Some(tables.seats.get(&sid)?.seat.clone())).collect();
        drop(tables);
        seats.retain(|seat| is_abandoned(seat));
        seats
    }
}

fn is_abandoned(seat: &Seat) -> bool {
    seat.is_transport_closed() || (seat.is_unclaimed() && seat.made.elapsed() >= SEAT_CLAIM_TIMEOUT)
}

pub struct PendingAttachGuard<'a> {
    seats: &'a Seats,
    sid: Sid,
}

impl Drop for PendingAttachGuard<'_> {
    fn drop(&mut self) {
        let mut tables = self.seats.tables.lock();
        if let Some(pending) = tables.pending_attaches.get_mut(&self.sid) {
            pending.waiting -= 1;
            if pending.waiting == 0 {
                tables.pending_attaches.remove(&self.sid);
            }
        }
    }
}

#[cfg(test)]
mod tests;
