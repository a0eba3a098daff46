//! Limits the admin port's connections. At the limit, the longest-idle connection is evicted, so nobody can lock
//! operators out by opening connections.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

const ADMIN_CONNECTIONS_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub struct AdminConnections(Arc<Mutex<AdminConnectionTable>>);

#[derive(Debug, Default)]
struct AdminConnectionTable {
    /// Logical clock that orders connections and requests.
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

/// Keeps a connection registered until dropped.
#[derive(Debug)]
pub struct AdminConnectionGuard {
    connections: AdminConnections,
    id: u64,
    /// Cancelled on eviction. The connection must then close after its next response, or once it is idle.
    pub evicted: CancellationToken,
}

impl AdminConnections {
    pub fn register(&self) -> AdminConnectionGuard {
        let mut table = self.0.lock();
        if table.open.len() >= ADMIN_CONNECTIONS_MAX {
            // Skip connections that are already evicted: they stay open until their response is sent.
            let idlest = table
                .open
                .iter()
                .filter(|connection| !connection.evicted.is_cancelled())
                .min_by_key(|connection| connection.last_active);
            if let Some(connection) = idlest {
                connection.evicted.cancel();
            }
        }
        let id = table.next_activity_sequence();
        let evicted = CancellationToken::new();
        table.open.push(AdminConnectionEntry { id, last_active: id, evicted: evicted.clone() });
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
    pub fn record_request(&self) {
        let mut table = self.connections.0.lock();
        let now = table.next_activity_sequence();
        if let Some(connection) = table.open.iter_mut().find(|connection| connection.id == self.id) {
            connection.last_active = now;
        }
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
        let active = connections.register();
        let idlest = connections.register();
        let next_idlest = connections.register();
        let others: Vec<_> = (3..ADMIN_CONNECTIONS_MAX).map(|_| connections.register()).collect();

        active.record_request();
        let newcomer = connections.register();
        assert!(idlest.evicted.is_cancelled());
        let mut spared = others.iter().chain([&active, &next_idlest]);
        assert!(spared.all(|guard| !guard.evicted.is_cancelled()), "only one connection is evicted");

        drop(idlest);
        assert!(!newcomer.evicted.is_cancelled());
        let _second_newcomer = connections.register();
        assert!(next_idlest.evicted.is_cancelled());
        assert!(!active.evicted.is_cancelled());
    }
}
