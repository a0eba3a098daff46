//! Broadcasts and requests that arrive from the adapters of other nodes.

use std::time::Duration;

use bytes::Bytes;
use socketioxide::socket::Sid;
use socketioxide_core::adapter::{BroadcastFlags, Room};

use super::Hub;
use crate::{
    peer,
    peer::{PeerEvent, PeerRequest, PeerResponse, Selection},
    socketio::PeerAdapter,
};

impl Hub {
    /// Delivers a broadcast of another node's adapter to the sockets of this node.
    pub fn broadcast(&self, ns: &str, to: Selection, volatile: bool, event: PeerEvent) {
        let Some(adapter) = self.adapter(ns) else { return };
        let mut opts = to.options();
        if volatile {
            opts.add_flag(BroadcastFlags::Volatile);
        }
        if let Err(error) = adapter.broadcast_here(event.packet(ns.to_owned()), opts) {
            tracing::debug!(ns, %error, "a broadcast did not reach all sockets");
        }
    }

    /// Responds to a request of another node's adapter.
    pub(crate) async fn respond(&self, request: PeerRequest) -> PeerResponse {
        match request {
            PeerRequest::Acks { id } => self.0.gathers.answer(id).await,
            PeerRequest::ServerSide { event, data } => match self.0.server_side.get() {
                Some(handlers) => {
                    let _job = self.work().begin();
                    handlers.answer(&event, data).await
                }
                None => PeerResponse::Unknown,
            },
            PeerRequest::EndedBefore(holder) => {
                self.lifetimes().ended_before(&holder, super::ANSWER).await;
                PeerResponse::Done
            }
            request => self.act(request),
        }
    }

    /// The same as `respond`, for an encoded request.
    pub async fn answer(&self, request: &[u8]) -> Bytes {
        peer::respond(request, |request| self.respond(request)).await
    }

    fn act(&self, question: PeerRequest) -> PeerResponse {
        let texts = |sids: Vec<Sid>| sids.iter().map(Sid::to_string).collect();
        let rooms = |names: Vec<String>| names.into_iter().map(Room::Owned).collect::<Vec<Room>>();
        match question {
            PeerRequest::Join { ns, to, rooms: names } => self.on(&ns, PeerResponse::Done, |adapter| {
                adapter.move_here(to.options(), rooms(names), true);
                PeerResponse::Done
            }),
            PeerRequest::Leave { ns, to, rooms: names } => self.on(&ns, PeerResponse::Done, |adapter| {
                adapter.move_here(to.options(), rooms(names), false);
                PeerResponse::Done
            }),
            PeerRequest::Disconnect { ns, to } => self.on(&ns, PeerResponse::Done, |adapter| {
                if let Err(errors) = adapter.disconnect_here(to.options()) {
                    tracing::debug!(ns, ?errors, "sockets that were to be disconnected had gone");
                }
                PeerResponse::Done
            }),
            PeerRequest::Rooms { ns, to } => self.on(&ns, PeerResponse::Rooms(Vec::new()), |adapter| {
                let rooms = adapter.local.rooms(adapter.here(to.options()));
                PeerResponse::Rooms(rooms.into_iter().map(Room::into_owned).collect())
            }),
            PeerRequest::Sockets { ns, to } => self.on(&ns, PeerResponse::Sockets(Vec::new()), |adapter| {
                PeerResponse::Sockets(texts(adapter.sockets_here(to.options())))
            }),
            PeerRequest::Gather { ns, to, event, timeout_ms } => self.on(&ns, PeerResponse::Done, |adapter| {
                adapter.gather(event.packet(ns.clone()), to.options(), Duration::from_millis(timeout_ms))
            }),
            PeerRequest::Serves { ns } => PeerResponse::Serves(self.serves(&ns)),
            PeerRequest::Describe { ns, sids } => {
                self.on(&ns, PeerResponse::Done, |adapter| PeerResponse::Described(adapter.describe(&sids)))
            }
            // The admin interface handles the other requests.
            _ => PeerResponse::Unknown,
        }
    }

    /// Calls `handle` with a namespace's adapter. A node without clients in a dynamic namespace has no adapter for it,
    /// and responds with `fallback`.
    fn on(&self, ns: &str, without: PeerResponse, act: impl FnOnce(&PeerAdapter) -> PeerResponse) -> PeerResponse {
        self.adapter(ns).map_or(without, |adapter| act(&adapter))
    }
}
