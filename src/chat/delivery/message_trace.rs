//! Log lines that trace a message from its sender to its receivers. They are logged at `debug` level to the
//! `moim::message` target, with the message's id.
//!
//! | line | on | written by |
//! | --- | --- | --- |
//! | committed, and applied | each node | `moim_raft` |
//! | sent to sockets, with their number | each node | [`trace_message_delivered`] |
//! | acknowledged, with the time since its arrival | the sender's node | [`trace_message_acked`] |

use std::time::Instant;

use moim_raft::{command::RoomEntry, state::AppliedCommand};

/// Logs that a message was acknowledged. `from` is the sender's session, or a label if there is none. `arrived_at` is
/// when the event or request reached this node.
pub fn trace_message_acked(applied: &AppliedCommand, from: &str, arrived_at: Instant) {
    if applied.is_new_message() {
        let took_ms = arrived_at.elapsed().as_millis() as u64;
        tracing::debug!(target: "moim::message", id = %applied.position, from, took_ms, "acknowledged to its sender");
    }
}

pub fn trace_message_delivered(entry: &RoomEntry, sockets: usize) {
    if entry.what.message().is_some() {
        tracing::debug!(target: "moim::message", id = %entry.position, sockets, "sent to the sockets of this node");
    }
}
