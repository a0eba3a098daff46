//! Serves operators' requests from the router's tables: lists sockets and rooms, emits events, and disconnects sockets.
//!
//! Each page scans the sockets once and copies only its own rows, so no index has to be kept for operators.

use std::collections::BTreeSet;

use moim_raft::command::{Namespace, Sid};

use super::Router;
use crate::{
    peer::JsonText,
    socketio::EncodedEvent,
    workers::{
        message::SocketId,
        operator_request::{
            OperatorRequest, Page, Recipients, SocketFilter, SocketReport, WorkerEmit, listed_rooms, smallest_keys,
            stored_names,
        },
        socket_table::Socket,
    },
};

impl Router {
    pub fn respond_to_operator(&mut self, request: &OperatorRequest, node_name: &str) -> JsonText {
        match request {
            OperatorRequest::Census { after, limit } => {
                let after = after.as_ref().map(|(ns, room)| (ns.as_str(), room.as_deref()));
                JsonText::of(&self.census(after, *limit))
            }
            OperatorRequest::Rooms { ns, prefix, after, limit } => {
                JsonText::of(&self.list_rooms(ns, prefix, after.as_deref(), *limit))
            }
            OperatorRequest::Memberships { ns, after, limit } => {
                let after = after.as_ref().map(|(room, sid)| (room.as_str(), sid.as_str()));
                JsonText::of(&self.list_memberships(ns, after, *limit))
            }
            OperatorRequest::Sockets { filter, with_rooms, after, limit } => {
                JsonText::of(&self.list_sockets(filter, *with_rooms, after.as_deref(), *limit, node_name))
            }
            OperatorRequest::Emit(emit) => JsonText::of(&self.emit_for_operator(emit)),
            OperatorRequest::CountReceivers(emit) => JsonText::of(&self.receivers_of(emit).len()),
            OperatorRequest::Disconnect { sid, reconnect } => JsonText::of(&self.disconnect_sid(sid, *reconnect)),
        }
    }

    /// Counts the sockets by `(namespace, room)`. The room `None` stands for the whole namespace.
    fn census<'a>(
        &'a self,
        after: Option<(&'a str, Option<&'a str>)>,
        limit: usize,
    ) -> Page<(&'a str, Option<&'a str>), usize> {
        let rows = self.tables.sockets.accepted().flat_map(|(_, socket)| {
            let rooms_and_namespace = rooms_of(socket).map(Some).chain([None]);
            rooms_and_namespace.map(|room| ((socket.ns.as_str(), room), 1))
        });
        let counts = smallest_keys(rows, after, limit, add_count);
        Page::first_of(counts, limit, |(ns, room), _| ns.len() + room.map_or(0, str::len))
    }

    fn list_rooms<'a>(
        &'a self,
        ns: &Namespace,
        prefix: &str,
        after: Option<&'a str>,
        limit: usize,
    ) -> Page<&'a str, usize> {
        let rows = self.memberships(ns).filter(|(room, _)| room.starts_with(prefix)).map(|(room, _)| (room, 1));
        let counts = smallest_keys(rows, after, limit, add_count);
        Page::first_of(counts, limit, |room, _| room.len())
    }

    fn list_memberships<'a>(
        &'a self,
        ns: &Namespace,
        after: Option<(&'a str, &'a str)>,
        limit: usize,
    ) -> Page<(&'a str, &'a str), ()> {
        let pairs = smallest_keys(self.memberships(ns).map(|pair| (pair, ())), after, limit, |(), ()| {});
        Page::first_of(pairs, limit, |(room, _), ()| room.len())
    }

    /// All `(room, sid)` pairs, unordered.
    fn memberships(&self, ns: &Namespace) -> impl Iterator<Item = (&str, &str)> {
        let sockets = self.tables.sockets.accepted().filter(|(_, socket)| socket.ns == ns.as_str());
        sockets.flat_map(|(_, socket)| rooms_of(socket).map(|room| (room, socket.sid.as_str())))
    }

    fn list_sockets<'a>(
        &'a self,
        SocketFilter { ns, room, sid }: &SocketFilter,
        with_rooms: bool,
        after: Option<&'a str>,
        limit: usize,
        node_name: &str,
    ) -> Page<&'a str, SocketReport> {
        let room_names = room.as_deref().map(|room| BTreeSet::from(stored_names(room)));
        let is_selected = |socket: &Socket| {
            ns.as_ref().is_none_or(|ns| socket.ns == ns.as_str())
                && sid.as_ref().is_none_or(|sid| socket.sid.as_str() == sid)
                && room_names.as_ref().is_none_or(|names| socket.is_in_any(names))
        };
        let selected = self.tables.sockets.accepted().filter(|(_, socket)| is_selected(socket));

        let mut total = 0;
        let rows = selected.inspect(|_| total += 1).map(|(id, socket)| (socket.sid.as_str(), id));
        let ids_by_sid = smallest_keys(rows, after, limit, |_, _| {});
        let reports =
            ids_by_sid.into_iter().filter_map(|(sid, id)| Some((sid, self.report_socket(id, with_rooms, node_name)?)));
        let page = Page::first_of(reports, limit, |_, report| report.rooms.iter().map(String::len).sum());
        Page { total, ..page }
    }

    fn report_socket(&self, id: SocketId, with_rooms: bool, node_name: &str) -> Option<SocketReport> {
        let socket = self.tables.sockets.get(id)?;
        let mut rooms = if with_rooms { rooms_of(socket).map(str::to_owned).collect() } else { Vec::new() };
        rooms.sort_unstable();
        Some(SocketReport {
            ns: Namespace::new(&socket.ns)?,
            node: node_name.to_owned(),
            worker: self.worker_of(id).map(|worker| worker.name.clone()),
            generation: socket.generation,
            is_websocket: self.transport_of(socket.client).map(|transport| transport.is_websocket()),
            rooms,
        })
    }

    fn receivers_of(&self, WorkerEmit { ns, to, except, .. }: &WorkerEmit) -> BTreeSet<SocketId> {
        let selected = match to {
            Some(recipients) => self.select_recipients(ns, recipients),
            None => self.tables.sockets.in_rooms(ns.as_str(), &[]).into_iter().collect(),
        };
        &selected - &self.select_recipients(ns, except)
    }

    fn emit_for_operator(&mut self, emit @ WorkerEmit { json, volatile, .. }: &WorkerEmit) -> usize {
        let ids = self.receivers_of(emit);
        let event = EncodedEvent::broadcast(json, &[], None);
        // Seats listed in `half_full` slow a worker down. No worker sent this event, so undo any additions.
        let half_full_before = self.half_full.len();
        for id in &ids {
            self.emit(*id, &event, None, *volatile);
        }
        self.half_full.truncate(half_full_before);
        ids.len()
    }

    /// Selects nobody if both lists are empty, whereas `in_rooms` would select the whole namespace.
    fn select_recipients(&self, ns: &Namespace, Recipients { rooms, sids }: &Recipients) -> BTreeSet<SocketId> {
        let mut ids = BTreeSet::new();
        if !rooms.is_empty() {
            let names: Vec<String> = rooms.iter().flat_map(|room| stored_names(room)).collect();
            ids.extend(self.tables.sockets.in_rooms(ns.as_str(), &names));
        }
        if !sids.is_empty() {
            ids.extend(self.tables.sockets.with_sids(ns.as_str(), sids));
        }
        ids
    }

    fn disconnect_sid(&mut self, sid: &Sid, reconnect: bool) -> usize {
        let ids = self.tables.sockets.ids_where(|socket| socket.is_accepted && socket.sid == *sid);
        for id in &ids {
            if reconnect {
                self.cut_socket(*id);
            } else {
                let closes_transport = false;
                self.disconnect(*id, closes_transport);
            }
        }
        ids.len()
    }
}

fn add_count(sum: &mut usize, count: usize) {
    *sum += count;
}

fn rooms_of(socket: &Socket) -> impl Iterator<Item = &str> {
    listed_rooms(socket.rooms(), socket.sid.as_str())
}
