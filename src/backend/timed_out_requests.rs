//! Remembers the requests that took longer than the timeout, so that their retries are recognised.
//!
//! A request is identified by its body rather than by its user, whose other requests may well be quick.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::Instant,
};

use super::concurrency_limit::Attempt;
use crate::limits::outcomes::RECENT_WINDOW;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct RequestKey(u64);

impl RequestKey {
    pub fn of(body: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        body.hash(&mut hasher);
        Self(hasher.finish())
    }
}

#[derive(Default)]
pub struct TimedOutRequests {
    /// When each request was last seen. It is forgotten after [`RECENT_WINDOW`].
    seen_at: HashMap<RequestKey, Instant>,
}

impl TimedOutRequests {
    pub fn insert(&mut self, key: RequestKey, now: Instant) {
        let is_new = self.seen_at.insert(key, now).is_none();
        if is_new {
            self.seen_at.retain(|_, seen_at| now - *seen_at < RECENT_WINDOW);
        }
    }

    pub fn remove(&mut self, key: RequestKey) {
        self.seen_at.remove(&key);
    }

    /// A request remains a retry for as long as it is repeated, even if it never gets a slot.
    pub fn record_attempt(&mut self, key: RequestKey, now: Instant) -> Attempt {
        match self.seen_at.get_mut(&key) {
            Some(seen_at) if now - *seen_at < RECENT_WINDOW => {
                *seen_at = now;
                Attempt::Retry
            }
            _ => Attempt::First,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_forgotten_once_it_is_no_longer_repeated() {
        let (link, plain) = (RequestKey::of("link"), RequestKey::of("plain"));
        let start = Instant::now();
        let after = |half_windows: u32| start + RECENT_WINDOW / 2 * half_windows;
        let mut requests = TimedOutRequests::default();
        requests.insert(link, start);
        assert_eq!(requests.record_attempt(plain, start), Attempt::First);
        let attempts = [1, 2, 3, 5].map(|half_windows| requests.record_attempt(link, after(half_windows)));
        assert_eq!(attempts, [Attempt::Retry, Attempt::Retry, Attempt::Retry, Attempt::First]);

        requests.insert(plain, after(5));
        assert_eq!(requests.seen_at.len(), 1);
    }
}
