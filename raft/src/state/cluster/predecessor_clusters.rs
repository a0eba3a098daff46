//! Predecessors: clusters whose data this one started from, through a backup or their last surviving node.
//!
//! A predecessor may have kept running after its data was copied, so its clients may hold ids of messages that are
//! missing here. A new cluster therefore skips a range of positions before it assigns its first one, and records that
//! range.

use serde::{Deserialize, Serialize};

use super::skipped_positions::position_after;
use crate::{
    command::{Position, Stamp},
    disk::identity::ClusterId,
    state::State,
};

/// Number of positions that a new cluster skips if the data's age is unknown, because the wall clock is behind it.
const SKIPPED_POSITIONS_WITHOUT_CLOCK: u64 = 1 << 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    pub cluster: ClusterId,
    /// Last position of the data.
    pub last: Position,
    /// Last position that was skipped.
    pub skipped: Position,
    /// True if an operator declared that the predecessor has permanently lost its majority.
    pub is_over: bool,
}

impl Predecessor {
    /// `time` is the time of day of the data's last command, and `now` is the wall clock at the restore.
    pub fn new(cluster: ClusterId, last: Position, time: Stamp, now: Stamp, is_over: bool) -> Self {
        // Positions follow the clock, so that two clusters restored from the same backup assign different ids, and a
        // later new cluster assigns higher ones.
        let skipped = if now > time {
            position_after(last, time, now)
        } else {
            Position(last.0 + SKIPPED_POSITIONS_WITHOUT_CLOCK)
        };
        Self { cluster, last, skipped, is_over }
    }

    pub(super) fn may_have_used_position(&self, position: Position) -> bool {
        self.last < position && position <= self.skipped
    }
}

impl State {
    /// Clusters whose data this one started from, oldest first.
    pub fn predecessors(&self) -> &[Predecessor] {
        &self.predecessors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_BACKUP_TIME_MS: Stamp = 1_700_000_000_000;

    fn predecessor_restored_after(seconds: u64) -> Predecessor {
        predecessor_with_times(SAMPLE_BACKUP_TIME_MS, SAMPLE_BACKUP_TIME_MS + seconds * 1000)
    }

    fn predecessor_with_times(backed_up_at: Stamp, restored_at: Stamp) -> Predecessor {
        let is_over = false;
        Predecessor::new("abc".to_owned(), Position(100), backed_up_at, restored_at, is_over)
    }

    #[test]
    fn clusters_restored_from_one_backup_assign_different_positions() {
        const COMMANDS_PER_SECOND_MAX: u64 = 1_000_000; // Five times what apply can sustain.
        for seconds in [1, 60, 86_400] {
            let first = predecessor_restored_after(seconds);
            let second = predecessor_restored_after(seconds + 10);
            assert!(
                first.last.0 + seconds * COMMANDS_PER_SECOND_MAX < first.skipped.0,
                "the predecessor kept running meanwhile"
            );
            assert!(first.skipped.0 + 10 * COMMANDS_PER_SECOND_MAX < second.skipped.0);
        }
        let with_wrong_clock = predecessor_with_times(0, Stamp::MAX);
        let positions_available = 36_u64.pow(11); // An id has 11 base-36 digits.
        assert!(with_wrong_clock.skipped.0 < positions_available / 20, "a wrong clock leaves enough positions");
    }

    #[test]
    fn only_skipped_positions_belong_to_a_predecessor() {
        let predecessor = predecessor_restored_after(0);
        let first = predecessor.last.0 + 1;
        let last = predecessor.skipped.0;
        let may_be_used = [first - 1, first, last, last + 1].map(|at| predecessor.may_have_used_position(Position(at)));
        assert_eq!(may_be_used, [false, true, true, false]);
    }
}
