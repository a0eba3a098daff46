//! Builds the client port's service: socketioxide with every limit set explicitly, behind moim's Engine.IO router.

use std::time::Duration;

use axum::Router;
use socketioxide::{ParserConfig, TransportType, service::SocketIoService};

use super::{Hub, PeerAdapter, SocketIo, SocketRef};
use crate::{
    client::{Proxy, Transport, Transports, engineio::EngineIoRouter, transport::TransportGuard},
    workarounds::{event_name_escapes, inbound_websocket_filter::FORWARDED_FRAME_BYTES_MAX},
};

/// Maximum number of packets in socketioxide's queue per connection. It is large so that the byte limit (`socket_sink`)
/// is reached first. Exceeding it poisons the sink.
pub const SEND_QUEUE_PACKETS_MAX: usize = 32_768;

/// The initial size of tungstenite's read buffer, which each WebSocket keeps. It does not limit reads from the kernel,
/// because the client's stream reads ahead.
const WEBSOCKET_READ_BUFFER_BYTES: usize = 256;

/// Maximum number of binary attachments per incoming packet. Exceeding it closes the connection.
pub const ATTACHMENTS_MAX: usize = 16;
/// How long a packet's attachments may take to arrive before the connection is closed.
const ATTACHMENTS_TIMEOUT: Duration = Duration::from_secs(60);

/// A limit on poll responses that is meant never to be reached. If it were, socketioxide would hold a packet for the
/// next poll, and lose it if the client upgraded first. The router limits clients' POSTs to
/// [`SocketIoSettings::max_payload`].
const POLL_RESPONSE_BYTES_MAX: u64 = 1 << 30;

/// How long to wait for a client's ack, unless a handler overrides it.
pub const DEFAULT_CLIENT_ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// Settings that differ between deployments. All others are fixed here.
#[derive(Clone, Debug)]
pub struct SocketIoSettings {
    pub ping_interval: Duration,
    pub ping_timeout: Duration,
    /// Maximum size of a client's packet with its attachments, or of a POST, in bytes. Exceeding it closes the
    /// transport, and logs the client.
    pub max_payload: usize,
    /// How long a new transport has for its first successful CONNECT before it is closed.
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

pub type ClientPortService = EngineIoRouter<SocketIoService<Router, PeerAdapter>>;

/// Builds the client port's service. Engine.IO requests go to socketioxide, and all others to `pages`.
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
        // `EngineIoRouter` selects the requests for socketioxide, and an opening request keeps its client's path.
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

/// A socket's transport, or `None` if it did not come through the listener.
pub fn transport_of_socket(socket: &SocketRef) -> Option<Transport> {
    socket.req_parts().extensions.get::<TransportGuard>().map(|opened| opened.transport().clone())
}
