//! Expired sessions, ended one batch at a time.
//!
//! When a node dies, tens of thousands of sessions can end at one moment. One command for all of them would be a single
//! log entry, and everything else would wait while it is applied. So the next batch is proposed only when the previous
//! one was applied, and other commands come in between.

use crate::{
    command::{Command, SessionEpoch},
    propose::{PendingTicketCounter, Ticket},
};

/// Number of sessions in one `Expire`.
pub const SESSION_EXPIRY_BATCH: usize = 1000;

#[derive(Default)]
pub struct SessionExpiryQueue {
    due: Vec<SessionEpoch>,
    pending: PendingTicketCounter,
}

impl SessionExpiryQueue {
    /// True if all sessions that were due are done.
    pub fn is_done(&self) -> bool {
        self.due.is_empty() && self.pending.is_empty()
    }

    pub fn set_due(&mut self, due: Vec<SessionEpoch>) {
        self.due = due;
    }

    /// The next batch, if none is in flight. The sessions of a failed batch are found again after all others are done.
    pub fn next_batch(&mut self) -> Option<(Command, Ticket)> {
        if self.due.is_empty() || !self.pending.is_empty() {
            return None;
        }
        let batch = self.due.split_off(self.due.len().saturating_sub(SESSION_EXPIRY_BATCH));
        Some((Command::Expire(batch), self.pending.new_ticket()))
    }

    /// Waits until a batch was applied or has failed.
    pub async fn wait_for_batch(&self) {
        self.pending.wait_for_resolution().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::{command::Sid, error::Error};

    #[test]
    fn the_next_batch_follows_when_the_previous_one_was_applied_or_failed() {
        let epoch = |n: u8| SessionEpoch { sid: Sid::from_random([n; 16]), generation: 1 };
        let mut expiry = SessionExpiryQueue::default();
        expiry.set_due((0..2 * SESSION_EXPIRY_BATCH + 1).map(|n| epoch(n as u8)).collect());
        let mut sizes = Vec::new();
        while let Some((command, ticket)) = expiry.next_batch() {
            let Command::Expire(batch) = command else { panic!("{command:?}") };
            sizes.push(batch.len());
            assert!(expiry.next_batch().is_none() && !expiry.is_done(), "one is in flight");
            assert!(expiry.wait_for_batch().now_or_never().is_none());
            match sizes.len() {
                1 => ticket.resolve(Err(Error::unavailable("no quorum"))),
                _ => drop(ticket),
            }
            assert!(expiry.wait_for_batch().now_or_never().is_some(), "nobody waits for a tick");
        }
        assert_eq!(sizes, [SESSION_EXPIRY_BATCH, SESSION_EXPIRY_BATCH, 1]);
        assert!(expiry.is_done());
    }
}
