//! The latency of the log's disk, including a write or sync that has not returned.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Times the flusher's calls to the disk. Other threads read it while a call hangs.
#[derive(Default)]
pub(crate) struct SyncTimer(Mutex<SyncTimes>);

#[derive(Default)]
struct SyncTimes {
    running_since: Option<Instant>,
    last_sync_end: Option<Instant>,
    /// Durations of the last two syncs, the newest first.
    recent: [Duration; 2],
}

impl SyncTimer {
    /// Runs disk I/O, whose age counts until it returns.
    pub(super) fn watch<T>(&self, io: impl FnOnce() -> T) -> T {
        self.0.lock().running_since = Some(Instant::now());
        let result = io();
        self.0.lock().running_since = None;
        result
    }

    pub(super) fn record_sync(&self, took: Duration) {
        let mut times = self.0.lock();
        times.recent = [took, times.recent[0]];
        times.last_sync_end = Some(Instant::now());
    }

    pub(super) fn last_sync(&self) -> Duration {
        self.0.lock().recent[0]
    }

    /// Age of the call that has not returned; zero if there is none.
    pub fn pending(&self) -> Duration {
        self.0.lock().running_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Time that a sync takes now. A single slow sync counts only until it returns.
    pub fn latency(&self) -> Duration {
        let [last, before] = self.0.lock().recent;
        last.min(before).max(self.pending())
    }

    /// True if no call runs, and no sync has ended within `time`.
    pub fn is_idle_for(&self, time: Duration) -> bool {
        let times = self.0.lock();
        times.running_since.is_none() && times.last_sync_end.is_none_or(|end| end.elapsed() >= time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_rises_with_the_second_slow_sync_and_falls_with_the_first_fast_one() {
        let timer = SyncTimer::default();
        let latencies = [1, 900, 2, 900, 800, 3].map(|ms| {
            timer.record_sync(Duration::from_millis(ms));
            timer.latency().as_millis()
        });
        assert_eq!(latencies, [0, 1, 2, 2, 800, 3]);
    }
}
