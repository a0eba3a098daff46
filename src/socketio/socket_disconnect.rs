//! Corrects sockets' disconnect reasons, and tracks local sockets until their disconnect handlers have returned.
//!
//! A client that switches networks reconnects before its old connection is found dead, and both sockets have the same
//! id. The new socket's connect handlers therefore wait for the old one to finish, on whichever node it is. This keeps
//! an application's list of ids correct if it adds on connect and removes on disconnect.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use moim_raft::command::SessionEpoch;
use parking_lot::Mutex;
use socketioxide::{
    SocketError,
    adapter::Adapter,
    extract::SocketRef,
    socket::{DisconnectReason, Socket},
};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::socket_state::SocketStateSaver;
use crate::client::Transport;

#[doc(hidden)]
pub use crate::aliases::socketio_lifetimes::*;

/// Disconnects a socket permanently. Use this instead of socketioxide's method, so that [`corrected_disconnect_reason`]
/// works.
pub fn disconnect_permanently<A: Adapter>(socket: SocketRef<A>) -> Result<(), SocketError> {
    if let Some(saver) = SocketStateSaver::of(&socket) {
        saver.mark_disconnected();
    }
    socket.disconnect()
}

/// Corrects a socket's disconnect reason. socketioxide sends the DISCONNECT packet before it closes the socket. If a
/// fast client closes its connection in between, socketioxide reports that as the reason.
pub fn corrected_disconnect_reason<A: Adapter>(socket: &Socket<A>, reported: DisconnectReason) -> DisconnectReason {
    let is_disconnected_by_server = SocketStateSaver::of(socket).is_some_and(|saver| saver.is_disconnected());
    if is_disconnected_by_server && reported != DisconnectReason::ClientNSDisconnect {
        DisconnectReason::ServerNSDisconnect
    } else {
        reported
    }
}

/// The local sockets that have not finished, by session and generation. Cheap to clone.
#[derive(Clone, Default)]
pub struct SocketLifetimes(Arc<Mutex<BTreeMap<SessionEpoch, UnfinishedSocket>>>);

struct UnfinishedSocket {
    transport: Transport,
    /// Cancelled when the socket has finished.
    ended: CancellationToken,
}

/// Marks a socket as finished when dropped.
pub struct SocketLifetimeGuard {
    registry: SocketLifetimes,
    epoch: SessionEpoch,
    _ended: DropGuard,
}

impl SocketLifetimes {
    pub fn register(&self, epoch: SessionEpoch, transport: Transport) -> SocketLifetimeGuard {
        let ended = CancellationToken::new();
        self.0.lock().insert(epoch.clone(), UnfinishedSocket { transport, ended: ended.clone() });
        SocketLifetimeGuard { registry: self.clone(), epoch, _ended: ended.drop_guard() }
    }

    /// Waits up to `wait_timeout` for this session's earlier sockets to finish.
    pub(super) async fn wait_for_earlier_sockets(&self, epoch: &SessionEpoch, wait_timeout: Duration) {
        let first = SessionEpoch { generation: 0, ..epoch.clone() };
        let earlier = self.0.lock().range(&first..epoch).map(|(_, socket)| socket.ended.clone()).collect();
        if timeout(wait_timeout, wait_for_socket_ends(earlier)).await.is_err() {
            tracing::warn!(
                sid = %epoch.sid,
                "a client reconnected while a connect or disconnect handler of its previous socket is still running. \
                 The new socket has stopped waiting for it"
            );
        }
    }

    /// Waits for all sockets whose transport is already closed to finish.
    pub async fn wait_for_closed_sockets(&self) {
        let closed = self
            .0
            .lock()
            .values()
            .filter(|socket| socket.transport.is_closed())
            .map(|socket| socket.ended.clone())
            .collect();
        wait_for_socket_ends(closed).await;
    }
}

async fn wait_for_socket_ends(ends: Vec<CancellationToken>) {
    for ended in ends {
        ended.cancelled().await;
    }
}

impl Drop for SocketLifetimeGuard {
    fn drop(&mut self) {
        self.registry.0.lock().remove(&self.epoch);
    }
}
