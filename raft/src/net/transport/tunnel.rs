//! Tunnels: connections to other nodes that the layers above use as plain TCP connections.
//!
//! The layers above rely on properties that only a TCP connection has: a descriptor, kernel timeouts, a close that
//! takes effect at once. So when the connection to the other node is encrypted, they get one end of a loopback
//! connection instead, and a task copies bytes between its other end and the other node.
//!
//! Invariant: when either side closes, so does the other. The only exception is a tunnel that is [parked](upgrade_in_place).

pub(in crate::net) mod upgrade_in_place;

use std::{io, pin::pin, time::Duration};

use futures_util::{FutureExt, future::join};
use rustix::net::sockopt;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use self::upgrade_in_place::{TUNNEL_RESUME_ACK, TUNNEL_RESUME_TIMEOUT, TunnelCommand, TunnelId, TunnelRegistry};
use super::stream::PeerStream;
use crate::{
    error::{Error, Result},
    raft::NodeId,
};

/// Bytes that are copied at once.
const TUNNEL_COPY_BUFFER_BYTES: usize = 8 << 10;
/// Time that one direction has left once the other one has ended.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of TCP keepalive probes, and the number of unacknowledged probes that ends the connection.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const TCP_KEEPALIVE_PROBES: u32 = 2;

/// Returns both ends of a new loopback TCP connection.
pub(in crate::net) async fn loopback_pair() -> Result<(TcpStream, TcpStream)> {
    let connected = async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let one = TcpStream::connect(listener.local_addr()?).await?;
        loop {
            let (other, from) = listener.accept().await?;
            // Any process of this machine can connect to the port while it is open.
            if from == one.local_addr()? {
                one.set_nodelay(true)?;
                other.set_nodelay(true)?;
                return Ok((one, other));
            }
        }
    };
    connected.await.map_err(|e: std::io::Error| Error::unavailable(format!("cannot open a local connection: {e}")))
}

/// Reason why [`pump`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamCopyEndReason {
    /// The reader has ended.
    Ended,
    /// The token was cancelled. Everything that was read is written.
    Stopped,
}

/// Copies bytes until the reader ends or `stop` is cancelled.
///
/// # Errors
/// The first error of the reader or the writer.
pub async fn pump(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    stop: &CancellationToken,
) -> io::Result<StreamCopyEndReason> {
    let (mut buffer, mut stopped) = (Vec::with_capacity(TUNNEL_COPY_BUFFER_BYTES), pin!(stop.cancelled()));
    loop {
        buffer.clear();
        tokio::select! {
            biased;
            () = &mut stopped => return Ok(StreamCopyEndReason::Stopped),
            read = from.read_buf(&mut buffer) => if read? == 0 {
                return Ok(StreamCopyEndReason::Ended);
            },
        }
        to.write_all(&buffer).await?;
        to.flush().await?;
    }
}

/// Copies bytes between `node` and the layers above until one of them closes.
pub(in crate::net) async fn run_tunnel(
    tunnels: &TunnelRegistry,
    node: NodeId,
    id: TunnelId,
    mut there: PeerStream,
    mut here: TcpStream,
) {
    // An error means that the layers above have closed their end already.
    let Ok((_registration, mut commands)) = tunnels.register(id, node, &here) else { return };
    loop {
        match copy_both_ways(there, &mut here, &mut commands).await {
            Some(TunnelCommand::AwaitSuccessor) => {}
            Some(TunnelCommand::Detach(successor)) => return drop(successor.send(here)),
            Some(TunnelCommand::Resume(_)) | None => return,
        }
        let Ok(Some(TunnelCommand::Resume(resumed))) = timeout(TUNNEL_RESUME_TIMEOUT, commands.recv()).await else {
            return;
        };
        there = resumed;
        if there.write_u8(TUNNEL_RESUME_ACK).await.and(there.flush().await).is_err() {
            return;
        }
    }
}

/// Copies bytes in both directions over one connection. Returns the command that has parked the tunnel, once both
/// directions are drained, and `None` if the tunnel has ended.
async fn copy_both_ways(
    there: PeerStream,
    here: &mut TcpStream,
    commands: &mut mpsc::Receiver<TunnelCommand>,
) -> Option<TunnelCommand> {
    let ((mut from_there, mut to_there), (mut from_here, mut to_here)) = (there.into_split(), here.split());
    let (stop, never) = (CancellationToken::new(), CancellationToken::new());
    let mut outward = pin!(async {
        let pumped = pump(&mut from_here, &mut to_there, &stop).await;
        to_there.shutdown().await.and(pumped)
    });
    {
        let mut inward = pin!(pump(&mut from_there, &mut to_here, &never));
        tokio::select! {
            biased;
            Some(command) = commands.recv() => {
                // The waiting node stops first. That end of stream tells the upgrading node that its request arrived.
                if matches!(command, TunnelCommand::AwaitSuccessor) {
                    stop.cancel();
                }
                let inward = inward.inspect(|_| stop.cancel());
                return matches!(join(inward, outward).await, (Ok(_), Ok(StreamCopyEndReason::Stopped))).then_some(command);
            }
            _ = &mut outward => {
                _ = timeout(HALF_CLOSE_TIMEOUT, inward).await;
                return None;
            }
            _ = &mut inward => {}
        }
    }
    // An error means that the layers above have closed their end too.
    _ = to_here.shutdown().await;
    _ = timeout(HALF_CLOSE_TIMEOUT, outward).await;
    None
}

/// Enables TCP keepalive, so that a node that vanished is noticed within a few seconds.
pub(in crate::net) fn enable_keepalive(stream: &TcpStream) -> Result<()> {
    let set = || {
        sockopt::set_socket_keepalive(stream, true)?;
        sockopt::set_tcp_keepidle(stream, TCP_KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(stream, TCP_KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(stream, TCP_KEEPALIVE_PROBES)
    };
    set().map_err(Error::unavailable)
}
