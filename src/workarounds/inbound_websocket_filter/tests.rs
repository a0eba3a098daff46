//! Feeds client frames through the filter in chunks of various sizes, and checks what tungstenite would read.

use std::io::{self, Read, Write};

use tungstenite::{
    Message, WebSocket,
    protocol::{Role, WebSocketConfig},
};

use super::*;

const FIN_BIT: u8 = 0x80;
const RSV1_BIT: u8 = 0x40;
const CONTINUATION_OPCODE: u8 = 0;
const TEXT_OPCODE: u8 = 1;
const BINARY_OPCODE: u8 = 2;
const RESERVED_OPCODE: u8 = 3;
const PING_OPCODE: u8 = 9;
const PONG_OPCODE: u8 = 10;
const PACKET_BYTES_MAX: u64 = 1 << 20;
const SMALL_PACKET_BYTES_MAX: usize = 1000;

fn masked_client_frame(first_byte: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [0x11, 0xee, 0x80, 0x07];
    let header = FrameHeader {
        is_final: first_byte & FIN_BIT != 0,
        opcode: (first_byte & 0x0f).into(),
        mask: Some(mask),
        ..Default::default()
    };
    let mut bytes = Vec::new();
    write_frame_header(&header, payload.len() as u64, &mut bytes);
    bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    bytes
}

fn text_frame(payload: &str) -> Vec<u8> {
    masked_client_frame(FIN_BIT | TEXT_OPCODE, payload.as_bytes())
}

fn fragmented_text_frames(payload: &str, fragment_bytes: usize) -> Vec<u8> {
    let fragments = payload.as_bytes().chunks(fragment_bytes);
    let last_index = fragments.len() - 1;
    let frames = fragments.enumerate().flat_map(|(index, fragment)| {
        let opcode = if index == 0 { TEXT_OPCODE } else { CONTINUATION_OPCODE };
        let fin_bit = if index == last_index { FIN_BIT } else { 0 };
        masked_client_frame(fin_bit | opcode, fragment)
    });
    frames.collect()
}

fn feed(filter: &mut InboundFrameFilter, bytes: &[u8]) -> FilteredInboundBytes {
    filter.filter_bytes(bytes, PACKET_BYTES_MAX, |_| false, |_| {})
}

fn filter_with_small_limit(frames: &[Vec<u8>]) -> FilteredInboundBytes {
    InboundFrameFilter::default().filter_bytes(&frames.concat(), SMALL_PACKET_BYTES_MAX as u64, |_| false, |_| {})
}

/// Filters `bytes` in chunks of `step`. Returns the forwarded bytes and the reported packet heads.
fn filter_frames_in_chunks(bytes: &[u8], step: usize) -> (Vec<u8>, Vec<String>) {
    let mut inbound = InboundFrameFilter::default();
    let mut out = Vec::new();
    let mut reported = Vec::new();
    for piece in bytes.chunks(step) {
        match inbound.filter_bytes(
            piece,
            PACKET_BYTES_MAX,
            |_| false,
            |head| reported.push(String::from_utf8(head.to_vec()).unwrap()),
        ) {
            FilteredInboundBytes::Unchanged => out.extend(piece),
            FilteredInboundBytes::Replace(replacement) => out.extend(replacement),
            FilteredInboundBytes::TooLong(bytes) => panic!("{bytes} bytes"),
        }
    }
    assert!(inbound.held.capacity() == 0 && inbound.frame.is_none(), "nothing is kept");
    (out, reported)
}

struct MockStream<'a>(&'a [u8]);

impl Read for MockStream<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read(buf)
    }
}

impl Write for MockStream<'_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Messages that tungstenite reads from frames of at most `frame_max` bytes, without pings and pongs.
fn decode_websocket_messages(bytes: &[u8], frame_max: usize) -> Vec<Message> {
    let config = WebSocketConfig::default().max_frame_size(Some(frame_max));
    let mut socket = WebSocket::from_raw_socket(MockStream(bytes), Role::Server, Some(config));
    let read = std::iter::from_fn(|| socket.read().ok());
    read.filter(|message| message.is_text() || message.is_binary()).collect()
}

#[test]
fn connect_and_disconnect_are_reported_for_any_fragmentation() {
    let auth = format!("40/chat,{{\"token\":\"{}\"}}", "t".repeat(500));
    let bytes = [
        text_frame("3"),
        text_frame("40"),
        text_frame(&format!("42[\"message\",\"{}\"]", "40/not,".repeat(20_000))),
        masked_client_frame(FIN_BIT | BINARY_OPCODE, b"40/binary,"),
        text_frame(""),
        text_frame(&auth),
        masked_client_frame(FIN_BIT | PING_OPCODE, b"40/ping,"),
        // A fragmented text message, with a pong between the fragments.
        masked_client_frame(TEXT_OPCODE, b"4"),
        masked_client_frame(FIN_BIT | PONG_OPCODE, b"40"),
        masked_client_frame(CONTINUATION_OPCODE, b""),
        masked_client_frame(CONTINUATION_OPCODE, b"1/ch"),
        masked_client_frame(FIN_BIT | CONTINUATION_OPCODE, b"at,"),
        // A fragmented binary message.
        masked_client_frame(BINARY_OPCODE, b"4"),
        masked_client_frame(FIN_BIT | CONTINUATION_OPCODE, b"0/no,"),
        text_frame("41"),
    ]
    .concat();
    let messages = decode_websocket_messages(&bytes, bytes.len());
    assert_eq!(messages.len(), 9, "the ping and the pong do not count");
    for step in [1, 2, 3, 7, 1024, bytes.len()] {
        let (out, reported) = filter_frames_in_chunks(&bytes, step);
        assert_eq!(reported, ["40", &auth, "41/chat,", "41"], "in steps of {step}");
        assert!(decode_websocket_messages(&out, FORWARDED_FRAME_BYTES_MAX) == messages, "in steps of {step}");
    }
}

#[test]
fn event_names_are_rewritten_for_any_fragmentation() {
    let long = "x".repeat(40_000);
    let sent = [
        format!(r#"42["message","{long}"]"#),
        r#"42["\ubc18\uc751",{"room":"a"}]"#.to_owned(),
        format!(r#"42/group-chat,7["\ubc18\uc751","{long}"]"#),
        "42[7]".to_owned(),
        "3".to_owned(),
    ];
    let wanted = [
        sent[0].clone(),
        r#"42["반응",{"room":"a"}]"#.to_owned(),
        format!(r#"42/group-chat,7["반응","{long}"]"#),
        r#"42["7"]"#.to_owned(),
        "3".to_owned(),
    ]
    .map(Message::text);
    let whole: Vec<u8> = sent.iter().flat_map(|packet| text_frame(packet)).collect();
    let fragmented: Vec<u8> = sent.iter().flat_map(|packet| fragmented_text_frames(packet, 11)).collect();
    for bytes in [whole, fragmented] {
        for step in [1, 5, 1024, bytes.len()] {
            let (forwarded, _) = filter_frames_in_chunks(&bytes, step);
            assert!(decode_websocket_messages(&forwarded, FORWARDED_FRAME_BYTES_MAX) == wanted, "in steps of {step}");
        }
    }
}

#[test]
fn an_ordinary_message_is_not_copied() {
    let bytes = [
        text_frame(r#"421["message",{"room":"a","text":"\u00e9"}]"#),
        text_frame("3"),
        masked_client_frame(FIN_BIT | BINARY_OPCODE, &[7; 10_000]),
    ]
    .concat();
    assert_eq!(feed(&mut InboundFrameFilter::default(), &bytes), FilteredInboundBytes::Unchanged);
}

#[test]
fn attachments_count_towards_the_size_of_their_packet() {
    let event = r#"452-["file",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#;
    let attachment_bytes = (SMALL_PACKET_BYTES_MAX - event.len()) / 2;
    let attachment = || masked_client_frame(FIN_BIT | BINARY_OPCODE, &vec![0; attachment_bytes]);
    assert_eq!(
        filter_with_small_limit(&[text_frame(event), attachment(), attachment(), text_frame(event)]),
        FilteredInboundBytes::Unchanged,
        "two attachments fit, and the next packet is counted separately"
    );
    assert_eq!(
        filter_with_small_limit(&[text_frame(event), attachment(), attachment(), attachment()]),
        FilteredInboundBytes::TooLong((event.len() + 3 * attachment_bytes) as u64)
    );
}

#[test]
fn long_frame_is_refused_before_its_payload_arrives() {
    let at_limit = text_frame(&"x".repeat(SMALL_PACKET_BYTES_MAX));
    assert_eq!(filter_with_small_limit(&[at_limit]), FilteredInboundBytes::Unchanged);

    let start_of_too_long = text_frame(&"x".repeat(SMALL_PACKET_BYTES_MAX + 1))[..20].to_vec();
    assert_eq!(filter_with_small_limit(&[start_of_too_long]), FilteredInboundBytes::TooLong(1001));
}

#[test]
fn fragments_count_towards_the_size_of_their_packet() {
    let filter_fragments = |first: &[u8], last: &[u8]| {
        filter_with_small_limit(&[
            masked_client_frame(TEXT_OPCODE, first),
            masked_client_frame(FIN_BIT | CONTINUATION_OPCODE, last),
        ])
    };
    assert_eq!(filter_fragments(&[b'2'; 600], &[b'2'; 600]), FilteredInboundBytes::TooLong(1200));
    assert_eq!(
        filter_fragments(b"4", &[b'2'; 1000]),
        FilteredInboundBytes::TooLong(1001),
        "also if the head spans both fragments"
    );
}

#[test]
fn random_bytes_use_bounded_memory() {
    let mut inbound = InboundFrameFilter::default();
    let mut random = 7_u32;
    for _ in 0..100_000 {
        // A linear congruential generator.
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        if let FilteredInboundBytes::TooLong(_) = feed(&mut inbound, &random.to_be_bytes()[..2]) {
            inbound = InboundFrameFilter::default();
        }
        assert!(inbound.held.len() <= HELD_MESSAGE_HEAD_BYTES_MAX);
    }
}

#[test]
fn endless_empty_fragments_count_as_malformed() {
    let mut inbound = InboundFrameFilter::default();
    feed(&mut inbound, &masked_client_frame(TEXT_OPCODE, b""));
    for _ in 0..10_000 {
        feed(&mut inbound, &masked_client_frame(CONTINUATION_OPCODE, b""));
    }
    assert!(inbound.is_malformed && inbound.held.is_empty());
}

#[test]
fn malformed_frames_pass_unchanged() {
    const MASK_BIT: u8 = 0x80;
    let unmasked = [FIN_BIT | TEXT_OPCODE, 2, b'4', b'0'];
    let with_reserved_bit = [FIN_BIT | RSV1_BIT | TEXT_OPCODE, MASK_BIT | 2, 0, 0, 0, 0, b'4', b'0'];
    let with_reserved_opcode = [FIN_BIT | RESERVED_OPCODE, MASK_BIT, 0, 0, 0, 0];
    for bytes in [&unmasked[..], &with_reserved_bit, &with_reserved_opcode] {
        let mut inbound = InboundFrameFilter::default();
        assert_eq!(
            inbound.filter_bytes(bytes, PACKET_BYTES_MAX, |_| false, |_| panic!("reported")),
            FilteredInboundBytes::Unchanged
        );
        assert!(inbound.is_malformed);
    }
}
