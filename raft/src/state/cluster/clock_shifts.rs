//! Clock shifts: the offset between the state's clock and the time of day.
//!
//! The state's clock never jumps: it advances with the leader's monotonic clock, and only while the cluster runs. Wall
//! clocks do jump: a time server is briefly wrong, a machine boots in 1970, or the whole cluster was off overnight.
//! When the leader accepts such a jump ([`cluster::clock`](crate::cluster::clock)), it proposes a [`Command::Shift`].
//! Added in level 4; below it, the clock is the time of day.
//!
//! | time | made of | used for |
//! | --- | --- | --- |
//! | clock | the timestamps of batches | durations, such as that of a deploy |
//! | time of day | clock + the current shift | the time of a message, and every time that is shown |
//! | time for expiry | clock + the lowest shift during the item's lifetime | expiring entries, `mid`s and bans |
//!
//! Invariant: before the cluster deletes something because of its age, it has run for at least that long, whatever the
//! wall clocks showed meanwhile.
//!
//! [`Command::Shift`]: crate::command::Command::Shift

use serde::{Deserialize, Serialize};

use crate::{
    command::{Refusal, Reply, Stamp},
    keys,
    state::State,
};

/// Maximum number of stored shifts. Beyond it, the two oldest are merged into one with the lower offset.
const CLOCK_SHIFTS_MAX: usize = 32;

/// Shifts of the time of day, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shifts(Vec<Shift>);

/// An offset between time of day and clock, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shift {
    /// When the offset took effect, on the state's clock.
    pub since: Stamp,
    pub ms: i64,
}

impl Shifts {
    pub fn last(&self) -> Shift {
        self.0.last().copied().unwrap_or_default()
    }

    pub(crate) fn add(&mut self, shift: Shift) {
        if self.0.is_empty() {
            let zero_shift_until_now = Shift::default();
            self.0.push(zero_shift_until_now);
        }
        if self.0.len() == CLOCK_SHIFTS_MAX {
            let oldest = self.0.remove(0);
            self.0[0] = Shift { since: oldest.since, ms: oldest.ms.min(self.0[0].ms) };
        }
        self.0.push(shift);
    }

    /// The lowest shift that was in effect within the last `age` milliseconds.
    fn lowest_within(&self, clock: Stamp, age: u64) -> i64 {
        // Each shift ends when the next one begins, and the last one never does.
        let ends = self.0.iter().skip(1).map(|next| next.since).chain([Stamp::MAX]);
        let recent = self.0.iter().zip(ends).filter(|(_, end)| end.saturating_add(age) >= clock);
        recent.map(|(shift, _)| shift.ms).min().unwrap_or_default()
    }
}

impl State {
    /// Sets the shift to `ms`. `seen` is the `since` of the last shift that the proposing leader knew of. If another
    /// shift has been applied in the meantime, the command is outdated and changes nothing.
    pub(in crate::state) fn apply_clock_shift(&mut self, seen: Stamp, ms: i64) -> Result<Reply, Refusal> {
        if self.shifts.last().since == seen {
            self.shifts.add(Shift { since: self.clock, ms });
            self.put_row(keys::meta_row_key("shifts"), &self.shifts.clone());
        }
        Ok(Reply::Done)
    }

    pub fn shifts(&self) -> &Shifts {
        &self.shifts
    }

    /// Time of day of the last command.
    pub fn time(&self) -> Stamp {
        self.time_of_day_at(self.clock)
    }

    pub fn time_of_day_at(&self, clock: Stamp) -> Stamp {
        clock.saturating_add_signed(self.shifts.last().ms)
    }

    /// The time of day for deciding whether an item is `age` ms old. It ignores forward jumps within that period.
    pub(in crate::state) fn time_of_day_for_expiry(&self, age: u64) -> Stamp {
        self.time_of_day_for_expiry_at(self.clock, age)
    }

    pub(in crate::state) fn time_of_day_for_expiry_at(&self, clock: Stamp, age: u64) -> Stamp {
        clock.saturating_add_signed(self.shifts.lowest_within(clock, age))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_uses_the_lowest_shift_within_the_age() {
        let mut shifts = Shifts::default();
        assert_eq!((shifts.last().ms, shifts.lowest_within(50, 10)), (0, 0));
        for (since, ms) in [(100, 70), (200, -30), (300, 500)] {
            shifts.add(Shift { since, ms });
        }
        let lowest = |clock| shifts.lowest_within(clock, 50);
        assert_eq!([310, 350, 351].map(lowest), [-30, -30, 500], "-30 ended at 300, so it counts until 300 + 50");
        assert_eq!(shifts.lowest_within(u64::MAX, u64::MAX), -30);
    }

    #[test]
    fn shift_list_is_bounded_and_keeps_the_lowest_shift() {
        let mut shifts = Shifts::default();
        for n in 1..200 {
            shifts.add(Shift { since: n * 10, ms: if n == 7 { -5 } else { 9 } });
        }
        assert_eq!((shifts.0.len(), shifts.last()), (CLOCK_SHIFTS_MAX, Shift { since: 1990, ms: 9 }));
        let clock = 2000;
        assert_eq!(shifts.lowest_within(clock, 10_000), -5, "the 7th shift survives in the merged oldest one");
        assert_eq!(shifts.lowest_within(clock, 100), 9, "the last 100 ms do not reach back to it");
    }
}
