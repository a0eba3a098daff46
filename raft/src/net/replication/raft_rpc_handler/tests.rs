//! Tests that a node discards a received snapshot that it does not need or that is damaged.

use std::{fs, path::PathBuf};

use openraft::storage::RaftStateMachine;

use super::*;
use crate::{
    disk::snapshot,
    test_cluster::{InProcessCluster, publish_command, wait_until},
};

/// A copy of the leader's newest snapshot, as an up-to-date follower would receive it.
struct ReceivedSnapshot {
    cluster: InProcessCluster,
    follower: usize,
    vote: Vote,
    meta: SnapshotMeta,
    path: PathBuf,
}

async fn received_snapshot() -> ReceivedSnapshot {
    let size = 2;
    let cluster = InProcessCluster::with_voters(size, size).await;
    let leader = cluster.leader_index().await;
    let follower = (leader + 1) % size;
    let session = cluster.node(leader).open_lobby_session("ann").await;
    cluster.node(leader).execute_with_retry(publish_command(&session, "hello")).await;
    cluster.assert_converged().await;

    let store = cluster.store(leader);
    let consensus = &store.membership_manager().consensus;
    consensus.raft.trigger().snapshot().await.unwrap();
    wait_until(|| consensus.metrics().snapshot.is_some()).await;
    let current = consensus.raft.with_state_machine(|machine| Box::pin(machine.get_current_snapshot())).await;
    let snapshot = current.unwrap().unwrap().expect("it was just made");
    let path = cluster.data_dir(follower).join("arrived.tmp");
    fs::copy(&snapshot.snapshot.path, &path).unwrap();
    let vote = consensus.metrics().vote;
    ReceivedSnapshot { cluster, follower, vote, meta: snapshot.meta, path }
}

fn snapshot_receiver(cluster: &InProcessCluster, node: usize) -> impl Consensus {
    RaftConsensus::new(
        cluster.store(node).membership_manager().consensus.raft.clone(),
        LeaderContact::default(),
        snapshot::verify_snapshot,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unneeded_snapshot_is_deleted() {
    let ReceivedSnapshot { cluster, follower, vote, meta, path } = received_snapshot().await;
    let result =
        snapshot_receiver(&cluster, follower).install(vote, meta, SnapshotFile { path: path.clone() }).await.unwrap();
    assert_eq!(result, vote);
    assert!(!path.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_snapshot_is_refused_and_the_node_keeps_running() {
    let ReceivedSnapshot { cluster, follower, vote, meta, path } = received_snapshot().await;
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();
    let result = snapshot_receiver(&cluster, follower).install(vote, meta, SnapshotFile { path: path.clone() }).await;
    assert!(matches!(result, Err(Error::Refused(_))), "{result:?}");
    assert!(!path.exists());
    cluster.assert_converged().await;
}
