//! Test nodes with a real network, but a mock Raft that only records its requests.
#![allow(dead_code)] // Each test file uses its part.

use std::{
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use moim_raft::{
    cluster::formation::Formation,
    disk::identity::{ClusterBinding, Identity},
    error::{Error, Result},
    net::{
        CallRequest, CallResponse, Consensus, FromLeader, LocalNode, PeerApp, Peers, RemoteNode, Secret, SnapshotFile,
        serve,
    },
    raft::{NodeId, Peer, SnapshotMeta, TypeConfig, Vote},
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::{
    net::TcpStream,
    sync::{Semaphore, mpsc},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use crate::ports;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum VoteKind {
    Vote,
    PreVote,
}

/// Records its requests. Accepts appends, votes and snapshots, but denies pre-votes and leadership transfers.
#[derive(Default)]
pub struct RecordingRaft {
    pub initialized: AtomicBool,
    pub appended: Mutex<Vec<AppendEntriesRequest<TypeConfig>>>,
    pub votes: Mutex<Vec<(VoteKind, VoteRequest<TypeConfig>)>>,
    pub installed: Mutex<Vec<(SnapshotMeta, SnapshotFile)>>,
    pub stalls_empty_appends: AtomicBool,
}

impl Consensus for RecordingRaft {
    fn append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> BoxFuture<'_, Result<AppendResult<TypeConfig>>> {
        let stalls = rpc.entries.is_empty() && self.stalls_empty_appends.load(Ordering::SeqCst);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        self.appended.lock().unwrap().push(rpc);
        Box::pin(async move {
            if stalls {
                std::future::pending::<()>().await;
            }
            Ok(Ok(last))
        })
    }

    fn vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>> {
        self.votes.lock().unwrap().push((VoteKind::Vote, rpc.clone()));
        let granted = true;
        Box::pin(async move { Ok(VoteResponse::new(rpc.vote, rpc.last_log_id, granted)) })
    }

    fn pre_vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>> {
        self.votes.lock().unwrap().push((VoteKind::PreVote, rpc.clone()));
        let granted = false;
        Box::pin(async move { Ok(VoteResponse::new(rpc.vote, rpc.last_log_id, granted)) })
    }

    fn transfer(
        &self,
        rpc: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'_, Result<TransferLeaderResponse<TypeConfig>>> {
        let expected = *rpc.from_leader();
        Box::pin(async move {
            Ok(Err(openraft::raft::TransferLeaderError::VoteChanged { expected, actual: Vote::new(99, 1) }))
        })
    }

    fn install(&self, vote: Vote, meta: SnapshotMeta, file: SnapshotFile) -> BoxFuture<'_, Result<Vote>> {
        self.installed.lock().unwrap().push((meta, file));
        Box::pin(async move { Ok(vote) })
    }

    fn initialized(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async { Ok(self.initialized.load(Ordering::SeqCst)) })
    }
}

/// Answers formation requests, echoes `Ask("<ms> …")` after that many milliseconds, and passes bus frames (one-way
/// messages) and tunnels (raw streams) to channels.
pub struct EchoPeerApp {
    pub formation: Arc<Formation>,
    pub bus: mpsc::UnboundedSender<(NodeId, Bytes)>,
    pub tunnels: mpsc::UnboundedSender<TcpStream>,
    /// If true, this node accepts `Join` requests, as a leader would, and lists their senders in `joined`.
    pub leads: AtomicBool,
    pub joined: Mutex<Vec<NodeId>>,
    /// If true, `Form` fails with `Unavailable`, as if the node were stopping.
    pub rejects_form: AtomicBool,
    pub formation_delay_ms: AtomicU64,
    /// How many formation requests have been handled, including those whose response is still delayed.
    pub formation_requests: AtomicU64,
    /// `Ask("gate")` waits for a permit before it responds.
    pub gate: Semaphore,
}

impl PeerApp for EchoPeerApp {
    fn call(&self, from: RemoteNode, request: CallRequest) -> BoxFuture<'_, Result<CallResponse>> {
        Box::pin(async move {
            if self.rejects_form.load(Ordering::SeqCst) && matches!(request, CallRequest::Form { .. }) {
                return Err(Error::unavailable("deaf"));
            }
            if let Some(response) = self.formation.handle_peer_request(&from, &request).await {
                self.formation_requests.fetch_add(1, Ordering::SeqCst);
                tokio::time::sleep(Duration::from_millis(self.formation_delay_ms.load(Ordering::SeqCst))).await;
                return Ok(response);
            }
            match request {
                CallRequest::Ask(bytes) => {
                    let text = String::from_utf8_lossy(&bytes);
                    if text == "gate" {
                        _ = self.gate.acquire().await;
                    }
                    let ms = text.split(' ').next().and_then(|ms| ms.parse().ok()).unwrap_or(0);
                    tokio::time::sleep(Duration::from_millis(ms)).await;
                    Ok(CallResponse::Ask(bytes))
                }
                CallRequest::Join { id, .. } if self.leads.load(Ordering::SeqCst) => {
                    self.joined.lock().unwrap().push(id);
                    Ok(CallResponse::Join(FromLeader::Leader(Ok(()))))
                }
                CallRequest::Join { .. } => Ok(CallResponse::Join(FromLeader::NotLeader { leader: None })),
                other => Err(Error::refused(format!("{other:?} is not for this test"))),
            }
        })
    }

    fn bus(&self, from: NodeId, bytes: Bytes) -> BoxFuture<'_, ()> {
        let _ = self.bus.send((from, bytes));
        Box::pin(async {})
    }

    fn tunnel(&self, stream: TcpStream) {
        let _ = self.tunnels.send(stream);
    }
}

pub struct NetworkTestNode {
    pub id: NodeId,
    pub addr: String,
    pub local: Arc<LocalNode>,
    pub peers: Arc<Peers>,
    pub raft: Arc<RecordingRaft>,
    pub app: Arc<EchoPeerApp>,
    pub formation: Arc<Formation>,
    pub bus: mpsc::UnboundedReceiver<(NodeId, Bytes)>,
    pub tunnels: mpsc::UnboundedReceiver<TcpStream>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl NetworkTestNode {
    /// Starts a node that belongs to no cluster, unless its data directory `dir` already names one.
    pub async fn start(dir: &Path, addr: &str, secret: &str, expected_voters: usize) -> NetworkTestNode {
        Self::start_with_identity(Identity::open(dir).unwrap(), addr, Secret::new(secret), expected_voters).await
    }

    pub async fn start_in_cluster(dir: &Path, cluster: &str, secret: &str) -> NetworkTestNode {
        Self::start_in_cluster_at(dir, &ports::reserve_address().to_string(), cluster, secret).await
    }

    pub async fn start_in_cluster_at(dir: &Path, addr: &str, cluster: &str, secret: &str) -> NetworkTestNode {
        Self::start_in_cluster_with_secret(dir, addr, cluster, Secret::new(secret)).await
    }

    pub async fn start_in_cluster_with_secret(
        dir: &Path,
        addr: &str,
        cluster: &str,
        secret: Secret,
    ) -> NetworkTestNode {
        let mut identity = Identity::open(dir).unwrap();
        identity
            .set_cluster_binding(ClusterBinding::Settled { cluster: cluster.to_owned(), founding: Vec::new() })
            .unwrap();
        let expected_voters = 3;
        Self::start_with_identity(identity, addr, secret, expected_voters).await
    }

    async fn start_with_identity(
        identity: Identity,
        addr: &str,
        secret: Secret,
        expected_voters: usize,
    ) -> NetworkTestNode {
        let listener = ports::listen(addr).await;
        let addr = listener.local_addr().unwrap().to_string();
        let name = identity.dir().file_name().unwrap().to_string_lossy().into_owned();
        let peer = Peer { name, addr: addr.clone() };
        let local = Arc::new(LocalNode::new(identity, peer, secret));
        let peers = Arc::new(Peers::new(Arc::clone(&local)));
        let raft = Arc::new(RecordingRaft::default());
        let formation = Arc::new(Formation::new(Arc::clone(&local), Arc::clone(&peers), raft.clone(), expected_voters));
        let (bus_in, bus) = mpsc::unbounded_channel();
        let (tunnels_in, tunnels) = mpsc::unbounded_channel();
        let app = Arc::new(EchoPeerApp {
            formation: Arc::clone(&formation),
            bus: bus_in,
            tunnels: tunnels_in,
            leads: AtomicBool::new(false),
            joined: Mutex::default(),
            rejects_form: AtomicBool::new(false),
            formation_delay_ms: AtomicU64::new(0),
            formation_requests: AtomicU64::new(0),
            #[expect(clippy::disallowed_methods, reason = "a test")]
            gate: Semaphore::new(0),
        });
        let stop = CancellationToken::new();
        let task = tokio::spawn(serve(listener, Arc::clone(&local), raft.clone(), app.clone(), stop.clone()));
        NetworkTestNode { id: local.node(), addr, local, peers, raft, app, formation, bus, tunnels, stop, task }
    }

    /// Stops the node like a crash: no peer is notified.
    pub async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
        // A process exit would unlock the directory. Here, a pending connection may keep it locked for a moment.
        self.local.identity().unlock();
    }

    pub async fn call_peer(&self, peer: &NetworkTestNode, text: &str, within: Duration) -> Result<CallResponse> {
        let request = CallRequest::Ask(Bytes::copy_from_slice(text.as_bytes()));
        self.peers.call(peer.id, &peer.addr, &request, within).await
    }
}
