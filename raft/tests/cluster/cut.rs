//! Network partitions of one node. Its links lose nothing: bytes are held back, and arrive when the partition heals.

use std::time::{Duration, Instant};

use moim_raft::{
    Error, Store, Ticket,
    command::{Command, Holder, Reply, User},
};
use tokio::{sync::oneshot, time::timeout};

use crate::cluster::{Cluster, PATIENCE, lobby, ns, say, sid, until};
use crate::linked::behind_links;
use crate::proxy::Mode;

/// Session lifetime, as the harness sets it, and a lower bound for the harness's node timeout.
const TTL: Duration = Duration::from_secs(3);
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Tolerance for a time that is measured on another node, or at the next tick.
const SLACK: Duration = Duration::from_millis(200);

fn is_attached(store: &Store, name: &str) -> Option<bool> {
    store.read(|state| state.session(&sid(name)).map(|session| state.is_attached(&session)))
}

async fn a_node_that_was_cut_off(leads: bool) {
    let (c, links) = behind_links(3).await;
    let leader = c.leader().await;
    let (away, here) = if leads { (leader, (leader + 1) % 3) } else { ((leader + 1) % 3, leader) };
    let moves = c.node(away).open_in_lobby("moves").await;
    c.node(away).open("stays", "stays").await;
    c.node(here).open("other", "other").await;
    let before = c.store(away).incarnation();
    let cut_at = Instant::now();
    links.set_all_of(away, Mode::Hold);

    let (tell, told) = oneshot::channel();
    let ticket = Ticket::new(move |outcome| _ = tell.send(outcome.map(|applied| applied.position)));
    c.store(away).propose(say(&moves, "late"), ticket);
    until(|| is_attached(&c.store(here), "stays") == Some(false)).await;
    let down_at = Instant::now();
    assert!(cut_at.elapsed() >= NODE_TIMEOUT - SLACK, "declared down after {:?}", cut_at.elapsed());
    assert_eq!(is_attached(&c.store(here), "other"), Some(true));

    let mut pid = [0; 32];
    pid[..5].copy_from_slice(b"moves");
    let user = User::new("moves").unwrap();
    let resumed = c.node(here).call(Command::Resume { read: moves.clone(), ns: ns(), user, pid }).await;
    assert!(matches!(resumed.reply, Reply::Seated { generation: 2, .. }), "{resumed:?}");
    let moved = Holder { generation: 2, ..moves };
    c.node(here).call(say(&moved, "from here")).await;
    assert!(c.store(away).linearizable().await.is_err());

    until(|| is_attached(&c.store(here), "stays").is_none()).await;
    assert!(down_at.elapsed() >= TTL - SLACK, "expired after {:?}", down_at.elapsed());
    assert_eq!(is_attached(&c.store(here), "moves"), Some(true));

    links.heal();
    let heard = timeout(PATIENCE, told).await.expect("the ticket completes").unwrap();
    assert!(matches!(heard, Err(Error::Unavailable(_))), "{heard:?}");
    until(|| c.store(away).incarnation() > before).await;
    c.all_started().await;
    c.node(away).open_in_lobby("again").await;
    c.node(here).call(say(&moved, "end")).await;
    c.agree().await;
    assert_eq!(c.node(away).texts(), ["from here", "end"], "its queued command has no effect");
    assert_eq!(is_attached(&c.store(away), "moves"), Some(true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_cut_off_starts_again_and_what_it_had_queued_does_nothing() {
    a_node_that_was_cut_off(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_cut_off_starts_again_and_what_it_had_queued_does_nothing() {
    a_node_that_was_cut_off(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_leader_lengthens_the_life_of_a_lost_session() {
    let mut c = Cluster::new(3).await;
    let leader = c.leader().await;
    let other = c.store((leader + 1) % 3);
    let by = c.node((leader + 1) % 3).open("lost", "lost").await;
    c.node((leader + 1) % 3).call(Command::Lost(vec![by])).await;
    // Part of the session's lifetime passes under the first leader.
    tokio::time::sleep(SLACK * 3).await;
    let stopped = Instant::now();
    c.stop(leader).await;
    until(|| is_attached(&other, "lost").is_none()).await;
    assert!(stopped.elapsed() >= TTL - SLACK, "expired {:?} after the first leader stopped", stopped.elapsed());
    c.agree().await;
    assert!(other.read(|state| state.sids_in_room(&ns(), &lobby())).is_empty());
}
