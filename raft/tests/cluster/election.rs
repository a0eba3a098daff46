//! Tests elections: a connected majority must get a working leader, and must not lose one needlessly.

use std::time::Duration;

use tokio::time::sleep;

use crate::fault_link_setup::cluster_with_fault_links;
use crate::fault_proxy::LinkMode;
use crate::harness::{InProcessCluster, publish_command, wait_until};

/// Longer than the leader's lease in these clusters.
const LEASE_EXPIRY_WAIT: Duration = Duration::from_secs(2);

/// Heartbeat responses still count if they take longer than the heartbeat interval.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_high_latency_keep_their_leader_while_idle() {
    let (c, links) = cluster_with_fault_links(3).await;
    let by = c.node(0).open_lobby_session("one").await;
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        links.set_delay(a, b, Duration::from_millis(80));
    }
    let term = c.store(0).status().term;
    for text in ["one", "two"] {
        sleep(LEASE_EXPIRY_WAIT).await;
        c.node(0).execute_with_retry(publish_command(&by, text)).await;
    }
    assert_eq!(c.store(0).status().term, term, "nobody stood for election");
    c.assert_converged().await;
}

/// One node of five is down. The leader reaches only one of the other three, but they reach each other and can elect a
/// new leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_does_not_keep_a_majority_from_electing() {
    let (mut c, links) = cluster_with_fault_links(5).await;
    let leader = c.leader_index().await;
    let [reachable, cut_off_a, cut_off_b, gone] = [1, 2, 3, 4].map(|nth| (leader + nth) % 5);
    let by = c.node(cut_off_a).open_lobby_session("one").await;
    c.stop_node(gone).await;
    assert_eq!(c.leader_index().await, leader);
    links.set_both(leader, cut_off_a, LinkMode::Hold);
    links.set_both(leader, cut_off_b, LinkMode::Hold);
    c.node(cut_off_a).execute_with_retry(publish_command(&by, "without the old leader")).await;
    c.node(reachable).open_session("two", "two").await;
    links.heal();
    c.assert_converged().await;
}

/// With an endless lease, the followers' election timers never fire, so only the closed connections can cause this.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_port_is_closed_is_replaced_before_its_lease_ends() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.restart_with_endless_lease().await;
    let follower = (leader + 1) % 3;
    let by = c.node(follower).open_lobby_session("one").await;
    // No entry is in flight, so the voters agree on who stands for election first.
    c.assert_converged().await;
    let term = c.store(follower).status().term;
    c.stop_node(leader).await;
    c.node(follower).execute_with_retry(publish_command(&by, "under a new leader")).await;
    assert_eq!(c.store(follower).status().term, term + 1);
    c.assert_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_alone_has_lost_the_leader_does_not_depose_it() {
    let (mut c, links) = cluster_with_fault_links(3).await;
    let leader = c.restart_with_endless_lease().await;
    let [behind_firewall, other] = [1, 2].map(|nth| (leader + nth) % 3);
    let by = c.node(other).open_lobby_session("one").await;
    let id = c.store(leader).node();
    let term = c.store(leader).status().term;
    links.set_both(leader, behind_firewall, LinkMode::Reset);
    wait_until(|| c.store(behind_firewall).peer_liveness(id).is_gone()).await;
    c.node(other).write_filler_entries(&by, 30).await;
    links.heal();
    c.assert_converged().await;
    assert!(c.running_nodes().all(|node| node.store.status().term == term), "nobody stood for election");
}

/// After a transfer to the stopped node no write would succeed, because the followers' lease prevents an election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_not_transferred_to_a_node_that_has_just_stopped() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.restart_with_endless_lease().await;
    let [stopped, other] = [1, 2].map(|nth| (leader + nth) % 3);
    let id = c.store(stopped).node();
    let term = c.store(leader).status().term;
    c.stop_node(stopped).await;
    wait_until(|| c.store(leader).peer_liveness(id).is_gone()).await;
    c.store(leader).transfer_leadership_to(id).await;
    c.node(other).open_lobby_session("one").await;
    assert_eq!(c.store(other).status().term, term);
}
