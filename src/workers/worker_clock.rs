//! Converts readings of a worker's monotonic clock to this node's, so that the emits of two workers can be ordered.
//!
//! The reading that has arrived fastest gives the offset between the clocks. Queues and busy processes thus do not
//! affect the result, and the hosts' clocks need not be synchronized.

use std::time::{Duration, Instant};

/// The largest expected difference between the rates of two clocks.
const DRIFT_MAX: f64 = 1e-4;

#[derive(Default)]
pub struct WorkerClock {
    /// The last reading in milliseconds, its arrival, and how much longer than the fastest one it was on its way.
    last: Option<(f64, Instant, Duration)>,
}

impl WorkerClock {
    /// Records a reading that has arrived `now`, and returns when it would have arrived without any delay.
    pub fn convert(&mut self, reading_ms: f64, now: Instant) -> Instant {
        let delay = self.last.map_or(Duration::ZERO, |(last_ms, last_arrival, last_delay)| {
            let elapsed = now.saturating_duration_since(last_arrival).as_secs_f64() * (1.0 - DRIFT_MAX);
            let seconds = last_delay.as_secs_f64() + elapsed - (reading_ms - last_ms) / 1000.0;
            // A negative delay means that this reading is the fastest.
            Duration::try_from_secs_f64(seconds).unwrap_or_default()
        });
        self.last = Some((reading_ms, now, delay));
        now.checked_sub(delay).unwrap_or(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delayed_reading_is_dated_by_the_fastest_one() {
        let start = Instant::now();
        let mut clock = WorkerClock::default();
        let mut convert = |(reading_ms, arrival_ms)| {
            let converted = clock.convert(reading_ms, start + Duration::from_millis(arrival_ms));
            (converted - start).as_secs_f64().mul_add(1000.0, 0.5) as u64
        };
        let readings = [(5000.0, 30), (5100.0, 101), (5200.0, 290), (5150.0, 291), (5300.0, 301)];
        assert_eq!(readings.map(&mut convert), [30, 101, 201, 151, 301]);
    }
}
