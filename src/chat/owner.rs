//! The part that the chat and the application's handlers have in a drain and in an upgrade in place.

use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, timeout, timeout_at};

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

impl Owner for ChatState {
    /// The chat comes last among the owners, and takes each served namespace that is left.
    fn serves(&self, ns: &str) -> bool {
        self.hub.serves(ns)
    }

    fn runs_application(&self) -> bool {
        !self.team.is_empty()
    }

    fn finish_events<'a>(&'a self, transport: &'a Transport, deadline: Instant) -> BoxFuture<'a, ()> {
        timeout_at(deadline, finish_app_work(transport)).map(drop).boxed()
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

/// Waits for the application's handlers, and then for its backend, before a transport is closed. A client that always has an
/// event at the backend gets no further one started.
async fn finish_app_work(transport: &Transport) {
    const IDLE_HOOKS_TIMEOUT: Duration = Duration::from_secs(1);
    wait_for_handlers_and_acks(transport).await;
    let work = transport.app_work();
    _ = timeout(IDLE_HOOKS_TIMEOUT, work.hooks.wait_until_idle()).await;
    work.mark_closing();
    work.hooks.wait_for_current_jobs().await;
}
