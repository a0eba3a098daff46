//! Reports the lines of a file that cannot be imported.

use std::fmt::Display;

use crate::cli::{CliError, pluralize, print_error, terminal::output::sanitize_for_terminal};

/// Reading stops after this many bad lines.
pub const BAD_LINES_MAX: u64 = 20;

#[derive(Default)]
pub struct BadLines {
    count: u64,
}

impl BadLines {
    pub fn report(&mut self, location: impl Display, why: String) {
        self.count += 1;
        print_error(&format!("{location}: {}", sanitize_for_terminal(why)));
    }

    pub fn are_too_many(&self) -> bool {
        self.count >= BAD_LINES_MAX
    }

    pub fn into_result(self) -> Result<(), CliError> {
        if self.count == 0 {
            return Ok(());
        }
        let bad = pluralize(self.count, "bad line");
        let more = if self.are_too_many() { " and any more like them" } else { "" };
        Err(CliError::Usage(format!("nothing was imported; fix the {bad}{more}, then try again")))
    }
}
