//! Schedules a compaction of the store some time after a deletion. Only the leader requests it.

use std::time::Duration;

use moim_raft::{
    Ticket,
    command::{Command, DeletionKind},
    tick::next_tick,
};

use super::Node;

const DELETION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A state of up to this size is cheap to copy.
const SMALL_STATE_BYTES_MAX: u64 = 150 << 20;

/// The delay between a deletion and its compaction, which the manual promises. A compaction copies the whole state, so
/// a large one waits for more deletions. So does a deploy, because a node that misses a compaction needs a snapshot.
fn compaction_delay(kind: DeletionKind, state_bytes: u64, is_deploying: bool) -> Duration {
    match kind {
        _ if state_bytes <= SMALL_STATE_BYTES_MAX && !is_deploying => Duration::from_mins(10),
        DeletionKind::Erasure => Duration::from_hours(1),
        DeletionKind::Routine => Duration::from_hours(24),
    }
}

impl Node {
    /// Requests a compaction once a deletion is old enough, if this node is the leader. Never returns.
    pub(crate) async fn schedule_compactions(&self) {
        loop {
            next_tick(DELETION_CHECK_INTERVAL).await;
            let is_due = DeletionKind::ALL.into_iter().any(|kind| self.is_compaction_due(kind));
            if is_due && self.store.status().leader == Some(self.store.node()) {
                self.store.propose(Command::Compact, Ticket::fire_and_forget());
            }
        }
    }

    fn is_compaction_due(&self, kind: DeletionKind) -> bool {
        let (deleted_at, drain_token) = self.store.read(|state| (state.first_uncompacted(kind), state.drain_token()));
        // Use the absolute difference, so that setting the clock back cannot postpone the compaction.
        let age = deleted_at.map(|at| Duration::from_millis(self.store.time().abs_diff(at)));
        let is_deploying = drain_token.is_some();
        age.is_some_and(|age| age >= compaction_delay(kind, self.store.state_bytes(), is_deploying))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_state_is_compacted_an_hour_after_an_erasure_and_a_day_after_an_edit() {
        let minutes = |mib: u64, is_deploying| {
            DeletionKind::ALL.map(|kind| compaction_delay(kind, mib << 20, is_deploying).as_secs() / 60)
        };
        assert_eq!(minutes(150, false), [10, 10]);
        assert_eq!(minutes(150, true), [60, 24 * 60]);
        assert_eq!(minutes(2300, false), [60, 24 * 60]);
    }
}
