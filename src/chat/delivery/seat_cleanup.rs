//! Ends seats that have no socket any more.

use crate::{chat::Chat, client::Transport, session::seat::Seat};

impl Chat {
    /// Ends the sessions of sockets that have left without the chat noticing: a handler that is generic over
    /// socketioxide's `SocketRef` can replace the chat's disconnect handler.
    pub fn end_orphaned_sessions(&self) {
        if self.team.is_empty() {
            return;
        }
        for seat in self.seats.all().into_iter().filter(|seat| seat.has_left_namespace()) {
            seat.vacate();
            match seat.transport().filter(Transport::is_websocket) {
                Some(transport) => {
                    transport.forget_namespace(seat.ns.as_str());
                    self.sessions.end_session(seat.holder.clone());
                }
                // The client may also have timed out. Then it reconnects.
                None => self.losses.report(seat.holder.clone()),
            }
        }
    }

    /// Releases a seat that nobody needs. A new session whose seat was never claimed is closed. Every other session is
    /// reported as lost, and expires unless its client returns.
    pub fn release_seat(&self, seat: &Seat) {
        let epoch = seat.holder.clone();
        if epoch.generation > 1 || !seat.is_unclaimed() {
            return self.losses.report(epoch);
        }
        self.sessions.end_session(epoch);
    }
}
