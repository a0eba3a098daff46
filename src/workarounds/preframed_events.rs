//! Frames one or more packets, called a *burst*, and writes them to a WebSocket past socketioxide's buffers.
//!
//! A burst passes through socketioxide's queue as one short placeholder, so it keeps its position among all other
//! packets. The placeholder is replaced by the burst's frames when it is written. That saves two things:
//!
//! - Time. socketioxide copies, queues and frames each packet for each socket, which is most of the cost of a busy
//!   room. The room's sockets can share a burst instead.
//! - Memory. A connection's write buffer and packet queue keep their largest size for as long as it lives. To keep the
//!   queue short, a socket's consecutive bursts can be *coalesced*, so that they share one placeholder.
//!
//! Invariants:
//! - A placeholder never reaches a client.
//! - No other packet looks like a placeholder. It has the form `[17 ]`, whereas a real event begins with its name.

use std::{collections::VecDeque, mem, ops::Range};

use bytes::Bytes;
use parking_lot::Mutex;
use socketioxide::socket::Sid;
use socketioxide_core::Str;

use super::recovery_offset;
use crate::packet::{
    frame::{self, FramedPacket},
    head::{NamespacePrefix, PacketKind, SocketIoPacketHead},
};

const BURST_PLACEHOLDER_SUFFIX: &str = " ]";
/// Bursts are coalesced up to this size, because each is written in one piece.
const COALESCED_BYTES_MAX: usize = 32 * 1024;

/// The frames of one or more packets. Cheap to clone.
#[derive(Clone)]
pub struct FramedEventBurst {
    pub frames: Bytes,
    /// Byte range of the last packet that gives its client a new offset. Only known for a shared burst.
    last_offset: Option<Range<usize>>,
    /// True if the frames are the same for every client. Otherwise they are edited like any others.
    pub(super) is_shared: bool,
    /// Consecutive bursts with the same key are coalesced.
    coalescing_key: Option<Sid>,
}

/// An event or ack, in the parts that [`FramedEventBurst::for_one_client`] puts together.
pub(crate) struct BurstPacket<'a> {
    pub is_ack: bool,
    pub ack_id: Option<i64>,
    /// The array of the event's name and arguments, or of the ack's arguments.
    pub json: &'a str,
    pub attachments: Option<&'a VecDeque<Bytes>>,
}

impl BurstPacket<'_> {
    fn head(&self, ns: &str) -> String {
        let kind = match (self.attachments, self.is_ack) {
            (None, false) => "2".to_owned(),
            (None, true) => "3".to_owned(),
            (Some(attachments), false) => format!("5{}-", attachments.len()),
            (Some(attachments), true) => format!("6{}-", attachments.len()),
        };
        let ack_id = self.ack_id.map(|id| id.to_string()).unwrap_or_default();
        format!("4{kind}{}{ack_id}", NamespacePrefix(ns))
    }
}

impl FramedEventBurst {
    /// Frames these events, each `["name",…]`, with the packet prefix `head`, for any number of clients. Returns `None`
    /// if an event is 64 KiB or more, or ends in a string and so must be followed by each client's own offset (see
    /// `recovery_offset`).
    pub fn new<'a>(head: &str, events: impl Iterator<Item = &'a str> + Clone) -> Option<Self> {
        let bytes = events.clone().map(|json| frame::unmasked_frame_bytes(head.len() + json.len())).sum();
        let mut frames = Vec::with_capacity(bytes);
        let mut last_offset = None;
        for json in events {
            let packet_bytes = head.len() + json.len();
            if packet_bytes > u16::MAX.into() || recovery_offset::ends_in_string(json.as_bytes()) {
                return None;
            }
            frame::write_text_frame(&mut frames, &[head.as_bytes(), json.as_bytes()]);
            if recovery_offset::ends_in_offset(json.as_bytes()) {
                last_offset = Some(frames.len() - packet_bytes..frames.len());
            }
        }
        Some(Self { frames: frames.into(), last_offset, is_shared: true, coalescing_key: None })
    }

    /// Frames any packets of the namespace `ns`, as socketioxide would. With a `coalescing_key`, they overtake whatever
    /// has been queued in socketioxide since the previous burst.
    pub(crate) fn for_one_client<'a>(
        ns: &str,
        packets: impl IntoIterator<Item = BurstPacket<'a>>,
        coalescing_key: Option<Sid>,
    ) -> Self {
        let mut frames = Vec::new();
        for packet in packets {
            frame::write_text_frame(&mut frames, &[packet.head(ns).as_bytes(), packet.json.as_bytes()]);
            for attachment in packet.attachments.into_iter().flatten() {
                frame::write_binary_frame(&mut frames, attachment);
            }
        }
        Self { frames: frames.into(), last_offset: None, is_shared: false, coalescing_key }
    }

    pub fn last_offset_packet(&self) -> Option<&[u8]> {
        self.frames.get(self.last_offset.clone()?)
    }

    fn can_coalesce_with(&self, next: &Self) -> bool {
        self.coalescing_key.is_some()
            && self.coalescing_key == next.coalescing_key
            && self.frames.len() + next.frames.len() <= COALESCED_BYTES_MAX
    }

    fn append(&mut self, next: &Self) {
        let mut frames = Vec::from(mem::take(&mut self.frames));
        frames.extend_from_slice(&next.frames);
        self.frames = frames.into();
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
    /// Stores a burst, and calls `send` to queue its placeholder, unless it is coalesced with the previous one.
    ///
    /// # Errors
    /// Returns the error of `send`, in which case the burst is discarded.
    pub fn enqueue<E>(&self, burst: &FramedEventBurst, send: impl FnOnce(String) -> Result<(), E>) -> Result<(), E> {
        let number = {
            let mut bursts = self.0.lock();
            if let Some((_, last)) = bursts.waiting.back_mut().filter(|(_, last)| last.can_coalesce_with(burst)) {
                last.append(burst);
                return Ok(());
            }
            bursts.last_number += 1;
            let number = bursts.last_number;
            bursts.waiting.push_back((number, burst.clone()));
            number
        };
        send(format!("[{number}{BURST_PLACEHOLDER_SUFFIX}")).inspect_err(|_| drop(self.remove(number)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().waiting.is_empty()
    }

    /// The length of `frames` up to and including the placeholder with which their bursts reach `bytes`.
    pub(crate) fn length_with_bursts_of(&self, frames: &[u8], bytes: usize) -> usize {
        let waiting = &self.0.lock().waiting;
        let mut burst_bytes = 0;
        for (range, packet) in frame::framed_packets(frames) {
            if let FramedPacket::Text(text) = packet
                && let Some(number) = parse_burst_placeholder(text)
                && let Ok(index) = waiting.binary_search_by_key(&number, |(queued, _)| *queued)
            {
                burst_bytes += waiting[index].1.frames.len();
                if burst_bytes >= bytes {
                    return range.end;
                }
            }
        }
        frames.len()
    }

    /// Removes and returns the burst with this number, or `None` if it was discarded.
    pub fn remove(&self, number: u64) -> Option<FramedEventBurst> {
        let waiting = &mut self.0.lock().waiting;
        let index = waiting.iter().position(|(queued, _)| *queued == number)?;
        let (_, burst) = waiting.remove(index)?;
        if waiting.is_empty() {
            // The buffer is freed, because most connections are idle most of the time.
            waiting.shrink_to_fit();
        }
        Some(burst)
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

    fn queue_burst(editor: &OutboundEditor, events: &[&str]) -> String {
        enqueue(editor, &FramedEventBurst::new("42/g,", events.iter().copied()).expect("these fit"))
    }

    /// Queues a burst in the namespace `/g`, and returns the packet of its placeholder.
    fn enqueue(editor: &OutboundEditor, burst: &FramedEventBurst) -> String {
        let mut packet = "42/g,".to_owned();
        let send = |json: String| {
            packet.push_str(&json);
            Ok::<_, ()>(())
        };
        editor.bursts.enqueue(burst, send).expect("queued");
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
    fn one_clients_burst_is_edited_like_its_other_packets() {
        let editor = OutboundEditor::default();
        editor.offsets.set_initial("/g", "m0");
        let long = format!(r#"["page","{}"]"#, "x".repeat(1 << 16));
        let attachments = VecDeque::from([Bytes::from_static(b"one"), Bytes::from_static(b"two")]);
        let event = |json| BurstPacket { is_ack: false, ack_id: None, json, attachments: None };
        let packets = [
            event(r#"["message",{},"m1" ]"#),
            event(&long),
            BurstPacket { ack_id: Some(7), ..event(r#"["ask","you"]"#) },
            BurstPacket { is_ack: true, ack_id: Some(8), ..event("[17 ]") },
            BurstPacket { attachments: Some(&attachments), ..event(r#"["files",{},{},"me"]"#) },
            BurstPacket { is_ack: true, ack_id: Some(9), attachments: Some(&attachments), json: "[{},{}]" },
        ];
        let placeholder = enqueue(&editor, &FramedEventBurst::for_one_client("/g", packets, None));

        let offset = r#"42/g,["moim:offset","m1" ]"#;
        let binary_frames = b"\x82\x03one\x82\x03two".to_vec();
        let wanted = [
            text_frames(&[r#"42/g,["message",{},"m1" ]"#, &format!("42/g,{long}"), offset]),
            text_frames(&[r#"42/g,7["ask","you"]"#, "43/g,8[17 ]", r#"452-/g,["files",{},{},"me"]"#]),
            binary_frames.clone(),
            text_frames(&[offset, "462-/g,9[{},{}]"]),
            binary_frames,
        ];
        assert!(editor.edit_frames(&text_frames(&[&placeholder]), || {}) == Some(wanted.concat()));
    }

    #[test]
    fn only_consecutive_waiting_bursts_with_one_key_are_coalesced() {
        let bursts = BurstQueue::default();
        let (ada, bob) = (Some(Sid::new()), Some(Sid::new()));
        let is_coalesced = |json: &str, key| {
            let packet = BurstPacket { is_ack: false, ack_id: None, json, attachments: None };
            let mut has_placeholder = false;
            let send = |_| {
                has_placeholder = true;
                Ok::<_, ()>(())
            };
            bursts.enqueue(&FramedEventBurst::for_one_client("/", [packet], key), send).expect("queued");
            !has_placeholder
        };

        assert!(!is_coalesced(r#"["a"]"#, ada));
        assert!(is_coalesced(r#"["b"]"#, ada));
        assert_eq!(bursts.remove(1).expect("waiting").frames, text_frames(&[r#"42["a"]"#, r#"42["b"]"#]));
        assert!(!is_coalesced(r#"["c"]"#, ada), "the previous burst has been written");
        assert!(!is_coalesced(r#"["d"]"#, bob), "the key differs");
        assert!(!is_coalesced(r#"["e"]"#, ada), "another burst lies in between");
        assert!(!is_coalesced(&format!(r#"["{}"]"#, "x".repeat(COALESCED_BYTES_MAX)), ada), "they would be too large");
        assert!(!is_coalesced(r#"["f"]"#, None));
        assert!(!is_coalesced(r#"["g"]"#, None), "neither has a key");
    }

    #[test]
    fn a_burst_that_could_not_be_queued_is_not_kept() {
        let bursts = BurstQueue::default();
        let burst = FramedEventBurst::new("42", [r#"["a",1]"#].into_iter()).expect("it fits");
        assert_eq!(bursts.enqueue(&burst, |_| Err("closed")), Err("closed"));
        assert!(bursts.remove(1).is_none());
    }

    #[test]
    fn long_event_or_trailing_string_prevents_a_shared_burst() {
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
