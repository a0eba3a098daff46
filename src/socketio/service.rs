//! Builds the service of the client port: socketioxide with every limit set explicitly, behind the request layer.

use std::time::Duration;

use axum::Router;
use socketioxide::{ParserConfig, TransportType, service::SocketIoService};

use super::{Hub, PeerAdapter, SocketIo, SocketRef};
use crate::{
    client::{Proxy, Transport, Transports, engineio::EngineIoRouter, transport::TransportGuard},
    workarounds::{event_name_escapes, inbound_websocket_filter::FORWARDED_FRAME_BYTES_MAX},
};

/// Largest number of packets in socketioxide's queue of one connection. It is so large that the limit in bytes
/// (`socket_sink`) is reached first. The sink is poisoned if there are more.
pub const SEND_QUEUE_PACKETS_MAX: usize = 32_768;

/// Initial size of tungstenite's read buffer, which each WebSocket keeps. It does not limit the size of a read from the
/// kernel, because the client's stream reads ahead.
const WEBSOCKET_READ_BUFFER_BYTES: usize = 256;

/// Largest number of binary attachments of one incoming packet. The connection is closed if there are more.
pub const ATTACHMENTS_MAX: usize = 16;
/// Timeout from a packet to the last of its attachments. The connection is closed if they take longer.
const ATTACHMENTS_TIMEOUT: Duration = Duration::from_secs(60);

/// Limit for the response to one poll, which is never reached. If it were, socketioxide would keep a packet for the
/// next poll, and lose it if the client upgrades first. [`SocketIoSettings::max_payload`] limits the posts of clients,
/// in the request layer.
const POLL_RESPONSE_BYTES_MAX: u64 = 1 << 30;

/// Timeout of a client's ack, unless a handler sets another.
pub const DEFAULT_CLIENT_ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// Settings that differ between deployments. All others are fixed here.
#[derive(Clone, Debug)]
pub struct SocketIoSettings {
    pub ping_interval: Duration,
    pub ping_timeout: Duration,
    /// Largest packet of a client with its attachments, and largest post, in bytes. The transport is closed if one is
    /// larger, and the log names the client.
    pub max_payload: usize,
    /// Timeout from the transport's opening to the first successful CONNECT. The transport is closed after it.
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
pub type ClientPortService = EngineIoRouter<SocketIoService<Router, PeerAdapter>>;

/// The client port's service: Engine.IO requests go to socketioxide, all others to `pages`.
pub fn build_client_port_service(
    settings: &SocketIoSettings,
    transports: Transports,
    proxy: Proxy,
    pages: Router,
    hub: Hub,
) -> (ClientPortService, SocketIo) {
    let parser = ParserConfig::common()
        .max_incoming_binary_buf_size(settings.max_payload)
        .max_incoming_binaries(ATTACHMENTS_MAX)
        .packet_completion_timeout(ATTACHMENTS_TIMEOUT);
    let (service, io) = socketioxide::SocketIo::builder()
        // `EngineIoRouter` selects the requests for socketioxide. One that opens a session has the path of its client.
        .req_path("/")
        .transports([TransportType::Polling, TransportType::Websocket])
        .max_buffer_size(SEND_QUEUE_PACKETS_MAX)
        .max_payload(POLL_RESPONSE_BYTES_MAX)
        .ws_max_message_size(settings.max_payload + event_name_escapes::NAME_REWRITE_EXTRA_BYTES_MAX)
        .ws_max_frame_size(FORWARDED_FRAME_BYTES_MAX)
        .ws_read_buffer_size(WEBSOCKET_READ_BUFFER_BYTES)
        .ping_interval(settings.ping_interval)
        .ping_timeout(settings.ping_timeout)
        .connect_timeout(settings.connect_timeout)
        .ack_timeout(DEFAULT_CLIENT_ACK_TIMEOUT)
        .with_parser(parser)
        .with_adapter::<PeerAdapter>(hub)
        .build_with_inner_svc(Router::new());
    (EngineIoRouter::new(service, pages, transports, proxy, settings.max_payload), io)
}

/// The transport of a socket; `None` if it did not come through the listener.
pub fn transport_of_socket(socket: &SocketRef) -> Option<Transport> {
    socket.req_parts().extensions.get::<TransportGuard>().map(|opened| opened.transport().clone())
}
