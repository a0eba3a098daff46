//! Decides how many polling handshakes may be in progress, from the queueing delay.
//!
//! Neither signal is enough alone. A limit on the handshakes in progress reacts at once, to any bottleneck, because the next one begins
//! only when another has ended. But no fixed number suits all clients: a few nearby ones keep a core busy, while hundreds of distant or
//! idle ones cost little. The queueing delay tells them apart, but shows a handshake's cost only after its admission.
//!
//! So the delay steers the limit, which is multiplied by `target / delay` after each measurement. It settles where the node is busy
//! and still responsive, and keeps growing while the handshakes only wait for their clients or a backend.
//!
//! A node that is busy with other work misses the target however few clients it admits, so its limit falls to the minimum. Distant
//! clients and slow backends hold a permit many times as long as nearby ones, at no greater cost. The minimum grows by that factor,
//! so that they are admitted at the same rate.
//!
//! A node also looks idle while its balancer stalls, and then gets the requests of all admitted clients at once. As in TCP, the limit
//! therefore grows exponentially only until the node is congested, and linearly for a few seconds after that.
//!
//! This module does no I/O and reads no clock. The scripts in `tests/scripts/admission` are its specification.

#[cfg(test)]
mod tests;

use std::time::Duration;

/// An ack waits in several queues, so it takes a few times as long. Timers alone are a millisecond or two late.
const TARGET_DELAY: Duration = Duration::from_millis(8);
/// A delay that shows that the node is near its capacity.
const CONGESTED_DELAY: Duration = Duration::from_millis(16);
/// Number of steps after such a delay in which the limit grows by at most one for each thread. There are about eight steps per second.
const LINEAR_STEPS: u32 = 40;
/// Largest factor of one step.
const GRADIENT_MAX: f64 = 1.25;
const GRADIENT_MIN: f64 = 0.5;
const INITIAL_LIMIT_PER_THREAD: f64 = 4.0;
/// Duration of a nearby client's handshake on a busy node, in queueing delays.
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
    /// Number of further steps in which the limit grows only linearly.
    linear_steps: u32,
}

impl Limit {
    /// The limit of a quiet node.
    pub fn initial(threads: usize) -> Self {
        Self { permits: threads as f64 * INITIAL_LIMIT_PER_THREAD, linear_steps: 0 }
    }

    /// The limit after one more measurement.
    pub fn next(self, Load { delay, handshakes, handshake_time, threads }: Load) -> Self {
        // A node that is saturated by other work still admits clients.
        let min = threads as f64 + 1.0;
        let scaled_min = min * handshake_time.div_duration_f64(delay * DELAYS_PER_NEARBY_HANDSHAKE);
        let gradient = TARGET_DELAY.div_duration_f64(delay).max(scaled_min / self.permits);
        let mut permits = self.permits * gradient.clamp(GRADIENT_MIN, GRADIENT_MAX);

        let linear_steps = if delay >= CONGESTED_DELAY { LINEAR_STEPS } else { self.linear_steps.saturating_sub(1) };
        if linear_steps > 0 {
            permits = permits.min(self.permits + threads as f64);
        }
        // A limit that is not in use must not grow, or the next crowd would be admitted all at once.
        let max = Self::initial(threads).permits.max(2.0 * handshakes as f64);
        Self { permits: permits.clamp(min, max), linear_steps }
    }
}
