//! Frames a batch of events, called a *burst*, once, and writes it unchanged to many WebSockets.
//!
//! socketioxide copies, queues and frames each packet for each socket, which is most of the cost of a busy room. A
//! burst passes through socketioxide's queue as one short placeholder, so it keeps its position among all other
//! packets. The placeholder is replaced by the burst's frames when it is written.
//!
//! Invariants:
//! - A placeholder never reaches a client.
//! - No other packet looks like a placeholder. It has the form `[17 ]`, whereas a real event begins with its name.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use parking_lot::Mutex;
use socketioxide_core::Str;

use super::recovery_offset;
use crate::packet::{
    frame,
    head::{NamespacePrefix, PacketKind, SocketIoPacketHead},
};

const BURST_PLACEHOLDER_SUFFIX: &str = " ]";

/// The frames of several events. Cheap to clone.
#[derive(Clone)]
pub struct FramedEventBurst {
    pub frames: Bytes,
    /// Byte range of the last packet that gives its client a new offset.
    last_offset: Option<Range<usize>>,
}

impl FramedEventBurst {
    /// Frames these events, each `["name",…]`, with the packet prefix `head`. Returns `None` if an event is 64 KiB or
    /// more, or ends in a string and so must be followed by each client's own offset (see `recovery_offset`).
    pub fn new<'a>(head: &str, events: impl Iterator<Item = &'a str> + Clone) -> Option<Self> {
        let bytes = events.clone().map(|json| frame::unmasked_frame_bytes(head.len() + json.len())).sum();
        let mut frames = Vec::with_capacity(bytes);
        let mut last_offset = None;
        for json in events {
            if recovery_offset::ends_in_string(json.as_bytes()) {
                return None;
            }
            frame::write_text_frame_header(&mut frames, u16::try_from(head.len() + json.len()).ok()?);
            let start = frames.len();
            frames.extend_from_slice(head.as_bytes());
            frames.extend_from_slice(json.as_bytes());
            if recovery_offset::ends_in_offset(json.as_bytes()) {
                last_offset = Some(start..frames.len());
            }
        }
        Some(Self { frames: frames.into(), last_offset })
    }

    pub fn last_offset_packet(&self) -> Option<&[u8]> {
        self.frames.get(self.last_offset.clone()?)
    }
}

/// Caches the most recently framed burst, so that a room's sockets, which mostly get the same events, can share it.
#[derive(Default)]
pub struct BurstCache {
    ns: String,
    events: Vec<Str>,
    /// `None` if these events cannot be a burst.
    burst: Option<FramedEventBurst>,
}

impl BurstCache {
    pub(crate) fn get_or_frame<'a>(
        &mut self,
        ns: &str,
        events: impl ExactSizeIterator<Item = &'a Str> + Clone,
    ) -> Option<&FramedEventBurst> {
        // Comparing addresses is enough, because a clone shares its text, and `self.events` keeps that text alive.
        let is_clone = |(a, b): (&Str, &Str)| std::ptr::eq::<str>(&**a, &**b);
        let is_cached =
            self.ns == ns && self.events.len() == events.len() && self.events.iter().zip(events.clone()).all(is_clone);
        if !is_cached {
            let burst =
                FramedEventBurst::new(&format!("42{}", NamespacePrefix(ns)), events.clone().map(|event| &**event));
            *self = Self { ns: ns.to_owned(), events: events.cloned().collect(), burst };
        }
        self.burst.as_ref()
    }
}

/// One client's bursts whose placeholders have not been written yet.
#[derive(Default)]
pub struct BurstQueue(Mutex<BurstQueueState>);

#[derive(Default)]
struct BurstQueueState {
    last_number: u64,
    /// Oldest first.
    waiting: VecDeque<(u64, FramedEventBurst)>,
}

impl BurstQueue {
    /// Stores a burst, and calls `send` to queue its placeholder.
    ///
    /// # Errors
    /// Returns the error of `send`, in which case the burst is discarded.
    pub fn enqueue<E>(&self, burst: &FramedEventBurst, send: impl FnOnce(String) -> Result<(), E>) -> Result<(), E> {
        let number = {
            let mut bursts = self.0.lock();
            bursts.last_number += 1;
            let number = bursts.last_number;
            bursts.waiting.push_back((number, burst.clone()));
            number
        };
        send(format!("[{number}{BURST_PLACEHOLDER_SUFFIX}")).inspect_err(|_| drop(self.remove(number)))
    }

    /// Removes and returns the burst with this number, or `None` if it was discarded.
    pub fn remove(&self, number: u64) -> Option<FramedEventBurst> {
        let waiting = &mut self.0.lock().waiting;
        let index = waiting.iter().position(|(queued, _)| *queued == number)?;
        waiting.remove(index).map(|(_, burst)| burst)
    }
}

pub fn parse_burst_placeholder(packet: &[u8]) -> Option<u64> {
    let before_suffix = packet.strip_suffix(BURST_PLACEHOLDER_SUFFIX.as_bytes())?;
    if !before_suffix.last()?.is_ascii_digit() {
        return None;
    }
    let head = SocketIoPacketHead::read(before_suffix).ok().filter(|head| head.kind == PacketKind::Event)?;
    let digits = head.rest?.strip_prefix(b"[")?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workarounds::outbound_packet_editor::OutboundEditor;

    fn text_frames(packets: &[&str]) -> Vec<u8> {
        packets.iter().flat_map(|packet| frame::text_frame(packet.as_bytes())).collect()
    }

    /// Queues a burst in the namespace `/g`, and returns the packet of its placeholder.
    fn queue_burst(editor: &OutboundEditor, events: &[&str]) -> String {
        let burst = FramedEventBurst::new("42/g,", events.iter().copied()).expect("these fit");
        let mut packet = "42/g,".to_owned();
        let send = |json: String| {
            packet.push_str(&json);
            Ok::<_, ()>(())
        };
        editor.bursts.enqueue(&burst, send).expect("queued");
        packet
    }

    #[test]
    fn burst_replaces_its_placeholder_and_advances_the_offset() {
        let editor = OutboundEditor::default();
        editor.offsets.set_initial("/g", "m0");
        let long = format!(r#"["message","{}","m2" ]"#, "x".repeat(300));
        let first = queue_burst(&editor, &[r#"["message",{},"m1" ]"#, &long, r#"["online",{}]"#]);
        let second = queue_burst(&editor, &[r#"["left",{}]"#]);
        let written = editor.edit_frames(&text_frames(&["2", &first, r#"42/g,["hi","you"]"#, &second]), || {});
        let wanted = [
            "2",
            r#"42/g,["message",{},"m1" ]"#,
            &format!("42/g,{long}"),
            r#"42/g,["online",{}]"#,
            r#"42/g,["hi","you"]"#,
            r#"42/g,["moim:offset","m2" ]"#, // Restores the burst's last offset.
            r#"42/g,["left",{}]"#,
        ];
        assert_eq!(written, Some(text_frames(&wanted)));
        assert_eq!(
            editor.edit_frames(&text_frames(&[&first, "2"]), || {}),
            Some(text_frames(&["2"])),
            "a burst is written once"
        );
    }

    #[test]
    fn a_burst_that_could_not_be_queued_is_not_kept() {
        let bursts = BurstQueue::default();
        let burst = FramedEventBurst::new("42", [r#"["a",1]"#].into_iter()).expect("it fits");
        assert_eq!(bursts.enqueue(&burst, |_| Err("closed")), Err("closed"));
        assert!(bursts.remove(1).is_none());
    }

    #[test]
    fn long_event_or_trailing_string_prevents_a_burst() {
        let long = format!(r#"["a","{}",1]"#, "x".repeat(1 << 16));
        for event in [&long, r#"["ends in","a string"]"#] {
            assert!(FramedEventBurst::new("42", [r#"["a",1]"#, event].into_iter()).is_none());
        }
    }

    #[test]
    fn no_event_or_ack_is_taken_for_a_placeholder() {
        assert_eq!([b"42[17 ]".as_slice(), b"42/g,[3 ]"].map(parse_burst_placeholder), [Some(17), Some(3)]);
        for packet in ["42[17]", r#"42["a",17 ]"#, r#"42["a","17" ]"#, "43[17 ]", "431[17 ]", "421[17 ]", "42[ ]", ""] {
            assert_eq!(parse_burst_placeholder(packet.as_bytes()), None, "{packet}");
        }
    }
}
