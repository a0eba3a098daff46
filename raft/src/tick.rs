//! Coalesces timers by aligning periodic checks to multiples of their period, counted from one process-wide instant.
//!
//! Waking a thread costs more than most checks do, and this lets checks every 100, 200 and 500 ms share their wake-ups.

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Waits for the next multiple of `period`, which is at most one period away.
pub fn next_tick(period: Duration) -> Sleep {
    let origin = *ORIGIN;
    let now = Instant::now();
    sleep_until(now + time_to_next_tick(now - origin, period))
}

/// Ticks immediately, and then like [`next_tick`]. Cancelling a wait does not lose the tick.
pub struct Ticker {
    period: Duration,
    due: Instant,
}

impl Ticker {
    pub fn new(period: Duration) -> Self {
        Self { period, due: Instant::now() }
    }

    /// Waits for the next tick, and returns when it was due.
    pub async fn tick(&mut self) -> Instant {
        sleep_until(self.due).await;
        let was_due = self.due;
        self.due = next_tick(self.period).deadline();
        was_due
    }
}

fn time_to_next_tick(since_origin: Duration, period: Duration) -> Duration {
    let nanos_since_last_tick = since_origin.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period - Duration::from_nanos(nanos_since_last_tick as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_is_the_next_multiple_of_its_period() {
        let wait = |at, period| time_to_next_tick(Duration::from_millis(at), Duration::from_millis(period)).as_millis();
        assert_eq!(wait(930, 100), 70);
        assert_eq!(wait(930, 500), 70, "both periods share the tick at 1000 ms");
        assert_eq!(wait(1000, 100), 100, "on a tick, the next one is a whole period away");
        assert_eq!(wait(1001, 500), 499);
    }
}
