//! The part that workers have in a drain and in an upgrade in place of the node.

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, timeout_at};

use super::Workers;
use crate::{
    client::Transport,
    session::{inherited_seats::SeatRecord, owner::Owner, seat::Seat},
    socketio::SocketRef,
};

impl Owner for Workers {
    fn serves(&self, ns: &str) -> bool {
        self.namespaces.contains(ns)
    }

    fn runs_application(&self) -> bool {
        self.is_enabled()
    }

    fn finish_events<'a>(&'a self, transport: &'a Transport, deadline: Instant) -> BoxFuture<'a, ()> {
        self.drain_client(transport, deadline).boxed()
    }

    /// A worker is another process, so it loses nothing.
    fn keeps_connections(&self, _ns: &str) -> bool {
        true
    }

    fn export_seat(&self, seat: &Seat) -> Option<SeatRecord> {
        self.router().export_socket(seat).map(SeatRecord::Worker)
    }

    /// Does nothing, because [`Workers::export_tables`] forgets all sockets at once.
    fn clear_for_upgrade(&self, _socket: &SocketRef) {}

    fn can_inherit(&self, record: &SeatRecord) -> bool {
        matches!(record, SeatRecord::Worker(_))
    }
}

impl Workers {
    async fn drain_client(&self, transport: &Transport, deadline: Instant) {
        let Some(client) = self.router().client_of(transport) else { return };
        // The client is served during the first wait, which may be long. The second one covers what it has sent meanwhile.
        for _ in 0..2 {
            let drained = self.router().request_drain(client);
            if let Some(drained) = drained {
                _ = timeout_at(deadline, drained).await;
            }
            transport.app_work().mark_closing();
        }
    }
}
