//! Sets up a connection before its first request: reads the balancer's PROXY header, then runs the TLS handshake.
//!
//! With the `proxy-protocol` setting, each connection from a trusted balancer must begin with a PROXY header (version 1
//! or 2). The header names the client, or states that the connection is the balancer's own (`LOCAL`, `UNKNOWN`). A
//! connection without the header may only send health probes, which some balancers send without it.

use std::{
    io::{self, ErrorKind::InvalidData},
    net::{IpAddr, SocketAddr},
};

use bytes::{Bytes, BytesMut};
use moim_raft::net::ByteStream;
use proxy_header::{Error::BufferTooShort, ParseConfig, ProxyHeader};
use tokio::{
    io::{AsyncReadExt, Interest},
    net::TcpStream,
    sync::OwnedSemaphorePermit,
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    listener::{ClientPortLimits, FULL_RESPONSE},
    tls_queue::TlsQueue,
};
use crate::{
    client::{
        address_limit::{AddressLimitReached, AddressSlot},
        protocol_mismatch_warnings::warn_if_proxy_header,
        transport::{stream::ClientStream, tls_stream::MaybeTlsSocket},
    },
    limits::{
        outcomes::{ClientCause, OutcomeCounters},
        usual_handshake::HandshakeProperty,
    },
    tls::PortTls,
};

/// Maximum length of a PROXY header. Version 2 may carry many fields that moim ignores.
const PROXY_HEADER_BYTES_MAX: usize = 4096;

/// Who opened a connection, as far as is known before the first request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerKind {
    /// A client, or a balancer that connects for its clients.
    Client,
    /// A trusted balancer that sent no PROXY header, so its client is unknown.
    HeaderlessBalancer,
    /// Another node, which forwards its clients' requests.
    Node,
}

pub(super) struct ReadyConnection {
    pub stream: ClientStream,
    pub peer_kind: PeerKind,
    pub address_slot: Option<AddressSlot>,
    /// Counts the connection as new until its first request gets a response.
    pub setup_token: TaskTrackerToken,
}

/// Reads everything that precedes the first request, and acquires the connection's slot in the per-address limit. A
/// tunnel, which is a connection from another node, skips all of this.
///
/// # Errors
/// Fails if the client has disconnected, sent invalid data, or has too many connections.
pub(super) async fn accept_proxy_header_and_tls(
    stream: ByteStream,
    capacity_slot: Option<OwnedSemaphorePermit>,
    setup_token: TaskTrackerToken,
    is_tunnel: bool,
    tls_queue: &TlsQueue,
    ClientPortLimits { proxies, address_limit, tls, outcomes, .. }: &ClientPortLimits,
) -> io::Result<ReadyConnection> {
    let mut peer = stream.peer_addr()?;
    let mut tcp = match stream {
        ByteStream::Tcp(tcp) if !is_tunnel => tcp,
        tunnel => {
            let stream = ClientStream::new(MaybeTlsSocket::plain(tunnel), peer, Bytes::new(), capacity_slot)?;
            return Ok(ReadyConnection { stream, peer_kind: PeerKind::Node, address_slot: None, setup_token });
        }
    };

    let mut peer_kind = PeerKind::Client;
    // Bytes that were read from `tcp`, but belong to the next layer.
    let mut read_ahead = Bytes::new();
    if proxies.proxy_protocol && proxies.trusts(peer.ip()) {
        let (preamble, rest) = read_proxy_header(&mut tcp).await?;
        read_ahead = rest;
        match preamble {
            Preamble::ProxyHeader { client } => {
                // The balancer does send the header, so stop counting a missing header as a cause of lockouts.
                outcomes.handshakes().dismiss(&HandshakeProperty::NoProxyHeader);
                peer = client.unwrap_or(peer);
            }
            Preamble::Missing => peer_kind = PeerKind::HeaderlessBalancer,
        }
    }

    let address_slot = match peer_kind {
        PeerKind::Client => match address_limit.try_acquire(peer.ip(), proxies) {
            Ok(slot) => Some(slot),
            Err(AddressLimitReached) => {
                outcomes.count_refused_client(ClientCause::AddressLimit);
                if tls.is_none() {
                    tcp.try_write(FULL_RESPONSE).ok();
                }
                return Err(io::Error::other("its address has too many"));
            }
        },
        PeerKind::HeaderlessBalancer | PeerKind::Node => None,
    };

    let stream = match tls {
        Some(tls) => {
            let socket = run_tls_handshake(tcp, read_ahead, peer.ip(), tls, tls_queue, outcomes).await?;
            ClientStream::new(socket, peer, Bytes::new(), capacity_slot)?
        }
        None => ClientStream::new(MaybeTlsSocket::plain(tcp), peer, read_ahead, capacity_slot)?,
    };
    Ok(ReadyConnection { stream, peer_kind, address_slot, setup_token })
}

/// Waits in `queue`, then runs the handshake, whose first bytes may be in `read_ahead`.
async fn run_tls_handshake(
    tcp: TcpStream,
    read_ahead: Bytes,
    peer: IpAddr,
    tls: &PortTls,
    queue: &TlsQueue,
    outcomes: &OutcomeCounters,
) -> io::Result<MaybeTlsSocket> {
    // Only invalid data counts as a refusal, because a balancer's check also fails here: it closes without a byte.
    let count_refusal = |error: &io::Error| {
        if error.kind() == InvalidData {
            outcomes.count_refused_client(ClientCause::Tls);
            outcomes.handshakes().count_refusal(&HandshakeProperty::NoTls);
        }
    };
    reject_plain_http(&tcp, &read_ahead).await.inspect_err(count_refusal)?;

    queue.wait(peer).await;
    // Learn whether the client left while it was queued. A new connection is writable, so `ready` returns at once.
    let client_gave_up = tcp.ready(Interest::READABLE | Interest::WRITABLE).await?.is_read_closed();
    if client_gave_up {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    let socket = MaybeTlsSocket::accept_tls(tcp, &read_ahead, tls.config.clone()).await.inspect_err(count_refusal)?;
    outcomes.handshakes().dismiss(&HandshakeProperty::NoTls);
    Ok(socket)
}

/// Rejects a client that speaks plain HTTP on a TLS port. The response says why, as other servers do.
async fn reject_plain_http(tcp: &TcpStream, read_ahead: &[u8]) -> io::Result<()> {
    let first_byte = match read_ahead.first() {
        Some(byte) => *byte,
        None => {
            let mut peeked = [0; 8];
            tcp.peek(&mut peeked).await?;
            warn_if_proxy_header(tcp.peer_addr()?, &peeked);
            peeked[0]
        }
    };
    // An HTTP method begins with a capital letter, and a TLS record never does.
    if first_byte.is_ascii_uppercase() {
        tcp.try_write(TLS_REQUIRED_RESPONSE).ok();
        return Err(io::Error::new(InvalidData, "it speaks HTTP on a port with TLS"));
    }
    Ok(())
}

const TLS_REQUIRED_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 41\r\n\r\n\
                       this port speaks TLS: ask it by https://\n";

/// What a trusted balancer sent ahead of the client's bytes.
enum Preamble {
    ProxyHeader { client: Option<SocketAddr> },
    Missing,
}

/// Reads the PROXY header, if there is one. Also returns the bytes that were read but are not part of it.
async fn read_proxy_header(tcp: &mut TcpStream) -> io::Result<(Preamble, Bytes)> {
    let mut read = BytesMut::with_capacity(256);
    loop {
        match parse_proxy_header(&read) {
            ParsedHeader::Complete { client, length } => {
                return Ok((Preamble::ProxyHeader { client }, read.split_off(length).freeze()));
            }
            ParsedHeader::Incomplete if read.len() >= PROXY_HEADER_BYTES_MAX => return Err(InvalidData.into()),
            ParsedHeader::Incomplete => {}
            // It begins like a header of version 1 or 2, so it is malformed rather than missing.
            ParsedHeader::Invalid if read.starts_with(b"PROXY ") || read.starts_with(b"\r\n") => {
                return Err(InvalidData.into());
            }
            ParsedHeader::Invalid => return Ok((Preamble::Missing, read.freeze())),
        }
        if tcp.read_buf(&mut read).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum ParsedHeader {
    Complete { client: Option<SocketAddr>, length: usize },
    Incomplete,
    Invalid,
}

fn parse_proxy_header(bytes: &[u8]) -> ParsedHeader {
    match ProxyHeader::parse(bytes, ParseConfig { include_tlvs: false, ..ParseConfig::default() }) {
        Ok((header, length)) => {
            ParsedHeader::Complete { client: header.proxied_address().map(|address| address.source), length }
        }
        Err(BufferTooShort) => ParsedHeader::Incomplete,
        Err(_) => ParsedHeader::Invalid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROXY_V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

    #[test]
    fn v1_and_v2_headers_are_parsed_once_complete() {
        let client = "203.0.113.9:50123".parse().ok();
        // The ports are 50123 and 3000, in big-endian order.
        let addresses_and_ports = [203, 0, 113, 9, 10, 0, 0, 1, 0xc3, 0xcb, 0x0b, 0xb8];
        let skipped_field = [4, 0, 1, 0];
        // In version 2, the signature is followed by the command, the protocol and a 16-bit length.
        let headers = [
            (b"PROXY TCP4 203.0.113.9 10.0.0.1 50123 3000\r\n".to_vec(), client),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            ([PROXY_V2_SIGNATURE, &[0x21, 0x11, 0, 12], &addresses_and_ports].concat(), client),
            ([PROXY_V2_SIGNATURE, &[0x21, 0x11, 0, 16], &addresses_and_ports, &skipped_field].concat(), client),
            ([PROXY_V2_SIGNATURE, &[0x20, 0, 0, 0]].concat(), None),
        ];
        for (header, client) in headers {
            for length in 0..header.len() {
                assert_eq!(parse_proxy_header(&header[..length]), ParsedHeader::Incomplete, "{length} of {header:?}");
            }
            let complete = ParsedHeader::Complete { client, length: header.len() };
            assert_eq!(parse_proxy_header(&[&header[..], b"GET /"].concat()), complete);
        }
    }

    #[test]
    fn invalid_header_is_rejected() {
        for wrong in [&b"GET / HTTP/1.1\r\n"[..], b"PROXY TCP5 1.1.1.1 2.2.2.2 1 2\r\n", b"\x16\x03\x01", &[b'P'; 200]]
        {
            assert_eq!(parse_proxy_header(wrong), ParsedHeader::Invalid, "{wrong:?}");
        }
    }

    #[test]
    fn valid_start_followed_by_random_bytes_causes_no_panic() {
        const HEADER_CHARACTERS: &[u8] = b"0123456789abcdef:. \r\n";
        let mut random = 7_u32;
        let starts = [
            b"PROXY TCP4 ".as_slice(),
            b"PROXY TCP6 ",
            b"PROXY UNKNOWN",
            PROXY_V2_SIGNATURE,
            &[PROXY_V2_SIGNATURE, &[0x21]].concat(),
        ]
        .map(<[u8]>::to_vec);
        for n in 0..200_000 {
            let mut bytes = starts[n % starts.len()].clone();
            for _ in 0..n % 40 {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                let use_header_character = random >> 31 == 0;
                bytes.push(if use_header_character {
                    HEADER_CHARACTERS[(random >> 8) as usize % HEADER_CHARACTERS.len()]
                } else {
                    (random >> 24) as u8
                });
            }
            _ = parse_proxy_header(&bytes);
        }
    }
}
