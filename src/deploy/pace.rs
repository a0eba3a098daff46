//! Decides how fast a node closes its clients: as fast as the other nodes admit them, within the window and the deadline.
//!
//! A client that is still on a draining node is served well, but one that waits for its CONNECT reply is not. So the signal is the
//! *backlog*: the nodes' connects in progress, above their *baseline*. A busy processor, a slow log and a slow hook or middleware all
//! raise it. A client that returns late or never does not, and neither does a node that reports nothing.
//!
//! The baseline stands for the connects that the drain has not caused, such as those of new visitors or of bots that a middleware never
//! admits. It is the lowest count so far. It rises if a pause does not change the backlog, so other clients cannot stall a drain.
//!
//! A close shows in the backlog only when its client returns, up to two seconds later. So the rate follows TCP's congestion control:
//!
//! ```text
//! slow start: the rate doubles each second ─▶ a backlog: no closes, and the rate falls ─▶ the rate rises slowly ─▶ a backlog …
//! ```
//!
//! The closes also load this node. If it falls behind itself, its clients do not even reach the others, and no backlog shows. Its steps
//! are late then, which lowers the rate too.
//!
//! The window caps the rate. A deadline overrides the backlog early enough that the last clients do not leave in a burst.
//!
//! This module does no I/O and reads no clock. The scripts in `tests/scripts/pace` are its specification.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use moim_raft::NodeId;

/// Largest backlog at which clients are closed. `tests/clients/bench/large_roll.mjs` bounds it from both sides: with a larger one the
/// acks of other clients become too slow, and with a smaller one the roll takes too long.
const BACKLOG_MAX: usize = 24;
/// Further backlog that is allowed, in standard deviations of the baseline. It covers the way from its lowest count to its highest.
const BASELINE_DEVIATIONS: usize = 5;
/// Time of a pause after which a backlog that has not changed becomes the baseline.
const STEADY_BACKLOG_TIME: Duration = Duration::from_secs(5);
/// Closes a second at the beginning. Late steps keep at least this rate, because a node that is always busy must be drained too.
const INITIAL_RATE: f64 = 50.0;
/// Closes a second after a long pause.
const RATE_MIN: f64 = 5.0;
/// Factors by which the rate changes in a second.
const SLOW_START_GROWTH: f64 = 2.0;
const STEADY_GROWTH: f64 = 1.15;
const DECAY: f64 = 0.25;
/// The rate that a deadline may force, as a multiple of the even rate that would meet it. This leaves a third of the time for pauses.
const FORCED_RATE_FACTOR: f64 = 1.5;
/// Time for which a report counts. It outlasts the silence of an overloaded node.
const REPORT_TTL: Duration = Duration::from_secs(2);
/// Interval at which steps are due.
pub const STEP_INTERVAL: Duration = Duration::from_millis(10);
/// Time since the previous step after which a step is late.
const LATE_STEP_TIME: Duration = Duration::from_millis(20);
/// Longest time that one step counts for, so that a node that was stalled does not catch up in a burst.
const STEP_MAX: Duration = Duration::from_millis(100);

/// The pace of one series of closes. Rates are closes a second, and times count from its beginning.
pub struct Pace {
    /// The rate at which the closes take the whole window.
    rate_max: f64,
    rate: f64,
    /// The rate up to which it doubles: half of the one that has last caused a backlog.
    slow_start_threshold: f64,
    /// The deadline forces the pace once the remaining clients need more than this rate. `None` without a deadline.
    forced_rate: Option<f64>,
    /// Closes that the rate has allowed, and that are not made yet.
    credit: f64,
    /// The connects in progress at an earlier time of the present pause. `None` outside of a pause.
    pause: Option<Sample>,
    last_step: Duration,
    nodes: BTreeMap<NodeId, NodeLoad>,
}

/// A number of connects in progress.
#[derive(Clone, Copy)]
struct Sample {
    at: Duration,
    connects: usize,
}

struct NodeLoad {
    report: Sample,
    baseline: usize,
}

/// The closes that are due now.
pub struct Closes {
    pub count: usize,
    pub limit: Limit,
}

/// The cause of the present pace.
#[derive(Clone, Copy, Debug)]
pub enum Limit {
    Rate,
    Backlog,
    Deadline,
}

impl Pace {
    pub fn new(clients: usize, window: Duration) -> Self {
        let rate_max = if window.is_zero() { f64::INFINITY } else { clients as f64 / window.as_secs_f64() };
        Self {
            rate_max,
            rate: INITIAL_RATE,
            slow_start_threshold: f64::INFINITY,
            forced_rate: None,
            // The first client is not kept waiting.
            credit: 1.0,
            pause: None,
            last_step: Duration::ZERO,
            nodes: BTreeMap::new(),
        }
    }

    /// Records the number of connects that a node has in progress.
    pub fn record(&mut self, node: NodeId, connects: usize, at: Duration) {
        let baseline = self.nodes.get(&node).map_or(connects, |load| load.baseline.min(connects));
        self.nodes.insert(node, NodeLoad { report: Sample { at, connects }, baseline });
    }

    /// Decides how many of the `remaining` clients are closed now. `time_left` is the time until the deadline, if there is one.
    pub fn step(&mut self, now: Duration, remaining: usize, time_left: Option<Duration>) -> Closes {
        let seconds = now.saturating_sub(self.last_step).min(STEP_MAX).as_secs_f64();
        self.last_step = now;
        self.update_pause(now);
        self.update_rate(seconds);
        let (mut rate, mut limit) = if self.pause.is_some() { (0.0, Limit::Backlog) } else { (self.rate, Limit::Rate) };
        if let Some(time_left) = time_left {
            if time_left.is_zero() {
                return Closes { count: remaining, limit: Limit::Deadline };
            }
            let needed_rate = (remaining as f64 - self.credit) / time_left.as_secs_f64();
            let forced_rate = *self.forced_rate.get_or_insert(self.rate_max.min(needed_rate * FORCED_RATE_FACTOR));
            if needed_rate > forced_rate.max(rate) {
                rate = needed_rate;
                limit = Limit::Deadline;
            }
        }
        self.credit += rate * seconds;
        let count = (self.credit as usize).min(remaining);
        self.credit = self.credit.fract();
        Closes { count, limit }
    }

    /// Begins or ends a pause.
    fn update_pause(&mut self, now: Duration) {
        let reporting = || self.nodes.values().filter(|load| now < load.report.at + REPORT_TTL);
        let connects: usize = reporting().map(|load| load.report.connects).sum();
        let baseline: usize = reporting().map(|load| load.baseline).sum();
        // Clients connect independently, so the standard deviation of their count is its square root.
        let is_behind = connects > baseline + BASELINE_DEVIATIONS * baseline.isqrt() + BACKLOG_MAX;
        if !is_behind {
            self.pause = None;
            return;
        }
        match self.pause {
            None => {
                self.slow_start_threshold = self.rate / 2.0;
                self.pause = Some(Sample { at: now, connects });
            }
            Some(earlier) if now >= earlier.at + STEADY_BACKLOG_TIME => {
                if connects.abs_diff(earlier.connects) <= connects.isqrt() {
                    self.nodes.values_mut().for_each(|load| load.baseline = load.report.connects);
                }
                self.pause = Some(Sample { at: now, connects });
            }
            Some(_) => {}
        }
    }

    fn update_rate(&mut self, seconds: f64) {
        let is_late = seconds > LATE_STEP_TIME.as_secs_f64();
        let factor = if self.pause.is_some() || (is_late && self.rate > INITIAL_RATE) {
            DECAY
        } else if self.rate < self.slow_start_threshold {
            SLOW_START_GROWTH
        } else {
            STEADY_GROWTH
        };
        self.rate = (self.rate * factor.powf(seconds)).max(RATE_MIN).min(self.rate_max);
    }
}
