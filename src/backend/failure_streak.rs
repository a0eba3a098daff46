//! Tracks consecutive failed requests to one backend URL, for the node's status.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::limits::outcomes::RECENT_WINDOW;

/// The backend counts as failing after this many consecutive failures. Fewer may be chance.
const FAILING_STREAK_MIN: u32 = 3;

#[derive(Default)]
pub struct FailureStreak {
    /// The last request's failure and when it happened. Its `age` is filled in when it is read.
    last: Mutex<Option<(Instant, RecentFailure)>>,
    has_responded: AtomicBool,
}

#[derive(Clone, Debug)]
pub struct RecentFailure {
    pub why: String,
    pub age: Duration,
    /// True if the connection failed. Unlike other failures, this cannot be caused by a client's data.
    pub is_connect: bool,
    count: u32,
}

impl RecentFailure {
    /// True if enough requests failed in a row for the backend to count as failing.
    pub fn is_repeated(&self) -> bool {
        self.count >= FAILING_STREAK_MIN
    }
}

impl FailureStreak {
    pub fn record_response(&self) {
        *self.last.lock() = None;
        self.has_responded.store(true, Relaxed);
    }

    /// True if this process has ever received a valid response.
    pub fn has_responded(&self) -> bool {
        self.has_responded.load(Relaxed)
    }

    pub fn record_failure(&self, why: String, is_connect: bool) {
        let mut last = self.last.lock();
        let earlier_count = match last.take() {
            Some((at, failure)) if at.elapsed() < RECENT_WINDOW => failure.count,
            _ => 0,
        };
        let failure = RecentFailure { why, age: Duration::ZERO, is_connect, count: earlier_count.saturating_add(1) };
        *last = Some((Instant::now(), failure));
    }

    /// Returns `None` if the last request succeeded, or was long ago.
    pub fn last_failure(&self) -> Option<RecentFailure> {
        let (at, failure) = self.last.lock().clone()?;
        let age = at.elapsed();
        (age < RECENT_WINDOW).then_some(RecentFailure { age, ..failure })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_response_ends_the_streak() {
        let streak = FailureStreak::default();
        let fail = || {
            let is_connect = false;
            streak.record_failure("status 404".to_owned(), is_connect);
            streak.last_failure().unwrap().is_repeated()
        };
        assert_eq!([fail(), fail(), fail()], [false, false, true]);
        streak.record_response();
        assert!(streak.last_failure().is_none() && !fail());
    }
}
