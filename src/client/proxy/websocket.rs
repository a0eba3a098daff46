//! A proxied WebSocket: its bytes are copied between the client and the session's node.
//!
//! The proxy does not parse these bytes. So the WebSocket can stop anywhere for an upgrade in place, even within a
//! frame, and the successor continues with both connections.

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd},
    pin::pin,
    time::Duration,
};

use bytes::Bytes;
use hyper::upgrade::{Parts, Upgraded};
use hyper_util::rt::TokioIo;
use moim_raft::net::{Pumped, pump};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, split},
    net::TcpStream,
    sync::{OwnedSemaphorePermit, mpsc},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{Carries, PassingRequest, Relay, RelayEntry};
use crate::client::transport::{
    connection::{CLOSE_TIMEOUT, MovedConnection},
    stream::ClientStream,
    tls_stream::Wire,
};

/// A proxied WebSocket that no proxy serves now: it is detached or inherited. `C` is the connection of its client.
pub(crate) struct RelayedWebSocket<C> {
    pub client: C,
    /// Peer of the client's connection.
    pub peer: SocketAddr,
    pub tunnel: TcpStream,
    /// Node and id of the session.
    pub to: u64,
    pub id: String,
}

impl RelayedWebSocket<MovedConnection> {
    /// The descriptors that have to stay open.
    pub fn fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.client.as_fd(), self.tunnel.as_fd()]
    }
}

impl Relay {
    /// Proxies a WebSocket that hyper has upgraded on both sides.
    pub(super) async fn carry_upgraded(&self, here: Upgraded, there: Upgraded, passing: RelayEntry) -> io::Result<()> {
        let (mut client, up) = take::<ClientStream>(here)?;
        let (mut tunnel, down) = take::<TcpStream>(there)?;
        tunnel.write_all(&up).await?;
        client.write_all(&down).await?;
        client.flush().await?;
        self.carry(client, tunnel, passing).await;
        Ok(())
    }

    /// Proxies an inherited WebSocket until it ends. `slot` counts it against the node's capacity.
    ///
    /// # Errors
    /// When the client's connection is broken already.
    pub(crate) async fn take_over(
        &self,
        websocket: RelayedWebSocket<TcpStream>,
        slot: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let RelayedWebSocket { client, peer, tunnel, to, id } = websocket;
        let client = ClientStream::new(Wire::plain(client), peer, Bytes::new(), Some(slot))?;
        let passing = self.enter(PassingRequest { to, id, carries: Carries::PlainWebSocket });
        self.carry(client, tunnel, passing).await;
        Ok(())
    }

    /// Stops all WebSockets, and detaches those without TLS from this process. This cannot be undone. A WebSocket whose
    /// bytes cannot be written before the timeout is left out.
    pub(crate) async fn move_out(&self, within: Duration) -> Vec<RelayedWebSocket<MovedConnection>> {
        let (collector, mut moved) = mpsc::unbounded_channel();
        let (mut all, count) = (Vec::new(), self.count(|carries| carries == Carries::PlainWebSocket));
        self.0.collector.get_or_init(|| collector);
        self.0.moving.cancel();
        // The count is too high if a client leaves at this moment. The timeout ends the wait then.
        _ = timeout(within, async { while all.len() < count && moved.recv_many(&mut all, count).await > 0 {} }).await;
        all
    }

    async fn carry(&self, mut client: ClientStream, mut tunnel: TcpStream, passing: RelayEntry) {
        let has_stopped = tokio::select! {
            has_stopped = flow(&mut client, &mut tunnel, &self.0.moving) => has_stopped,
            () = passing.over.cancelled() => false,
        };
        let connection = client.connection();
        if let Some(collector) = self.0.collector.get().filter(|_| has_stopped)
            && let Some(client) = connection.move_out_unread()
        {
            let (peer, to, id) = (connection.peer(), passing.to, passing.id());
            // An error means that it is too late. Both connections are closed then.
            _ = collector.send(RelayedWebSocket { client, peer, tunnel, to, id });
        }
    }
}

/// Takes a connection back from hyper, with the bytes that hyper has read beyond the upgrade.
fn take<T: AsyncRead + AsyncWrite + Unpin + 'static>(upgraded: Upgraded) -> io::Result<(T, Bytes)> {
    let Parts { io, read_buf, .. } =
        upgraded.downcast::<TokioIo<T>>().map_err(|_| io::Error::other("an upgraded connection of another type"))?;
    Ok((io.into_inner(), read_buf))
}

/// Copies bytes until one direction ends. The other direction then has `CLOSE_TIMEOUT` to finish. Returns true if
/// `stop` has stopped both instead, and everything that was read is written.
async fn flow(client: &mut ClientStream, tunnel: &mut TcpStream, stop: &CancellationToken) -> bool {
    let ((from_client, to_client), (from_node, to_node)) = (split(client), tunnel.split());
    let (mut up, mut down) = (pin!(one_way(from_client, to_node, stop)), pin!(one_way(from_node, to_client, stop)));
    tokio::select! {
        has_stopped = &mut up => timeout(CLOSE_TIMEOUT, down).await == Ok(true) && has_stopped,
        has_stopped = &mut down => timeout(CLOSE_TIMEOUT, up).await == Ok(true) && has_stopped,
    }
}

async fn one_way(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, stop: &CancellationToken) -> bool {
    let has_stopped = matches!(pump(&mut from, &mut to, stop).await, Ok(Pumped::Stopped));
    if !has_stopped {
        // An error means that the other side has ended too.
        _ = to.shutdown().await;
    }
    has_stopped
}
