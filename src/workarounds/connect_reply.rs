//! Replaces socketioxide's CONNECT reply and CONNECT_ERROR, which it recognizes by their exact bytes. The reply needs
//! moim's sid and a `pid`, and the error may need `data`.
//!
//! The connect middleware runs before socketioxide writes its packet, so it can register the substitution in time. The
//! reply contains socketioxide's random socket id, so no other packet has the same bytes.

use serde_json::json;
use socketioxide::socket::Sid;

use super::outbound_packet_editor::PacketSubstitution;
use crate::packet::head::NamespacePrefix;

/// Replaces socketioxide's CONNECT reply for `socket`. An empty `reply` removes it.
pub fn connect_reply_substitution(ns: &str, socket: Sid, reply: Vec<u8>) -> PacketSubstitution {
    PacketSubstitution::Exact { from: self::build_connect_reply(ns, socket.as_str(), None), to: reply }
}

/// Builds a CONNECT reply. A stock client takes `sid` as its id, and tries to recover only if it has received a `pid`.
/// Neither needs escaping in JSON, because both are base-64 text that this server has generated.
pub fn build_connect_reply(ns: &str, sid: &str, pid: Option<&str>) -> Vec<u8> {
    let pid = pid.map(|pid| format!(",\"pid\":\"{pid}\"")).unwrap_or_default();
    format!("40{}{{\"sid\":\"{sid}\"{pid}}}", NamespacePrefix(ns)).into_bytes()
}

/// Adds `data` to the CONNECT_ERROR with this message. Returns `None` if the packet would exceed 64 KiB.
pub fn connect_error_substitution(ns: &str, message: &str, data: &serde_json::Value) -> Option<PacketSubstitution> {
    whole_connect_error_substitution(ns, message, &json!({ "message": message, "data": data }).to_string())
}

/// Replaces the JSON of the CONNECT_ERROR with this message. Returns `None` if the packet would exceed 64 KiB.
pub fn whole_connect_error_substitution(ns: &str, message: &str, error: &str) -> Option<PacketSubstitution> {
    let from = connect_error(ns, json!({ "message": message }));
    let to = connect_error(ns, error);
    (to.len() <= u16::MAX.into()).then_some(PacketSubstitution::Exact { from, to })
}

/// Replaces the CONNECT_ERROR that has this message with text that is not a valid packet. A stock client then reports
/// `connect_error` and retries, as when its first request is refused.
pub fn transport_error_substitution(ns: &str, message: &str) -> PacketSubstitution {
    PacketSubstitution::Exact { from: connect_error(ns, json!({ "message": message })), to: b"Forbidden".into() }
}

fn connect_error(ns: &str, error: impl std::fmt::Display) -> Vec<u8> {
    format!("44{}{error}", NamespacePrefix(ns)).into_bytes()
}
