//! WebSocket frames of a client, which may be forwarded in fragments.

use std::io::Cursor;

use tungstenite::protocol::frame::{
    FrameHeader,
    coding::{Data, OpCode},
};

use super::{FRAME_BYTES, StopReading};
use crate::workarounds::{
    connect_tracker::matters,
    event_name,
    event_name::{HEAD_BYTES, Head},
};

/// Number of payload bytes that are enough to decide how nearly every message is forwarded.
const GLANCE_BYTES: usize = 64;

/// A frame whose header was read.
pub struct ClientFrame {
    pub header: FrameHeader,
    pub mask: [u8; 4],
    /// Number of payload bytes that have not been forwarded yet.
    pub left: u64,
    /// Number of those bytes that belong to the current fragment, whose header was forwarded last.
    pub piece: u64,
}

impl ClientFrame {
    /// Parses the header of the frame at the start of `bytes`. Returns the frame and the length of the header. Frames
    /// that a client may not send are an error.
    pub fn parse(bytes: &[u8]) -> Result<(Self, usize), StopReading> {
        let mut cursor = Cursor::new(bytes);
        let (header, left) =
            FrameHeader::parse(&mut cursor).map_err(|_| StopReading::Rubbish)?.ok_or(StopReading::Wait)?;
        let is_reserved = header.rsv1 || header.rsv2 || header.rsv3;
        let mask = header.mask.filter(|_| !is_reserved).ok_or(StopReading::Rubbish)?;
        Ok((Self { header, mask, left, piece: left }, cursor.position() as usize))
    }

    pub fn is_data(&self) -> bool {
        matches!(self.header.opcode, OpCode::Data(_))
    }

    /// First bytes of the payload, unmasked, and their number. There are fewer if the others have not arrived yet.
    pub fn glance(&self, payload: &[u8]) -> ([u8; GLANCE_BYTES], usize) {
        let length = payload.len().min(GLANCE_BYTES).min(usize::try_from(self.left).unwrap_or(GLANCE_BYTES));
        let mut glance = [0; GLANCE_BYTES];
        let masked = payload[..length].iter().zip(self.mask.iter().cycle());
        glance.iter_mut().zip(masked).for_each(|(to, (byte, mask))| *to = byte ^ mask);
        (glance, length)
    }

    /// True if the first bytes of the payload show that a message that begins with this text frame can pass unchanged.
    pub fn is_plain(&self, glance: &[u8]) -> bool {
        let is_whole = self.header.is_final && self.left == glance.len() as u64;
        !matters(glance)
            && match event_name::head(glance) {
                Head::Same => true,
                Head::Short => is_whole,
                Head::Rewritten { .. } => false,
            }
    }

    /// Unmasks payload and appends it to a message's `head`, until that is long enough. Returns the number of bytes
    /// taken.
    pub fn unmask(&mut self, payload: &[u8], head: &mut Vec<u8>) -> usize {
        let wanted = (HEAD_BYTES - head.len()).min(payload.len());
        let length = usize::try_from(self.left).map_or(wanted, |left| left.min(wanted));
        head.extend(payload[..length].iter().zip(self.mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        self.mask.rotate_left(length % 4);
        self.left -= length as u64;
        length
    }

    /// Counts up to `bytes` bytes of payload as forwarded. Returns how many of them belong to the current fragment.
    pub fn pass(&mut self, bytes: usize) -> usize {
        let length = self.piece.min(bytes as u64);
        self.piece -= length;
        self.left -= length;
        length as usize
    }

    /// Begins the next fragment of the frame, and returns its header.
    pub fn next_header(&mut self) -> Vec<u8> {
        self.piece = self.left.min(FRAME_BYTES as u64);
        let is_final = self.header.is_final && self.piece == self.left;
        let header = FrameHeader { is_final, mask: Some(self.mask), ..self.header.clone() };
        self.header.opcode = OpCode::Data(Data::Continue);
        let mut bytes = Vec::new();
        write(&header, self.piece, &mut bytes);
        bytes
    }
}

pub fn write(header: &FrameHeader, length: u64, out: &mut Vec<u8>) {
    header.format(length, out).expect("a Vec takes everything");
}
