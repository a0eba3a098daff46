//! Finishes the work of a client before a planned stop closes its connection.

use tokio::time::{Instant, timeout, timeout_at};

use super::{Workers, output};
use crate::{client::Transport, session::graceful_close::SOCKET_FLUSH_TIMEOUT};

impl Workers {
    /// Waits until the worker has handled the client's events, or until `deadline`, and writes the acks.
    pub async fn drain_client(&self, transport: &Transport, deadline: Instant) {
        let Some(client) = self.router().client_of(transport) else { return };
        // The client is served during the first wait, which may be long. The second one covers what it has sent meanwhile.
        for _ in 0..2 {
            let drained = self.router().request_drain(client);
            if let Some(drained) = drained {
                _ = timeout_at(deadline, drained).await;
            }
            transport.app_work().mark_closing();
        }
        if transport.is_websocket() {
            _ = timeout(SOCKET_FLUSH_TIMEOUT, self.flush_client(transport)).await;
        }
    }

    /// Waits until the packets for a WebSocket have left this process.
    pub async fn flush_client(&self, transport: &Transport) {
        let outputs = {
            let router = self.router();
            router.client_of(transport).map(|client| router.outputs_of(client)).unwrap_or_default()
        };
        output::flush(transport, &outputs).await;
    }
}
