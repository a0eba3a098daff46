//! Decides how fast a draining node closes its clients: as fast as the other nodes admit them, within the window and
//! the deadline.
//!
//! A client that is still on a draining node is served well, but one that waits for its CONNECT reply is not. The
//! signal is therefore the *backlog*: the nodes' connects in progress, above their *baseline*. A busy processor, a slow
//! log and a slow hook or middleware all raise it. Clients that return late or never add nothing to it, and neither do
//! nodes that send no report.
//!
//! The baseline stands for connects that the drain did not cause, such as new visitors or bots that a middleware never
//! admits. It is the lowest count so far. It rises if a pause does not change the backlog, so other clients cannot
//! stall a drain.
//!
//! A close shows in the backlog only when its client returns, up to two seconds later, so the rate follows TCP's
//! congestion control:
//!
//! ```text
//! slow start: the rate doubles each second ─▶ backlog: no closes, the rate falls ─▶ the rate rises slowly ─▶ backlog …
//! ```
//!
//! The closes also load this node. If it falls behind, its clients do not even reach the other nodes, so no backlog
//! shows. Its calls to [`Pace::step`] then run late, which also lowers the rate.
//!
//! The window caps the rate. A deadline *forces* closes despite a backlog, early enough to avoid a final burst.
//!
//! This module does no I/O and reads no clock. The scripts in `tests/scripts/pace` are its specification.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use moim_raft::NodeId;

/// Closes pause above this backlog. `tests/clients/bench/large_roll.mjs` bounds it from both sides: a larger value
/// slows other clients' acks too much, and a smaller one makes the roll take too long.
const BACKLOG_MAX: usize = 24;
/// Extra backlog allowed, in standard deviations. The baseline is the lowest count, and noise spans about this many.
const BASELINE_DEVIATIONS: usize = 5;
/// A backlog that stays unchanged for this long during a pause becomes the baseline.
const STEADY_BACKLOG_TIME: Duration = Duration::from_secs(5);
/// Closes per second at the start. Late steps lower the rate only to this, because an always-busy node must drain too.
const INITIAL_RATE: f64 = 50.0;
/// Closes per second after a long pause.
const RATE_MIN: f64 = 5.0;
/// Factors applied to the rate per second.
const SLOW_START_GROWTH: f64 = 2.0;
const STEADY_GROWTH: f64 = 1.15;
const DECAY: f64 = 0.25;
/// The forcing threshold, as a multiple of the even rate that would meet the deadline. This leaves a third of the time
/// for pauses.
const FORCING_THRESHOLD_FACTOR: f64 = 1.5;
/// How long a report counts. This outlasts the silence of an overloaded node.
const REPORT_TTL: Duration = Duration::from_secs(2);
pub const STEP_INTERVAL: Duration = Duration::from_millis(10);
/// A step is late if it comes this long after the previous one.
const LATE_STEP_TIME: Duration = Duration::from_millis(20);
/// A step counts for at most this long, so that a stalled node does not catch up in a burst.
const STEP_MAX: Duration = Duration::from_millis(100);

/// Paces one series of closes. Rates are in closes per second, and times count from the start of the series.
pub struct Pace {
    /// The rate that spreads the closes over the whole window.
    rate_max: f64,
    rate: f64,
    /// The rate doubles until it reaches this: half of the rate that last caused a backlog.
    slow_start_threshold: f64,
    /// The deadline forces closes once the remaining clients need more than this rate.
    forcing_threshold: Option<f64>,
    /// Closes that the rate has allowed but that have not been made yet.
    credit: f64,
    /// `Some` while closes are paused. Holds an earlier count, for detecting a steady backlog.
    pause: Option<Sample>,
    last_step: Duration,
    nodes: BTreeMap<NodeId, NodeLoad>,
}

#[derive(Clone, Copy)]
struct Sample {
    at: Duration,
    connects: usize,
}

struct NodeLoad {
    report: Sample,
    baseline: usize,
}

pub struct Closes {
    pub count: usize,
    pub limit: Limit,
}

/// What currently determines the pace.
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
            forcing_threshold: None,
            // The first client is not kept waiting.
            credit: 1.0,
            pause: None,
            last_step: Duration::ZERO,
            nodes: BTreeMap::new(),
        }
    }

    /// Records a node's connects in progress. Its baseline drops to that count if the count is lower.
    pub fn record(&mut self, node: NodeId, connects: usize, at: Duration) {
        let baseline = self.nodes.get(&node).map_or(connects, |load| load.baseline.min(connects));
        self.nodes.insert(node, NodeLoad { report: Sample { at, connects }, baseline });
    }

    /// Decides how many of the `remaining` clients are closed now. `time_left` is the time until the deadline, if there
    /// is one.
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
            if let Some(forced_rate) = self.rate_forced_by_deadline(remaining, time_left)
                && forced_rate > rate
            {
                rate = forced_rate;
                limit = Limit::Deadline;
            }
        }

        self.credit += rate * seconds;
        let count = (self.credit as usize).min(remaining);
        self.credit = self.credit.fract();
        Closes { count, limit }
    }

    /// The rate needed to meet the deadline, if it exceeds the forcing threshold. The first call fixes the threshold.
    fn rate_forced_by_deadline(&mut self, remaining: usize, time_left: Duration) -> Option<f64> {
        let needed_rate = (remaining as f64 - self.credit) / time_left.as_secs_f64();
        let initial_threshold = self.rate_max.min(needed_rate * FORCING_THRESHOLD_FACTOR);
        let forcing_threshold = *self.forcing_threshold.get_or_insert(initial_threshold);
        (needed_rate > forcing_threshold).then_some(needed_rate)
    }

    /// Starts or ends a pause. A backlog that stays steady during a pause becomes the baseline.
    fn update_pause(&mut self, now: Duration) {
        let reporting = || self.nodes.values().filter(|load| now < load.report.at + REPORT_TTL);
        let connects: usize = reporting().map(|load| load.report.connects).sum();
        let baseline: usize = reporting().map(|load| load.baseline).sum();
        // Clients connect independently, so the standard deviation of their count is its square root.
        let noise = BASELINE_DEVIATIONS * baseline.isqrt();
        let has_backlog = connects > baseline + noise + BACKLOG_MAX;
        if !has_backlog {
            self.pause = None;
            return;
        }
        match self.pause {
            None => {
                self.slow_start_threshold = self.rate / 2.0;
                self.pause = Some(Sample { at: now, connects });
            }
            Some(earlier) if now >= earlier.at + STEADY_BACKLOG_TIME => {
                let is_steady = connects.abs_diff(earlier.connects) <= connects.isqrt();
                if is_steady {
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
