//! The server on the peer port: it accepts connections, makes the handshake, and dispatches on the lane.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncReadExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::JoinSet,
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    connect::{
        accept::accept,
        duplicate_id::admit,
        handshake::{HANDSHAKE_TIMEOUT, Remote},
    },
    local::Local,
    protocol::{
        call::{CallRequest, CallResponse},
        frame::{self, FRAME_BYTES_MAX, Frame, FrameBody, NOT_AWAITED},
        hello::Lane,
        raft_rpc::{RaftReply, RaftRequest, append_request, transfer_request},
    },
    replication::{consensus::Consensus, snapshot_transfer::Receiver},
    rpc::link::{Outbox, write_all},
    transport::{
        stream::Stream,
        tunnel::{
            self,
            parking::{self, TunnelId},
        },
    },
};
use crate::{
    codec,
    error::{Error, Result},
    raft::NodeId,
};

/// Connections that may be in their handshake. More wait to be accepted; each handshake has a timeout.
const STRANGERS_MAX: usize = 256;
/// Requests of one connection that are handled concurrently. No more are read meanwhile (backpressure).
const WORKING_MAX: usize = 256;

/// A connection on which nothing arrives for this long is closed, because the other side may have vanished without
/// closing it. A live peer reconnects when it needs to.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The layers above Raft, as peers see them.
pub trait App: Send + Sync + 'static {
    /// Handles a request. An error is sent back; `Unavailable` tells the peer that a retry can help.
    fn call(&self, from: Remote, request: CallRequest) -> BoxFuture<'_, Result<CallResponse>>;
    /// Handles a frame of the bus. The next one of the same peer is read when this is done.
    fn bus(&self, from: NodeId, bytes: Bytes) -> BoxFuture<'_, ()>;
    /// Takes over a connection as a plain stream of bytes. Must not block. Dropping the stream closes it.
    fn tunnel(&self, _stream: TcpStream) {}
}

/// Serves peers until `stop` is cancelled, then closes all connections and returns.
pub async fn serve(
    listener: TcpListener,
    local: Arc<Local>,
    consensus: Arc<dyn Consensus>,
    app: Arc<dyn App>,
    stop: CancellationToken,
) {
    let strangers = Arc::new(Semaphore::new(STRANGERS_MAX));
    let snapshots = Arc::new(Receiver::new(local.arrival.clone()));
    let server = Server { local, consensus, app, snapshots };
    let mut connections = JoinSet::new();
    loop {
        let stranger = Arc::clone(&strangers).acquire_owned();
        let accepted = async {
            let permit = stranger.await.expect("this semaphore is never closed");
            (listener.accept().await, permit)
        };
        tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = connections.join_next() => {}
            (accepted, permit) = accepted => match accepted {
                Ok((stream, _)) => {
                    let server = server.clone();
                    connections.spawn(async move { server.connection(stream, permit).await });
                }
                Err(e) => out_of_sockets(&e).await,
            },
        }
    }
    connections.shutdown().await;
}

/// Waits a moment after a failed accept. The cause is a connection that is gone already, or a process without free file
/// descriptors. Both are transient.
async fn out_of_sockets(error: &io::Error) {
    tracing::warn!("cannot accept a peer connection: {error}");
    tokio::time::sleep(Duration::from_millis(50)).await;
}

#[derive(Clone)]
struct Server {
    local: Arc<Local>,
    consensus: Arc<dyn Consensus>,
    app: Arc<dyn App>,
    snapshots: Arc<Receiver>,
}

impl Server {
    async fn connection<P>(self, stream: TcpStream, stranger: P) {
        let shaken = accept(&self.local, stream).await;
        drop(stranger);
        let ended = match shaken {
            Ok((stream, remote)) => self.clone().lane(stream, remote).await,
            Err(Error::Refused(why)) if self.local.refusals.is_news(&why) => {
                return tracing::info!("a peer connection was refused: {why}");
            }
            Err(e) => return tracing::debug!("a peer connection failed: {e}"),
        };
        match ended {
            Err(Error::Refused(why)) if self.local.refusals.is_news(&why) => {
                tracing::warn!("a peer connection is ended: {why}");
            }
            Err(e) => tracing::debug!("a peer connection ends: {e}"),
            Ok(()) => {}
        }
    }

    async fn lane(self, mut stream: Stream, remote: Remote) -> Result<()> {
        match remote.lane {
            Lane::Raft | Lane::Beat | Lane::Call => self.requests(stream, remote).await,
            Lane::Bulk => self.snapshots.receive(&mut stream, self.local.dir(), &*self.consensus).await,
            Lane::Bus => self.bus(stream, remote.node).await,
            Lane::Tunnel => {
                match stream {
                    Stream::Plain(stream) => self.app.tunnel(stream),
                    encrypted => {
                        let (here, other_end) = tunnel::pair().await?;
                        self.app.tunnel(here);
                        let (id, runtime) = (parking::id_of(&encrypted)?, self.local.runtimes.above());
                        let carry = async move {
                            tunnel::carry(&self.local.tunnels, remote.node, id, encrypted, other_end).await
                        };
                        // An error means that the runtime of the layers above has ended, and the tunnel with it.
                        _ = AbortOnDropHandle::new(runtime.spawn(carry)).await;
                    }
                }
                Ok(())
            }
            Lane::Resume => {
                let mut id = TunnelId::default();
                let read = timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut id)).await;
                read.map_err(Error::unavailable)?.map_err(Error::unavailable)?;
                tunnel::notice_death(stream.tcp())?;
                self.local.tunnels.resume(remote.node, &id, stream);
                Ok(())
            }
        }
    }

    async fn bus(self, stream: Stream, from: NodeId) -> Result<()> {
        let mut stream = BufReader::new(stream);
        while let Some(frame) = self.next(&mut stream, from).await? {
            let FrameBody::OneWay(bytes) = frame.what else { return Err(unexpected()) };
            self.app.bus(from, bytes).await;
        }
        Ok(())
    }

    /// Handles requests concurrently. Each response is sent as soon as it is ready.
    async fn requests(self, stream: Stream, remote: Remote) -> Result<()> {
        let (read, write) = stream.into_split();
        let mut read = BufReader::with_capacity(64 << 10, read);
        let (out, packets) = Outbox::new();
        let mut work = JoinSet::new();
        work.spawn(write_all(packets, write));
        while let Some(frame) = self.next(&mut read, remote.node).await? {
            let FrameBody::Request(body) = frame.what else { return Err(unexpected()) };
            if self.local.is_removed(remote.node) {
                // The node learns of its removal when it reconnects.
                return Err(Error::refused(format!("{} was removed from this cluster", remote.name)));
            }
            while work.try_join_next().is_some() {}
            if work.len() > WORKING_MAX {
                work.join_next().await;
            }
            let (server, remote, out) = (self.clone(), remote.clone(), out.clone());
            work.spawn(async move {
                let answer = server.answer(remote, body).await;
                if frame.id == NOT_AWAITED {
                    return;
                }
                let what = match answer {
                    Ok(body) => FrameBody::Reply(body),
                    Err(e) => FrameBody::Failed(matches!(e, Error::Unavailable(_)), e.to_string()),
                };
                let _ = out.send(&Frame { id: frame.id, what }).await; // Fails when the peer is gone: nobody waits.
            });
        }
        Ok(())
    }

    /// Reads the next frame. Its arrival, or the end of the connection, updates the node's liveness.
    async fn next(&self, from: &mut (impl AsyncRead + Unpin), node: NodeId) -> Result<Option<Frame>> {
        let Ok(frame) = timeout(IDLE_MAX, frame::read(from, FRAME_BYTES_MAX)).await else {
            return Err(Error::unavailable("idle"));
        };
        match &frame {
            Ok(Some(_)) => self.local.heard(node),
            Ok(None) | Err(_) => self.local.gone(node),
        }
        frame
    }

    async fn answer(&self, remote: Remote, body: Bytes) -> Result<Bytes> {
        // Checked for each request, because another process may have turned out to be this node since it connected.
        admit(&self.local, &remote).await?;
        let answer = if remote.lane == Lane::Call {
            codec::body(&self.app.call(remote, codec::from_body(&body)?).await?)?
        } else {
            self.still_together(&remote)?;
            codec::body(&self.raft(codec::from_body(&body)?).await?)?
        };
        Ok(answer.into())
    }

    /// Refuses a peer of a cluster that was only proposed, if the proposal was abandoned since the handshake.
    fn still_together(&self, remote: &Remote) -> Result<()> {
        if self.local.cluster() == remote.cluster {
            return Ok(());
        }
        Err(Error::refused("this node is not in that cluster any more"))
    }

    async fn raft(&self, request: RaftRequest) -> Result<RaftReply> {
        Ok(match request {
            RaftRequest::Append { vote, prev, entries, commit } => {
                self.consensus.append(append_request(vote, prev, entries, commit)?).await?.into()
            }
            RaftRequest::Vote(rpc) => self.consensus.vote(rpc.into()).await?.into(),
            RaftRequest::PreVote(rpc) => self.consensus.pre_vote(rpc.into()).await?.into(),
            RaftRequest::Transfer { from, to, last } => {
                self.consensus.transfer(transfer_request(from, to, last)).await?.into()
            }
        })
    }
}

fn unexpected() -> Error {
    Error::refused("not what this lane carries")
}
