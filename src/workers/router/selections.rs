//! Handles a worker's calls that select other workers' sockets: `socketsJoin`, `socketsLeave` and `disconnectSockets`.
//!
//! This node applies a call immediately, so that it stays in order with the caller's emits. However, a socket may have
//! joined a room on its own worker, with that change still on its way here. The other workers therefore get the call
//! too, for the sockets that this node did not handle.

use std::collections::{BTreeMap, BTreeSet};

use moim_raft::command::{SessionEpoch, WorkerId};

use super::Router;
use crate::workers::{
    message::{Call, EndReason, NodeMessage, OwnSocket, Selection, SocketId, selects_by_sid},
    socket_table::Socket,
};

impl Router {
    /// Returns the sockets that a call selects. The caller has already handled those in `own`, so they are left out,
    /// unless a newer connection has taken over their session.
    pub(super) fn select(&self, Selection { ns, rooms, except, own }: &Selection) -> Vec<SocketId> {
        if selects_by_sid(except) {
            return self.tables.sockets.with_sids(ns, rooms);
        }
        let own_sids = BTreeSet::from_iter(own.iter().map(|socket| socket.sid.as_str()));
        // An own sid in `except` excludes only that socket, and not the other members of the room with that name.
        let excluded_rooms =
            BTreeSet::from_iter(except.iter().filter(|room| !own_sids.contains(room.as_str())).cloned());
        let is_selected =
            |socket: &Socket| !socket.is_in_any(&excluded_rooms) && !own_sids.contains(socket.sid.as_str());
        let mut ids = self.tables.sockets.in_rooms(ns, rooms);
        let has_exclusions = !excluded_rooms.is_empty() || !own.is_empty();
        if has_exclusions {
            ids.retain(|id| self.tables.sockets.get(*id).is_some_and(is_selected));
        }
        ids.extend(own.iter().filter_map(|socket| self.replacement_of(socket)));
        ids
    }

    fn replacement_of(&self, OwnSocket { sid, generation }: &OwnSocket) -> Option<SocketId> {
        let id = *self.sessions.get(sid)?;
        let generation = (*generation)?;
        (self.node.last_resume(sid)?.generation > generation).then_some(id)
    }

    /// Makes the selected sockets join or leave rooms. Returns the sessions whose change has to go through the log.
    pub(super) fn change_selected_rooms(
        &mut self,
        call: Call,
        to: &Selection,
        rooms: &[String],
        join: bool,
    ) -> Vec<SessionEpoch> {
        // A socket that needs no change here is left to its worker, which may have just made the opposite change. A
        // backlogged client is always handled here, because its worker cannot tell if earlier changes are in the inbox.
        let mut ids = self.select(to);
        ids.retain(|id| {
            let Some(socket) = self.tables.sockets.get(*id) else { return false };
            let needs_change = rooms.iter().any(|room| socket.rooms().contains(room) != join);
            needs_change || self.tables.backlogged.contains(&socket.client)
        });
        let handled_by_worker = self.group_for_other_workers(call, &ids);
        let epochs = ids.into_iter().filter_map(|id| self.change_rooms_remotely(id, rooms, join)).collect();
        for (worker, handled) in &handled_by_worker {
            self.with_link(*worker, |link| link.send(&NodeMessage::ChangeRooms { to, rooms, join, call, handled }));
        }
        epochs
    }

    pub(super) fn disconnect_selected(&mut self, call: Call, to: &Selection, close: bool) {
        let ids = self.select(to);
        let handled_by_worker = self.group_for_other_workers(call, &ids);
        for id in ids {
            self.disconnect(id, close);
        }
        for (worker, handled) in &handled_by_worker {
            self.with_link(*worker, |link| link.send(&NodeMessage::DisconnectSockets { to, close, call, handled }));
        }
    }

    pub(super) fn disconnect(&mut self, id: SocketId, closes_transport: bool) {
        if closes_transport && let Some(socket) = self.tables.sockets.get(id) {
            self.close_transport(socket.client, EndReason::ServerDisconnect);
        } else {
            self.end_socket(id, EndReason::ServerDisconnect);
        }
    }

    /// Returns the workers that get the call too, each with its sockets among `ids`. These are all that have clients
    /// here, except the caller. An unnumbered call goes to no worker, because none could order it.
    fn group_for_other_workers(&self, call: Call, ids: &[SocketId]) -> BTreeMap<WorkerId, Vec<SocketId>> {
        let is_unnumbered = call.number == 0;
        if is_unnumbered {
            return BTreeMap::new();
        }
        let others = self.tables.links.iter().filter(|(worker, link)| **worker != call.worker && link.clients > 0);
        let mut sockets: BTreeMap<_, _> = others.map(|(worker, _)| (*worker, Vec::new())).collect();
        for id in ids {
            if let Some(worker_sockets) = self.worker_of(*id).and_then(|hello| sockets.get_mut(&hello.worker)) {
                worker_sockets.push(*id);
            }
        }
        sockets
    }

    /// Changes the rooms of another worker's socket. Returns its session if the change must go through the log instead.
    fn change_rooms_remotely(&mut self, id: SocketId, rooms: &[String], join: bool) -> Option<SessionEpoch> {
        let socket = self.tables.sockets.get(id)?;
        let client = socket.client;
        let epoch = socket.epoch();
        self.enqueue(client, &NodeMessage::Rooms { client, socket: id, rooms, join });
        if epoch.is_none() {
            self.tables.sockets.change_rooms(id, rooms, join);
        }
        epoch
    }
}
