//! Parses a client's WebSocket frames, and splits long ones into fragments.

use std::io::Cursor;

use tungstenite::protocol::frame::{
    FrameHeader,
    coding::{Data, OpCode},
};

use super::{FORWARDED_FRAME_BYTES_MAX, ReadStopReason};
use crate::workarounds::{
    connect_tracker::is_connect_or_disconnect,
    event_name_escapes,
    event_name_escapes::{EventNameRewrite, NAME_SCAN_BYTES},
};

/// Enough payload bytes to decide how to forward nearly any message.
const FRAME_PEEK_BYTES: usize = 64;

/// A frame whose header was read.
pub struct ClientFrame {
    pub header: FrameHeader,
    pub mask: [u8; 4],
    /// Number of payload bytes that have not been forwarded yet.
    pub remaining: u64,
    /// How many of those belong to the current fragment, whose header was forwarded last.
    pub fragment_remaining: u64,
}

impl ClientFrame {
    /// Parses the header of the frame at the start of `bytes`. Returns the frame and the length of the header. Frames
    /// that a client may not send are an error.
    pub fn parse(bytes: &[u8]) -> Result<(Self, usize), ReadStopReason> {
        let mut cursor = Cursor::new(bytes);
        let (header, remaining) = FrameHeader::parse(&mut cursor)
            .map_err(|_| ReadStopReason::Malformed)?
            .ok_or(ReadStopReason::Incomplete)?;
        let is_reserved = header.rsv1 || header.rsv2 || header.rsv3;
        if is_reserved {
            return Err(ReadStopReason::Malformed);
        }
        let mask = header.mask.ok_or(ReadStopReason::Malformed)?;
        Ok((Self { header, mask, remaining, fragment_remaining: remaining }, cursor.position() as usize))
    }

    pub fn is_data(&self) -> bool {
        matches!(self.header.opcode, OpCode::Data(_))
    }

    /// Returns the first payload bytes, unmasked, and their count. There are fewer if the rest has not arrived yet.
    pub fn peek(&self, payload: &[u8]) -> ([u8; FRAME_PEEK_BYTES], usize) {
        let length =
            payload.len().min(FRAME_PEEK_BYTES).min(usize::try_from(self.remaining).unwrap_or(FRAME_PEEK_BYTES));
        let mut peeked = [0; FRAME_PEEK_BYTES];
        let masked = payload[..length].iter().zip(self.mask.iter().cycle());
        for (unmasked, (byte, mask)) in peeked.iter_mut().zip(masked) {
            *unmasked = byte ^ mask;
        }
        (peeked, length)
    }

    /// True if the first payload bytes show that the message starting with this text frame can pass unchanged.
    pub fn can_pass_unchanged(&self, peeked: &[u8]) -> bool {
        let is_whole = self.header.is_final && self.remaining == peeked.len() as u64;
        if is_connect_or_disconnect(peeked) {
            return false;
        }
        match event_name_escapes::plan_name_rewrite(peeked) {
            EventNameRewrite::Unchanged => true,
            EventNameRewrite::Incomplete => is_whole,
            EventNameRewrite::Replace { .. } => false,
        }
    }

    /// Unmasks payload bytes into a message's `head`, until that is long enough. Returns the number of bytes taken.
    pub fn unmask_into(&mut self, payload: &[u8], head: &mut Vec<u8>) -> usize {
        let wanted = (NAME_SCAN_BYTES - head.len()).min(payload.len());
        let length = usize::try_from(self.remaining).map_or(wanted, |remaining| remaining.min(wanted));
        head.extend(payload[..length].iter().zip(self.mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        // The rest of the payload is forwarded in a new frame, whose mask must continue where this one stopped.
        self.mask.rotate_left(length % 4);
        self.remaining -= length as u64;
        length
    }

    /// Counts up to `bytes` bytes of payload as forwarded. Returns how many of them belong to the current fragment.
    pub fn consume_payload(&mut self, bytes: usize) -> usize {
        let length = self.fragment_remaining.min(bytes as u64);
        self.fragment_remaining -= length;
        self.remaining -= length;
        length as usize
    }

    pub fn begin_next_fragment(&mut self) -> Vec<u8> {
        self.fragment_remaining = self.remaining.min(FORWARDED_FRAME_BYTES_MAX as u64);
        let is_final = self.header.is_final && self.fragment_remaining == self.remaining;
        let header = FrameHeader { is_final, mask: Some(self.mask), ..self.header.clone() };
        self.header.opcode = OpCode::Data(Data::Continue);
        let mut bytes = Vec::new();
        write_frame_header(&header, self.fragment_remaining, &mut bytes);
        bytes
    }
}

pub fn write_frame_header(header: &FrameHeader, length: u64, out: &mut Vec<u8>) {
    header.format(length, out).expect("writing to a Vec cannot fail");
}
