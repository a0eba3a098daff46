//! Rate limits: an amount per second, and a burst (the generic cell rate algorithm, GCRA).

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// Time zero of all meters.
static RATE_METER_EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Clone, Copy, Debug)]
pub struct RateLimit {
    pub per_second: u64,
    /// The most that may be spent at once after an idle period.
    pub burst: u64,
}

impl RateLimit {
    fn cost_nanos(self, amount: u64) -> u64 {
        saturate(u128::from(amount) * NANOS_PER_SECOND / u128::from(self.per_second.max(1)))
    }
}

fn saturate(number: u128) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

fn nanos_since_epoch(now: Instant) -> u64 {
    saturate(now.saturating_duration_since(*RATE_METER_EPOCH).as_nanos())
}

/// Tracks what a client or node has spent, as the time (in nanoseconds) when it would have been spent at exactly the
/// allowed rate.
#[derive(Debug, Default)]
pub struct RateMeter(AtomicU64);

impl RateMeter {
    /// Spends `amount`, and returns how long to wait to stay within the rate, which is zero within the burst. Returns
    /// `None` and spends nothing if the wait would exceed `wait_max`.
    pub fn spend_and_get_delay(
        &self,
        amount: u64,
        rate: RateLimit,
        wait_max: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let now = nanos_since_epoch(now);
        let cost = rate.cost_nanos(amount);
        let burst_until = now.saturating_add(rate.cost_nanos(rate.burst));
        let mut wait = Duration::ZERO;
        let update = self.0.try_update(Relaxed, Relaxed, |spent_until| {
            let new_spent_until = spent_until.max(now).saturating_add(cost);
            wait = Duration::from_nanos(new_spent_until.saturating_sub(burst_until));
            (wait <= wait_max).then_some(new_spent_until)
        });
        update.is_ok().then_some(wait)
    }

    /// Spends `amount` even beyond the burst, for a cost that is only known afterwards.
    pub(crate) fn spend(&self, amount: u64, rate: RateLimit, now: Instant) {
        self.spend_and_get_delay(amount, rate, Duration::MAX, now);
    }

    /// Refunds `amount`, up to the full burst.
    pub(crate) fn refund(&self, amount: u64, rate: RateLimit) {
        _ = self
            .0
            .try_update(Relaxed, Relaxed, |spent_until| Some(spent_until.saturating_sub(rate.cost_nanos(amount))));
    }

    /// The amount that was spent and has not been replenished yet.
    pub(crate) fn spent(&self, rate: RateLimit, now: Instant) -> u64 {
        let nanos = self.0.load(Relaxed).saturating_sub(nanos_since_epoch(now));
        saturate(u128::from(nanos) * u128::from(rate.per_second) / NANOS_PER_SECOND)
    }

    /// Time until the spent amount is within the burst.
    pub(crate) fn delay(&self, rate: RateLimit, now: Instant) -> Duration {
        Duration::from_nanos(rate.cost_nanos(self.spent(rate, now).saturating_sub(rate.burst)))
    }

    /// True if the whole burst is available again.
    pub fn is_replenished(&self, now: Instant) -> bool {
        self.0.load(Relaxed) <= nanos_since_epoch(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_needs_no_wait_and_then_the_rate_applies() {
        let meter = RateMeter::default();
        let start = Instant::now();
        let rate = RateLimit { per_second: 100, burst: 50 };
        let spend = |amount, at_ms: u64| {
            let wait_max = Duration::from_secs(1);
            let wait = meter.spend_and_get_delay(amount, rate, wait_max, start + Duration::from_millis(at_ms));
            wait.map(|wait| wait.as_millis())
        };
        assert_eq!([spend(50, 0), spend(1, 0), spend(1, 0)], [Some(0), Some(10), Some(20)], "each unit costs 10 ms");
        assert_eq!(spend(99, 0), None, "too long to wait, so nothing was spent");
        assert_eq!([spend(1, 0), spend(1, 40)], [Some(30), Some(0)]);
        assert_eq!([spend(50, 60_000), spend(1, 60_000)], [Some(0), Some(10)], "idling earns only one burst");
    }
}
