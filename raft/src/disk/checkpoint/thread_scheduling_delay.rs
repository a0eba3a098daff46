//! Measures how long a thread has waited for a CPU. Only Linux reports this.

use std::{
    fs::File,
    os::unix::fs::FileExt,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// One thread's scheduler statistics, readable from any thread.
#[derive(Clone, Debug, Default)]
pub struct ThreadCpuWait(Arc<OnceLock<File>>);

impl ThreadCpuWait {
    pub fn measure_this_thread(&self) {
        if let Ok(file) = File::open("/proc/thread-self/schedstat") {
            _ = self.0.set(file);
        }
    }

    /// Total time that the thread was runnable but not running. Zero if the system does not report it.
    pub fn total(&self) -> Duration {
        let mut line = [0; 64];
        let length = self.0.get().and_then(|file| file.read_at(&mut line, 0).ok()).unwrap_or(0);
        parse_schedstat_wait(&line[..length]).unwrap_or_default()
    }
}

/// A `schedstat` line lists the nanoseconds spent running, those spent waiting, and the number of time slices.
fn parse_schedstat_wait(line: &[u8]) -> Option<Duration> {
    str::from_utf8(line).ok()?.split_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_time_is_the_second_field_of_schedstat() {
        assert_eq!(parse_schedstat_wait(b"7000000 1500000000 12\n"), Some(Duration::from_millis(1500)));
        assert_eq!(parse_schedstat_wait(b""), None);
        assert_eq!(ThreadCpuWait::default().total(), Duration::ZERO);
    }
}
