//! Decides how many handshakes may be in progress, based on the queueing delay.
//!
//! Neither a concurrency limit nor the delay is enough alone. A limit reacts immediately to any bottleneck, because a
//! handshake starts only when another has finished. But no fixed number suits all clients: a few nearby ones keep a
//! core busy, while hundreds of distant or idle ones cost little. The delay tells them apart, but shows a handshake's
//! cost only after it was admitted.
//!
//! The delay therefore steers the limit, which is multiplied by `target / delay` after each measurement. It settles
//! where the node is busy but responsive, and keeps growing while handshakes only wait for clients or a backend.
//!
//! A node that is busy with other work misses the target however few clients it admits, so its limit falls to the
//! minimum. Distant clients and slow backends hold a permit many times longer than nearby clients, at no greater cost.
//! The minimum grows by that factor, so that they are admitted at the same rate.
//!
//! A node also looks idle while its balancer stalls, and then gets all admitted clients' requests at once. As in TCP,
//! the limit therefore grows exponentially only until the node is congested, and linearly for a few seconds afterwards.
//!
//! This module does no I/O and reads no clock. The scripts in `tests/scripts/admission` are its specification.

#[cfg(test)]
mod tests;

use std::time::Duration;

/// An ack waits in several queues, so its latency is a few times this. Timers alone are a millisecond or two late.
const TARGET_DELAY: Duration = Duration::from_millis(8);
/// At this delay, the node is near its capacity.
const CONGESTED_DELAY: Duration = Duration::from_millis(16);
/// For this many steps (about eight per second) after congestion, the limit grows by at most one per thread.
const LINEAR_STEPS: u32 = 40;
/// Bounds on the *gradient*, the factor by which one step multiplies the limit.
const GRADIENT_MAX: f64 = 1.25;
const GRADIENT_MIN: f64 = 0.5;
const INITIAL_LIMIT_PER_THREAD: f64 = 4.0;
/// How long a nearby client's handshake takes on a busy node, as a multiple of the queueing delay.
const DELAYS_PER_NEARBY_HANDSHAKE: u32 = 6;

#[derive(Clone, Copy)]
pub struct Load {
    pub delay: Duration,
    /// Number of handshakes in progress.
    pub handshakes: usize,
    /// Mean duration of the latest handshakes.
    pub handshake_time: Duration,
    pub threads: usize,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub struct Limit {
    pub permits: f64,
    /// Remaining steps of linear growth.
    linear_steps: u32,
}

impl Limit {
    /// The limit of a quiet node.
    pub fn initial(threads: usize) -> Self {
        Self { permits: threads as f64 * INITIAL_LIMIT_PER_THREAD, linear_steps: 0 }
    }

    /// Returns the limit after one more measurement.
    pub fn next(self, Load { delay, handshakes, handshake_time, threads }: Load) -> Self {
        // A node that is saturated by other work still admits clients.
        let min = threads as f64 + 1.0;
        let nearby_handshake_time = delay * DELAYS_PER_NEARBY_HANDSHAKE;
        let min_for_slow_handshakes = min * handshake_time.div_duration_f64(nearby_handshake_time);

        let gradient_to_target_delay = TARGET_DELAY.div_duration_f64(delay);
        let gradient_to_min = min_for_slow_handshakes / self.permits;
        let gradient = gradient_to_target_delay.max(gradient_to_min);
        let mut permits = self.permits * gradient.clamp(GRADIENT_MIN, GRADIENT_MAX);

        let linear_steps = if delay >= CONGESTED_DELAY { LINEAR_STEPS } else { self.linear_steps.saturating_sub(1) };
        if linear_steps > 0 {
            permits = permits.min(self.permits + threads as f64);
        }
        // An unused limit must not grow, or the next storm would be admitted all at once.
        let max = Self::initial(threads).permits.max(2.0 * handshakes as f64);
        Self { permits: permits.clamp(min, max), linear_steps }
    }
}
