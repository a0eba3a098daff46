//! Tests growing a cluster from one node to three, including nodes that first ran as separate clusters. A node's `join`
//! list is the harness's `addrs`.

use crate::harness::{InProcessCluster, wait_until};

/// Returns why a single node gives way to another cluster, or an empty string if it does not.
fn conflict(c: &InProcessCluster) -> String {
    c.store(0).status().elsewhere
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raising_expected_voters_grows_a_single_node_to_three() {
    let mut c = InProcessCluster::new(1).await;
    let session = c.node(0).open_lobby_session("ada").await;
    c.node(0).write_filler_entries(&session, 3).await;

    // The first node keeps its old setting. The new nodes expect three voters.
    c.expected_voters = 3;
    c.add_node("n1").await;
    c.add_node("n2").await;
    let node_ids = c.running_nodes().map(|node| node.store.node()).collect::<Vec<_>>();
    c.wait_for_voters(node_ids).await;
    c.assert_converged().await;

    // A smaller number demotes no voter.
    c.expected_voters = 1;
    c.stop_node(2).await;
    c.reopen_node(2).await;
    c.wait_started().await;
    assert_eq!(c.store(0).read(|state| state.expected_voters()), Some(3));
    assert_eq!(c.store(0).status().voters.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_single_node_clusters_report_the_conflict_until_one_joins_the_other() {
    let mut kept = InProcessCluster::new(1).await;
    let mut other = InProcessCluster::new(1).await;
    other.names[0] = "m0".to_owned();

    let kept_addr = kept.addrs[0].clone();
    let other_addr = other.addrs[0].clone();
    for (c, address_to_join) in [(&mut kept, other_addr), (&mut other, kept_addr)] {
        c.stop_node(0).await;
        c.addrs.push(address_to_join);
        c.reopen_node(0).await;
        // Both nodes are up now, so the first poll of the `join` list finds the other cluster.
        wait_until(|| conflict(c).contains("split brain")).await;
    }
    // `kept` may have polled while `other` restarted, and found no conflict. Its next poll must report it again.
    wait_until(|| conflict(&kept).contains("split brain")).await;

    let cluster = kept.store(0).status().cluster;
    other.wipe_and_restart(0).await;
    other.wait_started().await;
    assert_eq!(other.store(0).status().cluster, cluster);
    wait_until(|| conflict(&kept).is_empty() && conflict(&other).is_empty()).await;
}

/// One node has been serving for a long time when a machine that once ran as a single node is switched on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newcomer_with_other_data_is_rejected_and_the_serving_node_continues() {
    let mut incumbent = InProcessCluster::new(1).await;
    let mut newcomer = InProcessCluster::new(1).await;
    newcomer.names[0] = "m0".to_owned();
    newcomer.stop_node(0).await;
    incumbent.addrs.push(newcomer.addrs[0].clone());
    newcomer.addrs.push(incumbent.addrs[0].clone());
    incumbent.stop_node(0).await;
    incumbent.reopen_node(0).await;
    let has_served_clients = || incumbent.data_dir(0).join("identity.served").exists();
    wait_until(has_served_clients).await;
    newcomer.reopen_node(0).await;

    // The second round checks the same after the incumbent has restarted, with the newcomer already up.
    for _ in 0..2 {
        let warned = || incumbent.store(0).status().newcomer.is_some_and(|warning| warning.contains("keeps serving"));
        wait_until(|| warned() && conflict(&newcomer).contains("split brain")).await;
        assert_eq!(conflict(&incumbent), "");
        incumbent.stop_node(0).await;
        incumbent.reopen_node(0).await;
    }
}

/// One address accepts connections but sends nothing, like a frozen node, which delays the first poll.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newcomer_does_not_start_before_it_knows_of_the_other_cluster() {
    let incumbent = InProcessCluster::new(1).await;
    let mut newcomer = InProcessCluster::new(1).await;
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    newcomer.names[0] = "m0".to_owned();
    newcomer.stop_node(0).await;
    newcomer.addrs.extend([frozen.local_addr().unwrap().to_string(), incumbent.addrs[0].clone()]);
    newcomer.reopen_node(0).await;
    newcomer.wait_started().await;
    assert!(conflict(&newcomer).contains("split brain"), "the conflict is known as soon as the node has started");
}
