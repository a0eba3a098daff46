//! Throttles the progress lines of long commands.

use std::time::{Duration, Instant};

use crate::cli::print_progress;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub struct Progress {
    due: Instant,
}

impl Progress {
    /// Allows the first line immediately.
    pub fn immediate() -> Self {
        Self { due: Instant::now() }
    }

    /// Delays the first line, so that quick work prints nothing.
    pub fn delayed() -> Self {
        Self { due: Instant::now() + PROGRESS_INTERVAL }
    }

    /// True if a line may be shown now, which also starts the next interval.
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
