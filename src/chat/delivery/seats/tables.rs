//! The tables behind [`Seats`](super::Seats), which index this node's seats by session, user and room.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use moim_raft::{
    access::{AccessFacts, Action, Membership},
    command::{Namespace, Room, Sid, User},
};

use crate::{
    auth::Rights,
    chat::delivery::user_patterns::UserPatternScope,
    session::{
        seat::Seat,
        socket_rooms::{JoinedRooms, SocketRoomIndex},
    },
};

/// Invariant: `by_room` lists each seat in exactly the rooms whose events it receives.
#[derive(Default)]
pub struct SeatTables {
    /// Sessions that are being attached to this node.
    pub pending_attaches: HashMap<Sid, PendingAttach>,
    /// The records are boxed, because up to half of a map's slots are unused.
    pub seats: HashMap<Sid, Box<SeatWithRooms>>,
    pub by_user: HashMap<(Namespace, User), HashSet<Sid>>,
    pub by_room: HashMap<(Namespace, Room), BTreeMap<Sid, Arc<Seat>>>,
    pub socket_rooms: SocketRoomIndex<Sid>,
}

pub struct PendingAttach {
    pub rights: Arc<Rights>,
    /// The number of connections waiting for the session.
    pub waiting: usize,
    /// The seat, if an operator disconnected the user before the client claimed it. The client must still be notified.
    pub disconnected: Option<Arc<Seat>>,
}

pub struct SeatWithRooms {
    pub seat: Arc<Seat>,
    pub rooms: SeatRooms,
    /// The rooms that handlers have added the socket to, at the played position.
    pub socket_rooms: JoinedRooms,
}

/// A seat's rooms: its user's memberships, and the rooms that only this session has entered.
pub struct SeatRooms {
    pub member_of: HashSet<Room>,
    pub entered: HashSet<Room>,
    /// Rooms of the user that only this session has left.
    pub silenced: HashSet<Room>,
    /// Rooms that need no right from the token: direct conversations, and rooms that an operator added the user to.
    pub granted: HashSet<Room>,
    pub rights: Arc<Rights>,
    pub user_patterns: UserPatternScope,
}

impl SeatRooms {
    /// The access facts at the played position. A conversation is treated as a granted room, which is equivalent for
    /// reading.
    pub fn access_facts(&self, room: &Room) -> AccessFacts {
        let membership = Membership {
            is_member: self.member_of.contains(room),
            is_granted: self.granted.contains(room),
            may_rejoin: false,
            has_entered: self.entered.contains(room),
            is_silenced: self.silenced.contains(room),
        };
        let token = self.user_patterns.token_rights(&self.rights, room, || membership);
        AccessFacts { membership, ..AccessFacts::of_token(token) }
    }

    pub fn receives_in(&self, room: &Room) -> bool {
        self.access_facts(room).allows(Action::Read)
    }

    /// True if the room is in the seat's list, even if it is silenced.
    pub fn lists(&self, room: &Room) -> bool {
        self.access_facts(room).allows(Action::List)
    }

    pub fn received_rooms(&self) -> impl Iterator<Item = &Room> {
        self.member_of.union(&self.entered).filter(|room| self.receives_in(room))
    }
}

impl SeatTables {
    pub fn remove(&mut self, sid: &Sid) -> Option<Box<SeatWithRooms>> {
        let mut record = self.seats.remove(sid)?;
        let Seat { ns, user, .. } = &*record.seat;
        for room in record.rooms.received_rooms() {
            self.remove_from_room(sid, ns, room);
        }
        self.socket_rooms.unsubscribe(ns.as_str(), sid, &mut record.socket_rooms);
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
        if record.rooms.receives_in(room) {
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
