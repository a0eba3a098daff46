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
//! This module does no I/O and reads no clock. The scripts in `tests/admission` are its specification.

#[cfg(test)]
mod tests;

use std::time::Duration;

/// An ack waits in several queues, so it takes a few times as long. Timers alone are a millisecond or two late.
const TARGET_DELAY: Duration = Duration::from_millis(8);
/// Largest factor of one step, which makes about eight per second. A node also looks idle while its balancer stalls, and then gets the
/// requests of all admitted clients at once.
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

/// The limit of a quiet node.
pub fn initial_limit(threads: usize) -> f64 {
    threads as f64 * INITIAL_LIMIT_PER_THREAD
}

pub fn next_limit(limit: f64, Load { delay, handshakes, handshake_time, threads }: Load) -> f64 {
    // A node that is saturated by other work still admits clients.
    let min = threads as f64 + 1.0;
    let scaled_min = min * handshake_time.div_duration_f64(delay * DELAYS_PER_NEARBY_HANDSHAKE);
    let gradient = TARGET_DELAY.div_duration_f64(delay).max(scaled_min / limit).clamp(GRADIENT_MIN, GRADIENT_MAX);
    // A limit that is not in use must not grow, or the next crowd would be admitted all at once.
    let max = initial_limit(threads).max(2.0 * handshakes as f64);
    (limit * gradient).clamp(min, max)
}
