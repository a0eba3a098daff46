//! socketioxide with every limit set explicitly, and the exact bytes of its CONNECT reply, which is replaced when it is
//! written.
//!
//! The replacement can be removed once socketioxide lets the server choose a socket's id and add to the CONNECT reply
//! (its issue 729).

use std::time::Duration;

use axum::Router;
use serde_json::json;
use socketioxide::{ParserConfig, TransportType, service::SocketIoService, socket::Sid};

use super::{Hub, PeerAdapter, SocketIo, SocketRef};
use crate::client::{
    Relay, Transport, Transports,
    packet::{event_name, incoming::FRAME_BYTES},
    session::{ask::PATH, engine::Engine, transport::Opened},
};

/// Largest number of packets in socketioxide's queue of one connection. It is so large that the limit in bytes
/// (`outlet`) is reached first. The outlet is poisoned if there are more.
pub const PACKETS: usize = 32_768;

/// Bytes that are read from a WebSocket at once. Each connection has a buffer of this size. Larger frames are read in
/// several steps.
const READ_BYTES: usize = 1024;

/// Largest number of binary attachments of one incoming packet. The connection is closed if there are more.
pub const ATTACHMENTS: usize = 16;
/// Longest time from a packet to the last of its attachments. The connection is closed if they take longer.
const ATTACHMENTS_TIMEOUT: Duration = Duration::from_secs(60);

/// Limit for the answer to one poll, which is never reached. If it were, socketioxide would keep a packet for the next
/// poll, and lose it if the client upgrades first. [`SocketIoSettings::max_payload`] limits the posts of clients, in the request
/// layer.
const POLL_BYTES: u64 = 1 << 30;

/// Longest wait for the ack of a client, unless a handler names another time.
pub const ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// Settings that differ between deployments. All others are fixed here.
#[derive(Clone, Debug)]
pub struct SocketIoSettings {
    pub ping_interval: Duration,
    pub ping_timeout: Duration,
    /// Largest packet of a client with its attachments, and largest post, in bytes. The transport is closed if one is
    /// larger, and the log names the client.
    pub max_payload: usize,
    /// Longest time from the transport's opening to the first successful CONNECT. The transport is closed after it.
    pub connect_timeout: Duration,
}

impl Default for SocketIoSettings {
    fn default() -> Self {
        Self {
            ping_interval: Duration::from_secs(25),
            ping_timeout: Duration::from_secs(20),
            // The default of Socket.IO's own server (`maxHttpBufferSize`).
            max_payload: 1_000_000,
            // The default of Socket.IO's own server: a page may open its connection long before its first socket.
            connect_timeout: Duration::from_secs(45),
        }
    }
}

/// The request layer with socketioxide beneath it.
pub type Service = Engine<SocketIoService<Router, PeerAdapter>>;

/// The client port's service: Engine.IO requests go to socketioxide, all others to `pages`.
pub fn service(
    settings: &SocketIoSettings,
    transports: Transports,
    relay: Relay,
    pages: Router,
    hub: Hub,
) -> (Service, SocketIo) {
    let parser = ParserConfig::common()
        .max_incoming_binary_buf_size(settings.max_payload)
        .max_incoming_binaries(ATTACHMENTS)
        .packet_completion_timeout(ATTACHMENTS_TIMEOUT);
    let (service, io) = socketioxide::SocketIo::builder()
        .req_path(PATH)
        .transports([TransportType::Polling, TransportType::Websocket])
        .max_buffer_size(PACKETS)
        .max_payload(POLL_BYTES)
        .ws_max_message_size(settings.max_payload + event_name::GROWTH)
        .ws_max_frame_size(FRAME_BYTES)
        .ws_read_buffer_size(READ_BYTES)
        .ping_interval(settings.ping_interval)
        .ping_timeout(settings.ping_timeout)
        .connect_timeout(settings.connect_timeout)
        .ack_timeout(ACK_TIMEOUT)
        .with_parser(parser)
        .with_adapter::<PeerAdapter>(hub)
        .build_with_inner_svc(Router::new());
    (Engine::new(service, pages, transports, relay, settings.max_payload), io)
}

/// The transport of a socket; `None` if it did not come through the listener.
pub fn transport(socket: &SocketRef) -> Option<Transport> {
    socket.req_parts().extensions.get::<Opened>().map(|opened| opened.transport().clone())
}

/// The payload of the CONNECT reply that socketioxide writes for a socket (`Namespace::connect`, `ConnectPacket`).
pub fn reply(ns: &str, eio_sid: Sid) -> Vec<u8> {
    format!("40{}{{\"sid\":\"{eio_sid}\"}}", Prefix(ns)).into_bytes()
}

/// The payload of our reply. A stock client takes `sid` as its id, and `pid` as the sign that it can recover. Neither
/// needs escaping in JSON, because both are base-64 text that moim has made.
pub fn our_reply(ns: &str, sid: &str, pid: &str) -> Vec<u8> {
    format!("40{}{{\"sid\":\"{sid}\",\"pid\":\"{pid}\"}}", Prefix(ns)).into_bytes()
}

/// Our reply for a client that switched recovery off. It has no `pid`, so the client does not try to recover.
pub fn our_plain_reply(ns: &str, sid: &str) -> Vec<u8> {
    format!("40{}{{\"sid\":\"{sid}\"}}", Prefix(ns)).into_bytes()
}

/// The payload of an event without arguments.
pub fn bare_event(ns: &str, name: &str) -> Vec<u8> {
    format!("42{}{}", Prefix(ns), json!([name])).into_bytes()
}

/// The payload of the CONNECT_ERROR that socketioxide writes when a client is refused with `message`.
pub fn refusal(ns: &str, message: &str) -> Vec<u8> {
    format!("44{}{}", Prefix(ns), json!({ "message": message })).into_bytes()
}

/// The payload of our refusal, which also has the `data` of the client's error.
pub fn our_refusal(ns: &str, message: &str, data: &serde_json::Value) -> Vec<u8> {
    format!("44{}{}", Prefix(ns), json!({ "message": message, "data": data })).into_bytes()
}

/// A namespace as written in a packet: nothing for `/`, else its name and a comma (Socket.IO protocol, packet
/// encoding).
pub(super) struct Prefix<'a>(pub &'a str);

impl Prefix<'_> {
    pub fn len(&self) -> usize {
        if self.0 == "/" { 0 } else { self.0.len() + 1 }
    }
}

impl std::fmt::Display for Prefix<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            "/" => Ok(()),
            ns => write!(f, "{ns},"),
        }
    }
}
