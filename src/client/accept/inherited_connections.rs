//! Hands the connections inherited in an upgrade in place to the client port, subject to the port's limits.

use std::{io, net::IpAddr};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::listener::ClientPortLimits;
use crate::client::address_limit::AddressSlot;

/// How many inherited connections may be queued for the client port.
const INHERITED_ACCEPT_QUEUE_MAX: usize = 64;

/// A connection's slots in the node's capacity and in the per-address limit.
pub(crate) struct ConnectionSlots {
    /// `None` for a tunnel.
    pub capacity: Option<OwnedSemaphorePermit>,
    pub address: AddressSlot,
}

pub(crate) struct InheritedConnections {
    limits: ClientPortLimits,
    sender: mpsc::Sender<BoxFuture<'static, ()>>,
}

impl InheritedConnections {
    /// Also returns the receiving end, where the client port picks up one task per connection.
    pub fn new(limits: ClientPortLimits) -> (Self, mpsc::Receiver<BoxFuture<'static, ()>>) {
        let (sender, receiver) = mpsc::channel(INHERITED_ACCEPT_QUEUE_MAX);
        (Self { limits, sender }, receiver)
    }

    /// Reserves one connection's slots. If that fails, it is closed and its client reconnects as after a restart.
    pub fn reserve(&self, client: IpAddr) -> Option<ConnectionSlots> {
        let capacity = self.limits.capacity.try_acquire()?;
        Some(ConnectionSlots { capacity: Some(capacity), ..self.reserve_for_tunnel(client)? })
    }

    /// Reserves only the address slot, because a tunnel's client counts against another node's capacity.
    pub fn reserve_for_tunnel(&self, client: IpAddr) -> Option<ConnectionSlots> {
        let address = self.limits.address_limit.try_acquire(client, &self.limits.proxies).ok()?;
        Some(ConnectionSlots { capacity: None, address })
    }

    /// Spawns a task on the client port that serves one connection until it ends.
    pub async fn spawn(&self, serve: impl Future<Output = io::Result<()>> + Send + 'static) {
        let task = serve.map(|served| served.unwrap_or_else(|error| log_dropped_connection(&error)));
        // An error means that the node is stopping.
        _ = self.sender.send(task.boxed()).await;
    }
}

pub(crate) fn log_dropped_connection(error: &dyn std::error::Error) {
    tracing::info!(%error, "a client connection could not be kept and was closed. The client will reconnect");
}
