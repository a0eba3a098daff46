//! Rate limits of one client (`limits.events`, `limits.bytes`).
//!
//! A client may send a burst of events, such as those that it buffered while it was offline. If it continues at that
//! rate, reads from its connection are throttled, and the backpressure slows the client down. Events that still exceed
//! the limit are refused with `rate_limited`. Reads are not throttled any further, because the client's pong waits
//! behind everything that it sent before.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::limits::{
    rate::{Meter, Rate},
    reached::{Limit, Reached},
};

/// Size of a burst of events, in seconds at the allowed rate.
const BURST_SECONDS: u64 = 10;
/// Smallest burst of events, whatever the rate.
const BURST_MIN: u64 = 1000;
/// Factor by which the packets of a throttled client are read faster than its events are handled.
const READ_FACTOR: u64 = 4;
/// Longest delay before the next read from a client.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Shortest delay that is worth a timer.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Rates at which each client of a node may send. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Allowed(Arc<Rates>);

#[derive(Debug)]
struct Rates {
    /// Rate at which packets are read.
    packets: Rate,
    /// Rate at which events are handled.
    events: Rate,
    bytes: Rate,
    reached: Reached,
}

impl Allowed {
    /// Allows this many events and bytes per second.
    pub fn new(events: usize, bytes: usize, reached: Reached) -> Self {
        let (events, bytes) = (events as u64, bytes as u64);
        let burst = events.saturating_mul(BURST_SECONDS).max(BURST_MIN);
        Self(Arc::new(Rates {
            packets: Rate { per_second: events.saturating_mul(READ_FACTOR), burst: burst / 2 },
            events: Rate { per_second: events, burst },
            bytes: Rate { per_second: bytes, burst: bytes },
            reached,
        }))
    }
}

impl Default for Allowed {
    fn default() -> Self {
        Self::new(1000, 8 << 20, Reached::default())
    }
}

/// Amounts that one client has sent lately, measured against the allowed rates.
#[derive(Debug)]
pub struct ClientPace {
    allowed: Allowed,
    packets: Meter,
    events: Meter,
    bytes: Meter,
}

impl ClientPace {
    pub fn new(allowed: Allowed) -> Self {
        Self { allowed, packets: Meter::default(), events: Meter::default(), bytes: Meter::default() }
    }

    /// Counts packets and bytes that were read. Returns the delay before the next read, if one is needed and worth a
    /// timer.
    pub fn read(&self, packets: usize, bytes: usize, now: Instant) -> Option<Duration> {
        let rates = &self.allowed.0;
        let pause = |meter: &Meter, amount, rate, limit| {
            let pause = meter.spend(amount as u64, rate, PAUSE_MAX, now).unwrap_or(PAUSE_MAX);
            let pause = Some(pause).filter(|pause| *pause >= PAUSE_MIN)?;
            rates.reached.count(limit);
            Some(pause)
        };
        let packets = pause(&self.packets, packets, rates.packets, Limit::Events);
        packets.max(pause(&self.bytes, bytes, rates.bytes, Limit::Bytes))
    }

    /// Counts an event. Returns false if it exceeds the rate and must be refused.
    pub fn take_event(&self, now: Instant) -> bool {
        let rates = &self.allowed.0;
        let taken = self.events.spend(1, rates.events, Duration::ZERO, now).is_some();
        if !taken {
            rates.reached.count(Limit::Events);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_read_more_slowly_before_anything_is_refused() {
        let (pace, now) = (ClientPace::new(Allowed::new(10, 1000, Reached::default())), Instant::now());
        let pause = |pace: &ClientPace, packets, bytes| pace.read(packets, bytes, now).map(|pause| pause.as_millis());
        assert_eq!([pause(&pace, 500, 0), pause(&pace, 40, 0)], [None, Some(1000)], "40 a second");
        assert_eq!((0..1100).filter(|_| pace.take_event(now)).count(), 1000, "whatever the rate");
        assert!(!pace.take_event(now + Duration::from_millis(99)) && pace.take_event(now + Duration::from_millis(200)));
        let pace = ClientPace::new(pace.allowed);
        assert_eq!([pause(&pace, 0, 900), pause(&pace, 0, 600)], [None, Some(500)]);
        assert_eq!(pace.read(0, 1 << 30, now), Some(PAUSE_MAX), "never longer");
        assert_eq!(pace.allowed.0.reached.counter().with_label_values(&["bytes"]).get(), 2);
    }
}
