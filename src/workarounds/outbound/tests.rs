use super::*;
use crate::packet::frame::text;

const FROM: &[u8] = br#"40{"sid":"AAAAAAAAAAAAAAHs"}"#;
const TO: &[u8] = br#"40{"sid":"ours","pid":"secret"}"#;
const FROM_NS: &[u8] = br#"40/g,{"sid":"AAAAAAAAAAAAAAHs"}"#;
const TO_NS: &[u8] = br#"40/g,{"sid":"other","pid":"secret"}"#;

fn with_substitutions(list: &[(&[u8], &[u8])]) -> OutboundEditor {
    let editor = OutboundEditor::default();
    list.iter()
        .for_each(|(from, to)| _ = editor.substitute(Substitution::Exact { from: from.to_vec(), to: to.to_vec() }));
    editor
}

/// Writes all bodies to one client, with their replacements. Returns the packets that the client reads.
fn read(bodies: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let editor = with_substitutions(&[(FROM, TO), (FROM_NS, TO_NS)]);
    let seen = bodies.iter().flat_map(|body| {
        let body = editor.edit_body(body, || {}).unwrap_or_else(|| body.clone());
        body::packets(&body).map(<[u8]>::to_vec).collect::<Vec<_>>()
    });
    seen.collect()
}

#[test]
fn however_packets_are_spread_over_bodies_the_client_reads_the_same() {
    let inside = [b"42[\"message\",", FROM, b"]"].concat();
    let packets: [&[u8]; 7] = [b"2", FROM_NS, &inside, b"bAQIDBA==", FROM, b"42[1]", FROM];
    let wanted: [&[u8]; 7] = [b"2", TO_NS, &inside, b"bAQIDBA==", TO, b"42[1]", FROM];
    // Each bit says whether a body ends after that packet.
    for split in 0..1_u32 << (packets.len() - 1) {
        let mut bodies = vec![packets[0].to_vec()];
        for (n, packet) in packets.iter().enumerate().skip(1) {
            match (split >> (n - 1) & 1 == 1, bodies.last_mut()) {
                (false, Some(body)) => {
                    body.push(0x1e);
                    body.extend(*packet);
                }
                _ => bodies.push(packet.to_vec()),
            }
        }
        assert_eq!(read(&bodies), wanted, "split {split:b}");
    }
}

#[test]
fn a_body_without_an_armed_packet_stays() {
    let editor = with_substitutions(&[(FROM, TO), (FROM_NS, TO_NS)]);
    let near = [FROM, b" "].concat();
    for body in [&b""[..], b"6", b"2\x1e6", &FROM[..FROM.len() - 1], &near, &FROM[1..]] {
        assert_eq!(editor.edit_body(body, || {}), None);
    }
    assert!(editor.is_pending());
}

#[test]
fn the_offset_follows_an_event_with_its_attachments() {
    let editor = OutboundEditor::default();
    editor.offsets.begin("/", "m1");
    let edited = |body: &str| editor.edit_body(body.as_bytes(), || {}).map(|body| String::from_utf8(body).unwrap());
    let after = r#"42["moim:offset","m1" ]"#;
    assert_eq!(edited("42[\"hi\"]\x1e2"), Some(format!("42[\"hi\"]\x1e{after}\x1e2")));
    assert_eq!(edited("451-[{},\"name\"]"), None);
    assert_eq!(edited("bAQID\x1e2"), Some(format!("bAQID\x1e{after}\x1e2")), "in the next poll");
}

#[test]
fn a_close_packet_is_left_out() {
    let without = |body: &'static str| without_close(body.into());
    assert_eq!(without("1"), None);
    assert_eq!(without("42[1]\x1e1"), Some("42[1]".into()));
    assert_eq!(without("1\x1e42[1]"), Some("42[1]".into()));
    assert_eq!(without("42[1]\x1e2"), Some("42[1]\x1e2".into()));
}

#[test]
fn only_the_id_and_the_bound_of_an_open_packet_change() {
    let body = br#"0{"sid":"AAAAAAAAAAAAAAHs","upgrades":["websocket"],"pingInterval":25000,"pingTimeout":20000,"maxPayload":9}"#;
    let (sid, rewritten) = rewrite_open(body, 131_072, |sid| format!("tag-{sid}")).unwrap();
    assert_eq!(sid.as_str(), "AAAAAAAAAAAAAAHs");
    let seen: Value = serde_json::from_slice(rewritten.strip_prefix(b"0").unwrap()).unwrap();
    let wanted = serde_json::json!({
        "sid": "tag-AAAAAAAAAAAAAAHs", "upgrades": ["websocket"], "pingInterval": 25000, "pingTimeout": 20000,
        "maxPayload": 131_072,
    });
    assert_eq!(seen, wanted);
}

#[test]
fn what_is_no_open_packet_is_not_rewritten() {
    for body in [&b""[..], b"0", b"1{}", b"0[]", b"0{\"sid\":7}", b"0{\"sid\":\"short\"}", FROM] {
        assert_eq!(rewrite_open(body, 1, |sid| sid.to_string()), None);
    }
}

#[test]
fn frames_are_replaced_wherever_they_are_in_a_write() {
    let long = vec![b'x'; 300];
    let written = [text(b"0{}"), text(b"40{a}"), text(&long), text(b"40/g,{a}"), text(b"42[1]")].concat();
    let list = with_substitutions(&[(b"40/g,{a}", &long), (b"40{a}", b"40{bbb}"), (b"40/h,{a}", b"-")]);
    let wanted = [text(b"0{}"), text(b"40{bbb}"), text(&long), text(&long), text(b"42[1]")].concat();
    assert_eq!(list.edit_frames(&written, || {}), Some(wanted));
    assert!(list.is_pending(), "an unused substitution stays pending");
}

#[test]
fn the_offset_follows_the_frames_of_attachments() {
    let editor = OutboundEditor::default();
    editor.offsets.begin("/", "m1");
    let attachment = [0x82, 1, b'x'];
    let (event, after) = (text(br#"451-["file",{},"name"]"#), text(br#"42["moim:offset","m1" ]"#));
    let written = [&event, &attachment[..], &text(b"2")].concat();
    assert_eq!(editor.edit_frames(&written, || {}), Some([&event, &attachment[..], &after, &text(b"2")].concat()));
    assert_eq!(editor.edit_frames(&event, || {}), None);
    assert_eq!(editor.edit_frames(&attachment, || {}), Some([&attachment[..], &after].concat()), "in the next write");
}

#[test]
fn the_same_bytes_inside_a_message_are_left_alone() {
    let mut inner = b"451-[".to_vec();
    inner.extend(text(b"40{a}"));
    assert_eq!(with_substitutions(&[(b"40{a}", b"40{b}")]).edit_frames(&text(&inner), || {}), None);
}

#[test]
fn bytes_that_are_no_whole_frame_are_left_alone() {
    for cut in 0..text(b"40{a}").len() {
        assert_eq!(with_substitutions(&[(b"40{a}", b"40{b}")]).edit_frames(&text(b"40{a}")[..cut], || {}), None);
    }
    assert_eq!(with_substitutions(&[]).edit_frames(&[0x81, 127, 255, 255, 255, 255, 255, 255, 255, 255], || {}), None);
}
