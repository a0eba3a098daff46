//! Pacing: limits how long the player waits for the writers of its sockets.
//!
//! Reason: the player writes into queues, and each socket has a task that empties its own. A burst of large entries can
//! fill the queues before those tasks run. Clients that do read would then be let go because the server was too fast. So
//! the player waits after an entry that made queues half full, until they are below that again.
//!
//! Invariants:
//! - A client that does not read costs the others at most [`ONCE`] when it fills its queue. All such clients together
//!   cost a [`SHARE`] of the player's time, plus what was saved up.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout};

use crate::chat::delivery::seat::Seat;

/// Longest single wait. Writers and clients may wait this long for a processor on a busy machine. The other clients hardly
/// notice it.
const ONCE: Duration = Duration::from_millis(200);
/// The player may spend one part in this many of its time on waiting.
const SHARE: u32 = 4;
/// Largest waiting time that can be saved up.
const SAVED_MAX: Duration = Duration::from_millis(500);

/// Time that the player may still spend on waiting.
pub struct PlayerPace {
    saved: Duration,
    since: Instant,
}

impl PlayerPace {
    pub fn new(now: Instant) -> Self {
        Self { saved: SAVED_MAX, since: now }
    }

    /// Waits until each of these seats has half of its queue free or has ended, or the time is up.
    pub async fn ease(&mut self, half_full: &[Arc<Seat>]) {
        if half_full.is_empty() {
            return;
        }
        let longest = self.longest_wait(Instant::now());
        let all = async {
            for seat in half_full {
                seat.eased().await;
            }
        };
        // The remaining clients are considered not to read once the time is up.
        timeout(longest, all).await.ok();
        self.has_waited(Instant::now());
    }

    /// Longest wait that may begin now. The time since the last wait was spent on playing.
    fn longest_wait(&mut self, now: Instant) -> Duration {
        self.saved = (self.saved + now.saturating_duration_since(self.since) / SHARE).min(SAVED_MAX);
        self.since = now;
        ONCE.min(self.saved)
    }

    /// Takes a wait that ends now off the saved time.
    fn has_waited(&mut self, now: Instant) {
        self.saved = self.saved.saturating_sub(now.saturating_duration_since(self.since));
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_do_not_read_cost_a_share_of_the_time() {
        let mut now = Instant::now();
        let mut pace = PlayerPace::new(now);
        let mut wait = |work: u64| {
            now += Duration::from_millis(work);
            let longest = pace.longest_wait(now);
            now += longest;
            pace.has_waited(now);
            longest.as_millis()
        };
        assert_eq!([wait(0), wait(0), wait(0), wait(0)], [200, 200, 100, 0]);
        assert_eq!([wait(400), wait(0)], [100, 0]);
        assert_eq!([wait(60_000), wait(0), wait(0), wait(0)], [200, 200, 100, 0], "no more than this is saved up");
    }
}
