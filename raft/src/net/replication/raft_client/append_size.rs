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
        let has_timed_out = elapsed >= APPEND_REQUEST_TIMEOUT;
        if has_timed_out && bytes > APPEND_BYTES_MIN {
            self.0 = (bytes / 4).clamp(APPEND_BYTES_MIN, self.0);
        }
    }

    /// Records the success of an append that the limit truncated. Even a slow one raises the limit a little, because a
    /// follower with a slow disk needs large appends.
    pub fn record_success(&mut self, elapsed: Duration) {
        let was_fast = elapsed < APPEND_REQUEST_TIMEOUT / 4;
        let increase = if was_fast { self.0 } else { self.0 / 16 };
        self.0 = (self.0 + increase).min(APPEND_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_timeout_of_a_large_append_lowers_the_limit_and_successes_raise_it() {
        let mut limit = AppendSizeLimit::new();
        let entries_that_fit = |limit: &AppendSizeLimit| {
            let (count, _bytes) = limit.fit([64 << 10; 64]);
            count
        };
        limit.record_failure(100, APPEND_REQUEST_TIMEOUT);
        limit.record_failure(4 << 20, Duration::ZERO);
        assert_eq!(entries_that_fit(&limit), 64, "a small or quick failure changes nothing");
        limit.record_failure(4 << 20, APPEND_REQUEST_TIMEOUT);
        assert_eq!(entries_that_fit(&limit), 16, "a quarter of 4 MiB holds 16 entries of 64 KiB");
        assert_eq!(limit.fit([2 << 20, 1]), (1, 2 << 20), "an entry over the limit is sent alone");
        limit.record_success(APPEND_REQUEST_TIMEOUT / 2);
        assert_eq!(entries_that_fit(&limit), 17, "a slow success adds a sixteenth");
        limit.record_success(Duration::ZERO);
        assert_eq!(entries_that_fit(&limit), 34, "a fast success doubles the limit");
    }
}
