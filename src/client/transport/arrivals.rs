//! Counts the clients that arrived but were neither admitted nor refused, whatever stopped them.
//!
//! A client *arrives* with its first CONNECT, or with a packet too large to read. Monitors and scanners send neither.

use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use super::{Transport, table::Transports};

impl Transport {
    pub(crate) fn record_arrival(&self) {
        let had_arrived = self.0.has_arrived.swap(true, Relaxed);
        if !had_arrived && let Some(tables) = self.0.tables.upgrade() {
            tables.lock().arrivals.insert(self.id(), Instant::now());
        }
    }

    /// Records that the client was admitted, or refused with a cause.
    pub(crate) fn settle_arrival(&self) {
        if let Some(permit) = &self.lock().handshake_permit {
            permit.set_connected();
        }
        // A client can be refused before it arrives, for example from a namespace that the node does not serve.
        self.0.has_arrived.store(true, Relaxed);
        if let Some(tables) = self.0.tables.upgrade() {
            tables.lock().arrivals.remove(&self.id());
        }
    }

    /// True while a CONNECT of the client waits for its reply.
    pub(crate) fn is_connecting(&self) -> bool {
        self.0.editor.connects.has_pending_connect()
    }
}

impl Transports {
    /// Counts and forgets the arrivals that were not settled within `timeout`, or before their transport ended.
    pub(crate) fn take_unsettled_arrivals(&self, timeout: Duration) -> usize {
        let tables = &mut *self.lock();
        let unsettled =
            tables.arrivals.extract_if(.., |id, at| at.elapsed() >= timeout || !tables.all.contains_key(id));
        unsettled.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_that_arrived_and_got_no_decision_counts_once() {
        let transports = Transports::default();
        let [silent, admitted, cut, waiting] = [(); 4].map(|()| transports.open_for_test());
        for transport in [&admitted, &cut, &waiting] {
            transport.record_arrival();
        }
        admitted.settle_arrival();
        admitted.record_arrival();
        silent.cut();
        cut.cut();

        assert_eq!(transports.take_unsettled_arrivals(Duration::MAX), 1, "`cut` counts before the timeout");
        assert_eq!(transports.take_unsettled_arrivals(Duration::ZERO), 1, "`waiting` counts after the timeout");
        assert_eq!(transports.take_unsettled_arrivals(Duration::ZERO), 0, "neither counts again");
    }
}
