//! Implements [`Owner`] for the chat and the Rust handlers: their part in a drain and in an upgrade in place.

use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::timeout;

use super::{
    ChatState,
    app::{SocketHandlers, admission_check::HandshakeAuth},
};
use crate::{
    auth::Rights,
    client::Transport,
    session::{
        graceful_close::wait_for_handlers_and_acks,
        inherited_seats::{InheritedSeat, SeatRecord},
        owner::Owner,
        seat::Seat,
    },
    socketio::SocketRef,
};

/// How long to wait until a client has no event pending at the backend. A busy client may always have one.
const IDLE_HOOKS_TIMEOUT: Duration = Duration::from_secs(1);

impl Owner for ChatState {
    /// The chat is asked last among the owners, and takes every remaining namespace.
    fn serves(&self, ns: &str) -> bool {
        self.hub.serves(ns)
    }

    fn runs_application(&self) -> bool {
        !self.team.is_empty()
    }

    /// Waits for the application's handlers, and then for its backend.
    fn wait_for_events<'a>(&'a self, transport: &'a Transport) -> BoxFuture<'a, ()> {
        Box::pin(async {
            wait_for_handlers_and_acks(transport).await;
            _ = timeout(IDLE_HOOKS_TIMEOUT, transport.app_work().hooks.wait_until_idle()).await;
        })
    }

    fn wait_for_last_events<'a>(&'a self, transport: &'a Transport) -> BoxFuture<'a, ()> {
        transport.app_work().hooks.wait_for_current_jobs().boxed()
    }

    /// The application must opt in, because everything that its handlers hold in memory is lost with this process.
    fn keeps_connections(&self, ns: &str) -> bool {
        self.team.for_namespace(ns).is_none_or(|handlers| handlers.keeps_connections)
    }

    fn export_seat(&self, seat: &Seat) -> Option<SeatRecord> {
        Some(SeatRecord::Chat(Box::new(InheritedSeat {
            holder: seat.holder.clone(),
            ns: seat.ns.clone(),
            recovery: seat.wants_offsets(),
            // The rights are gone if the session has left this node meanwhile.
            rights: Rights::clone(&*self.seats.rights(&seat.holder)?),
            expires: seat.expires(),
            key: seat.signing_key(),
            auth: seat.socket()?.extensions.get::<HandshakeAuth>().and_then(|auth| auth.without_pid()),
            info: seat.user_info(),
        })))
    }

    fn clear_for_upgrade(&self, socket: &SocketRef) {
        if let Some(handlers) = SocketHandlers::of(socket) {
            handlers.clear_for_upgrade();
        }
    }

    fn can_inherit(&self, record: &SeatRecord) -> bool {
        matches!(record, SeatRecord::Chat(_))
    }
}
