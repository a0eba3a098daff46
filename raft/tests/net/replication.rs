//! Tests openraft over moim's network: three real Raft nodes with in-memory storage, then a fourth that needs a
//! snapshot.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use moim_raft::{
    disk::identity::{ClusterBinding, Identity},
    error::{Error, Result},
    net::{
        CallRequest, CallResponse, Consensus, LeaderContact, LocalNode, PeerApp, PeerClientFactory, RaftConsensus,
        RemoteNode, Secret, SnapshotFile, serve,
    },
    raft::{EncodedBatch, NodeId, Peer, SnapshotMeta, TypeConfig, Vote},
};
use openraft::{
    Config, Raft, SnapshotPolicy,
    async_runtime::WatchReceiver,
    raft::{
        AppendEntriesRequest, AppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::{
    memory_storage::{InMemoryRaftLog, InMemoryStateMachine},
    temp_directory,
};

struct NoopPeerApp;

impl PeerApp for NoopPeerApp {
    fn call(&self, _: RemoteNode, _: CallRequest) -> BoxFuture<'_, Result<CallResponse>> {
        Box::pin(async { Err(Error::refused("not in this test")) })
    }

    fn bus(&self, _: NodeId, _: Bytes) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// Serves openraft, but like a real node without its leader lease. The lease would refuse a successor whose vote
/// request arrives before the old leader's notice of the transfer.
struct LeaselessConsensus {
    raft: Raft<TypeConfig, InMemoryStateMachine>,
    inner: RaftConsensus<InMemoryStateMachine>,
}

impl Consensus for LeaselessConsensus {
    fn vote(&self, mut rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>> {
        rpc.leadership_transfer_from = Some(self.raft.metrics().borrow_watched().vote);
        self.inner.vote(rpc)
    }

    fn pre_vote(&self, rpc: VoteRequest<TypeConfig>) -> BoxFuture<'_, Result<VoteResponse<TypeConfig>>> {
        self.inner.pre_vote(rpc)
    }

    fn append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> BoxFuture<'_, Result<AppendResult<TypeConfig>>> {
        self.inner.append(rpc)
    }

    fn transfer(
        &self,
        rpc: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'_, Result<TransferLeaderResponse<TypeConfig>>> {
        self.inner.transfer(rpc)
    }

    fn install(&self, vote: Vote, meta: SnapshotMeta, file: SnapshotFile) -> BoxFuture<'_, Result<Vote>> {
        self.inner.install(vote, meta, file)
    }

    fn initialized(&self) -> BoxFuture<'_, Result<bool>> {
        self.inner.initialized()
    }
}

struct InMemoryRaftNode {
    id: NodeId,
    peer: Peer,
    raft: Raft<TypeConfig, InMemoryStateMachine>,
    machine: InMemoryStateMachine,
    leader_contact: LeaderContact,
    stop: CancellationToken,
    _tasks: JoinSet<()>,
}

async fn start_in_memory_raft(temp: &TempDir, name: &str) -> InMemoryRaftNode {
    let mut identity = Identity::open(temp.path().join(name)).unwrap();
    identity.set_cluster_binding(ClusterBinding::Settled { cluster: "one".into(), founding: vec![] }).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = Peer { name: name.into(), addr: listener.local_addr().unwrap().to_string() };
    let machine = InMemoryStateMachine::new(identity.dir().to_owned());
    let local = Arc::new(LocalNode::new(identity, peer.clone(), Secret::new("secret")));
    let config = Config {
        heartbeat_interval: 50,
        election_timeout_min: 600_000, // No node starts an election on its own.
        election_timeout_max: 1_200_000,
        enable_pre_vote: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    };
    let network = PeerClientFactory::new(Arc::clone(&local));
    let config = Arc::new(config.validate().unwrap());
    let raft = Raft::new(local.node(), config, network, InMemoryRaftLog::default(), machine.clone()).await.unwrap();
    let leader_contact = LeaderContact::default();
    let stop = CancellationToken::new();
    // The closure is the snapshot check, which accepts any file.
    let inner = RaftConsensus::new(raft.clone(), leader_contact.clone(), |_, _| Ok(()));
    let consensus = Arc::new(LeaselessConsensus { raft: raft.clone(), inner });
    let mut tasks = JoinSet::new();
    tasks.spawn(serve(listener, Arc::clone(&local), consensus, Arc::new(NoopPeerApp), stop.clone()));
    InMemoryRaftNode { id: local.node(), peer, raft, machine, leader_contact, stop, _tasks: tasks }
}

impl InMemoryRaftNode {
    async fn write(&self, payload: Bytes) {
        self.raft.client_write(EncodedBatch(payload)).await.unwrap();
    }

    fn applied_payloads(&self) -> Vec<Bytes> {
        self.machine.state.lock().unwrap().payloads.clone()
    }

    fn leader(&self) -> Option<NodeId> {
        self.raft.metrics().borrow_watched().current_leader
    }

    async fn wait_for_next_leader_contact(&self) {
        let now = Instant::now();
        wait_until("the leader is heard", || self.leader_contact.last() > Some(now)).await;
    }

    /// Taking a snapshot purges the whole log, because `max_in_snapshot_log_to_keep` is 0.
    async fn purge_log(&self) {
        let last = self.raft.metrics().borrow_watched().last_log_index;
        self.raft.trigger().snapshot().await.unwrap();
        wait_until("purged", || self.raft.metrics().borrow_watched().purged.map(|id| id.index) == last).await;
    }

    /// Followers know the leader from its first request, but it accepts writes only once a quorum has responded.
    fn accepts_writes(&self) -> bool {
        self.leader() == Some(self.id) && self.raft.metrics().borrow_watched().last_quorum_acked.is_some()
    }
}

async fn wait_until(what: &str, done: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !done() {
        assert!(Instant::now() < deadline, "{what}");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rafts_elect_replicate_transfer_leadership_and_send_a_snapshot() {
    let temp = temp_directory::temp_dir();
    let nodes = [
        start_in_memory_raft(&temp, "a").await,
        start_in_memory_raft(&temp, "b").await,
        start_in_memory_raft(&temp, "c").await,
    ];
    let [a, b, c] = &nodes;
    let members: BTreeMap<NodeId, Peer> = nodes.iter().map(|node| (node.id, node.peer.clone())).collect();
    assert!(nodes.iter().all(|node| node.leader_contact.last().is_none()));
    a.raft.initialize(members).await.unwrap();
    wait_until("a leads", || nodes.iter().all(|node| node.leader() == Some(a.id)) && a.accepts_writes()).await;

    let payloads: Vec<Bytes> = (0..200_u32).map(|n| Bytes::from(vec![n as u8; 1000])).collect();
    for payload in &payloads {
        a.write(payload.clone()).await;
    }
    wait_until("all applied", || nodes.iter().all(|node| node.applied_payloads() == payloads)).await;
    b.wait_for_next_leader_contact().await;
    c.wait_for_next_leader_contact().await;

    a.raft.trigger().transfer_leader(b.id).await.unwrap();
    wait_until("b leads", || b.accepts_writes()).await;

    b.write(Bytes::from_static(b"after")).await;
    b.purge_log().await;
    let d = start_in_memory_raft(&temp, "d").await;
    let wait_until_caught_up = true;
    b.raft.add_learner(d.id, d.peer.clone(), wait_until_caught_up).await.unwrap();
    wait_until("d has all", || d.applied_payloads().len() == payloads.len() + 1).await;
    assert_eq!(d.machine.state.lock().unwrap().snapshots_received, 1, "the log is purged, so d needs a snapshot");

    // Cut off `c`, and use the heartbeats that `a` still receives as a clock.
    c.stop.cancel();
    a.wait_for_next_leader_contact().await;
    let last_contact = c.leader_contact.last();
    for _heartbeat in 0..5 {
        a.wait_for_next_leader_contact().await;
    }
    assert_eq!(c.leader_contact.last(), last_contact, "a node that is cut off records no further contact");
    for node in nodes.iter().chain([&d]) {
        node.raft.shutdown().await.unwrap();
    }
}
