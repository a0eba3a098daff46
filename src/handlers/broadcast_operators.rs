//! The builders behind `socket.to(..)` and `socket.timeout(..)`. They wrap socketioxide's operators, but identify
//! sockets by the ids that clients see.

use std::{fmt, time::Duration};

use serde::Serialize;
use socketioxide::{
    BroadcastError, EmitWithAckError, SendError,
    ack::AckStream,
    operators,
    socket::{RemoteSocket, Sid},
};
use socketioxide_core::adapter::{Room, RoomParam};

use super::{FetchedSocket, SocketRef};
use crate::{
    peer::PeerSendError,
    socketio::{Hub, PeerAdapter, service, service::DEFAULT_CLIENT_ACK_TIMEOUT},
    workarounds::dynamic_namespaces::NamespaceLease,
};

/// A selection of sockets across all nodes. The methods mirror socketioxide's
/// [`BroadcastOperators`](operators::BroadcastOperators).
#[derive(Clone)]
pub struct BroadcastOperators {
    pub(super) inner: operators::BroadcastOperators<PeerAdapter>,
    /// `None` if this was converted from socketioxide's type, its socket has no session, or the node had not started.
    pub(super) context: Option<SelectionContext>,
}

/// What a selection needs from its node. `fetch_sockets_with_data` asks the other nodes through the `hub`.
#[derive(Clone)]
pub(super) struct SelectionContext {
    pub hub: Hub,
    /// Keeps a dynamic namespace alive, so that a stored selection also reaches clients that connect later.
    pub _lease: Option<NamespaceLease>,
}

/// Options for sending an event to one socket. The methods mirror socketioxide's
/// [`ConfOperators`](operators::ConfOperators).
#[derive(Clone)]
pub struct ConfOperators<'a> {
    pub(super) inner: operators::ConfOperators<'a, PeerAdapter>,
    /// `None` if converted from socketioxide's type.
    pub(super) socket: Option<&'a SocketRef>,
    pub(super) ack_timeout: Duration,
}

macro_rules! selector_methods {
    () => {
        /// Selects the sockets in any of these rooms, except the sender.
        pub fn to(self, rooms: impl RoomParam) -> BroadcastOperators {
            let context = self.context();
            BroadcastOperators { inner: self.inner.to(rooms), context }
        }

        /// Selects the sockets in any of these rooms, including the sender.
        pub fn within(self, rooms: impl RoomParam) -> BroadcastOperators {
            let context = self.context();
            BroadcastOperators { inner: self.inner.within(rooms), context }
        }

        /// Excludes the sockets in any of these rooms.
        pub fn except(self, rooms: impl RoomParam) -> BroadcastOperators {
            let context = self.context();
            BroadcastOperators { inner: self.inner.except(rooms), context }
        }

        /// Excludes sockets on other nodes.
        pub fn local(self) -> BroadcastOperators {
            let context = self.context();
            BroadcastOperators { inner: self.inner.local(), context }
        }

        /// Selects all sockets of the namespace, except the sender.
        pub fn broadcast(self) -> BroadcastOperators {
            let context = self.context();
            BroadcastOperators { inner: self.inner.broadcast(), context }
        }

        /// Allows the event to be dropped for busy sockets.
        #[must_use]
        pub fn volatile(mut self) -> Self {
            self.inner = self.inner.volatile();
            self
        }
    };
}

impl BroadcastOperators {
    selector_methods!();

    /// Sets the ack timeout.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { inner: self.inner.timeout(timeout), context: self.context }
    }

    fn context(&self) -> Option<SelectionContext> {
        self.context.clone()
    }

    /// The namespace's name.
    pub fn ns_path(&self) -> &str {
        self.inner.ns_path()
    }

    /// Emits an event. Use a tuple for several arguments, and `[(); 0]` for none.
    ///
    /// # Errors
    /// If the event cannot be encoded, cannot be sent to all nodes, or targets only chat rooms, nobody receives it. If
    /// some local sockets cannot accept it, all others still receive it.
    pub fn emit<T: ?Sized + Serialize>(
        self,
        event: impl AsRef<str>,
        data: &T,
    ) -> impl Future<Output = Result<(), BroadcastError>> + Send {
        self.inner.emit(event, data)
    }

    /// Emits an event, and streams the acks as they arrive, each with its socket's id.
    ///
    /// # Errors
    /// If the data cannot be encoded.
    pub fn emit_with_ack<T: ?Sized + Serialize, V>(
        self,
        event: impl AsRef<str>,
        data: &T,
    ) -> impl Future<Output = Result<AckStream<V, PeerAdapter>, EmitWithAckError>> + Send {
        self.inner.emit_with_ack(event, data)
    }

    /// The selected sockets on this node.
    pub fn sockets(self) -> Vec<SocketRef> {
        self.inner.sockets().into_iter().map(SocketRef::from).collect()
    }

    /// The socket with this `id`, if it is on this node.
    pub fn get_socket(&self, id: Sid) -> Option<SocketRef> {
        self.clone().within(id).sockets().into_iter().find(|socket| socket.id == id)
    }

    /// The selected sockets on all nodes.
    ///
    /// # Errors
    /// If the request cannot be sent to the other nodes.
    pub async fn fetch_sockets(self) -> Result<Vec<RemoteSocket<PeerAdapter>>, PeerSendError> {
        self.inner.fetch_sockets().await
    }

    /// The selected sockets on all nodes, each with its user, address, rooms and data.
    ///
    /// # Errors
    /// If the request cannot be sent to the other nodes.
    pub async fn fetch_sockets_with_data(self) -> Result<Vec<FetchedSocket>, PeerSendError> {
        let ns = self.ns_path().to_owned();
        let SelectionContext { hub, _lease } = self
            .context
            .ok_or_else(|| PeerSendError("select the sockets with moim's SocketRef or SocketIo".to_owned()))?;
        FetchedSocket::fetch_details(&hub, &ns, self.inner.fetch_sockets().await?).await
    }

    /// The rooms of these sockets.
    ///
    /// # Errors
    /// If the request cannot be sent to the other nodes.
    pub async fn rooms(self) -> Result<Vec<Room>, PeerSendError> {
        self.inner.rooms().await
    }

    /// Adds the sockets to these rooms.
    ///
    /// # Errors
    /// If the other nodes cannot be notified.
    pub fn join(self, rooms: impl RoomParam) -> impl Future<Output = Result<(), PeerSendError>> + Send {
        self.inner.join(rooms)
    }

    /// Removes the sockets from these rooms.
    ///
    /// # Errors
    /// If the other nodes cannot be notified.
    pub fn leave(self, rooms: impl RoomParam) -> impl Future<Output = Result<(), PeerSendError>> + Send {
        self.inner.leave(rooms)
    }

    /// Disconnects the sockets from the namespace. Stock clients do not reconnect automatically.
    ///
    /// # Errors
    /// If the other nodes or a local socket cannot be notified.
    pub async fn disconnect(self) -> Result<(), BroadcastError> {
        self.inner.disconnect().await
    }
}

impl ConfOperators<'_> {
    selector_methods!();

    /// Sets the ack timeout.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { inner: self.inner.timeout(timeout), socket: self.socket, ack_timeout: timeout }
    }

    fn context(&self) -> Option<SelectionContext> {
        self.socket?.selection_context()
    }

    /// Emits an event to the socket. Use a tuple for several arguments, and `[(); 0]` for none.
    ///
    /// # Errors
    /// If the data cannot be encoded, the client's queue is full, or the client is gone.
    pub fn emit<T: ?Sized + Serialize>(self, event: impl AsRef<str>, data: &T) -> Result<(), SendError> {
        self.inner.emit(event, data)
    }

    /// Emits an event to the socket, and returns its ack.
    ///
    /// # Errors
    /// The same as for `emit`.
    pub fn emit_with_ack<T: ?Sized + Serialize, V>(
        self,
        event: impl AsRef<str>,
        data: &T,
    ) -> Result<AckStream<V>, SendError> {
        // A graceful shutdown waits for the ack.
        if let Some(socket) = self.socket
            && socket.connected()
            && let Some(transport) = service::transport_of_socket(socket)
        {
            transport.app_work().expect_ack(self.ack_timeout);
        }
        self.inner.emit_with_ack(event, data)
    }

    /// Adds the socket to these rooms.
    pub fn join(self, rooms: impl RoomParam) {
        match self.socket {
            Some(socket) => socket.join(rooms),
            None => self.inner.join(rooms),
        }
    }

    /// Removes the socket from these rooms.
    pub async fn leave(self, rooms: impl RoomParam) {
        match self.socket {
            Some(socket) => socket.leave(rooms),
            None => self.inner.leave(rooms).await,
        }
    }
}

impl fmt::Debug for BroadcastOperators {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BroadcastOperators").field("ns", &self.ns_path()).finish_non_exhaustive()
    }
}

impl fmt::Debug for ConfOperators<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl From<operators::BroadcastOperators<PeerAdapter>> for BroadcastOperators {
    fn from(operators: operators::BroadcastOperators<PeerAdapter>) -> Self {
        Self { inner: operators, context: None }
    }
}

/// Conversion for functions that take socketioxide's own type.
impl From<BroadcastOperators> for operators::BroadcastOperators<PeerAdapter> {
    fn from(operators: BroadcastOperators) -> Self {
        operators.inner
    }
}

impl<'a> From<operators::ConfOperators<'a, PeerAdapter>> for ConfOperators<'a> {
    fn from(operators: operators::ConfOperators<'a, PeerAdapter>) -> Self {
        Self { inner: operators, socket: None, ack_timeout: DEFAULT_CLIENT_ACK_TIMEOUT }
    }
}
