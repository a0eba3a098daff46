//! The server on the peer port: accepts connections, performs the handshake, and dispatches each by its [`Lane`].

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncReadExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinSet, unconstrained},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    connect::{
        accept::accept,
        duplicate_id::check_not_cloned_node,
        handshake::{HANDSHAKE_TIMEOUT, RemoteNode},
    },
    local::LocalNode,
    protocol::{
        call::{CallRequest, CallResponse},
        frame::{self, FRAME_BYTES_MAX, Frame, FrameBody, ONE_WAY_FRAME_ID},
        hello::Lane,
        raft_rpc::{RaftRequest, RaftResponse, append_request_from_wire, last_log_id_of, leader_transfer_from_wire},
    },
    replication::{raft_rpc_handler::Consensus, snapshot_transfer::SnapshotReceiver},
    rpc::link::{FrameOutbox, run_frame_writer},
    transport::{
        byte_stream::ByteStream,
        pipe::Pipe,
        stream::PeerStream,
        tunnel::{
            self,
            upgrade_in_place::{self, TRAFFIC_REPORT_ID, TunnelId},
        },
    },
};
use crate::{
    codec,
    error::{Error, Result},
    raft::NodeId,
    store_thread::poll_blocking,
};

/// Further connections wait to be accepted.
const CONCURRENT_HANDSHAKES_MAX: usize = 256;
/// Requests handled concurrently per connection. Reading pauses at this limit (backpressure).
const REQUESTS_PER_CONNECTION_MAX: usize = 256;
const READ_BUFFER_BYTES: usize = 64 << 10;

/// A connection that is silent for this long is closed, because the peer may have vanished without closing it. A live
/// peer reconnects when it needs to.
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The layers above Raft, as peers see them. The *bus* carries their one-way frames, and a *tunnel* a byte stream.
pub trait PeerApp: Send + Sync + 'static {
    /// Handles a request. An error is sent back; `Unavailable` tells the peer that a retry can help.
    fn call(&self, from: RemoteNode, request: CallRequest) -> BoxFuture<'_, Result<CallResponse>>;
    /// Handles a bus frame. The peer's next frame is not read until this completes.
    fn bus(&self, from: NodeId, bytes: Bytes) -> BoxFuture<'_, ()>;
    /// Takes over a connection as a plain stream of bytes. Must not block. Dropping the stream closes it.
    fn tunnel(&self, _stream: TcpStream) {}
}

/// Serves peers until `stop` is cancelled, then closes all connections and returns.
pub async fn serve(
    listener: TcpListener,
    local: Arc<LocalNode>,
    consensus: Arc<dyn Consensus>,
    app: Arc<dyn PeerApp>,
    stop: CancellationToken,
) {
    #[expect(clippy::disallowed_methods, reason = "a silent connection to the peer port is closed after seconds")]
    let handshakes = Arc::new(Semaphore::new(CONCURRENT_HANDSHAKES_MAX));
    let snapshots = Arc::new(SnapshotReceiver::new(local.snapshot_progress.clone()));
    let server = PeerServer { local, consensus, app, snapshots };
    let mut connections = JoinSet::new();
    loop {
        let next_permit = Arc::clone(&handshakes).acquire_owned();
        let next_connection = async {
            let permit = next_permit.await.expect("this semaphore is never closed");
            (listener.accept().await, permit)
        };
        tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = connections.join_next() => {}
            (accepted, permit) = next_connection => match accepted {
                Ok((stream, _)) => {
                    let server = server.clone();
                    connections.spawn(async move { server.serve_connection(stream, permit).await });
                }
                Err(e) => sleep_after_failed_accept(&e).await,
            },
        }
    }
    connections.shutdown().await;
}

/// A failed accept is transient: the connection is already gone, or the process is out of file descriptors.
async fn sleep_after_failed_accept(error: &io::Error) {
    tracing::warn!("cannot accept a peer connection: {error}");
    tokio::time::sleep(Duration::from_millis(50)).await;
}

#[derive(Clone)]
struct PeerServer {
    local: Arc<LocalNode>,
    consensus: Arc<dyn Consensus>,
    app: Arc<dyn PeerApp>,
    snapshots: Arc<SnapshotReceiver>,
}

impl PeerServer {
    async fn serve_connection(self, stream: TcpStream, handshake_permit: OwnedSemaphorePermit) {
        // Box the large futures, or every tunnel would reserve memory for them as long as it lives.
        let handshake = Box::pin(accept(&self.local, stream)).await;
        drop(handshake_permit);
        let ended = match handshake {
            Ok((stream, remote)) => self.clone().dispatch_by_lane(stream, remote).await,
            Err(Error::Refused(why)) if self.local.refusals.try_claim_log_line(&why) => {
                tracing::info!("a peer connection was refused: {why}");
                return;
            }
            Err(e) => {
                tracing::debug!("a peer connection failed: {e}");
                return;
            }
        };
        match ended {
            Err(Error::Refused(why)) if self.local.refusals.try_claim_log_line(&why) => {
                tracing::warn!("closing a peer connection: {why}");
            }
            Err(e) => tracing::debug!("a peer connection ended: {e}"),
            Ok(()) => {}
        }
    }

    async fn dispatch_by_lane(self, mut stream: PeerStream, remote: RemoteNode) -> Result<()> {
        match remote.lane {
            Lane::Raft | Lane::Beat | Lane::Call => Box::pin(self.serve_requests(stream, remote)).await,
            Lane::Bulk => {
                poll_blocking(Box::pin(self.snapshots.receive(&mut stream, self.local.dir(), &*self.consensus))).await
            }
            Lane::Bus => self.serve_bus(stream, remote.node).await,
            Lane::Tunnel => self.serve_tunnel(stream, remote.node).await,
            Lane::Resume => self.serve_resume(stream, remote.node).await,
        }
    }

    /// Hands a plain tunnel straight to the application. For an encrypted tunnel, the application gets one end of a
    /// pipe or loopback connection, and a task copies between the other end and the TLS stream.
    async fn serve_tunnel(self, stream: PeerStream, from: NodeId) -> Result<()> {
        if let PeerStream::Plain(stream) = stream {
            self.app.tunnel(stream);
            return Ok(());
        }
        let id = upgrade_in_place::tunnel_id(&stream)?;
        let tunnel_end = match self.local.tunnel_pipes.get() {
            Some(pipes) => {
                let [app_end, tunnel_end] = Pipe::pair(id);
                // If the channel is full, the pipe is dropped, which closes the tunnel.
                _ = pipes.try_send(app_end);
                ByteStream::Pipe(tunnel_end)
            }
            None => {
                let (app_end, tunnel_end) = tunnel::loopback_pair().await?;
                self.app.tunnel(app_end);
                ByteStream::Tcp(tunnel_end)
            }
        };
        let runtime = self.local.runtimes.app_runtime();
        let copying = async move { tunnel::run_tunnel(&self.local.tunnels, from, id, stream, tunnel_end).await };
        // An error means that the application's runtime has shut down, and the tunnel with it.
        _ = AbortOnDropHandle::new(runtime.spawn(copying)).await;
        Ok(())
    }

    /// After upgrading in place, a peer reconnects a tunnel by its id, or asks which of its tunnels have traffic.
    async fn serve_resume(self, mut stream: PeerStream, from: NodeId) -> Result<()> {
        let mut id = TunnelId::default();
        let read = timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut id)).await.map_err(Error::unavailable)?;
        read.map_err(Error::unavailable)?;
        match id {
            TRAFFIC_REPORT_ID => self.local.tunnels.report_traffic(from, stream).await.map_err(Error::unavailable)?,
            id => self.local.tunnels.resume(from, &id, stream),
        }
        Ok(())
    }

    async fn serve_bus(self, stream: PeerStream, from: NodeId) -> Result<()> {
        let mut stream = BufReader::new(stream);
        while let Some(frame) = self.read_frame(&mut stream, from).await? {
            let FrameBody::OneWay(bytes) = frame.what else { return Err(unexpected_frame_error()) };
            self.app.bus(from, bytes).await;
        }
        Ok(())
    }

    /// Starts requests in order, and handles them concurrently. Each response is sent as soon as it is ready.
    async fn serve_requests(self, stream: PeerStream, remote: RemoteNode) -> Result<()> {
        let (read, write) = stream.into_split();
        let mut read = BufReader::with_capacity(READ_BUFFER_BYTES, read);
        let (outbox, outgoing_frames) = FrameOutbox::new();
        let mut tasks = JoinSet::new();
        tasks.spawn(run_frame_writer(outgoing_frames, write));
        while let Some(frame) = self.read_frame(&mut read, remote.node).await? {
            let FrameBody::Request(body) = frame.what else { return Err(unexpected_frame_error()) };
            if self.local.is_removed(remote.node) {
                // The node learns of its removal when it reconnects.
                return Err(Error::refused(format!("{} was removed from this cluster", remote.name)));
            }
            wait_for_request_slot(&mut tasks).await;

            // Poll the request once before spawning it. That poll passes an append or a batch to Raft, which must
            // happen in order of arrival: spawned tasks start in any order, and a pipelined request that overtakes
            // another must be resent. `unconstrained` keeps tokio from ending the poll early.
            let mut respond = Box::pin(self.clone().respond(remote.clone(), frame.id, body, outbox.clone()));
            let is_done = unconstrained(&mut respond).now_or_never().is_some();
            // An unfinished one-way request is dropped. It only carries a commit index, which its sender repeats.
            if !is_done && frame.id != ONE_WAY_FRAME_ID {
                tasks.spawn(respond);
            }
        }
        Ok(())
    }

    async fn respond(self, remote: RemoteNode, id: u64, request: Bytes, outbox: FrameOutbox) {
        let response = self.handle_request(remote, request).await;
        if id == ONE_WAY_FRAME_ID {
            return;
        }
        let what = match response {
            Ok(body) => FrameBody::Reply(body),
            Err(e) => {
                let is_retryable = matches!(e, Error::Unavailable(_));
                FrameBody::Failed(is_retryable, e.to_string())
            }
        };
        let _ = outbox.send(&Frame { id, what }).await; // Fails if the peer is gone.
    }

    /// Reads the next frame. Its arrival, or the end of the connection, updates the node's liveness.
    async fn read_frame(&self, stream: &mut (impl AsyncRead + Unpin), node: NodeId) -> Result<Option<Frame>> {
        let Ok(frame) = timeout(PEER_IDLE_TIMEOUT, frame::read_peer_frame(stream, FRAME_BYTES_MAX)).await else {
            return Err(Error::unavailable("idle"));
        };
        match &frame {
            Ok(Some(_)) => self.local.record_frame_received(node),
            Ok(None) | Err(_) => self.local.record_peer_disconnect(node),
        }
        frame
    }

    async fn handle_request(&self, remote: RemoteNode, body: Bytes) -> Result<Bytes> {
        // Check every request, because since the handshake another process may have turned out to be the real node.
        check_not_cloned_node(&self.local, &remote).await?;
        let response = if remote.lane == Lane::Call {
            let request: CallRequest = codec::from_body(&body)?;
            codec::body(&self.app.call(remote, request).await?)?
        } else {
            self.check_same_cluster(&remote)?;
            let request: RaftRequest = codec::from_body(&body)?;
            codec::body(&self.handle_raft(remote.node, request).await?)?
        };
        Ok(response.into())
    }

    /// Refuses a peer if this node has abandoned the peer's cluster since the handshake.
    fn check_same_cluster(&self, remote: &RemoteNode) -> Result<()> {
        if self.local.cluster() == remote.cluster {
            return Ok(());
        }
        Err(Error::refused("this node is not in that cluster any more"))
    }

    async fn handle_raft(&self, sender: NodeId, request: RaftRequest) -> Result<RaftResponse> {
        Ok(match request {
            RaftRequest::Append { vote, prev, entries, commit } => {
                let rpc = append_request_from_wire(vote, prev, entries, commit)?;
                let last = last_log_id_of(&rpc);
                RaftResponse::from_append(self.consensus.append(rpc).await?, last)
            }
            RaftRequest::Vote(rpc) => self.consensus.vote(rpc.into()).await?.into(),
            RaftRequest::PreVote(rpc) => self.consensus.pre_vote(rpc.into()).await?.into(),
            RaftRequest::Progress { receiver_durable } => {
                RaftResponse::Progress(self.consensus.progress(sender, receiver_durable).map(Box::new))
            }
            RaftRequest::Transfer { from, to, last } => {
                self.consensus.transfer(leader_transfer_from_wire(from, to, last)).await?.into()
            }
        })
    }
}

/// `tasks` holds a connection's running requests and its frame writer.
async fn wait_for_request_slot<T: 'static>(tasks: &mut JoinSet<T>) {
    while let Some(_finished) = tasks.try_join_next() {}
    let running_requests = tasks.len().saturating_sub(1);
    if running_requests >= REQUESTS_PER_CONNECTION_MAX {
        tasks.join_next().await;
    }
}

fn unexpected_frame_error() -> Error {
    Error::refused("unexpected message type on this lane")
}
