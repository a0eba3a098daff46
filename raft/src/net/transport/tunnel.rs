//! Tunnels: connections to other nodes that the layers above use as plain streams of bytes.
//!
//! When the connection to the other node is encrypted, the layers above get one end of a local connection, and a task
//! copies bytes between its other end and the other node. So their end outlives the encrypted connection in an upgrade
//! in place. The local connection is a [pipe](super::pipe). It is a loopback TCP connection only for a caller that needs
//! a `TcpStream`, or if the tunnel is inherited from a version without pipes.
//!
//! A tunnel has no TCP keepalive, which would end it after a few lost packets. The layers above detect a node that has
//! vanished.
//!
//! Invariant: when either side closes, so does the other. The only exception is a tunnel that is [parked](upgrade_in_place).

pub(in crate::net) mod upgrade_in_place;

use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{join, maybe_done},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use self::upgrade_in_place::{TUNNEL_RESUME_ACK, TunnelCommand, TunnelId, TunnelRegistry};
use super::{byte_stream::ByteStream, stream::PeerStream};
use crate::{
    error::{Error, Result},
    raft::NodeId,
};

/// Bytes that are copied at once.
const TUNNEL_COPY_BUFFER_BYTES: usize = 8 << 10;
/// Time that one direction has left once the other one has ended.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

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
    let mut stopped = pin!(stop.cancelled());
    loop {
        let bytes = tokio::select! {
            biased;
            () = &mut stopped => return Ok(StreamCopyEndReason::Stopped),
            read = poll_fn(|cx| poll_read_chunk(Pin::new(from), cx)) => read?,
        };
        if bytes.is_empty() {
            return Ok(StreamCopyEndReason::Ended);
        }
        to.write_all(&bytes).await?;
        to.flush().await?;
    }
}

/// Reads through a buffer on the stack, so that an idle connection has none.
fn poll_read_chunk(from: Pin<&mut impl AsyncRead>, cx: &mut Context<'_>) -> Poll<io::Result<Vec<u8>>> {
    let mut stack = [MaybeUninit::uninit(); TUNNEL_COPY_BUFFER_BYTES];
    let mut buffer = ReadBuf::uninit(&mut stack);
    from.poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().to_vec())
}

/// Copies bytes between `node` and the layers above until one of them closes.
pub(in crate::net) async fn run_tunnel(
    tunnels: &TunnelRegistry,
    node: NodeId,
    id: TunnelId,
    mut there: PeerStream,
    here: ByteStream,
) {
    // An error means that the layers above have closed their end already.
    let Ok((_registration, mut commands)) = tunnels.register(id, node, &here) else { return };
    loop {
        match copy_both_ways(there, &here, &mut commands).await {
            Some(TunnelCommand::AwaitSuccessor) => {}
            Some(TunnelCommand::Detach(successor)) => {
                _ = successor.send(here);
                return;
            }
            Some(TunnelCommand::Resume(_)) | None => return,
        }
        let command = tokio::select! {
            command = commands.recv() => command,
            () = tunnels.wait_while_parked(node, id, &here) => None,
        };
        let Some(TunnelCommand::Resume(resumed)) = command else { return };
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
    here: &ByteStream,
    commands: &mut mpsc::Receiver<TunnelCommand>,
) -> Option<TunnelCommand> {
    let (mut from_there, mut to_there) = there.into_split();
    let mut from_here = here;
    let mut to_here = here;
    let stop = CancellationToken::new();
    let never = CancellationToken::new();
    let set_unlimited = |is_unlimited| {
        if let ByteStream::Pipe(pipe) = here {
            pipe.set_unlimited(is_unlimited);
        }
    };
    let mut outward = pin!(async {
        let pumped = pump(&mut from_here, &mut to_there, &stop).await;
        to_there.shutdown().await.and(pumped)
    });
    let mut inward = pin!(maybe_done(pump(&mut from_there, &mut to_here, &never)));
    let command = tokio::select! {
        biased;
        Some(command) = commands.recv() => Some(command),
        _ = &mut outward => {
            _ = timeout(HALF_CLOSE_TIMEOUT, inward).await;
            return None;
        }
        // The other node may have parked the tunnel for a command that came after the first branch was polled.
        () = &mut inward => commands.try_recv().ok(),
    };
    let Some(command) = command else {
        // An error means that the layers above have closed their end too.
        _ = here.shutdown_write();
        _ = timeout(HALF_CLOSE_TIMEOUT, outward).await;
        return None;
    };
    // The waiting node stops first. That end of stream tells the upgrading node that its request arrived.
    if matches!(command, TunnelCommand::AwaitSuccessor) {
        stop.cancel();
    }
    // The layers above may not read any more. The kernels' buffers limit what is still on its way.
    set_unlimited(true);
    let ((), sent) = join(inward.as_mut().inspect(|()| stop.cancel()), outward).await;
    set_unlimited(false);
    matches!((inward.take_output(), sent), (Some(Ok(_)), Ok(StreamCopyEndReason::Stopped))).then_some(command)
}
