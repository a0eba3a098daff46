//! [`SocketRef`], the socket that application handlers receive. It adds moim's sessions to socketioxide's socket.

mod registration;

use std::{
    convert::Infallible,
    fmt,
    net::{IpAddr, Ipv4Addr},
    ops::Deref,
    sync::Arc,
    time::Duration,
};

use moim_raft::{access::Action, command};
use serde::{Serialize, de::DeserializeOwned};
use socketioxide::{
    SendError, SocketError,
    ack::AckStream,
    operators,
    socket::{Sid, Socket},
};
use socketioxide_core::adapter::{Room, RoomParam};

use super::{
    BroadcastOperators, ConfOperators, Namespace, broadcast_operators::SelectionContext, extractor_macro::from_socket,
};
use crate::{
    chat::app::{admission_check::HandshakeAuth, socket_handlers::SocketHandlers},
    socketio,
    socketio::{PeerAdapter, SocketStateSaver, public_sid, service, service::DEFAULT_CLIENT_ACK_TIMEOUT},
};

/// One client in one namespace. All methods of socketioxide's `Socket` are available; the ones below override those of
/// the same name.
#[derive(Clone)]
pub struct SocketRef {
    /// The id that the client sees, and keeps across reconnects. `io.to(id)` reaches the client on any node.
    pub id: Sid,
    socket: socketio::SocketRef,
    /// `None` if the socket has no session.
    handlers: Option<Arc<SocketHandlers>>,
}

#[derive(Clone, Copy, PartialEq)]
enum RoomChange {
    Join,
    Leave,
}

impl SocketRef {
    /// The client's user, as determined by the `auth` setting or an admission check. Empty if the socket has no
    /// session.
    pub fn user(&self) -> &str {
        self.handlers.as_ref().map_or("", |handlers| handlers.seat.user.as_str())
    }

    /// Deserializes the `auth` of the client's handshake. A missing `auth` is treated as an empty object.
    ///
    /// # Errors
    /// If it is not a `T`.
    pub fn auth<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        self.extensions.get::<HandshakeAuth>().unwrap_or(HandshakeAuth(None)).read()
    }

    /// True if the client resumed its session, with the same `id`, rooms and data. It receives the chat messages that
    /// it missed, and the broadcasts too if they are [kept](super::Handlers::keep_events).
    pub fn recovered(&self) -> bool {
        self.handlers.as_ref().is_some_and(|handlers| handlers.seat.holder.generation > 1)
    }

    /// The chat rooms whose messages this client receives. For rooms joined through handlers, use `rooms`.
    pub fn chat_rooms(&self) -> Vec<String> {
        let Some(handlers) = &self.handlers else { return Vec::new() };
        let rooms = handlers.chat.seats.rooms(&handlers.seat.holder);
        let mut rooms: Vec<String> = rooms.iter().map(|room| room.as_str().to_owned()).collect();
        rooms.sort_unstable();
        rooms
    }

    /// The rooms and users of this socket's namespace, the same on every node.
    pub fn namespace(&self) -> Namespace {
        Namespace::of_socket(&self.socket)
    }

    /// True if the client may read this chat room, whether or not it has joined.
    pub fn may_read(&self, room: &str) -> bool {
        self.has_right_in_room(room, Action::Read)
    }

    /// True if the client may send messages to this chat room, whether or not it has joined.
    pub fn may_write(&self, room: &str) -> bool {
        self.has_right_in_room(room, Action::Write)
    }

    fn has_right_in_room(&self, room: &str, action: Action) -> bool {
        let Some(handlers) = &self.handlers else { return false };
        let Some(name) = command::Room::new(room) else { return false };
        let name = handlers.chat.canonical_room(&handlers.seat.ns, name);
        let facts = handlers.chat.access_facts(&handlers.seat, &name);
        facts.is_some_and(|facts| facts.allows(Action::Enter) && facts.has_right(action))
    }

    /// The client's address. Behind a balancer that is not listed in `trusted_proxies`, this is the balancer's address.
    pub fn address(&self) -> IpAddr {
        service::transport_of_socket(&self.socket)
            .map_or(Ipv4Addr::UNSPECIFIED.into(), |transport| transport.client_address().ip())
    }

    /// Sets a value in the socket's data, which is restored when the client recovers on any node. `null` removes it.
    /// Other nodes read it with [`fetch_sockets_with_data`](BroadcastOperators::fetch_sockets_with_data).
    ///
    /// The value can be a string, a number or any [`json!`](serde_json::json) value. Each change is written to the log,
    /// so keep fast-changing state in `extensions`, which last only as long as the connection.
    pub fn set_data(&self, name: &str, value: impl Into<serde_json::Value>) {
        if let Some(saver) = SocketStateSaver::of(self) {
            saver.set_data([(name.to_owned(), value.into())]);
        }
    }

    /// A value of the socket's data; `None` if there is none, or if it is not a `T`.
    pub fn data<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        SocketStateSaver::of(self)?.read_data(|data| data.get(name))
    }

    /// Adds the socket to these rooms. They are restored when its client recovers on any node.
    pub fn join(&self, rooms: impl RoomParam) {
        self.change_rooms(rooms.into_room_iter().collect(), RoomChange::Join);
    }

    /// Removes the socket from these rooms.
    pub fn leave(&self, rooms: impl RoomParam) {
        self.change_rooms(rooms.into_room_iter().collect(), RoomChange::Leave);
    }

    /// Removes the socket from all rooms.
    pub fn leave_all(&self) {
        self.leave(self.rooms());
    }

    fn change_rooms(&self, rooms: Vec<Room>, change: RoomChange) {
        let saver = SocketStateSaver::of(self);
        // Change the live rooms unless the socket is closed, because socketioxide would then keep them forever. The
        // saver, which writes the rooms to the socket's session, records the change either way.
        if saver.is_none() || self.connected() {
            match change {
                RoomChange::Join => self.socket.join(rooms.clone()),
                RoomChange::Leave => self.socket.leave(rooms.clone()),
            }
        }
        if let Some(saver) = saver {
            saver.save_room_change(&rooms, change == RoomChange::Join);
        }
    }

    /// Emits an event to the socket, and returns its ack. A graceful shutdown waits for the ack.
    ///
    /// # Errors
    /// If the data cannot be encoded, the client's queue is full, or the client is gone.
    pub fn emit_with_ack<T: ?Sized + Serialize, V>(
        &self,
        event: impl AsRef<str>,
        data: &T,
    ) -> Result<AckStream<V>, SendError> {
        self.timeout(DEFAULT_CLIENT_ACK_TIMEOUT).emit_with_ack(event, data)
    }

    /// The rooms that this socket is in or, in a disconnect handler, was in.
    pub fn rooms(&self) -> Vec<Room> {
        let final_rooms = self.handlers.as_ref().and_then(|handlers| handlers.final_rooms(self));
        final_rooms.unwrap_or_else(|| self.socket.rooms())
    }

    /// Selects the other sockets in any of these rooms, on all nodes.
    pub fn to(&self, rooms: impl RoomParam) -> BroadcastOperators {
        self.except_self(self.socket.to(rooms))
    }

    /// Selects the sockets in any of these rooms on all nodes, including this socket.
    pub fn within(&self, rooms: impl RoomParam) -> BroadcastOperators {
        BroadcastOperators { inner: self.socket.within(rooms), context: self.selection_context() }
    }

    /// Selects the other sockets of the namespace that are in none of these rooms, on all nodes.
    pub fn except(&self, rooms: impl RoomParam) -> BroadcastOperators {
        self.except_self(self.socket.except(rooms))
    }

    /// Selects only sockets on this node.
    pub fn local(&self) -> BroadcastOperators {
        BroadcastOperators { inner: self.socket.local(), context: self.selection_context() }
    }

    /// Selects the other sockets of the namespace, on all nodes.
    pub fn broadcast(&self) -> BroadcastOperators {
        self.except_self(self.socket.broadcast())
    }

    /// socketioxide excludes only this connection. Once it is closed, the client may be back on a new socket with the
    /// same `id`, so that id is excluded too.
    fn except_self(&self, selected: operators::BroadcastOperators<PeerAdapter>) -> BroadcastOperators {
        let inner = if self.connected() { selected } else { selected.except(self.id) };
        BroadcastOperators { inner, context: self.selection_context() }
    }

    pub(super) fn selection_context(&self) -> Option<SelectionContext> {
        let hub = self.handlers.as_ref()?.chat.hub.clone();
        Some(SelectionContext { hub, _lease: self.socket.extensions.get() })
    }

    /// Sets the ack timeout of the next `emit_with_ack`.
    pub fn timeout(&self, timeout: Duration) -> ConfOperators<'_> {
        ConfOperators { inner: self.socket.timeout(timeout), socket: Some(self), ack_timeout: timeout }
    }

    /// Allows the next event to be dropped if the client is busy.
    pub fn volatile(&self) -> ConfOperators<'_> {
        ConfOperators { inner: self.socket.volatile(), socket: Some(self), ack_timeout: DEFAULT_CLIENT_ACK_TIMEOUT }
    }

    /// Disconnects the client from this namespace. A stock client does not reconnect automatically.
    ///
    /// # Errors
    /// If the client's queue is full.
    pub fn disconnect(self) -> Result<(), SocketError> {
        socketio::socket_disconnect::disconnect_permanently(self.socket)
    }
}

impl From<socketio::SocketRef> for SocketRef {
    fn from(socket: socketio::SocketRef) -> Self {
        let handlers = SocketHandlers::of(&socket);
        // Use the connection's id if there is no session, or an earlier version made the session's id too long.
        let id = public_sid(&socket).unwrap_or(socket.id);
        Self { id, socket, handlers }
    }
}

impl From<Arc<Socket<PeerAdapter>>> for SocketRef {
    fn from(socket: Arc<Socket<PeerAdapter>>) -> Self {
        socketio::SocketRef::from(socket).into()
    }
}

/// Converts to socketioxide's type, whose `id` identifies the connection and is unknown to clients.
impl From<SocketRef> for socketio::SocketRef {
    fn from(socket: SocketRef) -> Self {
        socket.socket
    }
}

/// Lets this type be passed to functions that borrow socketioxide's `SocketRef<A>` or `Socket<A>`.
impl Deref for SocketRef {
    type Target = socketio::SocketRef;

    fn deref(&self) -> &Self::Target {
        &self.socket
    }
}

impl PartialEq for SocketRef {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq::<Socket<_>>(&*self.socket, &*other.socket)
    }
}

impl fmt::Debug for SocketRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketRef").field("ns", &self.ns()).field("id", &self.id).finish()
    }
}

from_socket!({} SocketRef, Infallible, socket => Ok(socket.clone().into()));
