//! Throttles the progress lines of long commands. They go to standard error, whether or not that is a terminal.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use crate::cli::print_progress;

/// The interval is a tenth of the time so far, within these bounds, so that long work does not flood a log.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(10);
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Progress {
    began: Instant,
    /// `None` if nothing is shown.
    due: Option<Instant>,
}

impl Progress {
    /// Allows the first line immediately.
    pub fn immediate() -> Self {
        let began = Instant::now();
        Self { began, due: Some(began) }
    }

    /// Delays the first line, so that quick work prints nothing.
    pub fn delayed() -> Self {
        let began = Instant::now();
        Self { began, due: Some(began + PROGRESS_INTERVAL_MIN) }
    }

    pub fn hidden() -> Self {
        Self { began: Instant::now(), due: None }
    }

    /// True if a line may be shown now, which also starts the next interval.
    pub fn is_due(&mut self) -> bool {
        let now = Instant::now();
        let is_due = self.due.is_some_and(|due| now >= due);
        if is_due {
            self.due = Some(now + ((now - self.began) / 10).clamp(PROGRESS_INTERVAL_MIN, PROGRESS_INTERVAL_MAX));
        }
        is_due
    }

    pub fn show(&mut self, line: impl FnOnce() -> String) {
        if self.is_due() {
            print_progress(&line());
        }
    }

    /// Shows a line that must not be skipped.
    pub fn show_now(&self, line: &str) {
        if self.due.is_some() {
            print_progress(line);
        }
    }

    /// Runs blocking `work`, while another thread shows how many of `total` bytes it has `done`.
    pub fn show_percent_during<T>(
        &mut self,
        stage: &str,
        done: impl Fn() -> u64 + Send,
        total: u64,
        work: impl FnOnce() -> T,
    ) -> T {
        thread::scope(|scope| {
            let (_stop_on_drop, stopped) = mpsc::channel::<()>();
            let show = move || {
                while stopped.recv_timeout(PROGRESS_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    self.show(|| format!("{stage}: {}%", (100 * done() / total.max(1)).min(100)));
                }
            };
            // The work can do without this thread.
            _ = thread::Builder::new().spawn_scoped(scope, show);
            work()
        })
    }
}
