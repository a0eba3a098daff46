//! The list of all clients on this node, whoever owns their namespaces. Drains and upgrades in place iterate over it.

use std::{collections::HashMap, sync::Arc};

use moim_raft::command::SessionEpoch;
use parking_lot::Mutex;

use super::seat::{Seat, SeatGone};
use crate::client::Transport;

/// A snapshot of a transport and its seats.
#[derive(Clone)]
pub struct Client {
    pub transport: Transport,
    /// One seat per namespace. An ended seat may remain until its end is in the log.
    pub seats: Vec<Arc<Seat>>,
}

/// The clients that have a seat, by transport id. Cheap to clone.
#[derive(Clone, Default)]
pub struct Clients(Arc<Mutex<HashMap<u64, Client>>>);

impl Clients {
    /// Adds a seat that is bound to a transport. An ended seat is skipped, because its owner may already have removed
    /// it.
    pub fn add(&self, seat: &Arc<Seat>) {
        let Some(transport) = seat.transport() else { return };
        let mut clients = self.0.lock();
        if !seat.has_ended() {
            let client =
                clients.entry(transport.id()).or_insert_with(|| Client { transport, seats: Vec::with_capacity(1) });
            client.seats.push(seat.clone());
        }
    }

    /// Removes a seat. If another task may be adding it, end the seat first.
    pub fn remove(&self, seat: &Arc<Seat>) {
        let Some(transport) = seat.transport() else { return };
        let mut clients = self.0.lock();
        let Some(client) = clients.get_mut(&transport.id()) else { return };
        client.seats.retain(|other| !Arc::ptr_eq(other, seat));
        if client.seats.is_empty() {
            clients.remove(&transport.id());
        }
    }

    /// The client on a transport. It has no seats if it is not in any namespace.
    pub fn of(&self, transport: &Transport) -> Client {
        let listed = self.0.lock().get(&transport.id()).cloned();
        listed.unwrap_or_else(|| Client { transport: transport.clone(), seats: Vec::new() })
    }

    pub fn all(&self) -> Vec<Client> {
        self.0.lock().values().cloned().collect()
    }

    /// The first seats of up to `count` clients, in no particular order.
    pub fn sample_seats(&self, count: usize) -> Vec<Arc<Seat>> {
        self.0.lock().values().filter_map(|client| client.seats.first()).take(count).cloned().collect()
    }

    pub fn contains(&self, transport: &Transport) -> bool {
        self.0.lock().contains_key(&transport.id())
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub fn seat_count(&self) -> usize {
        self.0.lock().values().map(|client| client.seats.len()).sum()
    }

    /// Finds a session's transport with a linear search.
    pub fn transport_of_session(&self, epoch: &SessionEpoch) -> Option<Transport> {
        self.0.lock().values().find(|client| client.has_session(epoch)).map(|client| client.transport.clone())
    }
}

impl Client {
    pub fn has_session(&self, epoch: &SessionEpoch) -> bool {
        self.seats.iter().any(|seat| seat.holder == *epoch)
    }

    /// Waits until each seat is live, or has ended.
    pub async fn wait_for_replay_ends(&self) {
        for seat in &self.seats {
            seat.wait_for_replay_end().await;
        }
    }

    /// Waits until everything emitted to the client's WebSocket so far has left this process. The count of queued bytes
    /// cannot show that, because it excludes acks and events that handlers send to a single socket.
    ///
    /// # Errors
    /// If the client uses long-polling, or has left all of its namespaces.
    pub async fn wait_until_written(&self) -> Result<(), SeatGone> {
        self.write_flush_marker()?;
        self.transport.wait_for_outbound_edits().await;
        Ok(())
    }

    /// Writes a marker through one seat, which is enough because all sockets on a transport share a queue.
    fn write_flush_marker(&self) -> Result<(), SeatGone> {
        for seat in &self.seats {
            if seat.write_flush_marker().is_ok() {
                return Ok(());
            }
        }
        // A worker's DISCONNECT packet also serves as a marker.
        if self.seats.iter().any(|seat| seat.is_disconnected()) { Ok(()) } else { Err(SeatGone) }
    }
}
