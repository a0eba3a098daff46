//! Passes the router's tables to the successor in an upgrade in place, and rebinds the sockets to their connections.

use std::{mem, sync::Arc};

use moim_raft::command::Position;
use serde_json::value::{RawValue, to_raw_value};

use super::Router;
use crate::{
    client::Transport,
    session::{inherited_seats::InheritedSocket, seat::Seat},
    workers::message::SocketId,
};

impl Router {
    /// Returns a seat's upgrade record, and saves its state in the tables. Returns `None` if its socket has ended.
    pub fn export_socket(&mut self, seat: &Seat) -> Option<InheritedSocket> {
        let client = self.client_of(&seat.transport()?)?;
        let mut ids = self.sockets_of(client).into_iter();
        let id = ids.find(|id| self.seat_of(*id).is_some_and(|current| current.holder == seat.holder))?;
        let socket = self.tables.sockets.get_mut(id)?;
        socket.skipped = seat.skipped_broadcasts();
        Some(InheritedSocket { ns: socket.ns.clone(), id })
    }

    pub fn export_tables(&mut self) -> serde_json::Result<Box<RawValue>> {
        to_raw_value(&mem::take(&mut self.tables))
    }

    pub fn import_tables(&mut self, json: &str) -> serde_json::Result<()> {
        self.tables = serde_json::from_str(json)?;
        // A socket with a session gets its missed events from its replay, and its rooms from the log.
        for id in self.tables.sockets.ids_where(|socket| socket.generation.is_some()) {
            self.tables.sockets.unsubscribe(id);
        }
        Ok(())
    }

    /// Gives an inherited socket its transport. Returns its seat, which wants offsets if the socket has a session.
    pub fn bind_inherited_socket(&mut self, id: SocketId, transport: &Transport) -> Option<Arc<Seat>> {
        let socket = self.tables.sockets.get(id).filter(|socket| socket.is_accepted && socket.seat.is_none())?;
        self.bind_transport(socket.client, transport);
        self.replace_seat(id, Position(0), None);
        self.seat_of(id).cloned()
    }

    /// Ends the inherited sockets whose connection was not kept.
    pub fn end_unkept_sockets(&mut self) {
        for id in self.tables.sockets.ids_where(|socket| socket.seat.is_none()) {
            self.cut_socket(id);
        }
    }
}
