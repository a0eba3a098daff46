//! Tests pipelining between distant nodes: batches and appends overlap, yet commands take effect once and in order.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use moim_raft::{Ticket, level};

use crate::fault_link_setup::cluster_with_fault_links;
use crate::fault_proxy::{LinkMode, Links};
use crate::harness::{InProcessCluster, publish_command, wait_until};

/// Large enough that the size of a node's log shows how many messages it has received.
const MESSAGE_BYTES: usize = 3000;

/// Starts three nodes that have measured a 40 ms round trip. Also returns the leader's index.
async fn distant_cluster() -> (InProcessCluster, Links, usize) {
    let (mut c, links) = cluster_with_fault_links(3).await;
    (0..3).for_each(|i| links.set_delay(i, (i + 1) % 3, Duration::from_millis(20)));
    let leader = c.restart_with_endless_lease().await;
    wait_until(|| c.running_nodes().all(|node| node.store.cluster_supports(level::PIPELINING))).await;
    (c, links, leader)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_and_appends_do_not_wait_for_the_responses_to_earlier_ones() {
    let (c, links, first_leader) = distant_cluster().await;
    // Move leadership to a node with an endless election timeout, which never considers a response overdue.
    c.replace_leader(first_leader).await;
    let leader = c.leader_index().await;
    let [proposer, receiver] = [1, 2].map(|nth| (leader + nth) % 3);
    let by = c.node(proposer).open_lobby_session("a").await;
    c.assert_converged().await;
    // Nothing can commit, because `proposer` gets no entries and the acks of `receiver` are held back. Even so, each
    // message must reach the log of `receiver`.
    links.set(leader, proposer, LinkMode::Hold);
    links.set(receiver, leader, LinkMode::Hold);
    let texts = ["1", "2", "3"].map(|digit| digit.repeat(MESSAGE_BYTES));
    for text in &texts {
        let before = c.store(receiver).status().log_bytes;
        c.store(proposer).propose(publish_command(&by, text), Ticket::fire_and_forget());
        wait_until(|| c.store(receiver).status().log_bytes >= before + MESSAGE_BYTES as u64).await;
    }
    assert!(c.node(leader).lobby_texts().is_empty(), "nothing is committed yet");
    links.heal();
    wait_until(|| c.running_nodes().all(|node| node.lobby_texts() == texts)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_gets_no_responses_stops_renewing_its_lease_with_appends() {
    let (c, links, leader) = distant_cluster().await;
    let by = c.node(leader).open_lobby_session("a").await;
    let follower = (leader + 1) % 3;
    c.assert_converged().await;
    let before = c.store(follower).status().log_bytes;
    links.set(follower, leader, LinkMode::Hold);
    // The leader stops sending to that follower once a response is four round trips overdue. Each commit through the
    // third node takes at least one round trip, so that happens after a few of these entries.
    for _ in 0..20 {
        c.node(leader).execute_with_retry(publish_command(&by, "x".repeat(MESSAGE_BYTES))).await;
    }
    let received = (c.store(follower).status().log_bytes - before) / MESSAGE_BYTES as u64;
    assert!(received < 10, "the follower has received {received} of 20 entries");
    links.heal();
    c.assert_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_batches_take_effect_once_and_in_order_through_resets_and_a_new_leader() {
    const COMMANDS: usize = 90;
    const PER_ROUND: usize = 20;
    const DROPPED_PER_ROUND: usize = 3;
    let (c, links, leader) = distant_cluster().await;
    let proposer = (leader + 1) % 3;
    let by = c.node(proposer).open_lobby_session("a").await;
    let store = c.store(proposer);
    let outcomes = Arc::new(Mutex::new(Vec::new()));
    let propose_in_separate_batches = async |numbers: std::ops::Range<usize>| {
        for n in numbers {
            let outcomes = outcomes.clone();
            let ticket = Ticket::new(move |outcome| outcomes.lock().unwrap().push(outcome.is_ok().then_some(n)));
            store.propose(publish_command(&by, n.to_string()), ticket);
            wait_until(|| store.gauges().queued_commands == 0).await;
        }
    };
    // Two rounds: the first drops batches, the second the responses to committed ones. Healing resets the connections.
    for (round, (from, to)) in [(proposer, leader), (leader, proposer)].into_iter().enumerate() {
        let start = round * PER_ROUND;
        let end = start + PER_ROUND;
        let first_dropped = end - DROPPED_PER_ROUND;
        propose_in_separate_batches(start..first_dropped).await;
        links.set(from, to, LinkMode::Drop);
        propose_in_separate_batches(first_dropped..end).await;
        links.heal();
        wait_until(|| outcomes.lock().unwrap().len() == end).await;
    }

    tokio::join!(propose_in_separate_batches(2 * PER_ROUND..COMMANDS), c.replace_leader(leader));
    wait_until(|| outcomes.lock().unwrap().len() == COMMANDS).await;
    c.assert_converged().await;
    assert_eq!(*outcomes.lock().unwrap(), Vec::from_iter((0..COMMANDS).map(Some)));
    assert_eq!(c.node(leader).lobby_texts(), Vec::from_iter((0..COMMANDS).map(|n| n.to_string())));
}
