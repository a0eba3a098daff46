//! Reaching a node: the address to try, the pause after a refusal, and whether the connection is encrypted.
//!
//! Nodes that have a secret encrypt their connections. Versions below level 3 do not know that, and take part in a
//! cluster while it is upgraded node by node. So a node is dialed in the form in which it was reached before, or else in
//! the one that its last announcement asks for, and in the other form when that is out of date:
//!
//! - The node announced an earlier version, but was upgraded since: its hello says so, and the connection is made again
//!   with TLS.
//! - The node does not take TLS, because it went back to an earlier version or never announced one: the connection is
//!   made again without TLS.
//!
//! Nobody in between can use the second rule to get a plain connection between two nodes that know TLS. The hellos are
//! covered by the proofs and say what both sides know, so both ends refuse such a connection ([`super::handshake`]).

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

/// Connects to a node, and proves both sides to each other. A node that has said it moved is tried at its new address
/// first, then at `addr`.
///
/// # Errors
/// `Unavailable` when nobody answers in time. `Refused` when the wrong node answers or one side refuses the other; for
/// a while after that, the address is refused without trying.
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

/// Connects to this very address, even if it has refused this node a moment ago.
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

/// Makes the handshake on a connection to `addr`, or on another one if this one has the wrong form.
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
