//! Handles the broadcasts and requests that arrive from other nodes' adapters.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use moim_raft::command::{self, Broadcast};
use socketioxide::socket::Sid;
use socketioxide_core::adapter::{BroadcastFlags, Room};

use super::Hub;
use crate::{
    peer,
    peer::{PeerEvent, PeerRequest, PeerResponse, SocketSelection},
    socketio::{PeerAdapter, adapter::RoomChange},
};

impl Hub {
    /// Delivers another node's broadcast to the local sockets.
    pub fn broadcast(&self, ns: &str, to: SocketSelection, volatile: bool, event: PeerEvent) {
        let Some(adapter) = self.adapter(ns) else { return };
        let mut opts = to.into_options();
        if volatile {
            opts.add_flag(BroadcastFlags::Volatile);
        }
        if let Err(error) = adapter.broadcast_local(event.into_packet(ns.to_owned()), opts) {
            tracing::debug!(ns, %error, "a broadcast did not reach all sockets");
        }
    }

    /// Delivers a broadcast from the log to the local sockets, other than the `skipped` ones.
    pub(crate) fn deliver_stored(&self, ns: &str, broadcast: &Broadcast, skipped: &BTreeSet<command::Sid>) {
        if let Some(adapter) = self.adapter(ns) {
            adapter.deliver_stored(broadcast, skipped);
        }
    }

    pub(crate) async fn handle_adapter_request(&self, request: PeerRequest) -> PeerResponse {
        match request {
            PeerRequest::Acks { id } => self.0.ack_collectors.next_batch(id).await,
            PeerRequest::ServerSide { event, data } => match self.0.server_side.get() {
                Some(handlers) => {
                    let _job = self.work().begin();
                    handlers.dispatch(&event, data).await
                }
                None => PeerResponse::Unknown,
            },
            PeerRequest::EndedBefore(epoch) => {
                self.lifetimes().wait_for_earlier_sockets(&epoch, super::PEER_TIMEOUT).await;
                PeerResponse::Done
            }
            request => self.handle_adapter_request_sync(request),
        }
    }

    /// Like `handle_adapter_request`, for an encoded request.
    pub async fn answer(&self, request: &[u8]) -> Bytes {
        peer::respond_to_peer_request(request, |request| self.handle_adapter_request(request)).await
    }

    fn handle_adapter_request_sync(&self, request: PeerRequest) -> PeerResponse {
        let to_strings = |sids: Vec<Sid>| sids.iter().map(Sid::to_string).collect();
        let to_rooms = |names: Vec<String>| names.into_iter().map(Room::Owned).collect::<Vec<Room>>();
        match request {
            PeerRequest::Join { ns, to, rooms } => self.with_adapter(&ns, PeerResponse::Done, |adapter| {
                adapter.join_or_leave_local(to.into_options(), to_rooms(rooms), RoomChange::Join);
                PeerResponse::Done
            }),
            PeerRequest::Leave { ns, to, rooms } => self.with_adapter(&ns, PeerResponse::Done, |adapter| {
                adapter.join_or_leave_local(to.into_options(), to_rooms(rooms), RoomChange::Leave);
                PeerResponse::Done
            }),
            PeerRequest::Disconnect { ns, to } => self.with_adapter(&ns, PeerResponse::Done, |adapter| {
                if let Err(errors) = adapter.disconnect_local(to.into_options()) {
                    tracing::debug!(ns, ?errors, "sockets that were to be disconnected had gone");
                }
                PeerResponse::Done
            }),
            PeerRequest::Rooms { ns, to } => self.with_adapter(&ns, PeerResponse::Rooms(Vec::new()), |adapter| {
                let rooms = adapter.local.rooms(adapter.local_broadcast_options(to.into_options()));
                PeerResponse::Rooms(rooms.into_iter().map(Room::into_owned).collect())
            }),
            PeerRequest::Sockets { ns, to } => self.with_adapter(&ns, PeerResponse::Sockets(Vec::new()), |adapter| {
                PeerResponse::Sockets(to_strings(adapter.local_sids(to.into_options())))
            }),
            PeerRequest::Gather { ns, to, event, timeout_ms } => {
                self.with_adapter(&ns, PeerResponse::Done, |adapter| {
                    adapter.start_collector(
                        event.into_packet(ns.clone()),
                        to.into_options(),
                        Duration::from_millis(timeout_ms),
                    )
                })
            }
            PeerRequest::Serves { ns } => PeerResponse::Serves(self.serves(&ns)),
            PeerRequest::Describe { ns, sids } => self.with_adapter(&ns, PeerResponse::Done, |adapter| {
                PeerResponse::Described(adapter.describe_sockets(&sids))
            }),
            // The admin interface handles the other requests.
            _ => PeerResponse::Unknown,
        }
    }

    /// Calls `handle` with a namespace's adapter, or returns `fallback` if there is none, as for a dynamic namespace
    /// without clients on this node.
    fn with_adapter(
        &self,
        ns: &str,
        fallback: PeerResponse,
        handle: impl FnOnce(&PeerAdapter) -> PeerResponse,
    ) -> PeerResponse {
        self.adapter(ns).map_or(fallback, |adapter| handle(&adapter))
    }
}
