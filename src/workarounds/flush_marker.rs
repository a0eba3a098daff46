//! An event that marks the end of socketioxide's queue for one socket. It is removed before it reaches the client. At
//! that point, everything before it has been written.

use serde_json::json;

use super::outbound_packet_editor::PacketSubstitution;
use crate::packet::head::NamespacePrefix;

/// Name of the event. It has no arguments.
pub const FLUSH_MARKER_EVENT: &str = "moim:last";

/// The substitution that removes the event. It is pending until socketioxide has written the event.
pub fn flush_marker_removal(ns: &str) -> PacketSubstitution {
    PacketSubstitution::Exact {
        from: format!("42{}{}", NamespacePrefix(ns), json!([FLUSH_MARKER_EVENT])).into_bytes(),
        to: Vec::new(),
    }
}

/// A substitution that leaves the DISCONNECT packet as it is, and is pending until then. No event can follow that packet.
pub fn disconnect_as_flush_marker(ns: &str) -> PacketSubstitution {
    let packet = format!("41{}", NamespacePrefix(ns)).into_bytes();
    PacketSubstitution::Exact { from: packet.clone(), to: packet }
}
