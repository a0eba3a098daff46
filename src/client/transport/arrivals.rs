//! Finds the clients that have arrived and were neither admitted nor refused, whatever has stopped them.
//!
//! A client arrives with its first packet. A handshake alone is what monitors and scanners send.

use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use super::{Transport, table::Transports};

impl Transport {
    pub(super) fn record_arrival(&self) {
        if !self.0.has_arrived.swap(true, Relaxed)
            && let Some(tables) = self.0.registry.upgrade()
        {
            tables.lock().arrivals.insert(self.id(), Instant::now());
        }
    }

    /// Records that the client was admitted, or refused with a cause.
    pub(crate) fn settle_arrival(&self) {
        if let Some(permit) = &self.lock().handshake_permit {
            permit.set_connected();
        }
        // An inherited client is admitted before it sends a packet.
        self.0.has_arrived.store(true, Relaxed);
        if let Some(tables) = self.0.registry.upgrade() {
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
    fn client_that_sent_a_packet_and_got_no_decision_counts_once() {
        let transports = Transports::default();
        let [silent, admitted, cut, waiting] = [(); 4].map(|()| transports.open_for_test());
        for transport in [&admitted, &cut, &waiting] {
            transport.count_received(1, 2);
        }
        admitted.settle_arrival();
        admitted.count_received(1, 2);
        silent.cut();
        cut.cut();
        let counts = [Duration::MAX, Duration::ZERO, Duration::ZERO].map(|it| transports.take_unsettled_arrivals(it));
        assert_eq!(counts, [1, 1, 0]);
    }
}
