//! Tests a node that is partitioned from the others. Its links lose nothing: they hold bytes back until the partition
//! heals.

use std::time::{Duration, Instant};

use moim_raft::{
    Error, Store, Ticket,
    command::{Command, Reply, SessionEpoch},
};
use tokio::{sync::oneshot, time::timeout};

use crate::fault_link_setup::cluster_with_fault_links;
use crate::fault_proxy::LinkMode;
use crate::harness::{InProcessCluster, TEST_WAIT_TIMEOUT, lobby_room, publish_command, test_ns, test_sid, wait_until};
use crate::session_status::SessionStatus;

/// The `session_ttl` that the harness configures.
const SESSION_TTL: Duration = Duration::from_secs(3);
/// Well below the `node_timeout` that the harness configures.
const NODE_TIMEOUT_LOWER_BOUND: Duration = Duration::from_secs(1);
/// Tolerance for times that are measured on another node or at the next tick.
const TIME_TOLERANCE: Duration = Duration::from_millis(200);

fn session_status(store: &Store, name: &str) -> SessionStatus {
    store.read(|state| SessionStatus::of(state, &test_sid(name)))
}

enum Role {
    Leader,
    Follower,
}

/// Isolates a node with two sessions: "resuming" moves to a connected node, and "abandoned" expires.
async fn run_partition_scenario(isolated_role: Role) {
    let (c, links) = cluster_with_fault_links(3).await;
    let leader = c.leader_index().await;
    let follower = (leader + 1) % 3;
    let (isolated, connected) = match isolated_role {
        Role::Leader => (leader, follower),
        Role::Follower => (follower, leader),
    };
    let old_epoch = c.node(isolated).open_lobby_session("resuming").await;
    c.node(isolated).open_session("abandoned", "abandoned").await;
    c.node(connected).open_session("bystander", "bystander").await;
    let old_incarnation = c.store(isolated).incarnation();
    let cut_at = Instant::now();
    links.set_all_of(isolated, LinkMode::Hold);

    let (outcome_sender, queued_outcome) = oneshot::channel();
    let ticket = Ticket::new(move |outcome| _ = outcome_sender.send(outcome.map(|applied| applied.position)));
    c.store(isolated).propose(publish_command(&old_epoch, "queued"), ticket);

    // The others declare the isolated node down, so its sessions are lost.
    wait_until(|| session_status(&c.store(connected), "abandoned") == SessionStatus::Lost).await;
    let down_at = Instant::now();
    assert!(
        cut_at.elapsed() >= NODE_TIMEOUT_LOWER_BOUND - TIME_TOLERANCE,
        "declared down after {:?}",
        cut_at.elapsed()
    );
    assert_eq!(session_status(&c.store(connected), "bystander"), SessionStatus::Attached);

    let resume = c.node(connected).resume_session_command(&old_epoch, "resuming");
    let resumed = c.node(connected).execute_with_retry(resume).await;
    assert!(matches!(resumed.reply, Reply::Seated { generation: 2, .. }), "{resumed:?}");
    let new_epoch = SessionEpoch { generation: 2, ..old_epoch };
    c.node(connected).execute_with_retry(publish_command(&new_epoch, "resumed")).await;
    assert!(c.store(isolated).linearizable().await.is_err(), "the isolated node must not confirm its stale state");

    wait_until(|| session_status(&c.store(connected), "abandoned") == SessionStatus::Absent).await;
    assert!(down_at.elapsed() >= SESSION_TTL - TIME_TOLERANCE, "expired after {:?}", down_at.elapsed());
    assert_eq!(session_status(&c.store(connected), "resuming"), SessionStatus::Attached);

    // Once it is back, the node fails the queued message and starts a new incarnation, which accepts new sessions.
    links.heal();
    let result = timeout(TEST_WAIT_TIMEOUT, queued_outcome).await.expect("the ticket completes").unwrap();
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    wait_until(|| c.store(isolated).incarnation() > old_incarnation).await;
    c.wait_started().await;
    c.node(isolated).open_lobby_session("new").await;
    c.node(connected).execute_with_retry(publish_command(&new_epoch, "healed")).await;
    c.assert_converged().await;
    assert_eq!(c.node(isolated).lobby_texts(), ["resumed", "healed"], "its queued command has no effect");
    assert_eq!(session_status(&c.store(isolated), "resuming"), SessionStatus::Attached);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_follower_gets_a_new_incarnation_and_its_queued_commands_have_no_effect() {
    run_partition_scenario(Role::Follower).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_leader_gets_a_new_incarnation_and_its_queued_commands_have_no_effect() {
    run_partition_scenario(Role::Leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_change_extends_the_lifetime_of_a_lost_session() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let follower = (leader + 1) % 3;
    let follower_store = c.store(follower);
    let session = c.node(follower).open_session("lost", "lost").await;
    c.node(follower).execute_with_retry(Command::Lost(vec![session])).await;
    // Part of the session's lifetime passes under the first leader.
    tokio::time::sleep(TIME_TOLERANCE * 3).await;
    let stopped = Instant::now();
    c.stop_node(leader).await;
    wait_until(|| session_status(&follower_store, "lost") == SessionStatus::Absent).await;
    assert!(
        stopped.elapsed() >= SESSION_TTL - TIME_TOLERANCE,
        "expired {:?} after the first leader stopped",
        stopped.elapsed()
    );
    c.assert_converged().await;
    assert!(follower_store.read(|state| state.sids_in_room(&test_ns(), &lobby_room())).is_empty());
}
