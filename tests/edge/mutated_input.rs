//! Seeded fuzz tests for packets from clients, the rewriting of packets to clients, and the headers that balancers use
//! to report a client's address. `scripts/fuzz.sh` runs them for hours.

use std::time::{Duration, Instant};

use futures_util::SinkExt;
use http::{HeaderMap, HeaderValue};
use moim::{
    client::{ClientPortLimits, TrustedProxies},
    packet::{
        frame,
        frame::{FramedPacket, PacketEdit},
        polling_body,
    },
    socketio::{AckSender, SocketRef},
    workarounds::event_name_escapes,
};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tokio_tungstenite::tungstenite::Message;

use crate::harness::client_port::*;

/// Cases per parser test, unless `MOIM_TEST_SECONDS` sets a duration.
const PARSER_FUZZ_CASE_COUNT: u64 = 2000;
/// Like [`PARSER_FUZZ_CASE_COUNT`], for tests that need a server.
const SERVER_FUZZ_CASE_COUNT: u64 = 50;

const VALID_PACKET_CORPUS: [&str; 14] = [
    "2",
    "3",
    "40",
    "40/chat,{\"token\":\"a.b.c\"}",
    "41",
    "41/chat,",
    "42[\"message\",{\"room\":\"lobby\",\"text\":\"\\ud55c\"}]",
    "42/chat,17[\"join\",\"lobby\"]",
    "43/chat,17[{\"ok\":true}]",
    "44{\"message\":\"unauthorized\"}",
    "451-[\"file\",{\"_placeholder\":true,\"num\":0}]",
    "40{\"sid\":\"0123456789abcdef\"}",
    "0{\"sid\":\"0123456789abcdef\",\"upgrades\":[\"websocket\"],\"pingInterval\":25000,\"pingTimeout\":20000,\"maxPayload\":1000000}",
    "\x1e",
];
const PACKET_SYNTAX_FRAGMENTS: [&str; 16] =
    ["\"", "\\", "\\u", "[", "]", "{", "}", ",", "-", "/", "0", "9999999999", "4", "5", "\x1e", "\u{10ffff}"];

/// A seeded random number generator (xorshift64*).
struct FuzzRng(u64);

impl FuzzRng {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % end.max(1)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn mutated_packet(&mut self) -> String {
        let mut characters: Vec<char> = self.pick(&VALID_PACKET_CORPUS).chars().collect();
        for _ in 0..self.below(4) {
            let at = self.below(characters.len());
            let other = self.below(characters.len());
            if self.below(3) == 0 {
                characters.drain(at.min(other)..at.max(other));
            } else {
                let fragment = self.pick(&PACKET_SYNTAX_FRAGMENTS);
                characters.splice(at..at, fragment.chars());
            }
        }
        characters.into_iter().collect()
    }
}

fn fuzz_seeds(default_count: u64) -> impl Iterator<Item = u64> {
    let seconds = std::env::var("MOIM_TEST_SECONDS").ok().and_then(|seconds| seconds.parse().ok());
    let duration = seconds.map(Duration::from_secs);
    let start = Instant::now();
    (1..).take_while(move |seed| match duration {
        Some(duration) => start.elapsed() < duration,
        None => *seed <= default_count,
    })
}

#[test]
fn rewriting_any_packet_preserves_the_framing() {
    for seed in fuzz_seeds(PARSER_FUZZ_CASE_COUNT) {
        let mut random = FuzzRng::new(seed);
        let packet = random.mutated_packet();
        // Here and below, a call whose result is unused only has to return without a panic.
        event_name_escapes::strip_event_name_mark(&packet);
        event_name_escapes::plan_name_rewrite(packet.as_bytes());
        check_websocket_rewriting(&packet, &mut random, seed);
        check_polling_rewriting(&packet, &mut random, seed);
    }
}

const REPLACEMENT_PACKET: &[u8] = b"40{\"sid\":\"ours\"}";

fn replace_if_equal(framed: FramedPacket<'_>, packet: &str) -> Option<PacketEdit> {
    match framed {
        FramedPacket::Text(text) if text == packet.as_bytes() => Some(PacketEdit::Replace(REPLACEMENT_PACKET.to_vec())),
        _ => None,
    }
}

fn check_websocket_rewriting(packet: &str, random: &mut FuzzRng, seed: u64) {
    let between_other_frames =
        |middle: &[u8]| [frame::text_frame(b"before"), frame::text_frame(middle), frame::text_frame(b"after")].concat();
    let written = between_other_frames(packet.as_bytes());
    let edited = frame::edit_framed_packets(&written, |framed| replace_if_equal(framed, packet));
    assert_eq!(edited, Some(between_other_frames(REPLACEMENT_PACKET)), "seed {seed}: {packet:?}");

    let broken_frames = &written[random.below(written.len())..];
    frame::edit_framed_packets(broken_frames, |framed| replace_if_equal(framed, packet));
}

fn check_polling_rewriting(packet: &str, random: &mut FuzzRng, seed: u64) {
    let packets = ["40", packet, r#"42["message",{"room":"lobby","text":"\ud55c"}]"#];
    let body = packets.join("\x1e");
    let extra_separators = packet.matches('\x1e').count();
    assert_eq!(polling_body::body_packets(body.as_bytes()).count(), packets.len() + extra_separators, "seed {seed}");

    polling_body::edit_body_packets(body.as_bytes(), |framed| replace_if_equal(framed, packet));
    event_name_escapes::rewrite_event_names_in_post(body.clone().into());
    moim::workarounds::outbound_packet_editor::strip_close_packet(body.clone().into());

    let (first, rest) = polling_body::split_body_after_packets(body.clone().into(), 1 + random.below(4));
    let joined = if rest.is_empty() { first.to_vec() } else { [&first[..], b"\x1e", &rest[..]].concat() };
    assert_eq!(String::from_utf8_lossy(&joined), body, "seed {seed}: a split loses nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn server_survives_mutated_packets() {
    let node = ClientPortFixture::with_settings(ClientPortLimits::default(), long_ping_timeout_settings()).await;
    for ns in ["/", "/chat"] {
        node.io.ns(ns, async |socket: SocketRef| {
            socket.on("echo", async |ack: AckSender| _ = ack.send("here"));
            socket.emit("ready", &1).ok();
        });
    }
    let mut bystander = node.open_websocket().await;
    connect_until_ready(&mut bystander, "").await;
    for seed in fuzz_seeds(SERVER_FUZZ_CASE_COUNT) {
        let mut random = FuzzRng::new(seed);
        let mut ws = node.open_websocket().await;
        for _ in 0..random.below(20) {
            if ws.send(Message::text(random.mutated_packet())).await.is_err() {
                break;
            }
        }

        let path = node.open_polling_session().await;
        let body = (0..1 + random.below(5)).map(|_| random.mutated_packet()).collect::<Vec<_>>().join("\x1e");
        let (status, _) = node.request("POST", &path, &body).await;
        assert!([200, 400].contains(&status), "seed {seed}: {status} for {body:?}");
        drop(ws);

        send_packet(&mut bystander, "421[\"echo\"]").await;
        assert_eq!(next_websocket_text(&mut bystander).await.as_deref(), Some("431[\"here\"]"), "seed {seed}");
    }
}

const FORWARDED_HEADER_FRAGMENTS: [&str; 16] = [
    "6.6.6.6",
    "10.0.0.9",
    "[2001:db8::6]:443",
    "for=6.6.6.6",
    "For=\"[2001:db8::6]\"",
    "unknown",
    "_hidden",
    "proto=https",
    ",",
    ", ",
    ";",
    "\"",
    "=",
    ":",
    " ",
    "\u{e9}",
];

/// Balancers append to the headers that the client sent, so nothing that the client writes can hide its address.
#[test]
fn client_address_is_found_despite_forged_headers() {
    let trusted = ["10.0.0.0/8", "fd00::/8"].map(|network| network.parse().unwrap());
    for seed in fuzz_seeds(PARSER_FUZZ_CASE_COUNT) {
        let mut random = FuzzRng::new(seed);
        let name = random.pick(&["x-forwarded-for", "forwarded"]);
        let proxy_protocol = false;
        let proxies = TrustedProxies::new(&trusted, name, proxy_protocol).unwrap();
        let forged: String = (0..random.below(12)).map(|_| random.pick(&FORWARDED_HEADER_FRAGMENTS)).collect();
        let client = random.pick(&["203.0.113.9:50123", "203.0.113.9:0", "[2001:db8::1]:443"]);
        let trusted_hops: Vec<&str> =
            (0..random.below(3)).map(|_| random.pick(&["10.1.2.3", "10.4.5.6:80", "[fd00::7]:80"])).collect();

        let mut headers = HeaderMap::new();
        let mut line = forged.clone();
        for hop in [client].into_iter().chain(trusted_hops) {
            let hop = if name == "forwarded" { format!("proto=https;for=\"{hop}\"") } else { hop.to_owned() };
            // A balancer either extends the header line or adds another.
            if random.below(2) == 0 {
                line = format!("{line}, {hop}");
            } else {
                headers.append(name, HeaderValue::from_bytes(line.as_bytes()).unwrap());
                line = hop;
            }
        }
        headers.append(name, HeaderValue::from_bytes(line.as_bytes()).unwrap());

        let last_balancer = "10.0.0.1:7".parse().unwrap();
        let found = proxies.client_address(last_balancer, &headers).to_string();
        assert_eq!(found, client, "seed {seed}: {headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn server_survives_mutated_proxy_protocol_headers() {
    let proxy_protocol = true;
    let proxies = TrustedProxies::new(&["127.0.0.0/8".parse().unwrap()], "x-forwarded-for", proxy_protocol).unwrap();
    let node = ClientPortFixture::start(ClientPortLimits { proxies, ..ClientPortLimits::default() }).await;
    let v2_prefix = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x10";
    let v2_addresses_and_ports = [203, 0, 113, 9, 10, 0, 0, 1, 0xc3, 0xcb, 0x0b, 0xb8];
    let v2_noop_extension = [4, 0, 1, 0];
    let headers = [
        b"PROXY TCP4 203.0.113.9 10.0.0.1 50123 3000\r\n".to_vec(),
        b"PROXY TCP6 2001:db8::1 2001:db8::2 50123 3000\r\n".to_vec(),
        [&v2_prefix[..], &v2_addresses_and_ports[..], &v2_noop_extension[..]].concat(),
    ];
    enum Header {
        Intact,
        Mutated,
    }
    let probe_status = async |header: &[u8], state: Header| {
        let mut tcp = TcpStream::connect(&node.address).await.unwrap();
        let request = b"GET /livez HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
        // Ignore errors, because the server may already have closed the connection.
        tcp.write_all(&[header, request].concat()).await.ok();
        if matches!(state, Header::Mutated) {
            // A damaged header may announce more bytes than it has, so the server would wait for the rest.
            tcp.shutdown().await.ok();
        }
        read_http_response(&mut tcp).await.0
    };

    for seed in fuzz_seeds(SERVER_FUZZ_CASE_COUNT) {
        let mut random = FuzzRng::new(seed);
        let mut header = headers[random.below(headers.len())].clone();
        assert_eq!(probe_status(&header, Header::Intact).await, 200, "seed {seed}");
        for _ in 0..=random.below(3) {
            let at = random.below(header.len());
            match random.below(3) {
                0 => header.truncate(at),
                1 => header.insert(at, random.pick(b" 0:\r\n")),
                _ if header.is_empty() => {}
                _ => header[at] ^= 1 << random.below(8),
            }
        }
        let status = probe_status(&header, Header::Mutated).await;
        let no_response = 0;
        assert!([no_response, 200, 400].contains(&status), "seed {seed}: {status} for {header:?}");
    }
}
