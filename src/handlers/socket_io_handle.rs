//! [`SocketIo`], the server handle that application handlers receive.

use std::{convert::Infallible, fmt, ops::Deref, sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use socketioxide::{
    handler::FromConnectParts,
    socket::{Sid, Socket},
};
use socketioxide_core::adapter::RoomParam;

use super::{
    Answers, BroadcastOperators, CallError, Cluster, FetchedSocket, SocketRef, broadcast_operators::SelectionContext,
    extractor_macro::from_socket,
};
use crate::{peer::PeerSendError, socketio, socketio::PeerAdapter, workarounds::dynamic_namespaces::NamespaceLease};

/// A handle to all of the server's namespaces. All methods of socketioxide's `SocketIo` are available; the ones below
/// override those of the same name.
#[derive(Clone)]
pub struct SocketIo {
    io: socketio::SocketIo,
    cluster: Cluster,
}

impl SocketIo {
    pub(super) fn new(io: socketio::SocketIo, cluster: Cluster) -> Self {
        Self { io, cluster }
    }

    pub(super) fn of_socket(socket: &Arc<Socket<PeerAdapter>>) -> Self {
        let Ok(io) = socketio::SocketIo::from_connect_parts(socket, &None);
        Self::new(io, Cluster::of_socket(socket))
    }

    fn wrap_broadcast_operators(
        &self,
        selected: socketioxide::operators::BroadcastOperators<PeerAdapter>,
    ) -> BroadcastOperators {
        let lease = self.lease(selected.ns_path());
        let context =
            self.cluster.chat_if_started().map(|chat| SelectionContext { hub: chat.hub.clone(), _lease: lease });
        BroadcastOperators { inner: selected, context }
    }

    /// A lease keeps a dynamic namespace (one that matches a pattern) alive. Dropping the last lease deletes it.
    fn lease(&self, ns: &str) -> Option<NamespaceLease> {
        self.cluster.chat_if_started()?.sessions.transports.dynamic_namespaces.lease(ns)
    }

    /// Selects all sockets of a namespace. `None` if this node does not serve it.
    pub fn of(&self, ns: impl AsRef<str>) -> Option<BroadcastOperators> {
        let _lease = self.lease(ns.as_ref());
        self.io.of(ns).map(|selected| self.wrap_broadcast_operators(selected))
    }

    /// Disconnects a namespace's local sockets and deletes it. A namespace that matches a pattern is recreated for its
    /// next client.
    pub fn delete_ns(&self, ns: impl AsRef<str>) {
        // Hold a lease, or a closing socket could drop the last one and deadlock: that deletes the namespace, which
        // needs the lock under which socketioxide is closing the socket.
        let _lease = self.lease(ns.as_ref());
        self.io.delete_ns(ns);
    }

    /// All namespaces of this node.
    pub fn nsps(&self) -> Vec<BroadcastOperators> {
        self.io.nsps().into_iter().map(|selected| self.wrap_broadcast_operators(selected)).collect()
    }

    /// Selects the sockets of `/` in any of these rooms.
    pub fn to(&self, rooms: impl RoomParam) -> BroadcastOperators {
        self.wrap_broadcast_operators(self.io.to(rooms))
    }

    /// Selects the sockets of `/` in any of these rooms.
    pub fn within(&self, rooms: impl RoomParam) -> BroadcastOperators {
        self.wrap_broadcast_operators(self.io.within(rooms))
    }

    /// Selects the sockets of `/` that are in none of these rooms.
    pub fn except(&self, rooms: impl RoomParam) -> BroadcastOperators {
        self.wrap_broadcast_operators(self.io.except(rooms))
    }

    /// Selects the sockets of `/` that are on this node.
    pub fn local(&self) -> BroadcastOperators {
        self.wrap_broadcast_operators(self.io.local())
    }

    /// Selects all sockets of `/`.
    pub fn broadcast(&self) -> BroadcastOperators {
        self.wrap_broadcast_operators(self.io.broadcast())
    }

    /// Selects all sockets of `/`, and sets the ack timeout.
    pub fn timeout(&self, timeout: Duration) -> BroadcastOperators {
        self.wrap_broadcast_operators(self.io.timeout(timeout))
    }

    /// Selects all sockets of `/`, and allows the event to be dropped for busy ones.
    pub fn volatile(&self) -> BroadcastOperators {
        self.wrap_broadcast_operators(self.io.volatile())
    }

    /// The sockets of `/` that are on this node.
    pub fn sockets(&self) -> Vec<SocketRef> {
        self.broadcast().sockets()
    }

    /// The socket of `/` with this `id`, if it is on this node. Use `fetch_sockets` to include other nodes.
    pub fn get_socket(&self, id: Sid) -> Option<SocketRef> {
        self.broadcast().get_socket(id)
    }

    /// The sockets of `/` on all nodes, each with its user, address, rooms and data.
    ///
    /// # Errors
    /// If the request cannot be sent to the other nodes.
    pub async fn fetch_sockets_with_data(&self) -> Result<Vec<FetchedSocket>, PeerSendError> {
        self.broadcast().fetch_sockets_with_data().await
    }

    /// Sends an event to all other nodes, and returns their responses: see [`Cluster::server_side_emit`].
    ///
    /// # Errors
    /// As for [`Cluster::server_side_emit`].
    pub async fn server_side_emit<A: DeserializeOwned>(
        &self,
        event: &str,
        data: &(impl Serialize + ?Sized),
    ) -> Result<Answers<A>, CallError> {
        self.cluster.server_side_emit(event, data).await
    }

    /// Adds all sockets of `/` to these rooms.
    ///
    /// # Errors
    /// If the other nodes cannot be notified.
    pub async fn join(self, rooms: impl RoomParam) -> Result<(), PeerSendError> {
        self.io.join(rooms).await
    }

    /// Removes all sockets of `/` from these rooms.
    ///
    /// # Errors
    /// If the other nodes cannot be notified.
    pub async fn leave(self, rooms: impl RoomParam) -> Result<(), PeerSendError> {
        self.io.leave(rooms).await
    }
}

impl Deref for SocketIo {
    type Target = socketio::SocketIo;

    fn deref(&self) -> &Self::Target {
        &self.io
    }
}

impl fmt::Debug for SocketIo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketIo").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

from_socket!({} SocketIo, Infallible, socket => Ok(Self::of_socket(socket)));
