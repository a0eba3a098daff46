//! Logs warnings about clients and balancers that can never connect: they speak another protocol version, use another
//! parser, send an unexpected PROXY header, or send malformed packets. Such a client retries forever without showing
//! its developer why.

use std::{net::SocketAddr, time::Duration};

use crate::limits::log_throttle::LogThrottle;

static BAD_CLIENT_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(3600));

/// Warns about a client that does not speak Engine.IO version 4.
pub(super) fn warn_old_engineio_version(peer: SocketAddr) {
    if BAD_CLIENT_LOG_THROTTLE.is_due("version") {
        tracing::warn!(
            %peer,
            "a client's library is too old for this server: it needs socket.io-client 3 or later, or another library \
             for Socket.IO 3 or later. Repeats are not logged for an hour"
        );
    }
}

/// Warns about a client whose first packet is binary, which never happens with the default parser.
pub(super) fn warn_wrong_socketio_parser(peer: SocketAddr) {
    if BAD_CLIENT_LOG_THROTTLE.is_due("parser") {
        tracing::warn!(
            %peer,
            "a client cannot connect because it uses another parser, such as socket.io-msgpack-parser: remove its \
             `parser` option. Repeats are not logged for an hour"
        );
    }
}

/// The part of a client's packet that cannot be parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MalformedPacket {
    Frame,
    Protocol,
    Payload,
    Auth,
}

pub(super) fn warn_malformed_packet(part: MalformedPacket, user: &str, peer: SocketAddr) {
    static MALFORMED_PACKET_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));
    let details = match part {
        MalformedPacket::Frame => "its connection is closed. Look for text that is not valid UTF-8",
        MalformedPacket::Protocol => "its connection is closed. It needs a Socket.IO library, not a plain WebSocket",
        MalformedPacket::Payload => "its connection is closed. Look for invalid JSON, such as NaN or Infinity",
        MalformedPacket::Auth => "its auth is ignored. Look for invalid JSON, such as NaN or Infinity",
    };
    if MALFORMED_PACKET_LOG_THROTTLE.is_due(details) {
        tracing::warn!(
            user,
            %peer,
            "a client sent a packet that cannot be parsed, so {details}. Repeats are not logged for a minute"
        );
    }
}

/// Throttle for log lines about balancers whose configuration does not match this node's.
pub(super) static BALANCER_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

/// Warns if a connection begins with an unexpected PROXY header. It is refused like anything else that is not HTTP, and
/// neither the balancer nor its clients can show why.
pub(super) fn warn_if_proxy_header(peer: SocketAddr, first: &[u8]) {
    let is_header = first.starts_with(b"PROXY ") || first.starts_with(b"\r\n\r\n\0");
    if is_header && BALANCER_LOG_THROTTLE.is_due("header") {
        tracing::warn!(
            "a connection from {} begins with a PROXY header, and is refused: if it is your balancer, add it to \
             trusted-proxies and set proxy-protocol to true, or switch the header off there (HAProxy: `send-proxy`)",
            peer.ip()
        );
    }
}
