//! Implements the session layer's [`Owner`] trait, which lets drains and upgrades in place handle workers' clients.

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

    /// Always true, because a worker is a separate process and loses nothing in an upgrade.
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
