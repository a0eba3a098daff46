//! The part that workers have in a drain and in an upgrade in place of the node.

use futures_util::future::BoxFuture;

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

    fn wait_for_events<'a>(&'a self, transport: &'a Transport) -> BoxFuture<'a, ()> {
        let mut router = self.router();
        let drained = router.client_of(transport).and_then(|client| router.request_drain(client));
        Box::pin(async {
            if let Some(drained) = drained {
                _ = drained.await;
            }
        })
    }

    fn wait_for_last_events<'a>(&'a self, transport: &'a Transport) -> BoxFuture<'a, ()> {
        self.wait_for_events(transport)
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
