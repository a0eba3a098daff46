//! Rewrites bodies of long-polling: CONNECT replies that have to be replaced, the OPEN packet, which gets an id that
//! names the node, and the names of events.
//!
//! All functions are pure and take whole bodies. A body is one packet, or several with a record separator between them
//! (Engine.IO protocol 4, HTTP long-polling). No packet contains a separator, because JSON escapes it and binary data
//! is base 64.

use bytes::Bytes;
use serde_json::Value;
use socketioxide::socket::Sid;

use super::{
    event_name::{self, Head},
    frame::{Edit, Packet, frame_bytes},
};

/// Separator between two packets of a body.
const SEPARATOR: u8 = 0x1e;

/// The body that ends a waiting poll without a message: one packet, noop.
pub const NOOP: &[u8] = b"6";
/// The body that ends a session: one packet, close.
pub const CLOSE: &[u8] = b"1";

/// Changes the packets of `body` as `edit` says. `None` if nothing changes.
pub fn edit(body: &[u8], edit: impl Fn(Packet<'_>) -> Option<Edit>) -> Option<Vec<u8>> {
    replace(body, |packet| {
        let read = if packet.starts_with(b"b") { Packet::Attachment } else { Packet::Text(packet) };
        Some(match edit(read)? {
            Edit::Instead(other) => other,
            Edit::After(next) => [packet, &[SEPARATOR], &next].concat(),
            Edit::Frames(_) => return None,
        })
    })
}

/// Replaces each packet of `body` for which there is a `replacement`. `None` if there is none.
fn replace(body: &[u8], replacement: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let mut replaced: Option<Vec<u8>> = None;
    let (mut at, mut copied) = (0, 0);
    for packet in body.split(is_separator) {
        let end = at + packet.len();
        if let Some(to) = replacement(packet) {
            let out = replaced.get_or_insert_with(|| Vec::with_capacity(body.len() + 64));
            out.extend(&body[copied..at]);
            out.extend(to);
            copied = end;
        }
        at = end + 1;
    }
    if let Some(out) = &mut replaced {
        out.extend(&body[copied..]);
    }
    replaced
}

/// Rewrites the names of events in a post so that socketioxide can read them.
pub fn events(body: Bytes) -> Bytes {
    let rewritten = |packet: &[u8]| match event_name::head(packet) {
        Head::Rewritten { bytes, instead } => Some([&instead, &packet[bytes..]].concat()),
        Head::Same | Head::Short => None,
    };
    replace(&body, rewritten).map_or(body, Bytes::from)
}

/// Removes the close packet that socketioxide puts into the answer to a poll. `None` if nothing else is in it.
pub fn without_close(body: Bytes) -> Option<Bytes> {
    if packets(&body).all(|packet| packet != CLOSE) {
        return Some(body);
    }
    let others = join(packets(&body).filter(|packet| *packet != CLOSE));
    Some(others.into()).filter(|body: &Bytes| !body.is_empty())
}

/// Bytes that the packets of `body` would have as WebSocket frames. Packets are counted like that when they are queued.
pub fn counted(body: &[u8]) -> usize {
    packets(body).map(|packet| frame_bytes(packet.len())).sum()
}

/// The packets of `body`.
pub fn packets(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    body.split(is_separator)
}

/// Joins packets to a body, and leaves out empty ones.
pub fn join<'a>(packets: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    packets.filter(|packet| !packet.is_empty()).collect::<Vec<_>>().join(&SEPARATOR)
}

/// Splits `body` into its first packets, at most `most` of them, and the others.
pub fn split(mut body: Bytes, most: usize) -> (Bytes, Bytes) {
    match body.iter().enumerate().filter(|(_, byte)| is_separator(byte)).nth(most - 1) {
        None => (body, Bytes::new()),
        Some((end, _)) => {
            let others = body.split_off(end);
            (body, others.slice(1..))
        }
    }
}

fn is_separator(byte: &u8) -> bool {
    *byte == SEPARATOR
}

/// Reads an OPEN packet of socketioxide. Returns its id, and the same packet with the id `name(id)` and our
/// `max_payload`. All other fields stay as they were. `None` when this is not an OPEN packet.
pub fn open(body: &[u8], max_payload: usize, name: impl Fn(Sid) -> String) -> Option<(Sid, Vec<u8>)> {
    let mut packet: Value = serde_json::from_slice(body.strip_prefix(b"0")?).ok()?;
    let sid: Sid = packet.get("sid")?.as_str()?.parse().ok()?;
    let fields = packet.as_object_mut()?;
    fields.insert("sid".to_owned(), name(sid).into());
    fields.insert("maxPayload".to_owned(), max_payload.into());
    Some((sid, format!("0{packet}").into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::bytes::outgoing::Outgoing;

    const FROM: &[u8] = br#"40{"sid":"AAAAAAAAAAAAAAHs"}"#;
    const TO: &[u8] = br#"40{"sid":"ours","pid":"secret"}"#;
    const FROM_NS: &[u8] = br#"40/g,{"sid":"AAAAAAAAAAAAAAHs"}"#;
    const TO_NS: &[u8] = br#"40/g,{"sid":"other","pid":"secret"}"#;

    fn armed() -> Outgoing {
        let outgoing = Outgoing::default();
        outgoing.arm(FROM.to_vec(), TO.to_vec());
        outgoing.arm(FROM_NS.to_vec(), TO_NS.to_vec());
        outgoing
    }

    /// Writes all bodies to one client, with their replacements. Returns the packets that the client reads.
    fn read(bodies: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let outgoing = armed();
        let seen = bodies.iter().flat_map(|body| {
            let body = outgoing.edited_body(body).unwrap_or_else(|| body.clone());
            body.split(is_separator).map(<[u8]>::to_vec).collect::<Vec<_>>()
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
                        body.push(SEPARATOR);
                        body.extend(*packet);
                    }
                    _ => bodies.push(packet.to_vec()),
                }
            }
            assert_eq!(read(&bodies), wanted, "split {split:b}");
        }
    }

    #[test]
    fn a_body_is_split_between_packets() {
        let body = Bytes::from_static(b"1\x1e22\x1e333");
        for (most, first, others) in
            [(1, "1", "22\x1e333"), (2, "1\x1e22", "333"), (3, "1\x1e22\x1e333", ""), (9, "1\x1e22\x1e333", "")]
        {
            assert_eq!(split(body.clone(), most), (first.into(), others.into()), "{most}");
        }
        assert_eq!(split(Bytes::new(), 1), (Bytes::new(), Bytes::new()));
    }

    #[test]
    fn a_body_without_an_armed_packet_stays() {
        let outgoing = armed();
        let near = [FROM, b" "].concat();
        for body in [&b""[..], b"6", b"2\x1e6", &FROM[..FROM.len() - 1], &near, &FROM[1..]] {
            assert_eq!(outgoing.edited_body(body), None);
        }
        assert!(outgoing.is_armed());
    }

    #[test]
    fn the_offset_follows_an_event_with_its_attachments() {
        let outgoing = Outgoing::default();
        outgoing.offsets.begin("/", "m1");
        let edited = |body: &str| outgoing.edited_body(body.as_bytes()).map(|body| String::from_utf8(body).unwrap());
        let after = r#"42["moim:offset","m1" ]"#;
        assert_eq!(edited("42[\"hi\"]\x1e2"), Some(format!("42[\"hi\"]\x1e{after}\x1e2")));
        assert_eq!(edited("451-[{},\"name\"]"), None);
        assert_eq!(edited("bAQID\x1e2"), Some(format!("bAQID\x1e{after}\x1e2")), "in the next poll");
    }

    #[test]
    fn the_names_of_events_are_written_so_that_they_can_be_read() {
        let body = Bytes::from_static(b"42[\"\\u00e9\",1]\x1e3\x1e42[7]\x1ebAQID\x1e42[\"a\"]");
        assert_eq!(events(body), "42[\"\u{e9}\",1]\x1e3\x1e42[\"7\"]\x1ebAQID\x1e42[\"a\"]");
        let plain = Bytes::from_static(b"42[\"a\",\"\\u00e9\"]\x1e3");
        assert_eq!(events(plain.clone()).as_ptr(), plain.as_ptr(), "not copied");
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
    fn a_body_counts_as_its_frames() {
        assert_eq!(counted(b"2"), 3);
        assert_eq!(counted(b"42[1]\x1e6"), 7 + 3);
        assert_eq!(counted(&[b'x'; 200]), 204);
    }

    #[test]
    fn only_the_id_and_the_bound_of_an_open_packet_change() {
        let body = br#"0{"sid":"AAAAAAAAAAAAAAHs","upgrades":["websocket"],"pingInterval":25000,"pingTimeout":20000,"maxPayload":9}"#;
        let (sid, rewritten) = open(body, 131_072, |sid| format!("tag-{sid}")).unwrap();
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
            assert_eq!(open(body, 1, |sid| sid.to_string()), None);
        }
    }
}
