//! A cyclic scan of a table that finds rows that have expired while idle.
//!
//! Each step reads a few rows, and the next continues after them. The scan restarts after the last row, and on a new
//! leader. Expired rows are proposed for removal, and the next step waits until that is applied or has failed, which
//! keeps a busy cluster from getting more work. A full scan takes one second per 2,000 rows, or longer if many have
//! expired.

use crate::propose::{PendingTicketCounter, Ticket};

/// Rows read per lock of the state, and the most that one command names.
pub const TABLE_SCAN_BATCH_ROWS: usize = 100;
/// Batches per step. There are ten steps per second.
const SCAN_BATCHES_PER_STEP: usize = 2;

/// Progress of one scan. `T` is the key of a row.
pub struct ExpiredRowScan<T> {
    cursor: Option<T>,
    pending: PendingTicketCounter,
}

impl<T> Default for ExpiredRowScan<T> {
    fn default() -> Self {
        Self { cursor: None, pending: PendingTicketCounter::default() }
    }
}

impl<T> ExpiredRowScan<T> {
    /// Runs one step. Given a cursor, `find_expired` returns the expired rows among the next [`TABLE_SCAN_BATCH_ROWS`],
    /// and the new cursor, which is `None` at the end of the table.
    pub fn advance(
        &mut self,
        find_expired: impl Fn(Option<&T>) -> (Vec<T>, Option<T>),
        propose: impl Fn(Vec<T>, Ticket),
    ) {
        if !self.pending.is_empty() {
            return;
        }
        for _ in 0..SCAN_BATCHES_PER_STEP {
            let (expired, next_cursor) = find_expired(self.cursor.as_ref());
            self.cursor = next_cursor;
            if !expired.is_empty() {
                propose(expired, self.pending.new_ticket());
            }
            if self.cursor.is_none() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Pages through rows 0 to 549. The even ones have expired.
    fn fake_expired_row_page(after: Option<&usize>) -> (Vec<usize>, Option<usize>) {
        const ROWS: usize = 550;
        let first = after.map_or(0, |after| after + 1);
        let last = first + TABLE_SCAN_BATCH_ROWS - 1;
        let expired = (first..ROWS).take(TABLE_SCAN_BATCH_ROWS).filter(|row| row % 2 == 0).collect();
        (expired, (last < ROWS).then_some(last))
    }

    #[test]
    fn a_scan_waits_for_its_proposals_and_restarts_after_the_last_row() {
        let mut scan = ExpiredRowScan::default();
        let proposed = RefCell::new(Vec::new());
        // Returns the first row of each proposal in flight. Dropping a proposal's ticket resolves it.
        let mut step = || {
            scan.advance(fake_expired_row_page, |rows, ticket| proposed.borrow_mut().push((rows, ticket)));
            proposed.borrow().iter().map(|(rows, _)| rows[0]).collect::<Vec<_>>()
        };
        assert_eq!(step(), [0, 100]);
        assert_eq!(step(), [0, 100], "no new batch while two are in flight");
        proposed.borrow_mut().pop();
        assert_eq!(step(), [0], "no new batch while one is in flight");
        for first in [vec![200, 300], vec![400, 500], vec![0, 100]] {
            proposed.borrow_mut().clear();
            assert_eq!(step(), first);
        }
    }

    #[test]
    fn a_scan_that_finds_nothing_continues_at_the_next_step() {
        let mut scan = ExpiredRowScan::default();
        let cursors = RefCell::new(Vec::new());
        let find_nothing = |after: Option<&usize>| {
            cursors.borrow_mut().push(after.copied());
            let (_, next) = fake_expired_row_page(after);
            (Vec::new(), next)
        };
        for _ in 0..4 {
            scan.advance(find_nothing, |_, _| panic!("nothing was found"));
        }
        assert_eq!(cursors.into_inner(), [None, Some(99), Some(199), Some(299), Some(399), Some(499), None, Some(99)]);
    }
}
