//! Keeps a client's offset correct when an event ends in a string.
//!
//! If an event's last argument is a string, a stock client takes it for its offset, and then cannot recover.
//! [`ends_in_string`] is the only test for such an event. There are two remedies:
//!
//! - [`OffsetTracker`] sees every outbound packet, and follows such an event with a `moim:offset` event that restores
//!   the offset. The client gets exactly the arguments that the handler passed.
//! - [`append_null_argument`] adds a final `null`. Operators' events promise that argument, and older nodes need it
//!   because they have no tracker.
//!
//! An event whose last argument really is the offset ends in [`EVENT_OFFSET_SUFFIX`]. No handler can emit such an
//! event, because socketioxide's serializer writes no spaces.

use std::fmt::Display;

use parking_lot::Mutex;

use crate::packet::head::{PacketKind, SocketIoPacketHead};

/// Marks an event whose last argument is the client's offset. JSON ignores the space.
const EVENT_OFFSET_SUFFIX: &str = "\" ]";

/// True if a stock client would mistake the end of this event for its offset. That includes an event without arguments,
/// which ends in its name.
pub fn ends_in_string(event: &[u8]) -> bool {
    event.ends_with(b"\"]")
}

pub fn ends_in_offset(event: &[u8]) -> bool {
    event.ends_with(EVENT_OFFSET_SUFFIX.as_bytes())
}

pub fn append_null_argument(event: &str) -> Option<String> {
    ends_in_string(event.as_bytes()).then(|| format!("{},null]", &event[..event.len() - 1]))
}

/// Ends an event with the offset as its last argument. `start` is the event without its closing bracket.
pub fn append_offset_argument(start: impl Display, offset: &str) -> String {
    format!("{start},\"{offset}{EVENT_OFFSET_SUFFIX}")
}

#[derive(Default)]
pub struct OffsetTracker(Mutex<OffsetTrackerState>);

#[derive(Default)]
struct OffsetTrackerState {
    /// Only the namespaces where the client can recover.
    namespaces: Vec<NamespaceRecoveryOffset>,
    deferred: Option<DeferredOffsetPacket>,
}

/// A `moim:offset` packet that must wait until all attachments of the preceding event are written.
struct DeferredOffsetPacket {
    attachments_left: usize,
    packet: Vec<u8>,
}

struct NamespaceRecoveryOffset {
    name: Box<[u8]>,
    offset: Box<[u8]>,
}

impl OffsetTracker {
    pub fn set_initial(&self, ns: &str, offset: &str) {
        let mut state = self.0.lock();
        state.namespaces.retain(|namespace| *namespace.name != *ns.as_bytes());
        // Grow by one, because most clients use a single namespace.
        state.namespaces.reserve_exact(1);
        state.namespaces.push(NamespaceRecoveryOffset { name: ns.as_bytes().into(), offset: offset.as_bytes().into() });
    }

    /// Records a packet that is written to the client. Returns the packet that must follow it, if any.
    pub fn record_packet(&self, packet: &[u8]) -> Option<Vec<u8>> {
        let carries_offset = ends_in_offset(packet);
        if !carries_offset && !ends_in_string(packet) {
            return None;
        }
        let Ok(SocketIoPacketHead { kind: PacketKind::Event, ns, attachments, rest: Some(json) }) =
            SocketIoPacketHead::read(packet)
        else {
            return None;
        };
        // An event with an ack begins with its id. Its last argument is a function, so it cannot pass for the offset.
        if !json.starts_with(b"[") {
            return None;
        }

        let mut state = self.0.lock();
        let offset = &mut state.namespaces.iter_mut().find(|namespace| *namespace.name == *ns)?.offset;
        if carries_offset {
            let new_offset = offset_argument(json)?;
            if offset.len() == new_offset.len() {
                offset.copy_from_slice(new_offset);
            } else {
                *offset = new_offset.into();
            }
            return None;
        }

        let restoring_packet = offset_packet(ns, offset);
        if attachments == 0 {
            return Some(restoring_packet);
        }
        state.deferred = Some(DeferredOffsetPacket { attachments_left: attachments, packet: restoring_packet });
        None
    }

    /// Records an attachment that is written to the client. Returns the packet that must follow it, if any.
    pub fn record_attachment(&self) -> Option<Vec<u8>> {
        let mut state = self.0.lock();
        state.deferred.as_mut()?.attachments_left -= 1;
        state.deferred.take_if(|deferred| deferred.attachments_left == 0).map(|deferred| deferred.packet)
    }
}

fn offset_argument(event: &[u8]) -> Option<&[u8]> {
    let up_to_suffix = &event[..event.len() - EVENT_OFFSET_SUFFIX.len()];
    let opening_quote = up_to_suffix.iter().rposition(|byte| *byte == b'"')?;
    Some(&up_to_suffix[opening_quote + 1..])
}

fn offset_packet(ns: &[u8], offset: &[u8]) -> Vec<u8> {
    let prefix = if ns == b"/" { Vec::new() } else { [ns, b","].concat() };
    [b"42", &prefix[..], b"[\"moim:offset\",\"", offset, EVENT_OFFSET_SUFFIX.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes packets to a client that has the offset `m1.a.1` in `/` and `/g`, and returns what follows each. Packets
    /// that begin with `b` are attachments.
    fn appended_offset_packets(packets: &[&str]) -> Vec<Option<String>> {
        let offsets = OffsetTracker::default();
        offsets.set_initial("/", "m1.a.0");
        offsets.set_initial("/", "m1.a.1");
        offsets.set_initial("/g", "m1.a.1");
        let next = |packet: &&str| match packet.strip_prefix('b') {
            Some(_) => offsets.record_attachment(),
            None => offsets.record_packet(packet.as_bytes()),
        };
        packets.iter().map(|packet| next(packet).map(|next| String::from_utf8(next).unwrap())).collect()
    }

    #[test]
    fn an_event_that_ends_in_a_string_is_followed_by_the_offset() {
        let main = Some(r#"42["moim:offset","m1.a.1" ]"#.to_owned());
        let game = Some(r#"42/g,["moim:offset","m1.a.1" ]"#.to_owned());
        assert_eq!(
            appended_offset_packets(&[r#"42["hi","you"]"#, r#"42["hi"]"#, r#"42["hi","m1.a.7"]"#]),
            vec![main; 3]
        );
        let imitates_the_suffix = r#"42/g,["hi","\" ]"]"#;
        assert_eq!(appended_offset_packets(&[imitates_the_suffix]), std::slice::from_ref(&game));
        assert_eq!(
            appended_offset_packets(&[r#"452-/g,["hi",{},{},"you"]"#, "b1", "b2", "b3"]),
            [None, None, game, None],
            "the offset follows the last of the event's two attachments"
        );
    }

    #[test]
    fn the_offset_is_that_of_the_last_event_of_the_log() {
        let log = [r#"42["message",{"a":"b"},"m1.a.2" ]"#, r#"42["message",{},"m1.abc.3" ]"#];
        let followed = appended_offset_packets(&[log[0], r#"42["hi"]"#, log[1], r#"42["hi"]"#]);
        let offset = |text| Some(format!(r#"42["moim:offset","{text}" ]"#));
        assert_eq!(followed, [None, offset("m1.a.2"), None, offset("m1.abc.3")]);
    }

    #[test]
    fn a_null_is_appended_only_after_a_string() {
        assert_eq!(append_null_argument(r#"["hello","you"]"#).unwrap(), r#"["hello","you",null]"#);
        assert_eq!(append_null_argument(r#"["hello"]"#).unwrap(), r#"["hello",null]"#, "the name counts too");
        for other in [r#"["hello",1]"#, r#"["hello",["you"]]"#, r#"["hello",{"to":"you"}]"#, r#"["hello",null]"#] {
            assert_eq!(append_null_argument(other), None, "{other}");
        }
    }

    #[test]
    fn offset_tracker_leaves_other_packets_alone() {
        let ack = [r#"43["you"]"#, r#"421["hi","you"]"#, r#"42/g,1["hi","you"]"#];
        let no_string = [r#"42["hi",1]"#, r#"42["hi",["you"]]"#, r#"42["hi",{"to":"you"}]"#, "2", "40", ""];
        let no_recovery = [r#"42/other,["hi"]"#, r#"451-/other,["hi","you"]"#, "b1"];
        for packet in [&ack[..], &no_string, &no_recovery].concat() {
            assert_eq!(appended_offset_packets(&[packet]), [None], "{packet}");
        }
    }
}
