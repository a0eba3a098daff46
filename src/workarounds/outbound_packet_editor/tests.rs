//! Tests the edits to outbound packets, in both poll bodies and WebSocket frames.

use super::*;
use crate::packet::frame::text_frame;

const ORIGINAL_CONNECT_REPLY: &[u8] = br#"40{"sid":"AAAAAAAAAAAAAAHs"}"#;
const REPLACED_CONNECT_REPLY: &[u8] = br#"40{"sid":"ours","pid":"secret"}"#;
const ORIGINAL_NS_CONNECT_REPLY: &[u8] = br#"40/g,{"sid":"AAAAAAAAAAAAAAHs"}"#;
const REPLACED_NS_CONNECT_REPLY: &[u8] = br#"40/g,{"sid":"other","pid":"secret"}"#;
const PACKET_SEPARATOR: u8 = 0x1e;

fn editor_with_substitutions(list: &[(&[u8], &[u8])]) -> OutboundEditor {
    let editor = OutboundEditor::default();
    for (from, to) in list {
        editor.add_substitution(PacketSubstitution::Exact { from: from.to_vec(), to: to.to_vec() });
    }
    editor
}

/// Sends these poll bodies through one client's editor, and returns the packets that the client reads.
fn packets_after_editing(bodies: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let editor = editor_with_substitutions(&[
        (ORIGINAL_CONNECT_REPLY, REPLACED_CONNECT_REPLY),
        (ORIGINAL_NS_CONNECT_REPLY, REPLACED_NS_CONNECT_REPLY),
    ]);
    let seen = bodies.iter().flat_map(|body| {
        let body = editor.edit_polling_body(body, || {}).unwrap_or_else(|| body.clone());
        polling_body::body_packets(&body).map(<[u8]>::to_vec).collect::<Vec<_>>()
    });
    seen.collect()
}

#[test]
fn substitutions_apply_for_any_split_into_bodies() {
    let reply_inside_event = [b"42[\"message\",", ORIGINAL_CONNECT_REPLY, b"]"].concat();
    let packets: [&[u8]; 7] = [
        b"2",
        ORIGINAL_NS_CONNECT_REPLY,
        &reply_inside_event,
        b"bAQIDBA==",
        ORIGINAL_CONNECT_REPLY,
        b"42[1]",
        ORIGINAL_CONNECT_REPLY,
    ];
    let wanted: [&[u8]; 7] = [
        b"2",
        REPLACED_NS_CONNECT_REPLY,
        &reply_inside_event,
        b"bAQIDBA==",
        REPLACED_CONNECT_REPLY,
        b"42[1]",
        ORIGINAL_CONNECT_REPLY, // A substitution applies only once.
    ];
    // Bit `n` of `split` says whether a body ends after packet `n`.
    for split in 0..1_u32 << (packets.len() - 1) {
        let mut bodies = vec![packets[0].to_vec()];
        for (n, packet) in packets.iter().enumerate().skip(1) {
            let starts_new_body = split & (1 << (n - 1)) != 0;
            if starts_new_body {
                bodies.push(packet.to_vec());
            } else {
                let body = bodies.last_mut().unwrap();
                body.push(PACKET_SEPARATOR);
                body.extend(*packet);
            }
        }
        assert_eq!(packets_after_editing(&bodies), wanted, "split {split:b}");
    }
}

#[test]
fn body_without_a_matching_packet_is_unchanged() {
    let editor = editor_with_substitutions(&[
        (ORIGINAL_CONNECT_REPLY, REPLACED_CONNECT_REPLY),
        (ORIGINAL_NS_CONNECT_REPLY, REPLACED_NS_CONNECT_REPLY),
    ]);
    let almost_matching = [ORIGINAL_CONNECT_REPLY, b" "].concat();
    for body in [
        &b""[..],
        b"6",
        b"2\x1e6",
        &ORIGINAL_CONNECT_REPLY[..ORIGINAL_CONNECT_REPLY.len() - 1],
        &almost_matching,
        &ORIGINAL_CONNECT_REPLY[1..],
    ] {
        assert_eq!(editor.edit_polling_body(body, || {}), None);
    }
    assert!(editor.has_pending_edits());
}

#[test]
fn the_offset_follows_an_event_with_its_attachments() {
    let editor = OutboundEditor::default();
    editor.offsets.set_initial("/", "m1");
    let edited =
        |body: &str| editor.edit_polling_body(body.as_bytes(), || {}).map(|body| String::from_utf8(body).unwrap());
    let offset_packet = r#"42["moim:offset","m1" ]"#;
    assert_eq!(edited("42[\"hi\"]\x1e2"), Some(format!("42[\"hi\"]\x1e{offset_packet}\x1e2")));
    assert_eq!(edited("451-[{},\"name\"]"), None, "the event's attachment is still to come");
    assert_eq!(edited("bAQID\x1e2"), Some(format!("bAQID\x1e{offset_packet}\x1e2")), "in the next poll");
}

#[test]
fn a_close_packet_is_left_out() {
    let without = |body: &'static str| strip_close_packet(body.into());
    assert_eq!(without("1"), None);
    assert_eq!(without("42[1]\x1e1"), Some("42[1]".into()));
    assert_eq!(without("1\x1e42[1]"), Some("42[1]".into()));
    assert_eq!(without("42[1]\x1e2"), Some("42[1]\x1e2".into()));
}

#[test]
fn only_sid_and_max_payload_of_an_open_packet_change() {
    let body = br#"0{"sid":"AAAAAAAAAAAAAAHs","upgrades":["websocket"],"pingInterval":25000,"pingTimeout":20000,"maxPayload":9}"#;
    let (sid, rewritten) = rewrite_open_packet(body, 131_072, |sid| format!("tag-{sid}")).unwrap();
    assert_eq!(sid.as_str(), "AAAAAAAAAAAAAAHs");
    let seen: Value = serde_json::from_slice(rewritten.strip_prefix(b"0").unwrap()).unwrap();
    let wanted = serde_json::json!({
        "sid": "tag-AAAAAAAAAAAAAAHs", "upgrades": ["websocket"], "pingInterval": 25000, "pingTimeout": 20000,
        "maxPayload": 131_072,
    });
    assert_eq!(seen, wanted);
}

#[test]
fn only_a_valid_open_packet_is_rewritten() {
    for body in [&b""[..], b"0", b"1{}", b"0[]", b"0{\"sid\":7}", b"0{\"sid\":\"short\"}", ORIGINAL_CONNECT_REPLY] {
        assert_eq!(rewrite_open_packet(body, 1, |sid| sid.to_string()), None);
    }
}

#[test]
fn frames_are_replaced_wherever_they_are_in_a_write() {
    let long = vec![b'x'; 300];
    let written =
        [text_frame(b"0{}"), text_frame(b"40{a}"), text_frame(&long), text_frame(b"40/g,{a}"), text_frame(b"42[1]")]
            .concat();
    let editor = editor_with_substitutions(&[(b"40/g,{a}", &long), (b"40{a}", b"40{bbb}"), (b"40/h,{a}", b"-")]);
    let wanted =
        [text_frame(b"0{}"), text_frame(b"40{bbb}"), text_frame(&long), text_frame(&long), text_frame(b"42[1]")]
            .concat();
    assert_eq!(editor.edit_frames(&written, || {}), Some(wanted));
    assert!(editor.has_pending_edits(), "an unused substitution stays pending");
}

#[test]
fn the_offset_follows_the_frames_of_attachments() {
    let editor = OutboundEditor::default();
    editor.offsets.set_initial("/", "m1");
    let attachment = [0x82, 1, b'x']; // A binary frame of one byte.
    let event = text_frame(br#"451-["file",{},"name"]"#);
    let offset_frame = text_frame(br#"42["moim:offset","m1" ]"#);
    let written = [&event, &attachment[..], &text_frame(b"2")].concat();
    assert_eq!(
        editor.edit_frames(&written, || {}),
        Some([&event, &attachment[..], &offset_frame, &text_frame(b"2")].concat())
    );
    assert_eq!(editor.edit_frames(&event, || {}), None, "the event's attachment is still to come");
    assert_eq!(
        editor.edit_frames(&attachment, || {}),
        Some([&attachment[..], &offset_frame].concat()),
        "in the next write"
    );
}

#[test]
fn the_same_bytes_inside_a_message_are_left_alone() {
    let mut inner = b"451-[".to_vec();
    inner.extend(text_frame(b"40{a}"));
    assert_eq!(editor_with_substitutions(&[(b"40{a}", b"40{b}")]).edit_frames(&text_frame(&inner), || {}), None);
}

#[test]
fn incomplete_frames_are_left_alone() {
    for cut in 0..text_frame(b"40{a}").len() {
        assert_eq!(
            editor_with_substitutions(&[(b"40{a}", b"40{b}")]).edit_frames(&text_frame(b"40{a}")[..cut], || {}),
            None
        );
    }
    let header_with_maximum_length = [0x81, 127, 255, 255, 255, 255, 255, 255, 255, 255];
    assert_eq!(editor_with_substitutions(&[]).edit_frames(&header_with_maximum_length, || {}), None);
}
