//! A cyclic scan of a table, to find rows that grow old while nothing happens to them.
//!
//! Each step reads some rows, and the next step continues after them. The scan restarts after the last row, and on a
//! new leader. The old rows are proposed for removal, and the next step waits until that was applied or has failed.
//! This backpressure keeps a busy cluster from getting more work. A full scan takes one second for each 2,000 rows, and
//! longer if many of them are old.

use crate::propose::{Pending, Ticket};

/// Number of rows that are read under the state's lock at a time, and named by one command.
pub const SLICE: usize = 100;
/// Number of batches in one step. There are ten steps per second.
const SLICES: usize = 2;

/// Progress of one scan. `T` is the key of a row.
pub struct Round<T> {
    after: Option<T>,
    pending: Pending,
}

impl<T> Default for Round<T> {
    fn default() -> Self {
        Self { after: None, pending: Pending::default() }
    }
}

impl<T> Round<T> {
    /// Makes one step. `find_old` returns which of the next [`SCAN_BATCH`] rows after a given one are old, and the row
    /// after which to continue.
    pub fn step(&mut self, look: impl Fn(Option<&T>) -> (Vec<T>, Option<T>), propose: impl Fn(Vec<T>, Ticket)) {
        if !self.pending.is_none() {
            return;
        }
        for _ in 0..SLICES {
            let (old, next) = look(self.after.as_ref());
            self.after = next;
            if !old.is_empty() {
                propose(old, self.pending.ticket());
            }
            if self.after.is_none() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Rows 0 to 549, of which every second one is old.
    fn look(after: Option<&usize>) -> (Vec<usize>, Option<usize>) {
        let rows = after.map_or(0, |after| after + 1)..550;
        let next = rows.start + SLICE - 1;
        (rows.take(SLICE).filter(|row| row % 2 == 0).collect(), Some(next).filter(|next| *next < 550))
    }

    #[test]
    fn it_goes_on_where_it_was_when_what_it_found_was_applied_and_begins_anew_behind_the_last() {
        let (mut round, proposed) = (Round::default(), RefCell::new(Vec::new()));
        let mut step = || {
            round.step(look, |old, ticket| proposed.borrow_mut().push((old, ticket)));
            proposed.borrow().iter().map(|(old, _)| old[0]).collect::<Vec<_>>()
        };
        assert_eq!(step(), [0, 100]);
        assert_eq!(step(), [0, 100], "they are in flight");
        proposed.borrow_mut().pop();
        assert_eq!(step(), [0], "one still is");
        for first in [vec![200, 300], vec![400, 500], vec![0, 100]] {
            proposed.borrow_mut().clear();
            assert_eq!(step(), first);
        }
    }

    #[test]
    fn what_finds_nothing_goes_on_at_the_next_step() {
        let (mut round, looked) = (Round::default(), RefCell::new(Vec::new()));
        let nothing = |after: Option<&usize>| {
            looked.borrow_mut().push(after.copied());
            (Vec::new(), look(after).1)
        };
        for _ in 0..4 {
            round.step(nothing, |_, _| panic!("nothing was found"));
        }
        assert_eq!(looked.into_inner(), [None, Some(99), Some(199), Some(299), Some(399), Some(499), None, Some(99)]);
    }
}
