//! Proxies a WebSocket by copying its bytes between the client and the session's node.
//!
//! The proxy does not parse the bytes, so it can stop anywhere for an upgrade in place, even within a frame. The
//! successor then continues with both connections.

use std::{io, net::SocketAddr, pin::pin, time::Duration};

use bytes::Bytes;
use hyper::upgrade::{Parts, Upgraded};
use hyper_util::rt::TokioIo;
use moim_raft::net::{ByteStream, StreamCopyEndReason, pump};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, split},
    sync::{OwnedSemaphorePermit, mpsc},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    ProxiedRequest, ProxiedRequestGuard, ProxiedTrafficKind, Proxy,
    websocket_probe::{ProbeTrackingReader, ProxiedProbe},
};
use crate::client::transport::{
    connection::{DetachedConnection, GRACEFUL_CLOSE_TIMEOUT},
    stream::ClientStream,
    tls_stream::MaybeTlsSocket,
};

/// A proxied WebSocket between two processes: detached from the old one, or inherited by the new one. `C` is the
/// client's connection.
pub(crate) struct DetachedProxiedWebSocket<C> {
    pub client: C,
    /// Peer of the client's connection.
    pub peer: SocketAddr,
    pub tunnel: ByteStream,
    /// The session's node.
    pub to: u64,
    pub id: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyEnd {
    /// The detach signal stopped the copy, and everything that was read has been written.
    Detachable,
    Closed,
}

impl Proxy {
    /// Proxies a WebSocket that hyper has upgraded on both sides.
    pub(super) async fn serve_upgraded_websocket(
        &self,
        client_side: Upgraded,
        tunnel_side: Upgraded,
        in_flight: ProxiedRequestGuard,
        probe: Option<ProxiedProbe>,
    ) -> io::Result<()> {
        let (mut client, from_client) = downcast_upgraded::<ClientStream>(client_side)?;
        let (mut tunnel, from_node) = downcast_upgraded::<ByteStream>(tunnel_side)?;
        tunnel.write_all(&from_client).await?;
        client.write_all(&from_node).await?;
        client.flush().await?;
        // Drop these now, because even empty ones keep hyper's read buffers alive.
        drop((from_client, from_node));
        self.serve_websocket(client, tunnel, in_flight, probe).await;
        Ok(())
    }

    /// Proxies an inherited WebSocket until it ends. `slot` counts it against the node's capacity.
    ///
    /// # Errors
    /// Fails if the client's connection is already broken.
    pub(crate) async fn serve_inherited_websocket(
        &self,
        websocket: DetachedProxiedWebSocket<ByteStream>,
        slot: Option<OwnedSemaphorePermit>,
    ) -> io::Result<()> {
        let DetachedProxiedWebSocket { client, peer, tunnel, to, id } = websocket;
        let client = ClientStream::new(MaybeTlsSocket::plain(client), peer, Bytes::new(), slot)?;
        let in_flight =
            self.register_in_flight(ProxiedRequest { target_node: to, id, kind: ProxiedTrafficKind::PlainWebSocket });
        self.serve_websocket(client, tunnel, in_flight, None).await;
        Ok(())
    }

    /// Irreversibly stops all WebSockets for an upgrade in place, and returns those without TLS, detached from this
    /// process. A WebSocket whose bytes cannot be written within `time_max` is left out.
    pub(crate) async fn detach_websockets(
        &self,
        time_max: Duration,
    ) -> Vec<DetachedProxiedWebSocket<DetachedConnection>> {
        let (detached_tx, mut detached_rx) = mpsc::unbounded_channel();
        let mut detached = Vec::new();
        let expected = self.count_in_flight_by_kind(|kind| kind == ProxiedTrafficKind::PlainWebSocket);
        self.0.detached_tx.get_or_init(|| detached_tx);
        // On this signal, each `serve_websocket` stops copying and sends its connections to `detached_tx`.
        self.0.detach_signal.cancel();
        // Fewer than `expected` arrive if a client is leaving right now, in which case the timeout ends the wait.
        _ = timeout(time_max, async {
            while detached.len() < expected {
                let received = detached_rx.recv_many(&mut detached, expected).await;
                if received == 0 {
                    break;
                }
            }
        })
        .await;
        detached
    }

    async fn serve_websocket(
        &self,
        mut client: ClientStream,
        tunnel: ByteStream,
        in_flight: ProxiedRequestGuard,
        probe: Option<ProxiedProbe>,
    ) {
        let end = tokio::select! {
            end = copy_both_ways(&mut client, &tunnel, probe, &self.0.detach_signal) => end,
            () = in_flight.watch_ended.cancelled() => CopyEnd::Closed,
        };
        let connection = client.connection();
        if end == CopyEnd::Detachable
            && let Some(detached_tx) = self.0.detached_tx.get()
            && let Some(client) = connection.detach_proxied()
        {
            let peer = connection.peer();
            let to = in_flight.target_node;
            let id = in_flight.session_id();
            // If `detach_websockets` has stopped waiting, this fails and closes both connections.
            _ = detached_tx.send(DetachedProxiedWebSocket { client, peer, tunnel, to, id });
        }
    }
}

/// Takes a connection back from hyper, with the bytes that hyper has read beyond the upgrade.
fn downcast_upgraded<T: AsyncRead + AsyncWrite + Unpin + 'static>(upgraded: Upgraded) -> io::Result<(T, Bytes)> {
    let Parts { io, read_buf, .. } =
        upgraded.downcast::<TokioIo<T>>().map_err(|_| io::Error::other("an upgraded connection of another type"))?;
    Ok((io.into_inner(), read_buf))
}

/// Copies bytes until one direction ends, and gives the other `GRACEFUL_CLOSE_TIMEOUT` to finish.
async fn copy_both_ways(
    client: &mut ClientStream,
    tunnel: &ByteStream,
    probe: Option<ProxiedProbe>,
    detach_signal: &CancellationToken,
) -> CopyEnd {
    let (from_client, to_client) = split(client);
    let mut up = pin!(copy_one_way(ProbeTrackingReader::new(from_client, probe), tunnel, detach_signal));
    let mut down = pin!(copy_one_way(tunnel, to_client, detach_signal));
    let ends = tokio::select! {
        first = &mut up => (first, timeout(GRACEFUL_CLOSE_TIMEOUT, down).await),
        first = &mut down => (first, timeout(GRACEFUL_CLOSE_TIMEOUT, up).await),
    };
    match ends {
        (CopyEnd::Detachable, Ok(CopyEnd::Detachable)) => CopyEnd::Detachable,
        _ => CopyEnd::Closed,
    }
}

async fn copy_one_way(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    detach_signal: &CancellationToken,
) -> CopyEnd {
    if matches!(pump(&mut from, &mut to, detach_signal).await, Ok(StreamCopyEndReason::Stopped)) {
        return CopyEnd::Detachable;
    }
    // An error means that the other side has ended too.
    _ = to.shutdown().await;
    CopyEnd::Closed
}
