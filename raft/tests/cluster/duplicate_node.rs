//! Tests a copied data directory that is started next to its original, so that two processes claim to be the same node.

use std::{fs, path::Path};

use moim_raft::command::SessionEpoch;
use tokio::{net::TcpListener, time::timeout};

use crate::harness::{InProcessCluster, InProcessNode, TEST_WAIT_TIMEOUT, ports, publish_command, wait_until};

const ORIGINAL_NODE_INDEX: usize = 2;
const COPIED_NODE_INDEX: usize = 3;

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target)
        } else {
            _ = fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Starts three nodes, then stops the original and copies its directory and name.
async fn cluster_with_copied_node() -> (InProcessCluster, SessionEpoch) {
    let mut c = InProcessCluster::new(3).await;
    let by = c.node(0).open_lobby_session("client").await;
    c.node(0).execute_with_retry(publish_command(&by, "before")).await;
    c.assert_converged().await;
    c.stop_node(ORIGINAL_NODE_INDEX).await;
    c.names.push(c.names[ORIGINAL_NODE_INDEX].clone());
    c.levels.push(c.levels[ORIGINAL_NODE_INDEX]);
    copy_dir(&c.data_dir(ORIGINAL_NODE_INDEX), &c.data_dir(COPIED_NODE_INDEX));
    (c, by)
}

/// Like [`cluster_with_copied_node`], but the original is running again and has data that its copy lacks.
async fn cluster_with_stale_copy() -> InProcessCluster {
    let (mut c, by) = cluster_with_copied_node().await;
    c.reopen_node(ORIGINAL_NODE_INDEX).await;
    c.wait_started().await;
    c.node(1).execute_with_retry(publish_command(&by, "after")).await;
    c.assert_converged().await;
    c
}

/// Starts the copy, which advertises `addr` if given, and its listen address otherwise.
async fn start_copied_node(c: &mut InProcessCluster, addr: Option<String>) -> InProcessNode {
    let listener = TcpListener::bind(ports::reserve_address()).await.unwrap();
    let listen_addr = listener.local_addr().unwrap().to_string();
    c.addrs.push(addr.unwrap_or_else(|| listen_addr.clone()));
    c.listen_addrs.push(listen_addr);
    c.try_open_node(COPIED_NODE_INDEX, listener).await.expect("it searches for its cluster")
}

fn is_refused_as_duplicate(node: &InProcessNode) -> bool {
    let refused = node.store.status().refused;
    refused.is_some_and(|why| why.contains("runs at") && why.contains("copy of its data folder"))
}

/// The other nodes are stopped in turn while the copy claims to be the original.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_is_refused_by_all_peers() {
    let mut c = cluster_with_stale_copy().await;
    let original = c.store(ORIGINAL_NODE_INDEX).node();
    let addr = c.addrs[ORIGINAL_NODE_INDEX].clone();
    let copy = start_copied_node(&mut c, None).await;
    wait_until(|| is_refused_as_duplicate(&copy)).await;
    for away in [0, 1] {
        c.stop_node(away).await;
        // The two remaining nodes need each other for a quorum, so a vote from the copy would matter.
        let by = c.node(ORIGINAL_NODE_INDEX).open_lobby_session(&format!("client{away}")).await;
        let other = 1 - away;
        c.node(other).execute_with_retry(publish_command(&by, format!("without {away}"))).await;
        c.reopen_node(away).await;
        c.wait_started().await;
    }
    assert!(!*copy.store.started().borrow() && is_refused_as_duplicate(&copy), "{:?}", copy.store.status());
    for node in c.running_nodes() {
        let peers = node.store.status().peers;
        assert!(peers.iter().any(|(id, peer)| *id == original && peer.addr == addr), "{peers:?}");
        wait_until(|| node.lobby_texts() == ["before", "after", "without 0", "without 1"]).await;
    }
    c.assert_converged().await;
    copy.store.close().await.unwrap();
}

/// A machine was cloned, so the copy also advertises the address of the original.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_claims_the_address_of_its_original_is_refused() {
    let mut c = cluster_with_stale_copy().await;
    let addr = c.addrs[ORIGINAL_NODE_INDEX].clone();
    let copy = start_copied_node(&mut c, Some(addr)).await;
    wait_until(|| is_refused_as_duplicate(&copy)).await;
    assert!(!*copy.store.started().borrow());
    c.assert_converged().await;
    copy.store.close().await.unwrap();
}

/// A directory was moved by copying it, and the original is started again by mistake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_original_is_refused_once_its_copy_has_become_the_node() {
    let (mut c, by) = cluster_with_copied_node().await;
    let copy = start_copied_node(&mut c, None).await;
    timeout(TEST_WAIT_TIMEOUT, copy.store.started().wait_for(|started| *started)).await.expect("it has moved").unwrap();
    c.nodes.push(Some(copy));
    c.reopen_node(ORIGINAL_NODE_INDEX).await;
    assert!(c.wait_for_refusal(ORIGINAL_NODE_INDEX).await.contains("copy of its data folder"));
    c.node(COPIED_NODE_INDEX).execute_with_retry(publish_command(&by, "after")).await;
    c.stop_node(ORIGINAL_NODE_INDEX).await;
    c.assert_converged().await;
}
