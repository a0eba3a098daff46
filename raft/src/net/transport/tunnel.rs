//! Tunnels: connections to other nodes that the layers above use as plain streams of bytes.
//!
//! If the connection to the other node (`there`) is encrypted, the layers above get one end of a local connection, and
//! a task copies bytes between its other end (`here`) and `there`. The local connection can thus outlive the encrypted
//! one during an upgrade in place. It is a [pipe](super::pipe), or loopback TCP if the caller needs a `TcpStream` or
//! the tunnel is inherited from a version without pipes.
//!
//! A tunnel has no TCP keepalive, which would close it after a few lost packets. The layers above detect dead nodes.
//!
//! Invariant: when either side closes, so does the other, unless the tunnel is [parked](upgrade_in_place): one node is
//! upgrading in place, and both keep their local ends until its new process, the *successor*, reconnects.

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

const TUNNEL_COPY_BUFFER_BYTES: usize = 8 << 10;
/// How long one direction may continue after the other has closed.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(in crate::net) async fn loopback_pair() -> Result<(TcpStream, TcpStream)> {
    let connected = async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let one = TcpStream::connect(listener.local_addr()?).await?;
        loop {
            let (other, from) = listener.accept().await?;
            // Any local process can connect to this port, so ignore every connection but ours.
            if from == one.local_addr()? {
                one.set_nodelay(true)?;
                other.set_nodelay(true)?;
                return Ok((one, other));
            }
        }
    };
    connected.await.map_err(|e: std::io::Error| Error::unavailable(format!("cannot open a local connection: {e}")))
}

/// Why [`pump`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamCopyEndReason {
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

/// Reads through a stack buffer, so that an idle connection holds no buffer.
fn poll_read_chunk(from: Pin<&mut impl AsyncRead>, cx: &mut Context<'_>) -> Poll<io::Result<Vec<u8>>> {
    let mut stack = [MaybeUninit::uninit(); TUNNEL_COPY_BUFFER_BYTES];
    let mut buffer = ReadBuf::uninit(&mut stack);
    from.poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().to_vec())
}

/// Copies bytes between `node` and the layers above until one of them closes, or this node upgrades in place.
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
            CopyOutcome::Drained(TunnelCommand::AwaitSuccessor) => {}
            CopyOutcome::Drained(TunnelCommand::Detach(for_successor)) => {
                _ = for_successor.send(here);
                return;
            }
            // Only a parked tunnel can be resumed, and this one was not.
            CopyOutcome::Drained(TunnelCommand::Resume(_)) => return,
            CopyOutcome::Closed => return,
        }
        // Parked: wait until the other node's successor reconnects, or the tunnel times out.
        let command = tokio::select! {
            command = commands.recv() => command,
            () = tunnels.wait_while_parked(node, id, &here) => None,
        };
        let Some(TunnelCommand::Resume(resumed)) = command else { return };
        there = resumed;
        if there.write_u8(TUNNEL_RESUME_ACK).await.is_err() || there.flush().await.is_err() {
            return;
        }
    }
}

enum CopyOutcome {
    Closed,
    /// This command arrived, and both directions were then drained without losing a byte.
    Drained(TunnelCommand),
}

/// Copies until either side closes or a command arrives. A command starts the drain that precedes parking.
async fn copy_both_ways(
    there: PeerStream,
    here: &ByteStream,
    commands: &mut mpsc::Receiver<TunnelCommand>,
) -> CopyOutcome {
    let (mut from_there, mut to_there) = there.into_split();
    let mut from_here = here;
    let mut to_here = here;
    let stop_sending = CancellationToken::new();
    let never_stop = CancellationToken::new();
    let mut send = pin!(async {
        let pumped = pump(&mut from_here, &mut to_there, &stop_sending).await;
        to_there.shutdown().await.and(pumped)
    });
    // `maybe_done` keeps the result, so that the drain below can await this future even if it has completed.
    let mut receive = pin!(maybe_done(pump(&mut from_there, &mut to_here, &never_stop)));

    let command = tokio::select! {
        biased;
        Some(command) = commands.recv() => command,
        _ = &mut send => {
            _ = timeout(HALF_CLOSE_TIMEOUT, receive).await;
            return CopyOutcome::Closed;
        }
        () = &mut receive => {
            // The other node has either closed or parked. If it has parked, this node's command was queued earlier,
            // but possibly after the first branch was polled, so check the channel again.
            let Ok(command) = commands.try_recv() else {
                _ = here.shutdown_write(); // Fails only if the layers above have closed too.
                _ = timeout(HALF_CLOSE_TIMEOUT, send).await;
                return CopyOutcome::Closed;
            };
            command
        }
    };

    // The node that is not upgrading stops sending first. The upgrading node stops once it has read to the end.
    let is_other_node_upgrading = matches!(command, TunnelCommand::AwaitSuccessor);
    if is_other_node_upgrading {
        stop_sending.cancel();
    }
    // Drain without backpressure: the layers above may have stopped reading, and kernel buffers bound the rest.
    if let ByteStream::Pipe(pipe) = here {
        pipe.set_unlimited(true);
    }
    let receive_rest_then_stop_sending = receive.as_mut().inspect(|()| stop_sending.cancel());
    let ((), sent) = join(receive_rest_then_stop_sending, send).await;
    if let ByteStream::Pipe(pipe) = here {
        pipe.set_unlimited(false);
    }
    let received_all = matches!(receive.take_output(), Some(Ok(_)));
    let stopped_cleanly = matches!(sent, Ok(StreamCopyEndReason::Stopped));
    if received_all && stopped_cleanly { CopyOutcome::Drained(command) } else { CopyOutcome::Closed }
}
