//! Lists, joins, splits and replaces the packets in a long-polling body.
//!
//! All functions are pure and take whole bodies. In Engine.IO protocol 4, a body is one or more packets joined by a
//! record separator. No packet contains that byte, because JSON escapes it and binary data is base64.

use bytes::Bytes;

use super::frame::{FramedPacket, PacketEdit, unmasked_frame_bytes};

const PACKET_SEPARATOR: u8 = 0x1e;

/// A noop packet, which ends a waiting poll without a message.
pub const NOOP_PACKET: &[u8] = b"6";
/// A close packet, which ends the session.
pub const CLOSE_PACKET: &[u8] = b"1";

/// Applies `edit` to each packet of `body`. `None` if nothing changes.
pub fn edit_body_packets(body: &[u8], edit: impl Fn(FramedPacket<'_>) -> Option<PacketEdit>) -> Option<Vec<u8>> {
    replace_body_packets(body, |packet| {
        let framed = if packet.starts_with(b"b") { FramedPacket::Attachment } else { FramedPacket::Text(packet) };
        Some(match edit(framed)? {
            PacketEdit::Replace(other) => other,
            PacketEdit::Append(next) => [packet, &[PACKET_SEPARATOR], &next].concat(),
            PacketEdit::ReplaceWithFrames(_) => return None,
        })
    })
}

/// Replaces each packet with its `replacement`, if it has one. Returns `None` if nothing changes.
pub(crate) fn replace_body_packets(body: &[u8], replacement: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let mut replaced: Option<Vec<u8>> = None;
    let mut start = 0;
    let mut copied_until = 0;
    for packet in body.split(is_packet_separator) {
        let end = start + packet.len();
        if let Some(new_packet) = replacement(packet) {
            let out = replaced.get_or_insert_with(|| Vec::with_capacity(body.len() + 64));
            out.extend(&body[copied_until..start]);
            out.extend(new_packet);
            copied_until = end;
        }
        start = end + 1;
    }
    if let Some(out) = &mut replaced {
        out.extend(&body[copied_until..]);
    }
    replaced
}

/// The size of `body`'s packets as WebSocket frames, which is also how queued packets are counted.
pub fn body_size_as_frames(body: &[u8]) -> usize {
    body_packets(body).map(|packet| unmasked_frame_bytes(packet.len())).sum()
}

pub fn body_packets(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    body.split(is_packet_separator)
}

/// Joins packets into a body, skipping empty ones.
pub fn join_packets<'a>(packets: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    packets.filter(|packet| !packet.is_empty()).collect::<Vec<_>>().join(&PACKET_SEPARATOR)
}

/// Splits `body` into its first `count` packets and the rest. `count` must be at least 1.
pub fn split_body_after_packets(mut body: Bytes, count: usize) -> (Bytes, Bytes) {
    match body.iter().enumerate().filter(|(_, byte)| is_packet_separator(byte)).nth(count - 1) {
        None => (body, Bytes::new()),
        Some((end, _)) => {
            let others = body.split_off(end);
            (body, others.slice(1..))
        }
    }
}

fn is_packet_separator(byte: &u8) -> bool {
    *byte == PACKET_SEPARATOR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_split_between_packets() {
        let body = Bytes::from_static(b"1\x1e22\x1e333");
        for (count, first, others) in
            [(1, "1", "22\x1e333"), (2, "1\x1e22", "333"), (3, "1\x1e22\x1e333", ""), (9, "1\x1e22\x1e333", "")]
        {
            assert_eq!(split_body_after_packets(body.clone(), count), (first.into(), others.into()), "{count}");
        }
        assert_eq!(split_body_after_packets(Bytes::new(), 1), (Bytes::new(), Bytes::new()));
    }

    #[test]
    fn body_is_counted_as_websocket_frames() {
        assert_eq!(body_size_as_frames(b"2"), 3);
        assert_eq!(body_size_as_frames(b"42[1]\x1e6"), 7 + 3);
        assert_eq!(body_size_as_frames(&[b'x'; 200]), 204);
    }
}
