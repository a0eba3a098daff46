//! Positions that a cluster skips when it is new, and at each *cold start*, when all of its nodes start at once.
//!
//! Every node may have lost its disk or been rolled back to a disk snapshot without being able to tell, while clients
//! and backends still hold ids of the lost messages. The cluster therefore continues at a position derived from the
//! wall clock, which was not rolled back, and records the range in between. No id is assigned twice, and a cursor in
//! such a range is known to be invalid.
//!
//! A restore also skips positions, up to `Predecessor::skipped`. Its *predecessor* is the cluster that wrote the data.

use std::ops::Range;

use crate::{
    command::{Position, Stamp},
    keys,
    state::State,
};

/// No cluster assigns positions this fast, so a position derived from the wall clock is ahead of all used ones.
const POSITIONS_PER_MS: u64 = 1 << 10;
/// Time of position 0: the beginning of 2026.
const POSITION_EPOCH: Stamp = 1_767_225_600_000;
/// A skip never goes beyond this, whatever the clock says, so that positions stay exact as JSON numbers. A correct
/// clock reaches it after 139 years.
const SKIP_TARGET_MAX: u64 = 1 << 52;
/// Beyond this many ranges, the oldest two are merged, so a cursor between them becomes invalid too.
const SKIPPED_RANGES_MAX: usize = 256;

/// A position higher than any that a cluster with a correct clock has assigned before `now`.
fn position_at(now: Stamp) -> Position {
    Position(now.saturating_sub(POSITION_EPOCH).saturating_mul(POSITIONS_PER_MS).min(SKIP_TARGET_MAX))
}

/// A position higher than any that a cluster can have assigned by `now`, if it was at `last` at `last_at`. The wall
/// clock alone is not enough: if it was once ahead, the positions still are, so the elapsed time is added to `last`.
pub(super) fn position_after(last: Position, last_at: Stamp, now: Stamp) -> Position {
    let elapsed_positions = now.saturating_sub(last_at).saturating_mul(POSITIONS_PER_MS);
    let by_elapsed_time = Position(last.0.saturating_add(elapsed_positions).min(SKIP_TARGET_MAX));
    by_elapsed_time.max(position_at(now)).max(last)
}

impl State {
    pub(crate) fn cold_start_position(&self, now: Stamp) -> Position {
        // A restore has already counted the age of its data. Counting it again would put the positions ahead of the
        // clock, and thus above those of the next new cluster.
        let is_just_restored = self.predecessors.last().is_some_and(|predecessor| predecessor.skipped == self.position);
        let count_age_from = if is_just_restored { now } else { self.time() };
        position_after(self.position, count_age_from, now)
    }

    /// Moves a new cluster above all ids that an earlier cluster has given to the same backend.
    pub(in crate::state) fn skip_positions_of_earlier_clusters(&mut self) {
        self.skip_to_position(position_at(self.time()));
    }

    /// Moves the cluster above an export's last position, and above any that the exporting cluster has assigned since.
    pub(in crate::state) fn skip_beyond_position(&mut self, last: Position) {
        if last >= self.position {
            self.skip_to_position(position_at(self.time()).max(Position(last.0 + 1)));
        }
    }

    /// Moves the current command to the position `to`, and records the range in between as skipped.
    pub(in crate::state) fn skip_to_position(&mut self, to: Position) {
        if to <= self.position {
            return;
        }
        self.skipped.push(self.position..to);
        if self.skipped.len() > SKIPPED_RANGES_MAX {
            let oldest = self.skipped.remove(0);
            self.skipped[0].start = oldest.start;
        }
        self.position = to;
        self.put_row(keys::meta_row_key("skipped"), &self.skipped.clone());
    }

    pub(crate) fn last_skipped_ranges(&self, count: usize) -> Vec<Range<Position>> {
        self.skipped[self.skipped.len().saturating_sub(count)..].to_vec()
    }

    /// True if this cluster skipped the position, so only a predecessor or a lost history can have used it.
    pub fn is_skipped_position(&self, position: Position) -> bool {
        self.skipped.iter().any(|range| range.contains(&position))
            || self.predecessors.iter().any(|predecessor| predecessor.may_have_used_position(position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Batch, Command},
        level::{self, Level},
        state::{Outbox, Predecessor},
    };

    const NOW: Stamp = POSITION_EPOCH + 1_000_000;
    const NEXT_DAY: Stamp = NOW + 86_400_000;

    /// Applies a cold start and two arbitrary commands, and returns the positions of all three.
    fn cold_start(state: &mut State, stamp: Stamp) -> [Position; 3] {
        let start = Command::ColdStarted { info: Box::default(), position: state.cold_start_position(stamp) };
        let commands = vec![start, Command::EndDeploy, Command::EndDeploy];
        state.apply(&Batch { node: 1, incarnation: stamp, sequence: 1, stamp, commands });
        [2, 1, 0].map(|back| Position(state.position().0 - back))
    }

    fn reload(state: &State) -> State {
        State::load(state.pairs().map(|(key, value)| (key.to_vec(), value.to_vec())))
    }

    #[test]
    fn each_rollback_skips_the_positions_of_all_lost_histories() {
        let mut snapshot = State::default();
        let kept = cold_start(&mut snapshot, NOW);
        // Each round rolls back to the snapshot, which loses every position that was assigned after it.
        let mut lost = vec![Position(snapshot.position().0 + 1)];
        for round in 1..=3 {
            let mut restored = reload(&snapshot);
            let assigned = cold_start(&mut restored, NOW + round);
            let restored = reload(&restored);
            assert!(lost.iter().all(|position| restored.is_skipped_position(*position)));
            assert!(!kept.iter().chain(&assigned).any(|position| restored.is_skipped_position(*position)));
            lost.extend(assigned);
        }
    }

    fn new_cluster(level: Level, stamp: Stamp) -> State {
        let mut state = State::default();
        let commands = vec![Command::Started(Default::default()), Command::SetLevel(level)];
        state.apply(&Batch { node: 1, incarnation: 1, sequence: 1, stamp, commands });
        state
    }

    fn cluster_restored_on_next_day() -> State {
        let mut state = new_cluster(level::KNOWN.max, NOW);
        let is_over = false;
        let predecessor = Predecessor::new("abc".to_owned(), state.position(), NOW, NEXT_DAY, is_over);
        state.outbox = Outbox::with_gap_at(predecessor.skipped);
        state.position = predecessor.skipped;
        state.predecessors = vec![predecessor];
        state
    }

    #[test]
    fn a_new_cluster_skips_nothing_at_an_old_level() {
        assert_eq!(new_cluster(level::PIPELINING, NOW).position(), Position(2), "it has applied two commands");
    }

    #[test]
    fn the_webhook_gap_of_a_restore_reaches_up_to_the_first_start() {
        let mut restored = cluster_restored_on_next_day();
        let [start, ..] = cold_start(&mut restored, NEXT_DAY + 1);
        assert_eq!(restored.outbox_gap().map(|gap| gap.position), Some(start));
    }

    #[test]
    fn a_new_cluster_begins_above_an_earlier_one_that_was_restored() {
        let mut restored = cluster_restored_on_next_day();
        cold_start(&mut restored, NEXT_DAY + 1);
        let [.., last] = cold_start(&mut restored, NEXT_DAY + 2);

        let new = new_cluster(level::KNOWN.max, NEXT_DAY + 3);
        assert!(new.position() > last && new.is_skipped_position(last));
    }

    #[test]
    fn old_ranges_are_merged_and_never_forgotten() {
        let mut state = State::default();
        let assigned: Vec<_> =
            (0..=SKIPPED_RANGES_MAX as u64).map(|nth| cold_start(&mut state, NOW + nth)[0]).collect();
        assert_eq!(state.skipped.len(), SKIPPED_RANGES_MAX);
        assert!(state.is_skipped_position(Position(1)), "the oldest range is still covered");
        assert!(state.is_skipped_position(assigned[0]), "the first start lay between the two ranges that were merged");
        assert!(!state.is_skipped_position(assigned[1]), "the second start lies after the merged range");
    }

    #[test]
    fn a_wrong_clock_does_not_exhaust_the_positions() {
        assert!(State::default().cold_start_position(Stamp::MAX).0 < 1 << 53, "exact as a JSON number");
    }
}
