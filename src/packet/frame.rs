//! Just enough WebSocket framing (RFC 6455, section 5.2) to build and edit a server's unmasked, unfragmented frames,
//! and to handle a client's small text frames. Payloads are never interpreted.

use std::{iter, ops::Range};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt};

/// A close frame with code 1012, "service restart", which tells the client to reconnect.
pub const CLOSE_RESTART_FRAME: [u8; 4] = [CLOSE_FRAME_FIRST_BYTE, 0x02, 0x03, 0xf4];

pub fn packet_too_large_reason(max: usize) -> String {
    format!("Payload too large: at most {max} bytes")
}

/// A close frame with code 1009, "message too big", and the reason.
pub fn close_too_big_frame(max: usize) -> Vec<u8> {
    let reason = packet_too_large_reason(max);
    let [code_high, code_low] = 1009_u16.to_be_bytes();
    let payload_length = 2 + reason.len() as u8;
    [&[CLOSE_FRAME_FIRST_BYTE, payload_length, code_high, code_low], reason.as_bytes()].concat()
}

/// First byte of a whole text frame: FIN and opcode 1.
pub(crate) const TEXT_FRAME_FIRST_BYTE: u8 = 0x81;
/// First byte of a whole binary frame: FIN and opcode 2.
const BINARY_FRAME_FIRST_BYTE: u8 = 0x82;
/// First byte of a close frame: FIN and opcode 8.
const CLOSE_FRAME_FIRST_BYTE: u8 = 0x88;
/// In a frame's first byte: this is the last fragment of its message.
const FIN_BIT: u8 = 0x80;
/// In a frame's second byte: the payload is masked.
const MASK_BIT: u8 = 0x80;
const CONTINUATION_OPCODE: u8 = 0;
const TEXT_OPCODE: u8 = 1;
/// Markers for an extended payload length.
const LENGTH_IN_16_BITS: u8 = 126;
const LENGTH_IN_64_BITS: u8 = 127;
const MASK_BYTES: usize = 4;

/// Total length of an unmasked frame with a payload of this length.
pub const fn unmasked_frame_bytes(payload: usize) -> usize {
    let header = match payload {
        0..126 => 2,
        126..65536 => 4,
        _ => 10,
    };
    header + payload
}

/// Builds the text frame for `payload`, as a server writes it.
pub fn text_frame(payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(unmasked_frame_bytes(payload.len()));
    write_text_frame(&mut frame, &[payload]);
    frame
}

/// Appends a text frame whose payload is the concatenation of `parts`.
pub(crate) fn write_text_frame(frames: &mut Vec<u8>, parts: &[&[u8]]) {
    write_frame(frames, TEXT_FRAME_FIRST_BYTE, parts);
}

pub(crate) fn write_binary_frame(frames: &mut Vec<u8>, payload: &[u8]) {
    write_frame(frames, BINARY_FRAME_FIRST_BYTE, &[payload]);
}

fn write_frame(frames: &mut Vec<u8>, first_byte: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    frames.reserve(unmasked_frame_bytes(length));
    frames.push(first_byte);
    match length {
        0..126 => frames.push(length as u8),
        126..65536 => {
            frames.push(LENGTH_IN_16_BITS);
            frames.extend((length as u16).to_be_bytes());
        }
        _ => {
            frames.push(LENGTH_IN_64_BITS);
            frames.extend((length as u64).to_be_bytes());
        }
    }
    parts.iter().for_each(|part| frames.extend_from_slice(part));
}

/// Builds the text frame for `payload`, as a client writes it. The mask is zero, so the payload is readable.
pub fn masked_text_frame(payload: &[u8]) -> Vec<u8> {
    let mut frame = text_frame(payload);
    let header = frame.len() - payload.len();
    frame[1] |= MASK_BIT;
    frame.splice(header..header, [0; MASK_BYTES]);
    frame
}

/// Total length of a client's text frame with a payload of this length, which must be below 126.
pub const fn masked_frame_bytes(payload: usize) -> usize {
    2 + MASK_BYTES + payload
}

/// Unmasks a client's text frame. Returns `None` unless `frame` is exactly one such frame, with a payload under 126
/// bytes.
pub fn unmask_text_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let (header, rest) = frame.split_at_checked(2)?;
    let (mask, payload) = rest.split_at_checked(MASK_BYTES)?;
    let is_valid =
        header[0] == TEXT_FRAME_FIRST_BYTE && payload.len() < 126 && header[1] == (MASK_BIT | payload.len() as u8);
    is_valid.then(|| unmask(payload, mask))
}

/// Reads and unmasks a client's next frame. Returns `None` unless it is a whole text frame with a payload under 64 KiB.
pub(crate) async fn read_masked_text_frame(io: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let [first, second] = io.read_u16().await.ok()?.to_be_bytes();
    if first != TEXT_FRAME_FIRST_BYTE || second & MASK_BIT == 0 {
        return None;
    }
    let length = match second & !MASK_BIT {
        LENGTH_IN_64_BITS => return None,
        LENGTH_IN_16_BITS => io.read_u16().await.ok()?,
        short => short.into(),
    };
    let mask = io.read_u32().await.ok()?.to_be_bytes();
    let mut payload = vec![0; length.into()];
    io.read_exact(&mut payload).await.ok()?;
    Some(unmask(&payload, &mask))
}

fn unmask(payload: &[u8], mask: &[u8]) -> Vec<u8> {
    payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect()
}

/// Parses the first two bytes of a fragment of a client's text message. Returns its payload length, and whether it ends
/// the message. `None` for any other frame, or a payload of 126 bytes or more.
pub(crate) fn parse_text_fragment_header([first, second]: [u8; 2], begins_message: bool) -> Option<(usize, bool)> {
    let opcode = if begins_message { TEXT_OPCODE } else { CONTINUATION_OPCODE };
    let is_masked = second & MASK_BIT != 0;
    let length = second & !MASK_BIT;
    let has_opcode = first & !FIN_BIT == opcode;
    let ends_message = first & FIN_BIT != 0;
    (has_opcode && is_masked && length < LENGTH_IN_16_BITS).then_some((length.into(), ends_message))
}

pub enum FramedPacket<'a> {
    Text(&'a [u8]),
    Attachment,
    /// A close frame without a code, rather than a packet. socketioxide writes one when it ends a session.
    EmptyCloseFrame,
}

pub enum PacketEdit {
    /// Writes this packet instead. An empty one just removes the original.
    Replace(Vec<u8>),
    /// Writes this packet after the original.
    Append(Vec<u8>),
    /// Writes these frames instead. Only applies to a WebSocket.
    ReplaceWithFrames(Bytes),
}

/// The packets in `written`, each with the range of its frame.
///
/// `written` must begin at a frame boundary. This walks from frame to frame, so that bytes inside a message are never
/// mistaken for a frame.
pub(crate) fn framed_packets(written: &[u8]) -> impl Iterator<Item = (Range<usize>, FramedPacket<'_>)> {
    let mut end = 0;
    iter::from_fn(move || {
        loop {
            let start = end;
            let (header_length, frame_length) = header_and_frame_lengths(&written[start..])?;
            end += frame_length;
            let payload = &written[start + header_length..end];
            let packet = match written[start] {
                TEXT_FRAME_FIRST_BYTE => FramedPacket::Text(payload),
                BINARY_FRAME_FIRST_BYTE => FramedPacket::Attachment,
                CLOSE_FRAME_FIRST_BYTE if payload.is_empty() => FramedPacket::EmptyCloseFrame,
                _ => continue,
            };
            return Some((start..end, packet));
        }
    })
}

/// Applies `edit` to each packet in `written`, which must begin at a frame boundary. Returns `None` if nothing changes.
pub fn edit_framed_packets(written: &[u8], edit: impl Fn(FramedPacket<'_>) -> Option<PacketEdit>) -> Option<Vec<u8>> {
    // Allocated at the first change. It then holds the output for `written[..copied_until]`.
    let mut edited: Option<Vec<u8>> = None;
    let mut copied_until = 0;
    for (Range { start, end }, packet) in framed_packets(written) {
        let Some(change) = edit(packet) else { continue };
        let out = edited.get_or_insert_with(|| Vec::with_capacity(written.len() + 64));
        let unchanged_until = if matches!(change, PacketEdit::Append(_)) { end } else { start };
        out.extend(&written[copied_until..unchanged_until]);
        match change {
            PacketEdit::Replace(packet) if packet.is_empty() => {}
            PacketEdit::Replace(packet) | PacketEdit::Append(packet) => out.extend(text_frame(&packet)),
            PacketEdit::ReplaceWithFrames(frames) => out.extend_from_slice(&frames),
        }
        copied_until = end;
    }
    if let Some(out) = &mut edited {
        out.extend(&written[copied_until..]);
    }
    edited
}

/// Returns the header length and total length of the first unmasked frame in `bytes`, or `None` if it is incomplete.
fn header_and_frame_lengths(bytes: &[u8]) -> Option<(usize, usize)> {
    let second = *bytes.get(1)?;
    let (header, payload) = match second & !MASK_BIT {
        LENGTH_IN_16_BITS => (4, u16::from_be_bytes(bytes.get(2..4)?.try_into().ok()?) as usize),
        LENGTH_IN_64_BITS => (10, usize::try_from(u64::from_be_bytes(bytes.get(2..10)?.try_into().ok()?)).ok()?),
        short => (2, short as usize),
    };
    let length = payload.checked_add(header)?;
    (length <= bytes.len()).then_some((header, length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_whole_masked_text_frame_is_read() {
        // The example of RFC 6455, section 5.7.
        let hello = [0x81, 0x85, 0x37, 0xfa, 0x21, 0x3d, 0x7f, 0x9f, 0x4d, 0x51, 0x58];
        assert_eq!(read_masked_text_frame(&mut &hello[..]).await.unwrap(), b"Hello");
        let long = masked_text_frame(&[b'x'; 300]);
        assert_eq!(read_masked_text_frame(&mut &long[..]).await.unwrap(), [b'x'; 300]);
        for length in 0..long.len() {
            assert_eq!(read_masked_text_frame(&mut &long[..length]).await, None);
        }
        for other in [&text_frame(b"Hello world")[..], &[0x88, 0x80, 0, 0, 0, 0], &[0x81, 0xff, 0, 0, 0, 0, 0, 0]] {
            assert_eq!(read_masked_text_frame(&mut &*other).await, None);
        }
    }

    #[test]
    fn a_clients_frame_is_unmasked() {
        let frame = [0x81, 0x82, 1, 2, 3, 4, b'h' ^ 1, b'i' ^ 2];
        assert_eq!(unmask_text_frame(&frame).as_deref(), Some(&b"hi"[..]));
        assert_eq!(frame.len(), masked_frame_bytes(2));
        assert_eq!(unmask_text_frame(&masked_text_frame(b"40/game,")).as_deref(), Some(&b"40/game,"[..]));
        assert_eq!(masked_text_frame(&[b'x'; 300])[..9], [0x81, 0xfe, 1, 44, 0, 0, 0, 0, b'x']);
    }

    #[test]
    fn other_and_incomplete_frames_are_not_unmasked() {
        let frame = [0x81, 0x82, 1, 2, 3, 4, b'h' ^ 1, b'i' ^ 2];
        let flaws = [
            ("binary", 0, 0x82),
            ("fragment", 0, 0x01),
            ("close", 0, 0x88),
            ("unmasked", 1, 0x02),
            ("wrong length", 1, 0x83),
        ];
        for (flaw, at, wrong) in flaws {
            let mut other = frame;
            other[at] = wrong;
            assert_eq!(unmask_text_frame(&other), None, "{flaw}");
        }
        for cut in 0..frame.len() {
            assert_eq!(unmask_text_frame(&frame[..cut]), None);
        }
    }

    #[test]
    fn frame_bytes_counts_the_header() {
        for (payload, header) in [(0, 2), (125, 2), (126, 4), (65535, 4), (65536, 10)] {
            assert_eq!(unmasked_frame_bytes(payload), payload + header);
        }
        for payload in [0, 125, 126, 65535, 65536] {
            assert_eq!(text_frame(&vec![0; payload]).len(), unmasked_frame_bytes(payload));
        }
    }
}
