//! A lightweight Socket.IO client for benchmarks. It uses one WebSocket, reads packets as text and parses only what a
//! benchmark needs.
//!
//! It speaks Engine.IO 4 and Socket.IO 5. A text frame starts with the Engine.IO packet type (`0` open, `2` ping, `3`
//! pong, `4` message). A message continues with the Socket.IO type (`0` connect, `1` disconnect, `2` event, `3` ack,
//! `4` refused), then `/namespace,` unless it is `/`, the ack id, and JSON.

use std::{
    io,
    net::Ipv4Addr,
    sync::atomic::{AtomicU8, Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    net::{TcpSocket, TcpStream},
    time::timeout,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, Utf8Bytes, protocol::WebSocketConfig},
};

use crate::cli::CliError;

/// How long to wait for an expected packet before treating the server as broken.
pub const PACKET_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Read buffer size. tungstenite zeroes the buffer before each read, which took a third of the clients' time at the
/// default of 128 KiB.
const WEBSOCKET_READ_BYTES: usize = 16 << 10;

const PING: &str = "2";
const PONG: &str = "3";
const CONNECT: &str = "40";
const DISCONNECT: &str = "41";
const EVENT: &str = "42";
const ACK: &str = "43";
const CONNECT_ERROR: &str = "44";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerUrl {
    pub host: String,
    pub port: u16,
}

impl ServerUrl {
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Opens a TCP connection, rotating the source address on loopback. Once 14,000 connections share a source and
    /// destination, Linux takes milliseconds to find a free port, which would distort the results.
    async fn connect(&self) -> io::Result<TcpStream> {
        static CONNECTIONS: AtomicU8 = AtomicU8::new(0);
        match self.host.parse::<Ipv4Addr>() {
            Ok(ip) if ip.is_loopback() && cfg!(target_os = "linux") => {
                let source = Ipv4Addr::new(127, 0, 2, CONNECTIONS.fetch_add(1, Relaxed));
                let socket = TcpSocket::new_v4()?;
                socket.bind((source, 0).into())?;
                socket.connect((ip, self.port).into()).await
            }
            _ => TcpStream::connect((self.host.as_str(), self.port)).await,
        }
    }
}

pub fn parse_url(text: &str) -> Result<ServerUrl, String> {
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("ws://")).unwrap_or(text);
    let make_error = || format!("{text:?} is not a URL like http://127.0.0.1:3000 (TLS is not supported)");
    let (host, port) = rest.trim_end_matches('/').rsplit_once(':').ok_or_else(make_error)?;
    let port = port.parse().map_err(|_| make_error())?;
    if host.is_empty() || host.contains('/') {
        Err(make_error())
    } else {
        Ok(ServerUrl { host: host.to_owned(), port })
    }
}

#[derive(Clone)]
pub struct BenchConnectTarget {
    pub url: ServerUrl,
    /// Path of the Socket.IO requests, without a trailing slash.
    pub path: String,
    pub ns: String,
    pub user: String,
    pub token: Option<String>,
}

/// What a client needs to resume its session: its private id, and the offset of the last event that it received.
#[derive(Clone)]
pub struct ClientResumeState {
    pub pid: String,
    pub offset: Option<String>,
}

pub struct ConnectTiming {
    pub tcp: Duration,
    pub upgrade: Duration,
    /// Time from the upgrade to `ready`.
    pub ready: Duration,
    pub recovered: bool,
}

impl ConnectTiming {
    pub fn total(&self) -> Duration {
        self.tcp + self.upgrade + self.ready
    }
}

pub struct BenchClient {
    stream: WebSocketStream<TcpStream>,
    /// The namespace prefix of each packet: `/ns,`, or empty for `/`.
    prefix: String,
    pub target: BenchConnectTarget,
    pid: Option<String>,
    last_ack_id: u64,
}

pub enum ReceivedBenchPacket {
    /// `["name",…]`.
    Event(PacketJsonSlice),
    Ack {
        id: u64,
        /// `[result]`.
        body: String,
    },
}

/// A packet's JSON, as a slice of its frame. It is not copied, because hundreds of thousands arrive per second.
pub struct PacketJsonSlice {
    frame: Utf8Bytes,
    start: usize,
}

impl std::ops::Deref for PacketJsonSlice {
    type Target = str;

    fn deref(&self) -> &str {
        &self.frame.as_str()[self.start..]
    }
}

#[derive(Deserialize, Default)]
struct ReadyEventPayload {
    #[serde(default)]
    recovered: bool,
}

impl BenchClient {
    /// Connects and waits for `ready`, which only a server with the chat's events sends.
    pub async fn connect(
        target: BenchConnectTarget,
        recovery: Option<ClientResumeState>,
    ) -> Result<(Self, ConnectTiming), CliError> {
        let make_error = |what: &str, error: &dyn std::fmt::Display| {
            CliError::failed(format!(
                "{}:{}: {what}: {error}; is the server running, and are there enough open files (`ulimit -n`)?",
                target.url.host, target.url.port
            ))
        };

        let started = Instant::now();
        let stream = with_packet_timeout(target.url.connect()).await;
        let stream = stream?.map_err(|e| make_error("cannot connect", &e))?;
        stream.set_nodelay(true).map_err(|e| make_error("cannot connect", &e))?;
        let connected = Instant::now();

        let address = format!("ws://{}:{}{}/?EIO=4&transport=websocket", target.url.host, target.url.port, target.path);
        let config = WebSocketConfig::default().read_buffer_size(WEBSOCKET_READ_BYTES);
        let upgraded =
            with_packet_timeout(tokio_tungstenite::client_async_with_config(address, stream, Some(config))).await?;
        let (stream, _) = upgraded.map_err(|e| make_error("no WebSocket", &e))?;

        let prefix = if target.ns == "/" { String::new() } else { format!("{},", target.ns) };
        let mut client = Self { stream, prefix, target, pid: None, last_ack_id: 0 };
        let opened = Instant::now();
        let recovered = client.connect_namespace(recovery).await?;
        let timing =
            ConnectTiming { tcp: connected - started, upgrade: opened - connected, ready: opened.elapsed(), recovered };
        Ok((client, timing))
    }

    /// Sends CONNECT, waits for `ready`, and returns true if the session was recovered.
    async fn connect_namespace(&mut self, recovery: Option<ClientResumeState>) -> Result<bool, CliError> {
        let mut auth = json!({ "user": self.target.user });
        if let Some(token) = &self.target.token {
            auth["token"] = token.as_str().into();
        }
        if let Some(ClientResumeState { pid, offset }) = recovery {
            auth["pid"] = pid.into();
            // Like the stock client, omit the offset if no event has been received yet.
            if let Some(offset) = offset {
                auth["offset"] = offset.into();
            }
        }
        self.send_text_frame(format!("{CONNECT}{}{auth}", self.prefix)).await?;
        let ready = first_event_argument(&self.wait_for_event("ready").await?, "ready").unwrap_or_default();
        Ok(serde_json::from_value::<ReadyEventPayload>(ready).unwrap_or_default().recovered)
    }

    /// Returns the next event with this name. Other packets are dropped, but an ack with a refusal is an error.
    pub async fn wait_for_event(&mut self, name: &str) -> Result<PacketJsonSlice, CliError> {
        loop {
            match with_packet_timeout(self.next_packet()).await?? {
                ReceivedBenchPacket::Event(body) if is_event_named(&body, name) => return Ok(body),
                ReceivedBenchPacket::Ack { body, .. } if !is_ok_ack(&body) => {
                    return Err(CliError::failed(format!("the server refused an event: {body}")));
                }
                _ => {}
            }
        }
    }

    /// Sends an event and returns the id of the ack that it requests. `payload` is JSON.
    pub async fn emit(&mut self, event: &str, payload: &str) -> Result<u64, CliError> {
        self.last_ack_id += 1;
        let id = self.last_ack_id;
        self.send_text_frame(format!("{EVENT}{}{id}[\"{event}\",{payload}]", self.prefix)).await?;
        Ok(id)
    }

    /// Like [`BenchClient::emit`], but waits for an ack with `ok`. Events that arrive meanwhile are dropped.
    pub async fn emit_and_await_ok(&mut self, event: &str, payload: &str) -> Result<(), CliError> {
        let wanted = self.emit(event, payload).await?;
        let response = async {
            loop {
                if let ReceivedBenchPacket::Ack { id, body } = self.next_packet().await?
                    && id == wanted
                {
                    return Ok::<_, CliError>(body);
                }
            }
        };
        let body = with_packet_timeout(response).await??;
        if is_ok_ack(&body) {
            return Ok(());
        }
        Err(CliError::failed(format!("the server refused {event} {payload}: {body}")))
    }

    /// Returns the next packet, responding to pings along the way. Fails if the server ends the session. Cancel safe.
    pub async fn next_packet(&mut self) -> Result<ReceivedBenchPacket, CliError> {
        loop {
            let message = match self.stream.next().await {
                Some(Ok(message)) => message,
                Some(Err(error)) => return Err(self.connection_error(&error)),
                None => return Err(self.connection_error(&"closed")),
            };
            let Message::Text(text) = message else { continue };
            if text.as_str() == PING {
                self.send_text_frame(PONG.to_owned()).await?;
            } else if let Some(packet) = self.handle_frame(text)? {
                return Ok(packet);
            }
        }
    }

    /// Returns the frame's event or ack, if it has one. A CONNECT reply is consumed here, to record its `pid`.
    fn handle_frame(&mut self, text: Utf8Bytes) -> Result<Option<ReceivedBenchPacket>, CliError> {
        let (kind, rest) = text.split_at_checked(EVENT.len()).unwrap_or((&text, ""));
        let body = rest.strip_prefix(self.prefix.as_str()).unwrap_or(rest);
        match kind {
            EVENT => {
                let start = text.len() - body.len();
                Ok(Some(ReceivedBenchPacket::Event(PacketJsonSlice { frame: text, start })))
            }
            ACK => Ok(parse_ack(body)),
            CONNECT => {
                let reply: Value = serde_json::from_str(body).unwrap_or_default();
                self.pid = reply["pid"].as_str().map(str::to_owned);
                Ok(None)
            }
            DISCONNECT | CONNECT_ERROR => Err(self.connection_error(&format!("the server sent {text}"))),
            _ => Ok(None),
        }
    }

    /// `None` if the server does not support recovery.
    pub fn recovery_state(&self, offset: Option<String>) -> Option<ClientResumeState> {
        Some(ClientResumeState { pid: self.pid.clone()?, offset })
    }

    async fn send_text_frame(&mut self, text: String) -> Result<(), CliError> {
        let sent = self.stream.send(Message::text(text)).await;
        sent.map_err(|error| self.connection_error(&error))
    }

    fn connection_error(&self, why: &dyn std::fmt::Display) -> CliError {
        let ServerUrl { host, port } = &self.target.url;
        CliError::failed(format!("{host}:{port}: a connection ended: {why}; see the server's log"))
    }
}

fn parse_ack(body: &str) -> Option<ReceivedBenchPacket> {
    let digits = body.bytes().take_while(u8::is_ascii_digit).count();
    let (id, body) = body.split_at(digits);
    Some(ReceivedBenchPacket::Ack { id: id.parse().ok()?, body: body.to_owned() })
}

pub fn is_ok_ack(body: &str) -> bool {
    body.contains("\"ok\":true")
}

pub fn is_event_named(body: &str, name: &str) -> bool {
    body.strip_prefix("[\"").and_then(|rest| rest.strip_prefix(name)).is_some_and(|rest| rest.starts_with('"'))
}

pub fn first_event_argument(body: &str, name: &str) -> Option<Value> {
    if !is_event_named(body, name) {
        return None;
    }
    let args: Vec<Value> = serde_json::from_str(body).ok()?;
    args.into_iter().nth(1)
}

/// Returns the offset of `["name", payload, …, "offset"]`.
pub fn event_recovery_offset(body: &str) -> Option<String> {
    let args: Vec<Value> = serde_json::from_str(body).ok()?;
    let [_name, _payload, .., offset] = &args[..] else { return None };
    offset.as_str().map(str::to_owned)
}

async fn with_packet_timeout<T>(work: impl Future<Output = T>) -> Result<T, CliError> {
    let timed_out =
        || CliError::failed(format!("a server sent nothing for {} s; see its log", PACKET_WAIT_TIMEOUT.as_secs()));
    timeout(PACKET_WAIT_TIMEOUT, work).await.map_err(|_| timed_out())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_scheme_and_trailing_slash_are_optional() {
        let expected = ServerUrl { host: "127.0.0.1".into(), port: 3001 };
        for text in ["http://127.0.0.1:3001", "127.0.0.1:3001", "ws://127.0.0.1:3001/"] {
            assert_eq!(parse_url(text).unwrap(), expected);
        }
        for text in ["https://a:1", "127.0.0.1", "http://:80", "http://a:port", "http://a/b:80"] {
            assert!(parse_url(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ack_starts_with_its_id() {
        let Some(ReceivedBenchPacket::Ack { id, body }) = parse_ack(r#"17[{"ok":true}]"#) else { panic!("not an ack") };
        assert_eq!((id, body.as_str()), (17, r#"[{"ok":true}]"#));
        assert!(parse_ack("[1]").is_none());
    }

    const MESSAGE_WITH_OFFSET: &str = r#"["message",{"text":1},"m1.abcd.00000000007"]"#;

    #[test]
    fn first_argument_requires_the_exact_event_name() {
        assert_eq!(first_event_argument(MESSAGE_WITH_OFFSET, "message").unwrap()["text"], 1);
        assert!(first_event_argument(MESSAGE_WITH_OFFSET, "mess").is_none());
        assert!(first_event_argument(r#"["ready"]"#, "ready").is_none());
    }

    #[test]
    fn offset_is_a_string_after_the_payload() {
        assert_eq!(event_recovery_offset(MESSAGE_WITH_OFFSET).as_deref(), Some("m1.abcd.00000000007"));
        assert!(event_recovery_offset(r#"["typing",{},null]"#).is_none());
        assert!(event_recovery_offset(r#"["x","y"]"#).is_none());
    }
}
