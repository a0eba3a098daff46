//! Applies a socket's byte limit to broadcasts. If its queue exceeds the limit, the transport is cut and the client
//! recovers. Events that a handler emits to a single socket (`socket.emit`) are not counted here; socketioxide limits
//! their number.

use prometheus::IntCounter;
use socketioxide_core::{
    Value,
    packet::{Packet, PacketData},
};

use crate::{client::Transport, workarounds::packet_size::predict_event_wire_size};

const LARGE_BROADCAST_BYTES: usize = 64 << 10;
/// How many large broadcasts may be queued on top of the limit. Otherwise two pictures in a row would cut off a client
/// that is keeping up.
const QUEUED_LARGE_BROADCASTS_MAX: usize = 8;

/// How much a broadcast of this size raises a queue's limit, until the queue is empty again.
pub(super) fn large_broadcast_allowance(bytes: usize) -> usize {
    if bytes > LARGE_BROADCAST_BYTES { bytes * QUEUED_LARGE_BROADCASTS_MAX } else { 0 }
}

pub struct SendQueueLimit {
    pub queue_bytes_max: usize,
    /// Counts the transports that were cut.
    pub slow: IntCounter,
}

impl SendQueueLimit {
    /// Counts a packet that is about to be queued for these transports, and cuts any whose limit it exceeds.
    pub fn count_packet_or_cut(&self, packet: &Packet, transports: &[Transport]) {
        let bytes = event_wire_bytes(packet);
        for transport in transports.iter().filter(|transport| !transport.is_closed()) {
            if transport.has_capacity(bytes, self.queue_bytes_max, large_broadcast_allowance(bytes)) {
                transport.add_queued_bytes(bytes);
            } else {
                self.slow.inc();
                transport.cut();
            }
        }
    }
}

/// An event's size on a WebSocket.
fn event_wire_bytes(packet: &Packet) -> usize {
    match &packet.inner {
        PacketData::Event(Value::Str(json, attachments), _)
        | PacketData::BinaryEvent(Value::Str(json, attachments), _) => {
            predict_event_wire_size(&packet.ns, json, attachments.as_ref())
        }
        _ => 0,
    }
}
