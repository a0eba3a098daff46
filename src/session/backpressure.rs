//! Bounded backpressure: limits how long the *player*, which delivers the log's events, waits for socket writers.
//!
//! The player writes to queues, and each socket has a task that drains its queue. A burst of large entries can fill the
//! queues before those tasks run, which would evict healthy clients just because the server was too fast. After an
//! entry leaves queues half full, the player therefore waits until they drop below half again.
//!
//! Invariants:
//! - A client that stops reading delays the others by at most [`BACKPRESSURE_WAIT_TIMEOUT`] as its queue fills.
//!   Together, such clients cost only a fraction of the player's time ([`BUDGET_REFILL_DIVISOR`]), plus the saved-up
//!   budget.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout};

use super::seat::Seat;

/// The timeout of a single wait. On a busy machine, writers and clients may wait this long for a CPU, and other clients
/// hardly notice it.
const BACKPRESSURE_WAIT_TIMEOUT: Duration = Duration::from_millis(200);
/// The player earns 1 ms of waiting for every 4 ms that it spends on anything else.
const BUDGET_REFILL_DIVISOR: u32 = 4;
const BACKPRESSURE_BUDGET_MAX: Duration = Duration::from_millis(500);

/// A token bucket for the time that the player may spend waiting.
pub struct BackpressureBudget {
    balance: Duration,
    maximum: Duration,
    updated_at: Instant,
}

impl BackpressureBudget {
    pub fn new(now: Instant) -> Self {
        Self::with_maximum(BACKPRESSURE_BUDGET_MAX, now)
    }

    pub(crate) fn with_maximum(maximum: Duration, now: Instant) -> Self {
        Self { balance: maximum, maximum, updated_at: now }
    }

    /// Waits until each of these seats has ended or has half of its queue free, or until the timeout.
    pub async fn wait_for_seat_capacity(&mut self, half_full: &[Arc<Seat>]) {
        if half_full.is_empty() {
            return;
        }
        let all_caught_up = async {
            for seat in half_full {
                seat.wait_for_capacity().await;
            }
        };
        // Clients that have not caught up by the timeout are treated as not reading.
        _ = timeout(self.next_timeout(Instant::now()), all_caught_up).await;
        self.charge_wait(Instant::now());
    }

    /// Refills the budget for the time since the last wait, and returns the timeout for a wait that starts now.
    fn next_timeout(&mut self, now: Instant) -> Duration {
        let earned = now.saturating_duration_since(self.updated_at) / BUDGET_REFILL_DIVISOR;
        self.balance = (self.balance + earned).min(self.maximum);
        self.updated_at = now;
        BACKPRESSURE_WAIT_TIMEOUT.min(self.balance)
    }

    fn charge_wait(&mut self, now: Instant) {
        self.balance = self.balance.saturating_sub(now.saturating_duration_since(self.updated_at));
        self.updated_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_stalled_clients_stay_within_the_budget() {
        let mut now = Instant::now();
        let mut budget = BackpressureBudget::new(now);
        let mut wait_after = |work_ms: u64| {
            now += Duration::from_millis(work_ms);
            let longest = budget.next_timeout(now);
            now += longest;
            budget.charge_wait(now);
            longest.as_millis()
        };
        assert_eq!([0, 0, 0, 0].map(&mut wait_after), [200, 200, 100, 0], "the budget starts at 500 ms");
        assert_eq!([400, 0].map(&mut wait_after), [100, 0], "400 ms of work earn 100 ms");
        assert_eq!([60_000, 0, 0, 0].map(&mut wait_after), [200, 200, 100, 0], "no more than 500 ms is saved up");
    }
}
