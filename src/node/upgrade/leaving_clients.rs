//! Closes the inherited clients that have to reconnect after an upgrade in place, at the pace of a drain. The node
//! stays ready meanwhile.

use futures_util::StreamExt;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::changed_settings::ChangedSettings;
use crate::{
    client::Transport,
    node::{
        Node,
        drain::{
            self,
            paced_clients::{Closable, paced},
        },
    },
    session::graceful_close::SOCKET_FLUSH_TIMEOUT,
};

/// An inherited client that is served again.
pub(super) enum ResumedClient {
    Local(Transport),
    /// A WebSocket that this node proxies to session `id` on node `to`.
    Proxied {
        to: u64,
        id: String,
        /// Cancelled when the WebSocket ends. Cancelling it cuts the WebSocket.
        end: CancellationToken,
    },
}

impl Closable for ResumedClient {
    fn is_closed(&self) -> bool {
        match self {
            Self::Local(transport) => transport.is_closed(),
            Self::Proxied { end, .. } => end.is_cancelled(),
        }
    }
}

impl ResumedClient {
    /// Closes the client as a drain does. The application has until `deadline` to finish its work for it.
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

/// Closes the clients one by one. Calls `on_left` for each, even if it had already left.
pub(super) async fn close_leaving_clients(
    node: &Node,
    mut clients: Vec<ResumedClient>,
    changes: &ChangedSettings,
    on_left: impl Fn(),
) {
    drain::shuffle(&mut clients);
    let began = Instant::now();
    let close = async |client: ResumedClient| {
        if !client.is_closed() {
            client.close(node, began + node.config.drain.handler_timeout()).await;
        }
        on_left();
    };
    let due = paced(&node.sessions, clients, changes.window, || Some(began + changes.deadline));
    due.for_each_concurrent(None, close).await;
}
