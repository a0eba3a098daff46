//! Connection limit of the admin port. At the limit, the connection that has been idle for longest is evicted, so
//! nobody can lock operators out by opening connections.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Largest number of open connections. One more evicts the connection that has been idle for longest.
const ADMIN_CONNECTIONS_MAX: usize = 256;

/// All open connections. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct AdminConnections(Arc<Mutex<AdminConnectionTable>>);

#[derive(Debug, Default)]
struct AdminConnectionTable {
    /// Counter that orders connections and requests.
    sequence: u64,
    open: Vec<AdminConnectionEntry>,
}

#[derive(Debug)]
struct AdminConnectionEntry {
    id: u64,
    /// Sequence number of its last request, or of the connection itself before the first request.
    last_active: u64,
    evicted: CancellationToken,
}

/// Registration of an open connection, which is removed on drop.
#[derive(Debug)]
pub struct AdminConnectionGuard {
    connections: AdminConnections,
    id: u64,
    /// Cancelled when the connection is evicted: it has to close as soon as its current response is sent.
    pub evicted: CancellationToken,
}

impl AdminConnections {
    pub fn register(&self) -> AdminConnectionGuard {
        let mut all = self.0.lock();
        if all.open.len() >= ADMIN_CONNECTIONS_MAX {
            // An evicted connection stays open while it still sends a response, so it is skipped and the next one is
            // evicted.
            let idlest = all
                .open
                .iter()
                .filter(|connection| !connection.evicted.is_cancelled())
                .min_by_key(|connection| connection.last_active);
            if let Some(connection) = idlest {
                connection.evicted.cancel();
            }
        }
        let id = all.next_activity_sequence();
        let evicted = CancellationToken::new();
        all.open.push(AdminConnectionEntry { id, last_active: id, evicted: evicted.clone() });
        AdminConnectionGuard { connections: self.clone(), id, evicted }
    }
}

impl AdminConnectionTable {
    fn next_activity_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }
}

impl AdminConnectionGuard {
    /// Records a request on this connection.
    pub fn record_request(&self) {
        let mut all = self.connections.0.lock();
        let now = all.next_activity_sequence();
        all.open
            .iter_mut()
            .filter(|connection| connection.id == self.id)
            .for_each(|connection| connection.last_active = now);
    }
}

impl Drop for AdminConnectionGuard {
    fn drop(&mut self) {
        self.connections.0.lock().open.retain(|connection| connection.id != self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_idle_connection_is_evicted() {
        let connections = AdminConnections::default();
        let mut all: Vec<AdminConnectionGuard> = (0..ADMIN_CONNECTIONS_MAX).map(|_| connections.register()).collect();
        all[0].record_request();
        let late = connections.register();
        let closed =
            |all: &[AdminConnectionGuard]| all.iter().filter(|connection| connection.evicted.is_cancelled()).count();
        assert!(all[1].evicted.is_cancelled() && closed(&all) == 1);
        all.remove(1);
        assert!(!late.evicted.is_cancelled());
        let _later = connections.register();
        assert!(all[1].evicted.is_cancelled() && !all[0].evicted.is_cancelled());
    }
}
