//! Rewrites event names so that socketioxide can read them.
//!
//! socketioxide closes the connection if an event's name contains an escape or is not a string. But Python escapes
//! every non-ASCII character, and `emit(7)` in JavaScript sends a number. The start of such a packet is therefore
//! rewritten before socketioxide gets it:
//!
//! | a client sends | socketioxide gets | and calls |
//! |---|---|---|
//! | `["\ubc18\uc751",1]` | `["반응",1]` | the handler of `반응` |
//! | `[7,1]` | `["7",1]` | the handler of `7` |
//! | `["a\"b",1]`, `[null,1]` | `["DEL","a\"b",1]` | the fallback handler, which uses [`strip_event_name_mark`] |
//!
//! DEL (U+007F) is the *mark*: it is inserted as the name, so the client's name becomes the first argument. A client
//! cannot forge the mark, because a name that begins with DEL is marked too. The same pass applies `acks_as_events`.

use std::borrow::Cow;

use bytes::Bytes;

use super::acks_as_events::plan_ack_rewrite;
use crate::packet::{
    head::{PacketHeadError, PacketKind, SocketIoPacketHead},
    polling_body,
};

/// Stands in for an event name that cannot be written without an escape.
const ESCAPED_EVENT_NAME_MARK: char = '\u{7f}';
const MARKED_EVENT_PREFIX: &str = "[\"\u{7f}\"";
/// How an event that stands for an [ack](super::acks_as_events) begins.
pub(super) const ACK_EVENT_PREFIX: &str = "[\"\u{7f}ack\"";
/// The most that a rewrite can add to a packet.
pub const NAME_REWRITE_EXTRA_BYTES_MAX: usize = ACK_EVENT_PREFIX.len();
/// An event's name must end within this many bytes of the packet's start. A longer name is always marked.
pub const NAME_SCAN_BYTES: usize = 2048;

/// The rewrite that a client's packet needs before socketioxide gets it.
#[derive(Debug, PartialEq, Eq)]
pub enum EventNameRewrite {
    Unchanged,
    /// The first `bytes` bytes are replaced by `replacement`.
    Replace {
        bytes: usize,
        replacement: Vec<u8>,
    },
    /// More of the packet is needed to decide. If there is no more, the packet is forwarded unchanged.
    Incomplete,
}

pub(super) struct NeedsMoreBytes;

/// Decides how an Engine.IO packet is rewritten, from the whole packet or from a prefix of it.
pub fn plan_name_rewrite(packet: &[u8]) -> EventNameRewrite {
    match plan_rewrite_by_packet_kind(packet) {
        Ok(rewrite) => rewrite,
        Err(NeedsMoreBytes) if is_at_scan_limit(packet) => EventNameRewrite::Unchanged,
        Err(NeedsMoreBytes) => EventNameRewrite::Incomplete,
    }
}

fn is_at_scan_limit(packet: &[u8]) -> bool {
    packet.len() >= NAME_SCAN_BYTES
}

fn plan_rewrite_by_packet_kind(packet: &[u8]) -> Result<EventNameRewrite, NeedsMoreBytes> {
    match SocketIoPacketHead::read(packet) {
        Ok(SocketIoPacketHead { kind: PacketKind::Event, rest, .. }) => {
            plan_event_rewrite(packet, rest.ok_or(NeedsMoreBytes)?)
        }
        Ok(SocketIoPacketHead { kind: PacketKind::Ack, rest, .. }) => {
            plan_ack_rewrite(packet, rest.ok_or(NeedsMoreBytes)?)
        }
        Err(PacketHeadError::Incomplete) => Err(NeedsMoreBytes),
        Ok(_) | Err(PacketHeadError::NotSocketIo) => Ok(EventNameRewrite::Unchanged),
    }
}

fn plan_event_rewrite(packet: &[u8], after_namespace: &[u8]) -> Result<EventNameRewrite, NeedsMoreBytes> {
    let after_ack_id = skip_while(after_namespace, u8::is_ascii_digit)?;
    let from_bracket = skip_while(after_ack_id, u8::is_ascii_whitespace)?;
    let Some(after_bracket) = from_bracket.strip_prefix(b"[") else { return Ok(EventNameRewrite::Unchanged) };
    let from_name = skip_while(after_bracket, u8::is_ascii_whitespace)?;
    let before_bracket = &packet[..packet.len() - from_bracket.len()];
    let name_start = packet.len() - from_name.len();

    match ParsedEventName::read(from_name) {
        ParsedEventName::Readable => Ok(EventNameRewrite::Unchanged),
        ParsedEventName::Incomplete if !is_at_scan_limit(packet) => Err(NeedsMoreBytes),
        ParsedEventName::Rewritable { name_len, text } => {
            let replacement = [before_bracket, b"[\"", text.as_bytes(), b"\""].concat();
            Ok(EventNameRewrite::Replace { bytes: name_start + name_len, replacement })
        }
        ParsedEventName::Incomplete | ParsedEventName::Unreadable => {
            let is_empty_list = from_name[0] == b']';
            let comma: &[u8] = if is_empty_list { b"" } else { b"," };
            let replacement = [before_bracket, MARKED_EVENT_PREFIX.as_bytes(), comma].concat();
            Ok(EventNameRewrite::Replace { bytes: name_start, replacement })
        }
    }
}

pub fn rewrite_event_names_in_post(body: Bytes) -> Bytes {
    let rewritten = |packet: &[u8]| match plan_name_rewrite(packet) {
        EventNameRewrite::Replace { bytes, replacement } => Some([&replacement, &packet[bytes..]].concat()),
        EventNameRewrite::Unchanged | EventNameRewrite::Incomplete => None,
    };
    polling_body::replace_body_packets(&body, rewritten).map_or(body, Bytes::from)
}

/// Restores the text of an event's arguments as the client sent it, by removing the mark if there is one.
pub fn strip_event_name_mark(arguments: &str) -> Cow<'_, str> {
    match arguments.strip_prefix(MARKED_EVENT_PREFIX) {
        Some(rest) => Cow::Owned(format!("[{}", rest.strip_prefix(',').unwrap_or(rest))),
        None => Cow::Borrowed(arguments),
    }
}

/// Skips the bytes at the start of `rest` that match `predicate`. The result is never empty.
pub(super) fn skip_while(rest: &[u8], predicate: impl Fn(&u8) -> bool) -> Result<&[u8], NeedsMoreBytes> {
    let length = rest.iter().position(|byte| !predicate(byte)).ok_or(NeedsMoreBytes)?;
    Ok(&rest[length..])
}

/// The first argument of an event.
enum ParsedEventName {
    /// socketioxide can read the name.
    Readable,
    /// The name takes `name_len` bytes and stands for `text`, which needs no escape.
    Rewritable { name_len: usize, text: String },
    /// The name cannot be written as a string without an escape.
    Unreadable,
    /// The name does not end within the given bytes.
    Incomplete,
}

impl ParsedEventName {
    /// Reads the JSON value at the start of `json`.
    fn read(json: &[u8]) -> Self {
        match json[0] {
            b'"' => Self::read_string(json),
            b'-' | b'0'..=b'9' => match skip_while(json, |byte| b"+-.0123456789Ee".contains(byte)) {
                Ok(rest) => {
                    let name_len = json.len() - rest.len();
                    Self::Rewritable { name_len, text: String::from_utf8_lossy(&json[..name_len]).into_owned() }
                }
                Err(NeedsMoreBytes) => Self::Incomplete,
            },
            _ => Self::Unreadable,
        }
    }

    fn read_string(json: &[u8]) -> Self {
        let mut end = 1;
        let mut has_escape = false;
        while json.get(end).is_some_and(|byte| *byte != b'"') {
            if json[end] == b'\\' {
                has_escape = true;
                end += 2;
            } else {
                end += 1;
            }
        }
        if end >= json.len() {
            return Self::Incomplete;
        }

        let begins_with_mark = json[1] == ESCAPED_EVENT_NAME_MARK as u8;
        if begins_with_mark {
            return Self::Unreadable;
        }
        if !has_escape {
            return Self::Readable;
        }
        let needs_escape = |c: char| matches!(c, '"' | '\\' | ESCAPED_EVENT_NAME_MARK | '\0'..' ');
        match serde_json::from_slice::<String>(&json[..=end]) {
            Ok(text) if !text.contains(needs_escape) => Self::Rewritable { name_len: end + 1, text },
            // For example, a lone surrogate (half of an emoji).
            _ => Self::Unreadable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The packet as socketioxide gets it.
    fn rewrite_packet_event_name(packet: &str) -> String {
        match plan_name_rewrite(packet.as_bytes()) {
            EventNameRewrite::Unchanged | EventNameRewrite::Incomplete => packet.to_owned(),
            EventNameRewrite::Replace { bytes, replacement } => {
                String::from_utf8(replacement).unwrap() + &packet[bytes..]
            }
        }
    }

    #[test]
    fn name_is_unescaped_where_possible() {
        for (sent, got) in [
            (r#"42["\ubc18\uc751",{"room":"a"}]"#, r#"42["반응",{"room":"a"}]"#),
            (r#"42/group-chat,17["caf\u00e9"]"#, r#"42/group-chat,17["café"]"#),
            (r#"451-["\ud83d\ude00",{"_placeholder":true,"num":0}]"#, r#"451-["😀",{"_placeholder":true,"num":0}]"#),
            (r#"4512-/g,3["a\/b"]"#, r#"4512-/g,3["a/b"]"#),
            (r#"42 [ "\u0061" , 1]"#, r#"42 ["a" , 1]"#),
            ("42[7]", r#"42["7"]"#),
            ("420[-1.5e3,1]", r#"420["-1.5e3",1]"#),
        ] {
            assert_eq!(rewrite_packet_event_name(sent), got);
        }
    }

    #[test]
    fn any_other_name_is_marked_and_can_be_restored() {
        for name in [
            r#""a\"b""#,
            r#""a\nb""#,
            r#""\\""#,
            r#""\ud83d""#,
            r#""\u007f""#,
            "\"\u{7f}\"",
            "null",
            "true",
            r#"{"a":1}"#,
            "[]",
        ] {
            for rest in ["", ",1", r#",{"room":"a"}"#] {
                let sent = format!("[{name}{rest}]");
                let got = rewrite_packet_event_name(&format!("42/g,1{sent}"));
                let arguments = got.strip_prefix("42/g,1").unwrap();
                assert!(arguments.starts_with("[\"\u{7f}\","), "{arguments}");
                assert_eq!(strip_event_name_mark(arguments), sent);
                serde_json::from_str::<serde::de::IgnoredAny>(arguments).unwrap();
            }
        }
        assert_eq!(rewrite_packet_event_name("42[]"), "42[\"\u{7f}\"]");
        assert_eq!(strip_event_name_mark("[\"\u{7f}\"]"), "[]");
    }

    #[test]
    fn event_name_rewrite_leaves_other_packets_unchanged() {
        let long = format!(r#"42["{}"]"#, "x".repeat(1000));
        for packet in [
            r#"42["message",{"text":"\ubc18"}]"#,
            r#"42/g,["반응"]"#,
            r#"42["a'b"]"#,
            "2",
            "3probe",
            "40",
            r#"40/g,{"user":"\u00e9"}"#,
            r#"431["\u00e9"]"#,
            "41/g,",
            r#"461-1["\u00e9"]"#,
            "42",
            "42{}",
            "45x-[7]",
            "rubbish",
            "",
            &long,
        ] {
            assert_eq!(rewrite_packet_event_name(packet), packet);
            assert!(matches!(strip_event_name_mark(packet), Cow::Borrowed(_)));
        }
    }

    #[test]
    fn event_names_in_a_post_body_are_rewritten() {
        let body = Bytes::from_static(b"42[\"\\u00e9\",1]\x1e3\x1e42[7]\x1ebAQID\x1e42[\"a\"]");
        assert_eq!(rewrite_event_names_in_post(body), "42[\"\u{e9}\",1]\x1e3\x1e42[\"7\"]\x1ebAQID\x1e42[\"a\"]");
        let plain = Bytes::from_static(b"42[\"a\",\"\\u00e9\"]\x1e3");
        assert_eq!(rewrite_event_names_in_post(plain.clone()).as_ptr(), plain.as_ptr(), "not copied");
    }

    #[test]
    fn rewrite_is_decided_as_soon_as_the_name_is_complete() {
        let packet = r#"4510-/group-chat,17["\ubc18",1]"#;
        let name_end = packet.find(",1]").unwrap();
        for length in 0..packet.len() {
            let is_incomplete = plan_name_rewrite(&packet.as_bytes()[..length]) == EventNameRewrite::Incomplete;
            assert_eq!(is_incomplete, length < name_end, "{}", &packet[..length]);
        }
        assert_eq!(plan_name_rewrite(b"40"), EventNameRewrite::Unchanged);
    }

    #[test]
    fn rewrite_is_decided_within_the_scan_limit() {
        let name = format!("42[\"{}", "\\u0061".repeat(NAME_SCAN_BYTES));
        let namespace = format!("42/{}", "x".repeat(NAME_SCAN_BYTES));
        assert_eq!(plan_name_rewrite(&name.as_bytes()[..NAME_SCAN_BYTES - 1]), EventNameRewrite::Incomplete);
        let at_limit = plan_name_rewrite(&name.as_bytes()[..NAME_SCAN_BYTES]);
        assert!(matches!(at_limit, EventNameRewrite::Replace { bytes: 3, .. }), "the mark is inserted after `42[`");
        assert_eq!(plan_name_rewrite(&namespace.as_bytes()[..NAME_SCAN_BYTES]), EventNameRewrite::Unchanged);
    }
}
