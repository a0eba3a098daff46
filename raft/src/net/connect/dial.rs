//! Dialing a node: the choice of address, the backoff after a refusal, and the choice between TLS and plain.
//!
//! Nodes that have a secret encrypt their connections. Versions below level 3 have no TLS, and take part in a cluster
//! while it is upgraded node by node. So a node is dialed with TLS or without it as it was last reached, or else
//! according to its last announced levels, and the other way when that is out of date:
//!
//! - The node announced an earlier version, but was upgraded since: its hello shows that, and the dialer reconnects
//!   with TLS.
//! - The node does not accept TLS, because it was downgraded or never announced a version: the dialer reconnects
//!   without TLS.
//!
//! A man in the middle cannot use the second rule to get a plain connection between two nodes that support TLS. The
//! proofs cover the hellos, which state the levels of both sides, so both ends refuse such a connection
//! ([`super::handshake`]).

use std::io;

use tokio::{
    net::TcpStream,
    time::{Instant, timeout_at},
};

use super::handshake::{HANDSHAKE_TIMEOUT, Hellos, Remote};
use crate::{
    error::{Error, Result},
    net::{local::Local, protocol::hello::Lane, transport::stream::Stream},
    raft::NodeId,
};

/// Connects to a node, and authenticates both sides. A node that has announced a new address is tried there first, then
/// at `addr`.
///
/// # Errors
/// `Unavailable` when nobody responds in time. `Refused` when the wrong node responds or one side refuses the other;
/// during the backoff after that, the address is refused without dialing.
pub async fn dial(local: &Local, addr: &str, lane: Lane, wanted: Option<NodeId>) -> Result<(Stream, Remote)> {
    if let Some(node) = wanted
        && let Some(at) = local.moved.instead_of(node, addr)
    {
        match knock(local, &at, lane, wanted).await {
            Ok(reached) => return Ok(reached),
            Err(_) => local.moved.is_not_at(node, &at),
        }
    }
    knock(local, addr, lane, wanted).await
}

async fn knock(local: &Local, addr: &str, lane: Lane, wanted: Option<NodeId>) -> Result<(Stream, Remote)> {
    let door = (addr.to_owned(), wanted, lane);
    if let Some(why) = local.refusals.waits(&door) {
        return Err(Error::refused(why));
    }
    let dialed = dial_at(local, addr, lane, wanted).await;
    match &dialed {
        Ok(_) => local.refusals.welcomed(&door),
        Err(Error::Refused(why)) => local.refusals.refused(door, why),
        Err(_) => {}
    }
    dialed
}

/// Connects to exactly this address, and ignores any backoff.
pub(super) async fn dial_at(local: &Local, addr: &str, lane: Lane, wanted: Option<NodeId>) -> Result<(Stream, Remote)> {
    let late = |_| Error::unavailable(format!("{addr} does not answer within {HANDSHAKE_TIMEOUT:?}"));
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let connected = timeout_at(deadline, connect(addr)).await.map_err(late)??;
    match timeout_at(deadline, shake(local, addr, connected, lane, wanted)).await.map_err(late)? {
        Err(Error::Refused(why)) => Err(Error::refused(format!("{addr}: {why}"))),
        Err(Error::Unavailable(why)) => Err(Error::unavailable(format!("{addr}: {why}"))),
        reached => reached,
    }
}

/// Makes the handshake on a connection to `addr`. Reconnects if the choice between TLS and plain was wrong.
async fn shake(
    local: &Local,
    addr: &str,
    connected: TcpStream,
    lane: Lane,
    wanted: Option<NodeId>,
) -> Result<(Stream, Remote)> {
    let encrypt = local.encrypts() && !wanted.is_some_and(|node| local.seems_plain(node));
    let mut stream = match encrypt {
        false => Stream::Plain(connected),
        true => match local.tls()?.connect(connected).await {
            Err(_) if !local.demands_tls() => Stream::Plain(connect(addr).await?),
            encrypted => encrypted?,
        },
    };
    local.check_certificate(&stream, addr)?;
    let mut hellos = Hellos::exchange(local, &mut stream, lane, wanted).await?;
    if hellos.need_tls(local, &stream) {
        let blocked = |e: Error| {
            let why = "both nodes know TLS, but something between them does not let TLS through";
            Error::refused(format!("{why}: {}", e.why()))
        };
        stream = local.tls()?.connect(connect(addr).await?).await.map_err(blocked)?;
        local.check_certificate(&stream, addr)?;
        hellos = Hellos::exchange(local, &mut stream, lane, wanted).await?;
    }
    let remote = hellos.prove(local, &mut stream).await?;
    local.was_reached(remote.node, stream.is_encrypted());
    Ok((stream, remote))
}

async fn connect(addr: &str) -> Result<TcpStream> {
    let connected = TcpStream::connect(addr).await.map_err(|e| match e.kind() {
        io::ErrorKind::ConnectionRefused => Error::unavailable(format!("{addr} does not answer")),
        _ => Error::unavailable(format!("{addr} is not reached: {e}")),
    })?;
    connected.set_nodelay(true).map_err(Error::unavailable)?;
    Ok(connected)
}
