//! Ends expired sessions one batch at a time.
//!
//! When a node dies, tens of thousands of sessions can expire at once. A single command for all of them would hold up
//! everything else while it is applied. The next batch is therefore proposed only after the previous one was applied,
//! which lets other commands in between.

use crate::{
    command::{Command, SessionEpoch},
    propose::{PendingTicketCounter, Ticket},
};

pub const SESSION_EXPIRY_BATCH: usize = 1000;

#[derive(Default)]
pub struct SessionExpiryQueue {
    due: Vec<SessionEpoch>,
    pending: PendingTicketCounter,
}

impl SessionExpiryQueue {
    pub fn is_done(&self) -> bool {
        self.due.is_empty() && self.pending.is_empty()
    }

    pub fn set_due(&mut self, due: Vec<SessionEpoch>) {
        self.due = due;
    }

    /// The next batch, unless one is in flight. The sessions of a failed batch return with the next `set_due`.
    pub fn next_batch(&mut self) -> Option<(Command, Ticket)> {
        if self.due.is_empty() || !self.pending.is_empty() {
            return None;
        }
        let batch = self.due.split_off(self.due.len().saturating_sub(SESSION_EXPIRY_BATCH));
        Some((Command::Expire(batch), self.pending.new_ticket()))
    }

    /// Waits until the batch in flight is applied or has failed.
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
            let is_first_batch = sizes.len() == 1;
            if is_first_batch {
                ticket.resolve(Err(Error::unavailable("no quorum")));
            } else {
                drop(ticket);
            }
            assert!(expiry.wait_for_batch().now_or_never().is_some(), "resolving or dropping the ticket ends the wait");
        }
        assert_eq!(sizes, [SESSION_EXPIRY_BATCH, SESSION_EXPIRY_BATCH, 1]);
        assert!(expiry.is_done());
    }
}
