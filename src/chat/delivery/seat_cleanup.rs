//! Ends seats that have no socket any more.

use moim_raft::{
    Ticket,
    command::{Command, Holder},
};

use super::seat::Seat;
use crate::{chat::Chat, client::Transport};

impl Chat {
    /// Ends the sessions of sockets that have left without the chat noticing: a handler that is generic over
    /// socketioxide's `SocketRef` can replace the chat's disconnect handler.
    pub fn end_left(&self) {
        if self.team.is_empty() {
            return;
        }
        for seat in self.seats.all().into_iter().filter(|seat| seat.is_left()) {
            seat.vacate();
            match seat.transport().filter(Transport::is_websocket) {
                Some(transport) => {
                    transport.left(seat.ns.as_str());
                    self.end_session(seat.holder.clone());
                }
                // The client may also have timed out. Then it reconnects.
                None => self.losses.report(seat.holder.clone()),
            }
        }
    }

    /// Releases a seat that nobody needs. A new session whose seat was never claimed is closed. Every other session is
    /// reported as lost, and expires unless its client returns.
    pub fn give_up(&self, seat: &Seat) {
        let holder = seat.holder.clone();
        if holder.generation > 1 || !seat.is_free() {
            return self.losses.report(holder);
        }
        self.end_session(holder);
    }

    /// Ends a session. If the proposal fails, the session is reported as lost, and expires like any other.
    pub fn end_session(&self, holder: Holder) {
        let (chat, close) = (self.clone(), Command::Close(holder.clone()));
        let ticket = Ticket::new(move |outcome| {
            if outcome.is_err() {
                chat.losses.report(holder);
            }
        });
        self.store.propose(close, ticket);
    }
}
