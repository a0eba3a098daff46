//! Collects warnings about suspicious lines that are still imported. Each is reported once, with its first line.

use std::collections::BTreeMap;

use crate::cli::pluralize;

/// Maximum number of distinct warnings. They need a limit because they may quote names from the file.
const KINDS_MAX: usize = 20;

#[derive(Default)]
pub struct Warnings(BTreeMap<String, Occurrences>);

struct Occurrences {
    first_line: u64,
    others: u64,
}

impl Warnings {
    pub fn add(&mut self, line: u64, warning: &str) {
        if let Some(seen) = self.0.get_mut(warning) {
            seen.others += 1;
        } else if self.0.len() < KINDS_MAX {
            self.0.insert(warning.to_owned(), Occurrences { first_line: line, others: 0 });
        }
    }

    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(warning, Occurrences { first_line, others })| match others {
            0 => format!("warning: line {first_line}: {warning}"),
            _ => format!("warning: line {first_line} and {}: {warning}", pluralize(*others, "other")),
        })
    }
}
