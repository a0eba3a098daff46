//! [`Owner`] is what a drain and an upgrade in place need from the code that serves a namespace.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use super::{clients::Client, inherited_seats::SeatRecord, seat::Seat};
use crate::{client::Transport, socketio::SocketRef};

/// The code that serves a namespace: either the chat with the application's Rust handlers, or the workers.
pub trait Owner: Send + Sync {
    fn serves(&self, ns: &str) -> bool;

    /// True if application code handles events, which may be slow.
    fn runs_application(&self) -> bool;

    /// Waits until the events that a client has sent are handled. The client is still served meanwhile.
    fn wait_for_events<'a>(&'a self, transport: &'a Transport) -> BoxFuture<'a, ()>;

    /// Waits for the events that started during [`Owner::wait_for_events`]. By now the transport is marked as closing,
    /// so the application receives no more events that request an ack.
    fn wait_for_last_events<'a>(&'a self, transport: &'a Transport) -> BoxFuture<'a, ()>;

    /// True if the sockets of this namespace can stay connected through an upgrade in place.
    fn keeps_connections(&self, ns: &str) -> bool;

    /// Describes a seat for the next process. `None` if its socket has since closed.
    fn export_seat(&self, seat: &Seat) -> Option<SeatRecord>;

    /// Forgets a socket that the next process inherits, so that the application does not see it disconnect.
    fn clear_for_upgrade(&self, socket: &SocketRef);

    /// True if this owner writes this kind of record. The previous process may have given the namespace to another
    /// owner.
    fn can_inherit(&self, record: &SeatRecord) -> bool;
}

/// A node's owners. A namespace belongs to the first one that serves it. Cheap to clone.
#[derive(Clone)]
pub struct Owners(Arc<[Arc<dyn Owner>]>);

impl Owners {
    pub fn new(owners: Vec<Arc<dyn Owner>>) -> Self {
        Self(owners.into())
    }

    pub fn of(&self, ns: &str) -> Option<&dyn Owner> {
        self.0.iter().map(Arc::as_ref).find(|owner| owner.serves(ns))
    }

    pub fn run_application(&self) -> bool {
        self.0.iter().any(|owner| owner.runs_application())
    }

    /// Waits until each owner has handled a client's events, or until the deadline.
    pub async fn wait_for_events(&self, transport: &Transport, deadline: Instant) {
        for owner in self.0.iter() {
            _ = timeout_at(deadline, owner.wait_for_events(transport)).await;
        }
    }

    /// Like [`Owners::wait_for_events`], but afterwards no more events with an ack are started.
    pub async fn finish_events(&self, transport: &Transport, deadline: Instant) {
        self.wait_for_events(transport, deadline).await;
        transport.app_work().mark_closing();
        for owner in self.0.iter() {
            _ = timeout_at(deadline, owner.wait_for_last_events(transport)).await;
        }
    }

    /// True if a client is in at least one namespace, and all of its namespaces survive an upgrade in place.
    pub fn can_keep(&self, client: &Client) -> bool {
        let is_kept = |ns: &str| self.of(ns).is_some_and(|owner| owner.keeps_connections(ns));
        !client.seats.is_empty() && client.seats.iter().all(|seat| is_kept(seat.ns.as_str()))
    }

    /// True if each of an inherited client's namespaces has the same owner as in the previous process.
    pub fn can_inherit(&self, records: &[SeatRecord]) -> bool {
        records.iter().all(|record| self.of(record.ns()).is_some_and(|owner| owner.can_inherit(record)))
    }
}
