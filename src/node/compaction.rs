//! Schedules a compaction of the store some time after a deletion. Only the leader requests it.

use std::time::Duration;

use moim_raft::{Ticket, command::Command, tick::next_tick};

use super::Node;

const DELETION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds on the delay between a deletion and its compaction. The manual promises the upper bound.
const COMPACTION_DELAY_MIN: Duration = Duration::from_secs(10 * 60);
const COMPACTION_DELAY_MAX: Duration = Duration::from_secs(60 * 60);
/// The delay grows by a second for this many bytes of state, so that a large state is copied less often.
const STATE_BYTES_PER_DELAY_SECOND: u64 = 256 << 10;

/// The delay is at its maximum during a deploy, because a node that misses a compaction needs a full snapshot.
fn compaction_delay(state_bytes: u64, is_deploying: bool) -> Duration {
    let shortest = if is_deploying { COMPACTION_DELAY_MAX } else { COMPACTION_DELAY_MIN };
    Duration::from_secs(state_bytes / STATE_BYTES_PER_DELAY_SECOND).clamp(shortest, COMPACTION_DELAY_MAX)
}

impl Node {
    /// Requests a compaction once a deletion is old enough, if this node is the leader. Never returns.
    pub(crate) async fn schedule_compactions(&self) {
        loop {
            next_tick(DELETION_CHECK_INTERVAL).await;
            let (deleted_at, drain_token) =
                self.store.read(|state| (state.first_uncompacted_deletion(), state.drain_token()));
            // Use the absolute difference, so that setting the clock back cannot postpone the compaction.
            let age = deleted_at.map(|at| Duration::from_millis(self.store.time().abs_diff(at)));
            let is_deploying = drain_token.is_some();
            let delay = compaction_delay(self.store.state_bytes(), is_deploying);
            let is_due = age.is_some_and(|age| age >= delay);
            if is_due && self.store.status().leader == Some(self.store.node()) {
                self.store.propose(Command::Compact, Ticket::fire_and_forget());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_with_the_state_up_to_an_hour() {
        let minutes =
            |is_deploying| [0, 150, 450, 9000].map(|mib| compaction_delay(mib << 20, is_deploying).as_secs() / 60);
        assert_eq!([minutes(false), minutes(true)], [[10, 10, 30, 60], [60; 4]]);
    }
}
