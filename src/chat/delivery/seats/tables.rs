//! Tables of the seats: by session, by user and by room.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use moim_raft::command::{Namespace, Room, Sid, User};

use super::stored_broadcasts::SocketRoomIndex;
use crate::{auth::Rights, chat::delivery::seat::Seat};

/// The seats and their indexes. `by_room` has each seat in exactly the rooms in which it receives.
#[derive(Default)]
pub struct SeatTables {
    /// Sessions that are being attached to this node.
    pub pending_attaches: HashMap<Sid, PendingAttach>,
    pub seats: HashMap<Sid, SeatWithRooms>,
    pub by_user: HashMap<(Namespace, User), HashSet<Sid>>,
    pub by_room: HashMap<(Namespace, Room), BTreeMap<Sid, Arc<Seat>>>,
    pub socket_rooms: SocketRoomIndex,
}

/// A session that is being attached to this node.
pub struct PendingAttach {
    pub rights: Arc<Rights>,
    /// Number of connections that wait for the session.
    pub waiting: usize,
    /// The seat, if an operator has disconnected the user before the client got it. The client has to be notified.
    pub disconnected: Option<Arc<Seat>>,
}

/// A seat and its rooms: those of its user, and those that only this session has entered.
pub struct SeatWithRooms {
    pub seat: Arc<Seat>,
    pub member_of: HashSet<Room>,
    pub entered: HashSet<Room>,
    /// Rooms of the user that only this session has left.
    pub silenced: HashSet<Room>,
    /// Rooms that need no right: those of which an operator made its user a member, and direct conversations.
    pub granted: HashSet<Room>,
    pub rights: Arc<Rights>,
}

impl SeatWithRooms {
    pub fn receives_in(&self, room: &Room) -> bool {
        let is_in = self.entered.contains(room) || self.member_of.contains(room) && !self.silenced.contains(room);
        is_in && self.may_read(room)
    }

    pub fn may_read(&self, room: &Room) -> bool {
        self.granted.contains(room) || self.rights.may_read(room.as_str())
    }

    pub fn rooms(&self) -> impl Iterator<Item = &Room> {
        self.member_of.union(&self.entered).filter(|room| self.receives_in(room))
    }
}

impl SeatTables {
    pub fn remove(&mut self, sid: &Sid) -> Option<SeatWithRooms> {
        let record = self.seats.remove(sid)?;
        let Seat { ns, user, .. } = &*record.seat;
        for room in record.rooms() {
            self.remove_from_room(sid, ns, room);
        }
        self.socket_rooms.leave_all(sid, ns);
        let key = (ns.clone(), user.clone());
        if let Some(sids) = self.by_user.get_mut(&key) {
            sids.remove(sid);
            if sids.is_empty() {
                self.by_user.remove(&key);
            }
        }
        Some(record)
    }

    /// Updates `by_room` after a seat's rooms or rights have changed.
    pub fn update_room_index(&mut self, sid: &Sid, ns: &Namespace, room: &Room) {
        let Some(record) = self.seats.get(sid) else { return };
        if record.receives_in(room) {
            let seat = record.seat.clone();
            self.by_room.entry((ns.clone(), room.clone())).or_default().insert(sid.clone(), seat);
        } else {
            self.remove_from_room(sid, ns, room);
        }
    }

    fn remove_from_room(&mut self, sid: &Sid, ns: &Namespace, room: &Room) {
        let key = (ns.clone(), room.clone());
        if let Some(seats) = self.by_room.get_mut(&key) {
            seats.remove(sid);
            if seats.is_empty() {
                self.by_room.remove(&key);
            }
        }
    }
}
