//! Dials a node: picks the address, chooses between TLS and plain, and backs off after a refusal.
//!
//! Nodes with a secret encrypt their connections, but versions below level 3 have no TLS and remain in a cluster during
//! a rolling upgrade. A node is therefore dialed the way it was last reached, or else according to the levels that it
//! last announced. If that guess is out of date, the dialer switches:
//!
//! - If the node has been upgraded, its hello shows that, and the dialer reconnects with TLS.
//! - If it does not accept TLS, because it was downgraded or never announced a version, the dialer reconnects without.
//!
//! A man in the middle cannot use the second rule to downgrade two nodes that support TLS: see [`super::handshake`].

use std::io;

use tokio::{
    net::TcpStream,
    time::{Instant, timeout_at},
};

use super::handshake::{HANDSHAKE_TIMEOUT, HelloExchange, RemoteNode};
use crate::{
    error::{Error, Result},
    net::{local::LocalNode, protocol::hello::Lane, transport::stream::PeerStream},
    raft::NodeId,
    resolver,
};

/// Connects to a node, and authenticates both sides. If `wanted` has announced a new address, that is tried first.
///
/// # Errors
/// `Unavailable` when nobody responds in time. `Refused` when the wrong node responds or one side refuses the other.
/// Later calls repeat a refusal without dialing, until its backoff has passed.
pub async fn dial(
    local: &LocalNode,
    addr: &str,
    lane: Lane,
    wanted: Option<NodeId>,
) -> Result<(PeerStream, RemoteNode)> {
    if let Some(node) = wanted
        && let Some(newer) = local.moved_addresses.newer_address(node, addr)
    {
        match dial_with_backoff(local, &newer, lane, wanted).await {
            Ok(reached) => return Ok(reached),
            Err(_) => local.moved_addresses.forget_address(node, &newer),
        }
    }
    dial_with_backoff(local, addr, lane, wanted).await
}

pub(in crate::net) async fn dial_with_backoff(
    local: &LocalNode,
    addr: &str,
    lane: Lane,
    wanted: Option<NodeId>,
) -> Result<(PeerStream, RemoteNode)> {
    let target = (addr.to_owned(), wanted, lane);
    if let Some(why) = local.refusals.backoff_reason(&target) {
        return Err(Error::refused(why));
    }
    let dialed = dial_exact_address(local, addr, lane, wanted).await;
    match &dialed {
        Ok(_) => local.refusals.reset_backoff(&target),
        Err(Error::Refused(why)) => local.refusals.record(target, why),
        Err(_) => {}
    }
    dialed
}

pub(super) async fn dial_exact_address(
    local: &LocalNode,
    addr: &str,
    lane: Lane,
    wanted: Option<NodeId>,
) -> Result<(PeerStream, RemoteNode)> {
    let timed_out = |_| {
        if resolver::is_unresolved(addr) {
            Error::unavailable(format!("name resolution of {addr} takes more than {HANDSHAKE_TIMEOUT:?}"))
        } else {
            Error::unavailable(format!("{addr} does not answer within {HANDSHAKE_TIMEOUT:?}"))
        }
    };
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let connected = timeout_at(deadline, connect_tcp(addr)).await.map_err(timed_out)??;
    let handshake = handshake_as_dialer(local, addr, connected, lane, wanted);
    match timeout_at(deadline, handshake).await.map_err(timed_out)? {
        Err(Error::Refused(why)) => Err(Error::refused(format!("{addr}: {why}"))),
        Err(Error::Unavailable(why)) => Err(Error::unavailable(format!("{addr}: {why}"))),
        reached => reached,
    }
}

/// Performs the handshake on a connection to `addr`. Reconnects if the choice between TLS and plain was wrong.
async fn handshake_as_dialer(
    local: &LocalNode,
    addr: &str,
    connected: TcpStream,
    lane: Lane,
    wanted: Option<NodeId>,
) -> Result<(PeerStream, RemoteNode)> {
    let peer_lacks_tls = || wanted.is_some_and(|node| local.peer_seems_to_lack_tls(node));
    let mut stream = if local.uses_tls() && !peer_lacks_tls() {
        match local.tls_config()?.connect(connected).await {
            Ok(encrypted) => encrypted,
            Err(e) if local.requires_tls() => return Err(e),
            Err(_) => PeerStream::Plain(connect_tcp(addr).await?),
        }
    } else {
        PeerStream::Plain(connected)
    };
    local.check_certificate(&stream, addr)?;
    let mut hellos = HelloExchange::start(local, &mut stream, lane, wanted).await?;

    if hellos.should_redial_with_tls(local, &stream) {
        let blocked = |e: Error| {
            let why = "both nodes support TLS, but something between them blocks it";
            Error::refused(format!("{why}: {}", e.why()))
        };
        stream = local.tls_config()?.connect(connect_tcp(addr).await?).await.map_err(blocked)?;
        local.check_certificate(&stream, addr)?;
        hellos = HelloExchange::start(local, &mut stream, lane, wanted).await?;
    }

    let remote = hellos.authenticate(local, &mut stream).await?;
    local.record_peer_encryption(remote.node, stream.is_encrypted());
    Ok((stream, remote))
}

async fn connect_tcp(addr: &str) -> Result<TcpStream> {
    let connected = resolver::connect(addr).await.map_err(|e| match e.kind() {
        io::ErrorKind::ConnectionRefused => Error::unavailable(format!("{addr} does not answer")),
        _ => Error::unavailable(format!("{addr} is unreachable: {e}")),
    })?;
    connected.set_nodelay(true).map_err(Error::unavailable)?;
    Ok(connected)
}
