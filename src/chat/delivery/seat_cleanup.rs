//! Cleans up seats (outgoing queues) whose socket is gone, by closing their sessions or reporting them as lost.

use crate::{chat::Chat, client::Transport, session::seat::Seat};

impl Chat {
    /// Ends the sessions of sockets that left without the chat noticing. That can happen because a handler that takes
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
                // The client may just have timed out, in which case it will reconnect.
                None => self.losses.report(seat.holder.clone()),
            }
        }
    }

    /// Releases a seat that is no longer needed. A new session whose seat was never claimed is closed. Any other
    /// session is reported as lost, and expires unless its client returns.
    pub fn release_seat(&self, seat: &Seat) {
        let epoch = seat.holder.clone();
        let is_new_session = epoch.generation <= 1;
        if is_new_session && seat.is_unclaimed() {
            self.sessions.end_session(epoch);
        } else {
            self.losses.report(epoch);
        }
    }
}
