//! Expired sessions, ended one batch at a time.
//!
//! When a node dies, tens of thousands of sessions can end at one moment. One command for all of them would be a single
//! log entry, and everything else would wait while it is applied. So the next batch is proposed only when the previous
//! one was applied, and other commands come in between.

use crate::{
    command::{Command, Holder},
    propose::{Pending, Ticket},
};

/// Number of sessions in one `Expire`.
pub const SLICE: usize = 1000;

#[derive(Default)]
pub struct Expiry {
    due: Vec<Holder>,
    pending: Pending,
}

impl Expiry {
    /// True if all sessions that were due are done.
    pub fn is_over(&self) -> bool {
        self.due.is_empty() && self.pending.is_none()
    }

    pub fn begin(&mut self, due: Vec<Holder>) {
        self.due = due;
    }

    /// The next batch, if none is in flight. The sessions of a failed batch are found again after all others are done.
    pub fn next(&mut self) -> Option<(Command, Ticket)> {
        if self.due.is_empty() || !self.pending.is_none() {
            return None;
        }
        let slice = self.due.split_off(self.due.len().saturating_sub(SLICE));
        Some((Command::Expire(slice), self.pending.ticket()))
    }

    /// Waits until a batch was applied or has failed.
    pub async fn landed(&self) {
        self.pending.answered().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::{command::Sid, error::Error};

    #[test]
    fn the_next_slice_follows_when_the_one_before_was_applied_or_failed() {
        let holder = |n: u8| Holder { sid: Sid::from_random([n; 16]), generation: 1 };
        let mut expiry = Expiry::default();
        expiry.begin((0..2 * SLICE + 1).map(|n| holder(n as u8)).collect());
        let mut sizes = Vec::new();
        while let Some((command, ticket)) = expiry.next() {
            let Command::Expire(slice) = command else { panic!("{command:?}") };
            sizes.push(slice.len());
            assert!(expiry.next().is_none() && !expiry.is_over(), "one is in flight");
            assert!(expiry.landed().now_or_never().is_none());
            match sizes.len() {
                1 => ticket.answer(Err(Error::unavailable("no quorum"))),
                _ => drop(ticket),
            }
            assert!(expiry.landed().now_or_never().is_some(), "nobody waits for a tick");
        }
        assert_eq!(sizes, [SLICE, SLICE, 1]);
        assert!(expiry.is_over());
    }
}
