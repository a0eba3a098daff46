//! Tests that encrypted tunnels between nodes survive an upgrade in place, which parks them and then resumes them. One
//! store acts as both the old and the new process.

use std::{collections::HashSet, time::Duration};

use moim_raft::{
    Secret,
    net::{ByteStream, Pipe},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc::Receiver,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::harness::InProcessCluster;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

async fn start_encrypted_pair() -> InProcessCluster {
    let mut cluster = InProcessCluster::new(1).await;
    cluster.secret = Secret::new([b's'; 32]);
    cluster.stop_node(0).await;
    cluster.reopen_node(0).await;
    cluster.add_node("n1").await;
    cluster.wait_started().await;
    cluster.assert_converged().await;
    cluster
}

/// Opens a tunnel from node 0 (the *near* end) to node 1 (*far*). A first byte starts its tasks, so it can be parked.
async fn open_tunnel(cluster: &InProcessCluster, accepted: &mut Receiver<Pipe>) -> [ByteStream; 2] {
    let mut near = cluster.store(0).open_tunnel(cluster.store(1).node()).await.unwrap();
    let mut far = ByteStream::Pipe(accepted.recv().await.unwrap());
    near.write_u8(0).await.unwrap();
    far.read_u8().await.unwrap();
    [near, far]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tunnels_with_traffic_on_either_node_are_resumed_before_idle_ones() {
    let cluster = start_encrypted_pair().await;
    let store = cluster.store(0);
    let mut accepted = cluster.store(1).accept_pipes();
    let mut tunnels = Vec::new();
    for _ in 0..3 {
        tunnels.push(open_tunnel(&cluster, &mut accepted).await);
    }
    let near_ends: Vec<_> = tunnels.iter().map(|[near, _]| near).collect();
    let parked = store.park_streams(&near_ends, WAIT_TIMEOUT).await;
    assert_eq!(parked.len(), tunnels.len());

    let [[near_sender, far_receiver], [near_receiver, far_sender], _idle] = &mut tunnels[..] else { unreachable!() };
    near_sender.write_u8(1).await.unwrap();
    far_sender.write_u8(2).await.unwrap();
    let resume_idle = CancellationToken::new();
    let outbound_tunnels = HashSet::new();
    let mut resumed = store.resume_streams(parked, outbound_tunnels, resume_idle.cancelled());
    let arrived = async { [far_receiver.read_u8().await.unwrap(), near_receiver.read_u8().await.unwrap()] };
    tokio::select! {
        _ = &mut resumed => panic!("the idle tunnel was resumed without waiting for `resume_idle`"),
        bytes = timeout(WAIT_TIMEOUT, arrived) => assert_eq!(bytes, Ok([1, 2])),
    }

    resume_idle.cancel();
    assert!(resumed.await.is_empty(), "no tunnel is lost");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tunnel_whose_reader_has_stopped_is_parked_and_loses_no_byte() {
    let cluster = start_encrypted_pair().await;
    let store = cluster.store(0);
    let mut accepted = cluster.store(1).accept_pipes();
    let [mut near, mut far] = open_tunnel(&cluster, &mut accepted).await;
    // Send more than the pipes at both ends can buffer, while `near` reads nothing.
    let sent: Vec<u8> = (0..550_000).map(|n| (n % 251) as u8).collect();
    far.write_all(&sent).await.unwrap();

    let parked = store.park_streams(&[&near], WAIT_TIMEOUT).await;
    assert_eq!(parked.len(), 1);
    let outbound_tunnels = HashSet::new();
    let resume_idle_at_once = async {};
    let lost = store.resume_streams(parked, outbound_tunnels, resume_idle_at_once).await;
    assert!(lost.is_empty());
    let mut received = vec![0; sent.len()];
    near.read_exact(&mut received).await.unwrap();
    assert!(received == sent);
}
