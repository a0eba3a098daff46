//! Measures the latency of the log's disk, including that of a write or sync that has not returned yet.

use std::{
    io,
    sync::OnceLock,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::observe::{MetricsObserverHandle, Observation};

/// Times the flusher's disk calls. Other threads can read it while a call hangs.
#[derive(Default)]
pub(crate) struct SyncTimer {
    times: Mutex<SyncTimes>,
    observer: OnceLock<MetricsObserverHandle>,
}

#[derive(Default)]
struct SyncTimes {
    running_since: Option<Instant>,
    last_sync_end: Option<Instant>,
    /// Durations of the last two syncs, newest first.
    recent: [Duration; 2],
}

impl SyncTimer {
    /// Reports each later sync to `observer`. Only the first observer counts.
    pub fn report_to(&self, observer: MetricsObserverHandle) {
        _ = self.observer.set(observer);
    }

    /// Runs disk I/O, which counts as pending until it returns.
    pub(super) fn watch<T>(&self, io: impl FnOnce() -> T) -> T {
        self.times.lock().running_since = Some(Instant::now());
        let result = io();
        self.times.lock().running_since = None;
        result
    }

    /// Runs a sync inside [`Self::watch`]. The observer is told the sync's own duration, while the latency also
    /// includes the preceding write, because an append waits for both.
    pub(super) fn time_sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let began = Instant::now();
        let result = sync();
        if let Some(observer) = self.observer.get() {
            observer.notify(Observation::Sync(began.elapsed()));
        }
        if result.is_ok() {
            self.record_sync(self.pending());
        }
        result
    }

    fn record_sync(&self, took: Duration) {
        let mut times = self.times.lock();
        times.recent = [took, times.recent[0]];
        times.last_sync_end = Some(Instant::now());
    }

    pub(super) fn last_sync(&self) -> Duration {
        self.times.lock().recent[0]
    }

    /// How long the current call has been running, or zero if there is none.
    pub fn pending(&self) -> Duration {
        self.times.lock().running_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The faster of the last two syncs, so that one outlier is ignored, or the running call if that has taken longer.
    pub fn latency(&self) -> Duration {
        let [last, before] = self.times.lock().recent;
        last.min(before).max(self.pending())
    }

    /// True if no call is running, and no sync has finished within `time`.
    pub fn is_idle_for(&self, time: Duration) -> bool {
        let times = self.times.lock();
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
