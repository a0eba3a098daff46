//! Detects when socketioxide has written everything queued for a socket, which it does not report. A marker event is
//! queued last, and removed from the outbound bytes before it reaches the client.

use serde_json::json;

use super::outbound_packet_editor::PacketSubstitution;
use crate::packet::head::NamespacePrefix;

/// The marker event, which has no arguments.
pub const FLUSH_MARKER_EVENT: &str = "moim:last";

/// The substitution that removes the event. It is pending until socketioxide has written the event.
pub fn flush_marker_removal(ns: &str) -> PacketSubstitution {
    PacketSubstitution::Exact {
        from: format!("42{}{}", NamespacePrefix(ns), json!([FLUSH_MARKER_EVENT])).into_bytes(),
        to: Vec::new(),
    }
}

/// Uses the DISCONNECT packet as the marker, since no event can follow it. The substitution leaves the packet
/// unchanged, and is pending until it is written.
pub fn disconnect_as_flush_marker(ns: &str) -> PacketSubstitution {
    let packet = format!("41{}", NamespacePrefix(ns)).into_bytes();
    PacketSubstitution::Exact { from: packet.clone(), to: packet }
}
