//! Adapts the size limit for appends to one follower.
//!
//! The limit shrinks after a timeout and grows after a success. With a fixed limit, a follower behind a slow link would
//! be sent the same append again and again, and never receive it in time.

use std::time::Duration;

use super::APPEND_REQUEST_TIMEOUT;

/// Highest limit, in payload bytes. openraft only limits the number of entries.
const APPEND_BYTES_MAX: usize = 16 << 20;
/// Lowest limit. If an append this small times out, its size is not the cause.
const APPEND_BYTES_MIN: usize = 32 << 10;

pub(super) struct AppendSizeLimit(usize);

impl AppendSizeLimit {
    pub fn new() -> Self {
        Self(APPEND_BYTES_MAX)
    }

    /// Number and total size of the entries that go into one append. A single entry may exceed the limit.
    pub fn fit(&self, entry_sizes: impl IntoIterator<Item = usize>) -> (usize, usize) {
        let mut count = 0;
        let mut bytes = 0;
        for size in entry_sizes {
            if count > 0 && bytes + size > self.0 {
                break;
            }
            count += 1;
            bytes += size;
        }
        (count, bytes)
    }

    pub fn record_failure(&mut self, bytes: usize, elapsed: Duration) {
        if elapsed >= APPEND_REQUEST_TIMEOUT && bytes > APPEND_BYTES_MIN {
            self.0 = (bytes / 4).clamp(APPEND_BYTES_MIN, self.0);
        }
    }

    /// Records the success of an append that the limit truncated. Even a slow one raises the limit a little, because a
    /// follower with a slow disk needs large appends.
    pub fn record_success(&mut self, elapsed: Duration) {
        let increase = if elapsed < APPEND_REQUEST_TIMEOUT / 4 { self.0 } else { self.0 / 16 };
        self.0 = (self.0 + increase).min(APPEND_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_timeout_of_a_large_append_lowers_the_limit_and_successes_raise_it() {
        let mut limit = AppendSizeLimit::new();
        let fitting = |limit: &AppendSizeLimit| limit.fit([64 << 10; 64]).0;
        limit.record_failure(100, APPEND_REQUEST_TIMEOUT);
        limit.record_failure(4 << 20, Duration::ZERO);
        assert_eq!(fitting(&limit), 64);
        limit.record_failure(4 << 20, APPEND_REQUEST_TIMEOUT);
        assert_eq!((fitting(&limit), limit.fit([2 << 20, 1])), (16, (1, 2 << 20)));
        limit.record_success(APPEND_REQUEST_TIMEOUT / 2);
        assert_eq!(fitting(&limit), 17);
        limit.record_success(Duration::ZERO);
        assert_eq!(fitting(&limit), 34);
    }
}
