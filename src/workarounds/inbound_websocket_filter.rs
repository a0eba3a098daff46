//! Filters the bytes that a client sends on its WebSocket, before tungstenite reads them.
//!
//! The bytes pass unchanged, except for two things:
//! * An event whose name socketioxide could not read is rewritten ([`event_name_escapes`]).
//! * A long frame is split into fragments. tungstenite's buffer grows to the longest frame that it reads and never
//!   shrinks, so one large message would cost its size in memory for as long as the client is connected.
//!
//! The filter also limits the size of packets, counts packets and acks, and notices clients of other protocols.
//! A Socket.IO *packet* is one text *message*, plus a binary one per attachment. A message has one or more *frames*.
//!
//! Invariants:
//! * A message that needs neither change is not copied.
//! * Only a message's *head*, its first bytes, is held here, until it is clear how to forward the message. A packet
//!   that arrives too early, such as before its CONNECT reply, is held with everything read after it.
//! * CONNECT and DISCONNECT packets are reported to the caller.

mod frame;

use std::ops::Range;

use tungstenite::protocol::frame::{
    FrameHeader,
    coding::{Data, OpCode},
};

use self::frame::{ClientFrame, write_frame_header};
use super::{
    connect_tracker::is_connect_or_disconnect,
    event_name_escapes,
    event_name_escapes::{EventNameRewrite, NAME_SCAN_BYTES},
};
use crate::packet::head::{SocketIoPacketHead, is_ack_packet, is_foreign_packet};

/// Maximum payload of a forwarded frame. A multiple of four, so that all fragments of a frame have the same mask.
pub const FORWARDED_FRAME_BYTES_MAX: usize = 16 << 10;
/// Maximum number of bytes held for one message's head. Only a client that sends nearly empty frames exceeds it, and
/// its stream counts as malformed.
const HELD_MESSAGE_HEAD_BYTES_MAX: usize = 4 * NAME_SCAN_BYTES;

/// What tungstenite gets in place of the bytes that were read.
#[derive(Debug, PartialEq, Eq)]
pub enum FilteredInboundBytes {
    Unchanged,
    /// These bytes are forwarded instead. They are empty if everything that was read is being held.
    Replace(Vec<u8>),
    /// Nothing is forwarded, because a packet is too long. The number is its length in bytes, including attachments.
    TooLong(u64),
}

/// Parser state for the frames of a client's WebSocket, which arrive in chunks of any size.
#[derive(Default)]
pub struct InboundFrameFilter {
    /// Frames that are held until more of their message's head has arrived, or until an early packet may pass.
    held: Vec<u8>,
    /// The frame whose payload is being forwarded. `None` if the next byte begins a frame.
    frame: Option<ClientFrame>,
    /// Length of the latest packet so far, with its attachments.
    packet_bytes: u64,
    unreported_packets: usize,
    /// Includes an ack that has begun but is not complete yet.
    unreported_acks: usize,
    /// True if the client does not speak WebSocket. Bytes then pass unchanged, and tungstenite closes the connection.
    is_malformed: bool,
    /// True if the held bytes begin with a packet that arrived too early.
    has_early_packet: bool,
    /// True if the latest message continues in another frame.
    is_message_unfinished: bool,
    /// Number of attachments of the latest packet that have not begun yet.
    attachments_left: usize,
    /// True if a binary message has arrived that is not an attachment.
    has_stray_binary: bool,
    /// True if a text message has arrived that belongs to another protocol.
    has_foreign_text: bool,
}

enum ReadStopReason {
    Incomplete,
    /// The next packet has to wait until `is_early` is false for it.
    Early,
    TooLong,
    Malformed,
}

struct FrameStart {
    bytes_read: usize,
    /// What is forwarded instead of those bytes, if they change.
    replacement: Option<Vec<u8>>,
}

/// The first bytes of a text message, which may have arrived in several frames.
struct MessageHead {
    unmasked: Vec<u8>,
    is_whole_message: bool,
    /// The frame in which the head ends. The rest of its payload has not been read.
    last_frame: ClientFrame,
    /// Control frames that arrived between the head's frames. They are forwarded before the head.
    control_frames: Vec<u8>,
    bytes_read: usize,
}

impl InboundFrameFilter {
    /// Creates the filter for a WebSocket that is inherited in an upgrade in place. The old process forwarded whole
    /// packets only, and `held` is what it read beyond them.
    pub fn inherit(held: Vec<u8>) -> Self {
        Self { has_early_packet: !held.is_empty(), held, ..Self::default() }
    }

    /// Filters the next bytes. A packet and its attachments may total `packet_max` bytes. `on_tracked` gets the head of
    /// each packet that matches [`is_connect_or_disconnect`], before it is forwarded. A packet that matches `is_early`
    /// is held, with everything after it. The caller must then call this again whenever `is_early` may have changed,
    /// even without new bytes.
    pub fn filter_bytes(
        &mut self,
        new: &[u8],
        packet_max: u64,
        is_early: impl Fn(&[u8]) -> bool,
        mut on_tracked: impl FnMut(&[u8]),
    ) -> FilteredInboundBytes {
        self.has_early_packet = false;
        let held = std::mem::take(&mut self.held);
        let joined;
        let mut edited = if held.is_empty() {
            EditBuffer::copy_on_write(new)
        } else {
            // The caller has only the new bytes, so it needs a copy even if nothing is replaced.
            joined = [held.as_slice(), new].concat();
            EditBuffer::always_copy(&joined)
        };
        let bytes = edited.bytes;

        let mut at = 0;
        while at < bytes.len() && !self.is_malformed {
            if let Some(frame) = &mut self.frame {
                at += frame.consume_payload(bytes.len() - at);
                if frame.remaining == 0 {
                    self.frame = None;
                } else if frame.fragment_remaining == 0 {
                    edited.insert(at, &frame.begin_next_fragment());
                }
                continue;
            }
            match self.begin_frame(&bytes[at..], packet_max, &is_early, &mut on_tracked) {
                Ok(FrameStart { bytes_read, replacement }) => {
                    if let Some(replacement) = replacement {
                        edited.replace(at..at + bytes_read, &replacement);
                    }
                    at += bytes_read;
                }
                Err(ReadStopReason::TooLong) => return FilteredInboundBytes::TooLong(self.packet_bytes),
                Err(ReadStopReason::Malformed) => self.is_malformed = true,
                Err(ReadStopReason::Incomplete) if bytes.len() - at >= HELD_MESSAGE_HEAD_BYTES_MAX => {
                    self.is_malformed = true
                }
                Err(stop @ (ReadStopReason::Incomplete | ReadStopReason::Early)) => {
                    self.has_early_packet = matches!(stop, ReadStopReason::Early);
                    self.held = bytes[at..].to_vec();
                    edited.remove(at..bytes.len());
                    at = bytes.len();
                }
            }
        }
        edited.finish().map_or(FilteredInboundBytes::Unchanged, FilteredInboundBytes::Replace)
    }

    pub fn take_packet_count(&mut self) -> usize {
        std::mem::take(&mut self.unreported_packets)
    }

    /// Number of acks since the last call. In the middle of a packet, they are left for a later call.
    pub fn take_ack_count(&mut self) -> usize {
        if self.is_between_packets() { std::mem::take(&mut self.unreported_acks) } else { 0 }
    }

    pub fn holds_early_packet(&self) -> bool {
        self.has_early_packet
    }

    /// True if every forwarded packet is complete, with its attachments.
    pub fn is_between_packets(&self) -> bool {
        self.frame.is_none() && !self.is_message_unfinished && self.attachments_left == 0 && !self.is_malformed
    }

    pub fn has_stray_binary(&self) -> bool {
        self.has_stray_binary
    }

    pub fn has_foreign_text(&self) -> bool {
        self.has_foreign_text
    }

    pub fn held_bytes(&self) -> &[u8] {
        &self.held
    }

    /// Reads the header of the frame at the start of `bytes`. If the frame begins a message that may have to be
    /// rewritten or reported, this reads that message's whole head instead.
    fn begin_frame(
        &mut self,
        bytes: &[u8],
        packet_max: u64,
        is_early: impl Fn(&[u8]) -> bool,
        on_tracked: &mut impl FnMut(&[u8]),
    ) -> Result<FrameStart, ReadStopReason> {
        let (mut frame, header_len) = ClientFrame::parse(bytes)?;
        let is_text = frame.header.opcode == OpCode::Data(Data::Text);
        let (buffer, peeked_len) = frame.peek(&bytes[header_len..]);
        let peeked = &buffer[..peeked_len];
        if is_text && is_foreign_packet(peeked) {
            self.has_foreign_text = true;
        }
        if is_text && is_early(peeked) {
            return Err(ReadStopReason::Early);
        }
        if is_text && !frame.can_pass_unchanged(peeked) {
            let head = self.read_message_head(bytes, packet_max)?;
            return Ok(self.forward_message_head(head, on_tracked));
        }
        if frame.is_data() {
            self.record_data_frame(&frame, peeked);
            // A text frame begins a packet. Attachments and continuations add to the latest one.
            let earlier_bytes = if is_text { 0 } else { self.packet_bytes };
            self.record_and_check_packet_size(earlier_bytes.saturating_add(frame.remaining), packet_max)?;
        }

        let needs_splitting = frame.remaining > FORWARDED_FRAME_BYTES_MAX as u64;
        let replacement = needs_splitting.then(|| frame.begin_next_fragment());
        self.frame = (frame.remaining > 0).then_some(frame);
        Ok(FrameStart { bytes_read: header_len, replacement })
    }

    fn record_data_frame(&mut self, frame: &ClientFrame, payload_start: &[u8]) {
        self.is_message_unfinished = !frame.header.is_final;
        match frame.header.opcode {
            OpCode::Data(Data::Text) => self.record_packet_start(payload_start),
            OpCode::Data(Data::Binary) => match self.attachments_left.checked_sub(1) {
                Some(left) => self.attachments_left = left,
                None => self.has_stray_binary = true,
            },
            _ => {}
        }
    }

    /// If the head is incomplete, the caller holds its frames, and they are read again when more bytes arrive.
    fn read_message_head(&mut self, bytes: &[u8], packet_max: u64) -> Result<MessageHead, ReadStopReason> {
        let mut at = 0_usize;
        let mut message_bytes = 0_u64;
        let mut unmasked = Vec::new();
        let mut control_frames = Vec::new();
        loop {
            let (mut frame, header_len) = ClientFrame::parse(&bytes[at..])?;
            if !frame.is_data() {
                let payload_len = usize::try_from(frame.remaining).map_err(|_| ReadStopReason::Malformed)?;
                let end = payload_len.checked_add(at + header_len).ok_or(ReadStopReason::Malformed)?;
                control_frames.extend(bytes.get(at..end).ok_or(ReadStopReason::Incomplete)?);
                at = end;
                continue;
            }
            message_bytes = message_bytes.saturating_add(frame.remaining);
            self.record_and_check_packet_size(message_bytes, packet_max)?;
            at += header_len;
            at += frame.unmask_into(&bytes[at..], &mut unmasked);
            let is_whole_message = frame.remaining == 0 && frame.header.is_final;
            if is_whole_message || unmasked.len() == NAME_SCAN_BYTES || is_packet_head_sufficient(&unmasked) {
                return Ok(MessageHead {
                    unmasked,
                    is_whole_message,
                    last_frame: frame,
                    control_frames,
                    bytes_read: at,
                });
            }
            if frame.remaining > 0 {
                return Err(ReadStopReason::Incomplete);
            }
        }
    }

    /// Records the packet that `head` begins, rewrites its event name, and forwards the head as one frame.
    fn forward_message_head(&mut self, head: MessageHead, on_tracked: &mut impl FnMut(&[u8])) -> FrameStart {
        let MessageHead { mut unmasked, is_whole_message, mut last_frame, control_frames, bytes_read } = head;
        self.record_packet_start(&unmasked);
        self.is_message_unfinished = !last_frame.header.is_final;
        if is_connect_or_disconnect(&unmasked) {
            on_tracked(&unmasked);
        }
        if let EventNameRewrite::Replace { bytes, replacement } = event_name_escapes::plan_name_rewrite(&unmasked) {
            unmasked.splice(..bytes, replacement);
        }

        // The head is already unmasked, so its mask is zero. The rest of its last frame follows as a continuation.
        let header = FrameHeader {
            is_final: is_whole_message,
            opcode: OpCode::Data(Data::Text),
            mask: Some([0; 4]),
            ..FrameHeader::default()
        };
        let mut out = control_frames;
        write_frame_header(&header, unmasked.len() as u64, &mut out);
        out.append(&mut unmasked);
        if last_frame.remaining > 0 {
            last_frame.header.opcode = OpCode::Data(Data::Continue);
            out.extend(last_frame.begin_next_fragment());
            self.frame = Some(last_frame);
        }
        FrameStart { bytes_read, replacement: Some(out) }
    }

    fn record_packet_start(&mut self, head: &[u8]) {
        self.unreported_packets += 1;
        if is_ack_packet(head) {
            self.unreported_acks += 1;
        }
        self.attachments_left = attachment_count(head);
    }

    fn record_and_check_packet_size(&mut self, packet_bytes: u64, packet_max: u64) -> Result<(), ReadStopReason> {
        self.packet_bytes = packet_bytes;
        if packet_bytes > packet_max { Err(ReadStopReason::TooLong) } else { Ok(()) }
    }
}

fn attachment_count(head: &[u8]) -> usize {
    SocketIoPacketHead::read(head).map_or(0, |head| head.attachments)
}

/// True if `head` is enough to decide how its packet is forwarded. A CONNECT or DISCONNECT is read as far as possible.
fn is_packet_head_sufficient(head: &[u8]) -> bool {
    !is_connect_or_disconnect(head) && event_name_escapes::plan_name_rewrite(head) != EventNameRewrite::Incomplete
}

/// A copy-on-write buffer: the bytes are copied only if a range of them is replaced.
struct EditBuffer<'a> {
    bytes: &'a [u8],
    copied_until: usize,
    copy: Option<Vec<u8>>,
}

impl<'a> EditBuffer<'a> {
    fn copy_on_write(bytes: &'a [u8]) -> Self {
        Self { bytes, copied_until: 0, copy: None }
    }

    fn always_copy(bytes: &'a [u8]) -> Self {
        Self { bytes, copied_until: 0, copy: Some(Vec::new()) }
    }

    /// Replaces a range of bytes, which must come after all ranges that were replaced before.
    fn replace(&mut self, range: Range<usize>, with: &[u8]) {
        let copy = self.copy.get_or_insert_default();
        copy.extend(&self.bytes[self.copied_until..range.start]);
        copy.extend(with);
        self.copied_until = range.end;
    }

    fn insert(&mut self, at: usize, bytes: &[u8]) {
        self.replace(at..at, bytes);
    }

    fn remove(&mut self, range: Range<usize>) {
        self.replace(range, &[]);
    }

    fn finish(self) -> Option<Vec<u8>> {
        let mut copy = self.copy?;
        copy.extend(&self.bytes[self.copied_until..]);
        Some(copy)
    }
}

#[cfg(test)]
mod tests;
