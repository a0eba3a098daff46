//! Closes the inherited clients that have to reconnect, at the pace of a drain. The node stays ready meanwhile.

use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::{
    client::Transport,
    node::{Node, drain},
    session::graceful_close::SOCKET_FLUSH_TIMEOUT,
};

/// An inherited client that is served again.
pub(super) enum ResumedClient {
    Local(Transport),
    /// A WebSocket that this node proxies to the session `id` of the node `to`.
    Proxied {
        to: u64,
        id: String,
        /// Cancelled when the WebSocket ends. Cancelling it cuts the WebSocket.
        end: CancellationToken,
    },
}

impl ResumedClient {
    async fn closed(&self) {
        match self {
            Self::Local(transport) => transport.closed().await,
            Self::Proxied { end, .. } => end.cancelled().await,
        }
    }

    /// Closes the client as a drain does. The application's work for it may take until `deadline`.
    async fn close(self, node: &Node, deadline: Instant) {
        match self {
            Self::Local(transport) => node.sessions.move_client(&node.owners, &transport, deadline).await,
            Self::Proxied { to, id, end } => {
                node.proxy.request_client_release(to, &id).await;
                _ = timeout_at(deadline + SOCKET_FLUSH_TIMEOUT, end.cancelled()).await;
                end.cancel();
            }
        }
    }
}

/// Closes the clients one by one over `window`. Calls `on_left` for each, also if it has left by itself.
pub(super) async fn close_leaving_clients(
    node: &Node,
    mut clients: Vec<ResumedClient>,
    window: Duration,
    on_left: impl Fn(),
) {
    drain::shuffle(&mut clients);
    let deadline = Instant::now() + node.config.drain.handler_timeout();
    let times = drain::jittered_close_times(window, clients.len());
    let mut leaving = FuturesUnordered::new();
    for (client, close_at) in clients.into_iter().zip(times) {
        leaving.push(async move {
            if timeout_at(close_at, client.closed()).await.is_err() {
                // Boxed, so that a client that waits reserves no memory for this future.
                client.close(node, deadline).boxed().await;
            }
        });
    }
    while leaving.next().await.is_some() {
        on_left();
    }
}
