//! Throttles the progress lines of long commands.

use std::time::{Duration, Instant};

use crate::cli::print_progress;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub struct Progress {
    due: Instant,
}

impl Progress {
    /// Shows its first line at once.
    pub fn immediate() -> Self {
        Self { due: Instant::now() }
    }

    /// Shows nothing for work that is over quickly.
    pub fn delayed() -> Self {
        Self { due: Instant::now() + PROGRESS_INTERVAL }
    }

    /// True if the caller may show a line now.
    pub fn is_due(&mut self) -> bool {
        let is_due = Instant::now() >= self.due;
        if is_due {
            *self = Self::delayed();
        }
        is_due
    }

    pub fn show(&mut self, line: impl FnOnce() -> String) {
        if self.is_due() {
            print_progress(&line());
        }
    }
}
