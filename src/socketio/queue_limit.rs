//! Limit for the bytes that wait for a socket, broadcasts included. The transport is cut above it, and the client
//! recovers. Events that a handler emits to a single socket (`socket.emit`) are not counted here; socketioxide limits
//! their number.

use prometheus::IntCounter;
use socketioxide_core::{
    Value,
    packet::{Packet, PacketData},
};

use crate::{client::Transport, workarounds::packet_size::predict_event_wire_size};

/// Size above which a broadcast counts as large.
const LARGE_BROADCAST_BYTES: usize = 64 << 10;
/// Number of large broadcasts that may be queued on top of the limit. Otherwise two pictures in a row would cut a
/// client that keeps up.
const QUEUED_LARGE_BROADCASTS_MAX: usize = 8;

/// Bytes by which a broadcast of this size raises the limit of a queue, until the queue is empty again.
pub(super) fn large_broadcast_allowance(bytes: usize) -> usize {
    if bytes > LARGE_BROADCAST_BYTES { bytes * QUEUED_LARGE_BROADCASTS_MAX } else { 0 }
}

/// Limit for the queue of each transport.
pub struct SendQueueLimit {
    /// Largest number of queued bytes.
    pub queue_bytes_max: usize,
    /// Counts the transports that were cut.
    pub slow: IntCounter,
}

impl SendQueueLimit {
    /// Counts a packet that is about to be queued for these transports, and cuts those whose limit it exceeds.
    pub fn count_packet_or_cut(&self, packet: &Packet, transports: &[Transport]) {
        let bytes = event_wire_bytes(packet);
        for transport in transports.iter().filter(|transport| !transport.is_closed()) {
            if !transport.has_capacity(bytes, self.queue_bytes_max, large_broadcast_allowance(bytes)) {
                self.slow.inc();
                transport.cut();
            } else {
                transport.add_queued_bytes(bytes);
            }
        }
    }
}

/// Size of an event on a WebSocket.
fn event_wire_bytes(packet: &Packet) -> usize {
    match &packet.inner {
        PacketData::Event(Value::Str(json, attachments), _)
        | PacketData::BinaryEvent(Value::Str(json, attachments), _) => {
            predict_event_wire_size(&packet.ns, json, attachments.as_ref())
        }
        _ => 0,
    }
}
