//! The part of a compaction that lies above the store: the leader's timer after a deletion.

use std::time::Duration;

use moim_raft::{Ticket, command::Command, tick::next_tick};

use super::Node;

const DELETION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds of the time between a deletion and its compaction. The manuals promise the upper one.
const COMPACTION_DELAY_MIN: Duration = Duration::from_secs(10 * 60);
const COMPACTION_DELAY_MAX: Duration = Duration::from_secs(60 * 60);
/// Bytes of state for each second of delay, so that a large state is copied less often.
const STATE_BYTES_PER_DELAY_SECOND: u64 = 256 << 10;

/// Time between a deletion and its compaction. It is the longest during a deploy, because a node that is away during a
/// compaction needs a whole snapshot.
fn compaction_delay(state_bytes: u64, is_deploying: bool) -> Duration {
    let shortest = if is_deploying { COMPACTION_DELAY_MAX } else { COMPACTION_DELAY_MIN };
    Duration::from_secs(state_bytes / STATE_BYTES_PER_DELAY_SECOND).clamp(shortest, COMPACTION_DELAY_MAX)
}

impl Node {
    /// Requests a compaction when a deletion has waited long enough, if this node leads. Never returns.
    pub(crate) async fn schedule_compactions(&self) {
        loop {
            next_tick(DELETION_CHECK_INTERVAL).await;
            let (deleted_at, drain) =
                self.store.read(|state| (state.first_uncompacted_deletion(), state.drain_token()));
            // The difference is absolute, so that a clock which was set back postpones nothing.
            let age = deleted_at.map(|at| Duration::from_millis(self.store.time().abs_diff(at)));
            let delay = compaction_delay(self.store.state_bytes(), drain.is_some());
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
