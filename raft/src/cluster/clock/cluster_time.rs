//! Tracks the cluster's time on one node, and decides which leaps of the wall clocks to accept.
//!
//! The *state's clock* stamps the log, and advances with each node's monotonic clock. The *time of day* is that clock
//! plus a *shift*. Each *comparison* of the nodes' wall clocks corrects it, if they are within [`CLOCK_SKEW_MAX_MS`] of
//! it. A larger difference means that all of them have leapt. One reading does not prove that, so leaps are debounced:
//!
//! | leap | accepted |
//! | --- | --- |
//! | under a year, seen by the first comparison after a start | at once: the whole cluster may have been off |
//! | any other | when every comparison during [`CLOCK_LEAP_DEBOUNCE`] has seen it |
//!
//! An accepted leap becomes a [`Command::Shift`](crate::command::Command::Shift). Format levels below 4 have no shift,
//! so there the stamps themselves leap.

use std::time::Duration;

use tokio::time::Instant;

use super::{CLOCK_SKEW_MAX_MS, saturating_millis, stamp_to_i64};
use crate::{
    command::Stamp,
    level,
    state::{State, clock_shifts::Shift},
};

pub const CLOCK_LEAP_DEBOUNCE: Duration = Duration::from_secs(20);
/// The longest leap that is accepted immediately after a start. Machines without a battery boot with a date that is
/// many years off, and fetch the right one a moment later.
const YEAR_MS: i64 = 366 * 24 * 3_600_000;

/// The time as the replicated log last recorded it.
#[derive(Clone, Copy, Debug)]
pub struct ReplicatedTime {
    /// The state's clock; zero before the first command.
    pub clock: Stamp,
    pub shift: Shift,
    pub can_shift: bool,
}

impl ReplicatedTime {
    pub fn of(state: &State) -> Self {
        let can_shift = state.cluster_supports(level::CLOCK_SHIFTS);
        Self { clock: state.clock(), shift: state.shifts().last(), can_shift }
    }
}

#[derive(Debug)]
pub struct Timekeeper {
    reference: ReferencePoint,
    last_wall_reading: Option<(Stamp, Instant)>,
    /// True once the wall clocks have agreed with the time of day, since this process started.
    has_agreed: bool,
    observed_leap: Option<ClockLeap>,
}

/// A reading of the state's clock, from which later ones are extrapolated.
#[derive(Clone, Copy, Debug)]
struct ReferencePoint {
    /// Zero while the cluster has no time.
    state_clock: Stamp,
    read_at: Instant,
    /// The `since` of the shift that was in force at the reading.
    shift_since: Stamp,
}

impl ReferencePoint {
    fn new(state_clock: Stamp, log: ReplicatedTime, now: Instant) -> Self {
        Self { state_clock, read_at: now, shift_since: log.shift.since }
    }

    fn extrapolate(&self, log: ReplicatedTime, now: Instant) -> Option<Stamp> {
        // State received from another node may contain a shift that this node never saw, which voids its reading.
        let is_valid = self.shift_since == log.shift.since && self.state_clock > 0;
        is_valid.then(|| self.state_clock + elapsed_ms(self.read_at, now))
    }
}

/// A difference that every comparison since `first_seen` has shown.
#[derive(Clone, Copy, Debug)]
struct ClockLeap {
    /// The wall clocks minus the time of day.
    off_ms: i64,
    first_seen: Instant,
}

impl Timekeeper {
    pub fn new(now: Instant) -> Self {
        let reference = ReferencePoint { state_clock: 0, read_at: now, shift_since: 0 };
        Self { reference, last_wall_reading: None, has_agreed: false, observed_leap: None }
    }

    /// The state's clock, extrapolated to `now`; zero until the cluster has a time. Extrapolation restarts from the
    /// log's clock if the estimate is void or has fallen behind.
    pub fn state_clock(&mut self, log: ReplicatedTime, now: Instant) -> Stamp {
        // Without shifts, the clock follows the wall clocks backwards too, so an estimate behind the log can be right.
        let may_lag_the_log = self.has_agreed && !log.can_shift;
        if let Some(estimate) = self.reference.extrapolate(log, now)
            && (estimate >= log.clock || may_lag_the_log)
        {
            // Keep the reference point. Moving it on every call would lose a fraction of a millisecond each time.
            return estimate;
        }
        self.reference = ReferencePoint::new(log.clock, log, now);
        log.clock
    }

    /// `None` if the cluster has no time yet.
    pub fn time_of_day(&mut self, log: ReplicatedTime, now: Instant) -> Option<Stamp> {
        let clock = self.state_clock(log, now);
        (clock > 0).then(|| clock.saturating_add_signed(log.shift.ms))
    }

    /// Records that the wall clocks show `wall`, and corrects a small difference. Returns the length of a new leap
    /// that must be debounced.
    pub fn observe_wall_clock(&mut self, log: ReplicatedTime, wall: Stamp, now: Instant) -> Option<i64> {
        self.last_wall_reading = Some((wall, now));
        let off_ms = match self.state_clock(log, now) {
            // A new cluster has no time to leap from.
            0 => 0,
            clock => self.wall_offset_ms(log, clock, now),
        };
        let is_leap = off_ms.abs() > CLOCK_SKEW_MAX_MS;
        if !is_leap {
            self.follow_wall_clocks(log, wall, now);
            return None;
        }

        let differs = |leap: ClockLeap| leap.off_ms.abs_diff(off_ms) > CLOCK_SKEW_MAX_MS.unsigned_abs();
        let is_new_leap = self.observed_leap.is_none_or(differs);
        if is_new_leap {
            self.observed_leap = Some(ClockLeap { off_ms, first_seen: now });
        }
        // If the log supports shifts, an accepted leap is left to `due_shift`. Otherwise the state's clock must leap.
        if !log.can_shift && self.accepts_leap(off_ms, now) {
            self.follow_wall_clocks(log, wall, now);
            return None;
        }
        if is_new_leap { self.pending_leap_ms() } else { None }
    }

    /// Sets the state's clock so that the time of day equals `wall`.
    fn follow_wall_clocks(&mut self, log: ReplicatedTime, wall: Stamp, now: Instant) {
        self.reference = ReferencePoint::new(wall.saturating_add_signed(-log.shift.ms), log, now);
        self.has_agreed = true;
        self.observed_leap = None;
    }

    /// The shift that the log should have, if the wall clocks have leapt and the leap is accepted.
    pub fn due_shift(&mut self, log: ReplicatedTime, now: Instant) -> Option<i64> {
        let clock = self.state_clock(log, now);
        let off_ms = self.wall_offset_ms(log, clock, now);
        let has_time = log.clock > 0;
        let is_leap = off_ms.abs() > CLOCK_SKEW_MAX_MS;
        let is_due = log.can_shift && has_time && is_leap && self.accepts_leap(off_ms, now);
        is_due.then(|| log.shift.ms.saturating_add(off_ms))
    }

    /// Length of a leap that is being debounced.
    pub fn pending_leap_ms(&self) -> Option<i64> {
        self.observed_leap.map(|leap| leap.off_ms).filter(|off_ms| !self.skips_debounce(*off_ms))
    }

    /// True if the first comparison has found a leap that the log does not have yet.
    pub fn is_shift_pending(&mut self, log: ReplicatedTime, now: Instant) -> bool {
        !self.has_agreed && self.due_shift(log, now).is_some()
    }

    /// The wall clocks minus the time of day.
    fn wall_offset_ms(&self, log: ReplicatedTime, clock: Stamp, now: Instant) -> i64 {
        let Some((wall, at)) = self.last_wall_reading else { return 0 };
        let wall_now = stamp_to_i64(wall + elapsed_ms(at, now));
        let time_of_day = stamp_to_i64(clock).saturating_add(log.shift.ms);
        wall_now.saturating_sub(time_of_day)
    }

    fn accepts_leap(&self, off_ms: i64, now: Instant) -> bool {
        let has_persisted = self
            .observed_leap
            .is_some_and(|leap| now.saturating_duration_since(leap.first_seen) >= CLOCK_LEAP_DEBOUNCE);
        has_persisted || self.skips_debounce(off_ms)
    }

    fn skips_debounce(&self, off_ms: i64) -> bool {
        !self.has_agreed && off_ms.abs() < YEAR_MS
    }
}

fn elapsed_ms(since: Instant, now: Instant) -> Stamp {
    saturating_millis(now.saturating_duration_since(since))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const START_TIME_MS: Stamp = 1_700_000_000_000;

    /// A one-node cluster whose log accepts whatever the timekeeper proposes. The true time starts at `START_TIME_MS`.
    struct TimekeeperSimulation {
        log: ReplicatedTime,
        keeper: Timekeeper,
        begun: Instant,
        now: Instant,
        wall_error_ms: i64,
    }

    impl TimekeeperSimulation {
        fn starting_with_state_clock(clock: Stamp) -> Self {
            let now = Instant::now();
            let log = ReplicatedTime { clock, shift: Shift::default(), can_shift: true };
            let mut keeper = Timekeeper::new(now);
            keeper.state_clock(log, now);
            Self { log, keeper, begun: now, now, wall_error_ms: 0 }
        }

        fn true_time(&self) -> Stamp {
            START_TIME_MS + elapsed_ms(self.begun, self.now)
        }

        /// Runs for `seconds`, comparing the clocks every 2 s. Returns the time of day's error in seconds.
        fn error_after(&mut self, seconds: u64) -> i64 {
            for _ in 0..seconds / 2 {
                self.now += Duration::from_secs(2);
                let wall = self.true_time().saturating_add_signed(self.wall_error_ms);
                self.keeper.observe_wall_clock(self.log, wall, self.now);
                self.log.clock = self.keeper.state_clock(self.log, self.now);
                if let Some(ms) = self.keeper.due_shift(self.log, self.now) {
                    self.log.shift = Shift { since: self.log.clock, ms };
                }
            }
            let time = self.keeper.time_of_day(self.log, self.now).expect("a time");
            (stamp_to_i64(time) - stamp_to_i64(self.true_time())) / 1000
        }
    }

    #[test]
    fn a_persistent_leap_shifts_the_time_of_day_but_not_the_state_clock() {
        for leap in [HOUR_MS, -HOUR_MS, 30 * 24 * HOUR_MS, 50 * YEAR_MS] {
            let mut cluster = TimekeeperSimulation::starting_with_state_clock(START_TIME_MS);
            assert_eq!(cluster.error_after(10), 0);
            cluster.wall_error_ms = leap;
            assert_eq!(cluster.error_after(18), 0, "{leap}: under 20 s, it may be a transient fault");
            cluster.wall_error_ms = 0;
            assert_eq!(cluster.error_after(40), 0, "{leap}: the fault has passed without a trace");
            cluster.wall_error_ms = leap;
            assert_eq!(cluster.error_after(24), leap / 1000, "{leap}: after 20 s, the leap is accepted");
            assert_eq!(cluster.log.clock / 1000, cluster.true_time() / 1000, "{leap}: the state's clock has not leapt");
            cluster.wall_error_ms = 0;
            assert_eq!(cluster.error_after(24), 0, "{leap}: the leap back is accepted too");
        }
    }

    #[test]
    fn a_leap_of_hours_after_a_cluster_restart_is_accepted_at_once() {
        for off in [8 * HOUR_MS, -9 * HOUR_MS] {
            let mut cluster =
                TimekeeperSimulation::starting_with_state_clock(START_TIME_MS.saturating_add_signed(-off));
            cluster.keeper.observe_wall_clock(cluster.log, START_TIME_MS, cluster.now);
            assert!(cluster.keeper.is_shift_pending(cluster.log, cluster.now));
            assert_eq!(cluster.error_after(2), 0);
            assert!(!cluster.keeper.is_shift_pending(cluster.log, cluster.now));
        }
    }

    #[test]
    fn a_leap_of_years_after_a_cluster_restart_is_debounced() {
        // A machine without a battery was off for a minute, and is in 1970 until a time server responds.
        let mut cluster = TimekeeperSimulation::starting_with_state_clock(START_TIME_MS - 60_000);
        cluster.wall_error_ms = -stamp_to_i64(START_TIME_MS);
        assert_eq!(cluster.error_after(6), -60, "the time of day continues from the log");
        cluster.wall_error_ms = 0;
        assert_eq!(cluster.error_after(2), 0, "the leap of a minute is accepted at once");
    }

    #[test]
    fn a_small_difference_is_corrected_without_a_shift() {
        let mut cluster = TimekeeperSimulation::starting_with_state_clock(START_TIME_MS);
        cluster.wall_error_ms = 4000;
        assert_eq!(cluster.error_after(2), 4, "the time of day follows the wall clocks at once");
        assert_eq!(cluster.log.shift, Shift::default());
    }

    #[test]
    fn below_level_4_the_stamps_follow_a_leap() {
        for leap in [HOUR_MS, -HOUR_MS] {
            let mut cluster = TimekeeperSimulation::starting_with_state_clock(START_TIME_MS);
            cluster.log.can_shift = false;
            cluster.error_after(10);
            cluster.wall_error_ms = leap;
            assert_eq!(cluster.error_after(18), 0, "the leap is debounced for 20 s");
            assert_eq!(cluster.error_after(6), leap / 1000);
            assert_eq!(cluster.log.shift, Shift::default());
        }
    }

    #[test]
    fn frequent_reads_do_not_slow_the_clock() {
        let begun = Instant::now();
        let log = TimekeeperSimulation::starting_with_state_clock(START_TIME_MS).log;
        let mut keeper = Timekeeper::new(begun);
        let readings = (0..=100_000).map(|n| keeper.state_clock(log, begun + Duration::from_micros(20 * n)));
        assert_eq!(readings.last(), Some(START_TIME_MS + 2000), "100,000 steps of 20 µs are 2 s");
    }

    #[test]
    fn a_node_that_gets_its_state_from_others_takes_their_clock() {
        let now = Instant::now();
        let mut keeper = Timekeeper::new(now);
        let empty = ReplicatedTime { clock: 0, shift: Shift::default(), can_shift: false };
        keeper.observe_wall_clock(empty, START_TIME_MS, now);
        assert_eq!(keeper.state_clock(empty, now), START_TIME_MS, "a new cluster begins with the wall clock");
        let shift = Shift { since: START_TIME_MS - 5000, ms: HOUR_MS };
        let log = ReplicatedTime { clock: START_TIME_MS.saturating_add_signed(-HOUR_MS), shift, can_shift: true };
        assert_eq!(keeper.state_clock(log, now), log.clock, "an unseen shift voids the node's own estimate");
        assert_eq!(keeper.time_of_day(log, now), Some(START_TIME_MS));
    }
}
