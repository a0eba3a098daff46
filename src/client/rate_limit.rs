//! Per-client rate limits (`limits.events`, `limits.bytes`).
//!
//! A client may send a burst of events, such as those it buffered while offline. If it keeps up that rate, reads from
//! its connection are throttled, and the backpressure slows it down. Throttled reads are still faster than the limit,
//! because the client's pong is queued behind everything it sent earlier and must arrive in time. Events that exceed
//! the limit are refused with `rate_limited`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::limits::{
    limit_hits::{ClientLimit, LimitHits},
    rate::{RateLimit, RateMeter},
};

/// Burst size, in seconds' worth of events at the allowed rate.
const EVENT_BURST_SECONDS: u64 = 10;
/// Minimum burst size, whatever the rate.
const EVENT_BURST_MIN: u64 = 1000;
/// A throttled client's packets are read at this multiple of the event rate.
const THROTTLED_READ_RATE_FACTOR: u64 = 4;
/// Longest delay before the next read from a client.
const READ_THROTTLE_DELAY_MAX: Duration = Duration::from_secs(5);
/// Shortest delay that is worth a timer.
const READ_THROTTLE_DELAY_MIN: Duration = Duration::from_millis(10);

/// The rates that each of a node's clients may send at. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientRateLimits(Arc<ClientRateLimitsInner>);

#[derive(Debug)]
struct ClientRateLimitsInner {
    /// Exceeding this rate throttles reads. Its burst is half that of `events`, so throttling begins before refusals.
    packets: RateLimit,
    /// Events above this rate are refused.
    events: RateLimit,
    bytes: RateLimit,
    limit_hits: LimitHits,
}

impl ClientRateLimits {
    /// Allows this many events and bytes per second.
    pub fn new(events: usize, bytes: usize, limit_hits: LimitHits) -> Self {
        let events = events as u64;
        let bytes = bytes as u64;
        let burst = events.saturating_mul(EVENT_BURST_SECONDS).max(EVENT_BURST_MIN);
        Self(Arc::new(ClientRateLimitsInner {
            packets: RateLimit { per_second: events.saturating_mul(THROTTLED_READ_RATE_FACTOR), burst: burst / 2 },
            events: RateLimit { per_second: events, burst },
            bytes: RateLimit { per_second: bytes, burst: bytes },
            limit_hits,
        }))
    }
}

impl Default for ClientRateLimits {
    fn default() -> Self {
        Self::new(1000, 8 << 20, LimitHits::default())
    }
}

/// Measures one client's recent traffic against the allowed rates.
#[derive(Debug)]
pub struct ClientRateLimiter {
    rates: ClientRateLimits,
    packets: RateMeter,
    events: RateMeter,
    bytes: RateMeter,
}

impl ClientRateLimiter {
    pub fn new(rates: ClientRateLimits) -> Self {
        Self { rates, packets: RateMeter::default(), events: RateMeter::default(), bytes: RateMeter::default() }
    }

    /// Counts packets and bytes that were read. Returns how long to delay the next read, if that is worth a timer.
    pub fn record_read(&self, packets: usize, bytes: usize, now: Instant) -> Option<Duration> {
        let rates = &self.rates.0;
        let throttle = |meter: &RateMeter, amount: usize, rate: RateLimit, limit: ClientLimit| {
            let delay = meter
                .spend_and_get_delay(amount as u64, rate, READ_THROTTLE_DELAY_MAX, now)
                .unwrap_or(READ_THROTTLE_DELAY_MAX);
            if delay < READ_THROTTLE_DELAY_MIN {
                return None;
            }
            rates.limit_hits.record(limit);
            Some(delay)
        };
        let packet_delay = throttle(&self.packets, packets, rates.packets, ClientLimit::Events);
        let byte_delay = throttle(&self.bytes, bytes, rates.bytes, ClientLimit::Bytes);
        packet_delay.max(byte_delay)
    }

    /// Counts an event. Returns false if it exceeds the rate and must be refused.
    pub fn admit_event(&self, now: Instant) -> bool {
        let rates = &self.rates.0;
        let admitted = self.events.spend_and_get_delay(1, rates.events, Duration::ZERO, now).is_some();
        if !admitted {
            rates.limit_hits.record(ClientLimit::Events);
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENTS_PER_SECOND: usize = 10;
    const BYTES_PER_SECOND: usize = 1000;

    fn limiter() -> ClientRateLimiter {
        ClientRateLimiter::new(ClientRateLimits::new(EVENTS_PER_SECOND, BYTES_PER_SECOND, LimitHits::default()))
    }

    #[test]
    fn reads_are_throttled_before_events_are_refused() {
        let limiter = limiter();
        let now = Instant::now();
        let read_packets = |packets| limiter.record_read(packets, 0, now).map(|delay| delay.as_millis());
        assert_eq!(read_packets(500), None, "half of the minimum event burst");
        assert_eq!(read_packets(40), Some(1000), "after the burst, packets are read at four times the event rate");

        let admitted = (0..1100).map(|_| limiter.admit_event(now)).filter(|is_admitted| *is_admitted).count();
        assert_eq!(admitted, 1000, "the minimum burst");
        assert!(!limiter.admit_event(now + Duration::from_millis(99)), "one event is allowed every 100 ms");
        assert!(limiter.admit_event(now + Duration::from_millis(200)));
    }

    #[test]
    fn bytes_beyond_one_seconds_worth_delay_the_next_read() {
        let limiter = limiter();
        let now = Instant::now();
        let read_bytes = |bytes| limiter.record_read(0, bytes, now).map(|delay| delay.as_millis());
        assert_eq!(read_bytes(900), None);
        assert_eq!(read_bytes(600), Some(500), "500 bytes beyond the burst");
        assert_eq!(read_bytes(1 << 30), Some(READ_THROTTLE_DELAY_MAX.as_millis()), "the delay is capped");
        let limit_hits = limiter.rates.0.limit_hits.prometheus_counter().with_label_values(&["bytes"]).get();
        assert_eq!(limit_hits, 2, "each delayed read counts");
    }
}
