//! A socketioxide adapter over the peer links, which makes a handler's calls on `io` and `socket.to(…)` reach all
//! nodes.
//!
//! | call | sent to other nodes | notes |
//! |---|---|---|
//! | `emit` | on the bus (one-way notices), or through the log | see `broadcast` |
//! | `join`, `leave`, `disconnect` | as a request | returns once all responding nodes have done it |
//! | `fetch_sockets`, `rooms` | as a request | silently omits nodes that do not respond in time |
//! | `emit_with_ack` | as a request; the acks are then polled | see `broadcast_acks` |
//!
//! Invariants:
//! - No caller waits longer than [`PEER_TIMEOUT`] for an unresponsive node.
//! - `fetch_sockets` and acks identify a socket by its *public sid*, the id of its session, because socketioxide's id
//!   changes with each connection and means nothing on another node. The node that holds a socket translates between
//!   the two (`workarounds::public_socket_ids`). Each socket is also in a room named after its public sid.
//! - A public sid stays valid when its client changes nodes, because the node is looked up in the replicated state.
//!
//! The rooms in this module are socketioxide's. Each is known only to the nodes of its sockets, and is saved with their
//! sessions (`socket_state`). Chat rooms are separate, and live in the log.

mod broadcast;
mod broadcast_acks;
mod hub;
mod selection;

use std::{sync::Arc, time::Duration};

use futures_util::stream::{BoxStream, SelectAll};
use socketioxide::{
    AckError, BroadcastError, SocketError,
    adapter::Emitter,
    socket::{Sid, Socket},
};
use socketioxide_core::{
    Str, Value,
    adapter::{
        BroadcastFlags, BroadcastOptions, CoreAdapter, CoreLocalAdapter, DefinedAdapter, RemoteSocketData, Room,
        RoomParam, errors::AdapterError,
    },
    packet::Packet,
};

pub use self::{hub::Hub, selection::TargetNodes};
use super::socket_state::{SocketData, SocketStateSaver};
use crate::{
    client::Transport,
    peer::{PeerEvent, PeerRequest, PeerResponse, PeerSendError, SocketDescription},
    workarounds::public_socket_ids::PublicSidMap,
};

#[doc(hidden)]
pub use crate::aliases::socketio_adapter::*;

/// The timeout of a request to another node. A slower node's sockets are missing from the result. It is long so that a
/// busy node is not mistaken for a dead one: a request to a killed node fails immediately, and a hung node is declared
/// down after about the same time.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// socketioxide's types with this adapter.
pub type SocketIo = socketioxide::SocketIo<PeerAdapter>;
pub type SocketRef = socketioxide::extract::SocketRef<PeerAdapter>;
pub type AckSender = socketioxide::extract::AckSender<PeerAdapter>;

type PublicSidRegistry = PublicSidMap<RegisteredSocket>;

struct RegisteredSocket {
    transport: Transport,
    /// `None` for a socket without a session.
    saver: Option<Arc<SocketStateSaver>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RoomChange {
    Join,
    Leave,
}

/// A socket's public sid: the id that its client sees, and that `fetch_sockets` returns. In contrast, the `id` of
/// socketioxide's `Socket` identifies the connection, is unknown to clients, and changes when they reconnect.
pub fn public_sid(socket: &Socket<PeerAdapter>) -> Option<Sid> {
    PublicSidRegistry::public_sid(socket)
}

/// The type of an outgoing packet, with the ack id that it requests or answers.
#[derive(Clone, Copy)]
pub(crate) enum PacketType {
    Event(Option<i64>),
    Ack(i64),
}

/// One namespace's adapter on this node.
pub struct PeerAdapter {
    hub: Hub,
    local: CoreLocalAdapter<Emitter>,
    ids: Arc<PublicSidRegistry>,
    has_offset_argument: bool,
}

impl From<PeerSendError> for AdapterError {
    fn from(error: PeerSendError) -> Self {
        Self(Box::new(error))
    }
}

impl DefinedAdapter for PeerAdapter {}

impl CoreAdapter<Emitter> for PeerAdapter {
    type Error = PeerSendError;
    type State = Hub;
    type AckStream = SelectAll<BoxStream<'static, (Sid, Result<Value, AckError>)>>;
    type InitRes = ();

    fn new(hub: &Hub, local: CoreLocalAdapter<Emitter>) -> Self {
        Self {
            hub: hub.clone(),
            has_offset_argument: hub.has_offset_argument(local.path()),
            local,
            ids: Arc::default(),
        }
    }

    fn init(self: Arc<Self>, on_success: impl FnOnce() + Send + 'static) {
        self.hub.add_adapter(&self);
        on_success();
    }

    async fn close(&self) -> Result<(), PeerSendError> {
        self.hub.remove_adapter(self);
        Ok(())
    }

    /// The number of nodes that the log considers live, including this one. A killed node counts until `node.timeout`.
    async fn server_count(&self) -> Result<u16, PeerSendError> {
        Ok(u16::try_from(self.hub.others().len() + 1).unwrap_or(u16::MAX))
    }

    async fn broadcast(&self, packet: Packet, opts: BroadcastOptions) -> Result<(), BroadcastError> {
        self.broadcast_to_cluster(packet, opts).await
    }

    /// Streams the acks of local sockets as they arrive, and those of remote sockets as their nodes report them.
    async fn broadcast_with_ack(
        &self,
        packet: Packet,
        opts: BroadcastOptions,
        timeout: Option<Duration>,
    ) -> Result<Self::AckStream, PeerSendError> {
        let timeout = timeout.unwrap_or(self.local.ack_timeout());
        let targets = self.target_nodes(&opts);
        let gather = match targets {
            TargetNodes::Here => None,
            TargetNodes::On(_) | TargetNodes::Everywhere => Some(PeerRequest::Gather {
                ns: self.ns(),
                to: self.selection_for_peers(&opts),
                event: PeerEvent::from_packet(&packet)?,
                timeout_ms: timeout.as_millis() as u64,
            }),
        };
        let local = self.emit_with_ack_local(packet, opts, timeout);
        let mut acks = SelectAll::new();
        acks.push(local);
        if let Some(gather) = gather {
            for (node, response) in self.hub.request_after_broadcasts(targets, gather).await {
                if let PeerResponse::Gathering { id, sids } = response {
                    acks.push(broadcast_acks::remote_ack_stream(self.hub.clone(), node, id, sids));
                }
            }
        }
        Ok(acks)
    }

    async fn add_sockets(&self, opts: BroadcastOptions, rooms: impl RoomParam) -> Result<(), PeerSendError> {
        let rooms: Vec<Room> = rooms.into_room_iter().collect();
        let ns = self.ns();
        let to = self.selection_for_peers(&opts);
        let names = room_names(&rooms);
        let targets = self.target_nodes(&opts);
        self.join_or_leave_local(opts, rooms, RoomChange::Join);
        self.hub.request_after_broadcasts(targets, PeerRequest::Join { ns, to, rooms: names }).await;
        Ok(())
    }

    async fn del_sockets(&self, opts: BroadcastOptions, rooms: impl RoomParam) -> Result<(), PeerSendError> {
        let rooms: Vec<Room> = rooms.into_room_iter().collect();
        let ns = self.ns();
        // Select first, because the selection may depend on the rooms being left.
        let to = self.selection_for_peers(&opts);
        let names = room_names(&rooms);
        let targets = self.target_nodes(&opts);
        self.join_or_leave_local(opts, rooms, RoomChange::Leave);
        self.hub.request_after_broadcasts(targets, PeerRequest::Leave { ns, to, rooms: names }).await;
        Ok(())
    }

    /// Disconnects clients permanently: they are notified, and do not reconnect automatically.
    async fn disconnect_socket(&self, opts: BroadcastOptions) -> Result<(), BroadcastError> {
        let targets = self.target_nodes(&opts);
        let request = PeerRequest::Disconnect { ns: self.ns(), to: self.selection_for_peers(&opts) };
        let result = self.disconnect_local(opts);
        self.hub.request_after_broadcasts(targets, request).await;
        result.map_err(BroadcastError::Socket)
    }

    async fn rooms(&self, opts: BroadcastOptions) -> Result<Vec<Room>, PeerSendError> {
        let targets = self.target_nodes(&opts);
        let request = PeerRequest::Rooms { ns: self.ns(), to: self.selection_for_peers(&opts) };
        let mut rooms = self.local.rooms(self.local_broadcast_options(opts));
        for (_, response) in self.hub.request_from_nodes(targets, request).await {
            if let PeerResponse::Rooms(remote_rooms) = response {
                rooms.extend(remote_rooms.into_iter().map(Room::Owned));
            }
        }
        Ok(rooms.into_iter().collect())
    }

    async fn fetch_sockets(&self, opts: BroadcastOptions) -> Result<Vec<RemoteSocketData>, PeerSendError> {
        let targets = self.target_nodes(&opts);
        let request = PeerRequest::Sockets { ns: self.ns(), to: self.selection_for_peers(&opts) };
        let remote_socket = |node, id| RemoteSocketData {
            id,
            server_id: selection::node_id_to_server_uid(node),
            ns: self.local.path().clone(),
        };
        let mut sockets: Vec<_> =
            self.local_sids(opts).into_iter().map(|sid| remote_socket(self.hub.local_node(), sid)).collect();
        for (node, response) in self.hub.request_from_nodes(targets, request).await {
            if let PeerResponse::Sockets(sids) = response {
                sockets.extend(sids.iter().filter_map(|sid| sid.parse().ok()).map(|sid| remote_socket(node, sid)));
            }
        }
        Ok(sockets)
    }

    fn get_local(&self) -> &CoreLocalAdapter<Emitter> {
        &self.local
    }
}

impl PeerAdapter {
    /// Queues an event for one local socket. `event` is the whole encoded array, so that an event for many sockets is
    /// encoded once, whereas `socket.emit` would encode it for each.
    ///
    /// # Errors
    /// If the socket's queue is full, or the socket is gone.
    pub(crate) fn send_to_local_socket(&self, socket: &SocketRef, event: Value) -> Result<(), SocketError> {
        self.send_packet_to_local_socket(socket, PacketType::Event(None), event)
    }

    pub(crate) fn send_packet_to_local_socket(
        &self,
        socket: &SocketRef,
        kind: PacketType,
        data: Value,
    ) -> Result<(), SocketError> {
        let packet = match kind {
            PacketType::Ack(id) => Packet::ack(self.local.path().clone(), data, id),
            PacketType::Event(id) => {
                let mut packet = self.event_packet(data);
                if let Some(id) = id {
                    packet.inner.set_ack_id(id);
                }
                packet
            }
        };
        let check_connected = || if socket.connected() { Ok(()) } else { Err(SocketError::Closed) };
        check_connected()?;
        let sent = self.local.broadcast(packet, BroadcastOptions::new(socket.id));
        sent.map_err(|errors| errors.into_iter().next().unwrap_or(SocketError::Closed))?;
        // socketioxide reports no error if the socket closed in the meantime, so check again.
        check_connected()
    }

    /// Sends a volatile event, which may be lost. A socket has one slot for such events.
    pub(crate) fn send_volatile(&self, socket: &SocketRef, json: Str) {
        let mut opts = BroadcastOptions::new(socket.id);
        opts.add_flag(BroadcastFlags::Volatile);
        // Errors do not matter for an event that may be lost.
        self.local.broadcast(self.event_packet(Value::Str(json, None)), opts).ok();
    }

    fn event_packet(&self, event: Value) -> Packet {
        Packet::event(self.local.path().clone(), event)
    }

    fn ns(&self) -> String {
        self.local.path().to_string()
    }

    fn transports_of_sockets(&self, sockets: Vec<Sid>) -> Vec<Transport> {
        self.ids.filter_map_values(sockets, |socket| Some(socket.transport.clone()))
    }

    fn state_savers(&self, sockets: Vec<Sid>) -> Vec<Arc<SocketStateSaver>> {
        self.ids.filter_map_values(sockets, |socket| socket.saver.clone())
    }

    fn join_or_leave_local(&self, opts: BroadcastOptions, rooms: Vec<Room>, change: RoomChange) {
        let opts = self.local_broadcast_options(opts);
        let savers = self.state_savers(self.local.sockets(opts.clone()));
        let joins = change == RoomChange::Join;
        if joins {
            self.local.add_sockets(opts, rooms.clone());
        } else {
            self.local.del_sockets(opts, rooms.clone());
        }
        for saver in savers {
            saver.save_room_change(&rooms, joins);
        }
    }

    /// Disconnects the selected local sockets, marking them first so that their disconnect reason is correct.
    fn disconnect_local(&self, opts: BroadcastOptions) -> Result<(), Vec<SocketError>> {
        let opts = self.local_broadcast_options(opts);
        for saver in self.state_savers(self.local.sockets(opts.clone())) {
            saver.mark_disconnected();
        }
        self.local.disconnect_socket(opts)
    }

    fn describe_sockets(&self, public_sids: &[String]) -> Vec<SocketDescription> {
        let described = public_sids.iter().filter_map(|sid| {
            let socket = self.ids.internal_socket_id(sid.parse().ok()?)?;
            let saver = self.state_savers(vec![socket]).pop()?;
            Some(SocketDescription {
                sid: sid.clone(),
                user: saver.user.to_string(),
                address: saver.transport.client_address().ip(),
                rooms: self.local.socket_rooms(socket).into_iter().map(Room::into_owned).collect(),
                data: saver.read_data(SocketData::json),
            })
        });
        described.collect()
    }

    fn broadcast_local(&self, packet: Packet, opts: BroadcastOptions) -> Result<(), BroadcastError> {
        let opts = self.local_broadcast_options(opts);
        // Volatile packets are not counted, because each replaces the previous one.
        if !opts.has_flag(BroadcastFlags::Volatile) {
            self.charge_queue_limits(&packet, &opts);
        }
        Ok(self.local.broadcast(packet, opts)?)
    }

    /// Counts the packet against the send queue of each selected transport, and cuts those whose queue is full.
    fn charge_queue_limits(&self, packet: &Packet, opts: &BroadcastOptions) {
        if let Some(limit) = self.hub.queue_limit() {
            limit.count_packet_or_cut(packet, &self.transports_of_sockets(self.local.sockets(opts.clone())));
        }
    }

    fn local_sids(&self, opts: BroadcastOptions) -> Vec<Sid> {
        self.ids.public_sids(
            self.local.fetch_sockets(self.local_broadcast_options(opts)).into_iter().map(|socket| socket.id),
        )
    }
}

fn room_names(rooms: &[Room]) -> Vec<String> {
    rooms.iter().map(|room| room.to_string()).collect()
}
