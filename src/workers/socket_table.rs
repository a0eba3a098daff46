//! This node's sockets that workers serve, indexed by room.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use moim_raft::command::{Generation, SessionEpoch, Sid, WorkerId};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::message::{ClientId, RequestId, SocketId};
use crate::session::{
    seat::Seat,
    socket_rooms::{JoinedRooms, SocketRoomIndex},
};

/// One client in one namespace.
#[derive(Serialize, Deserialize)]
pub struct Socket {
    pub client: ClientId,
    pub ns: String,
    pub sid: Sid,
    /// The generation of the socket's session. `None` without recovery.
    pub generation: Option<Generation>,
    pub is_accepted: bool,
    /// The worker's encodings of the handshake and of `socket.data`, for `fetchSockets`.
    pub handshake: String,
    pub data: String,
    /// Where to forward each ack that the client owes, by the ack id that was sent to the client.
    pub acks: BTreeMap<i64, AckRoute>,
    /// Carries the seat's count (see `seat::skipped_broadcasts`) across an upgrade in place.
    pub skipped: usize,
    rooms: JoinedRooms,
    /// `None` after an upgrade in place, until the connection is resumed.
    #[serde(skip)]
    pub seat: Option<Arc<Seat>>,
    /// Set while the CONNECT waits for the worker's middleware.
    #[serde(skip)]
    pub decision: Option<oneshot::Sender<ConnectDecision>>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct AckRoute {
    pub worker: WorkerId,
    pub id: RequestId,
    pub is_broadcast: bool,
}

pub enum ConnectDecision {
    Accept(Arc<Seat>),
    /// Holds the JSON of the CONNECT_ERROR. The client does not retry.
    Refuse(String),
    /// The client gets a transport error, and retries.
    RefuseTransport,
}

impl Socket {
    pub fn new(client: ClientId, ns: &str, sid: Sid) -> Self {
        Self {
            client,
            ns: ns.to_owned(),
            sid,
            generation: None,
            is_accepted: false,
            handshake: String::new(),
            data: String::new(),
            acks: BTreeMap::new(),
            skipped: 0,
            rooms: JoinedRooms::default(),
            seat: None,
            decision: None,
        }
    }

    pub fn rooms(&self) -> &BTreeSet<String> {
        self.rooms.names()
    }

    pub fn is_in_any(&self, rooms: &BTreeSet<String>) -> bool {
        !self.rooms().is_disjoint(rooms)
    }

    fn is_in_own_room(&self) -> bool {
        self.rooms().contains(self.sid.as_str())
    }

    pub fn epoch(&self) -> Option<SessionEpoch> {
        Some(SessionEpoch { sid: self.sid.clone(), generation: self.generation? })
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct SocketTable {
    sockets: HashMap<SocketId, Socket>,
    namespaces: SocketRoomIndex<SocketId>,
    /// Sockets that have left their own room, which is named after their sid, and so cannot be found through it.
    #[serde(default)]
    outside_own_room: BTreeSet<SocketId>,
}

impl SocketTable {
    pub fn insert(&mut self, id: SocketId, socket: Socket) {
        self.sockets.insert(id, socket);
    }

    pub fn remove(&mut self, id: SocketId) -> Option<Socket> {
        self.unsubscribe(id);
        self.sockets.remove(&id)
    }

    pub fn get(&self, id: SocketId) -> Option<&Socket> {
        self.sockets.get(&id)
    }

    pub fn get_mut(&mut self, id: SocketId) -> Option<&mut Socket> {
        self.sockets.get_mut(&id)
    }

    /// The sockets that their workers have accepted, unordered.
    pub fn accepted(&self) -> impl Iterator<Item = (SocketId, &Socket)> {
        self.sockets.iter().map(|(id, socket)| (*id, socket)).filter(|(_, socket)| socket.is_accepted)
    }

    /// The matching sockets, oldest first.
    pub fn ids_where(&self, condition: impl Fn(&Socket) -> bool) -> Vec<SocketId> {
        let mut ids: Vec<_> = self.sockets.iter().filter(|(_, socket)| condition(socket)).map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    /// Subscribes a socket to broadcasts, and puts it in its own room.
    pub fn subscribe(&mut self, id: SocketId) {
        let Some(socket) = self.sockets.get(&id) else { return };
        if self.namespaces.subscribe(&socket.ns, id) {
            let join = true;
            self.change_rooms(id, &[socket.sid.to_string()], join);
        }
    }

    pub fn unsubscribe(&mut self, id: SocketId) {
        self.outside_own_room.remove(&id);
        if let Some(socket) = self.sockets.get_mut(&id) {
            self.namespaces.unsubscribe(&socket.ns, &id, &mut socket.rooms);
        }
    }

    /// Does nothing for a socket that is not subscribed.
    pub fn change_rooms(&mut self, id: SocketId, rooms: &[String], join: bool) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        let was_in_own_room = socket.is_in_own_room();
        self.namespaces.change_rooms(&socket.ns, &id, &mut socket.rooms, rooms, join);
        if socket.is_in_own_room() {
            self.outside_own_room.remove(&id);
        } else if was_in_own_room {
            self.outside_own_room.insert(id);
        }
    }

    /// The subscribed sockets with these sids, whichever rooms they are in.
    pub fn with_sids(&self, ns: &str, sids: &[String]) -> Vec<SocketId> {
        let wanted = BTreeSet::from_iter(sids.iter().map(String::as_str));
        let is_wanted = |socket: &Socket| socket.ns == ns && wanted.contains(socket.sid.as_str());
        let own_rooms = sids;
        let mut candidates = self.outside_own_room.clone();
        candidates.extend(self.in_rooms(ns, own_rooms));
        candidates.into_iter().filter(|id| self.get(*id).is_some_and(is_wanted)).collect()
    }

    /// The sockets in any of these rooms, oldest first. Empty `rooms` select the whole namespace.
    pub fn in_rooms(&self, ns: &str, rooms: &[String]) -> Vec<SocketId> {
        self.namespaces.in_rooms(ns, rooms)
    }
}
