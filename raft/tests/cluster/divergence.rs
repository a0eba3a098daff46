//! Tests that a node whose state has diverged, for whatever reason, is detected, reported and kept from leading.

use std::{cell::Cell, collections::BTreeSet, fs, path::Path, pin::pin, time::Duration};

use bytes::Bytes;
use moim_raft::{
    MembershipChange, NodeId, Store, codec,
    codec::EnvelopeKind,
    command::{Batch, Command},
    disk::log::{Log, WalOptions},
    internal,
    raft::{EncodedBatch, LogEntry},
};
use openraft::{
    EntryPayload,
    storage::{IOFlushed, RaftLogReader, RaftLogStorage},
};
use tokio::time::{sleep, timeout};

use crate::fault_link_setup::cluster_with_fault_links;
use crate::fault_proxy::LinkMode;
use crate::harness::{InProcessCluster, TEST_WAIT_TIMEOUT, lobby_room, publish_command, wait_until};

const ORIGINAL_TEXT: &str = "true";
const FORGED_TEXT: &str = "lies";

/// Starts three voters and a learner, and publishes [`ORIGINAL_TEXT`]. Returns the leader's index and the voters.
async fn cluster_with_learner() -> (InProcessCluster, usize, BTreeSet<NodeId>) {
    let c = InProcessCluster::with_long_lease(4, 3).await;
    let by = c.node(0).open_lobby_session("client").await;
    c.node(0).execute_with_retry(publish_command(&by, ORIGINAL_TEXT)).await;
    c.assert_converged().await;
    let leader = c.leader_index().await;
    let voters = c.store(leader).status().voters;
    (c, leader, voters)
}

/// The voters' ids in the order in which leadership passes among equal logs: ascending from `first`, wrapping around.
fn succession_from(first: NodeId, voters: &BTreeSet<NodeId>) -> Vec<NodeId> {
    voters.range(first..).chain(voters.range(..first)).copied().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_node_is_reported_by_all_and_does_not_lead() {
    let (mut c, leader, voters) = cluster_with_learner().await;
    let learner = (0..4).find(|i| !voters.contains(&c.store(*i).node())).unwrap();
    let diverged = (0..4).find(|i| ![leader, learner].contains(i)).unwrap();
    let diverged_id = c.store(diverged).node();
    make_diverged(&mut c, diverged).await;

    // Leadership would pass from `predecessor` to `diverged` to `successor`. Start with `predecessor` as the leader.
    let succession = succession_from(diverged_id, &voters);
    let [_, successor_id, predecessor_id] = succession[..] else { panic!("there are three voters") };
    let [successor, predecessor] =
        [successor_id, predecessor_id].map(|id| (0..4).find(|i| c.store(*i).node() == id).unwrap());
    if c.leader_index().await == successor {
        c.store(successor).transfer_leadership_to(predecessor_id).await;
    }

    let why = c.store(predecessor).check_may_lead(diverged_id).unwrap_err().to_string();
    assert!(why.contains("its state differs from that of the majority"), "{why}");
    c.store(predecessor).transfer_leadership_to(diverged_id).await;
    assert_eq!(c.leader_index().await, predecessor, "an explicit transfer to the diverged node is ignored");
    c.store(predecessor).transfer_leadership().await;
    assert_eq!(c.leader_index().await, successor, "an automatic transfer skips the diverged node");

    c.store(successor).transfer_leadership_to(predecessor_id).await;
    assert_eq!(c.leader_index().await, predecessor);
    let replace = MembershipChange::Replace { old: predecessor_id, new: c.store(learner).node() };
    let leaders = leaders_seen_during_change(&c, &c.store(successor), &replace).await;
    assert_eq!(
        leaders,
        BTreeSet::from([predecessor_id, successor_id]),
        "replacing the leader skips the diverged node {diverged_id}"
    );

    // Nodes that do not respond are left out of the comparison.
    c.stop_node(predecessor).await;
    c.stop_node(diverged).await;
    wait_until(|| c.running_nodes().all(|node| node.store.status().diverged.is_none())).await;
}

/// A spare is a learner that is willing to take the vote of a voter that shuts down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_spare_takes_no_vote() {
    let (mut c, leader, voters) = cluster_with_learner().await;
    let diverged = (0..4).find(|i| !voters.contains(&c.store(*i).node())).unwrap();
    c.takes_votes = true;
    make_diverged(&mut c, diverged).await;

    // The diverged spare is the only one when the voter declares that it leaves, yet the vote goes to a later spare.
    let leaving = c.store((0..4).find(|i| ![leader, diverged].contains(i)).unwrap());
    internal::declare_leaving(&leaving).await;
    let healthy = c.add_node("healthy").await;
    let staying = voters.into_iter().filter(|id| *id != leaving.node());
    c.wait_for_voters(staying.chain([c.store(healthy).node()])).await;
}

/// The leader stops accepting writes for a transfer, but its successor is cut off, and the diverged node never
/// campaigns. Writes can therefore resume only if the old leader wins a new election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_elected_again_if_its_only_fit_successor_is_lost_during_a_transfer() {
    let (mut c, links) = cluster_with_fault_links(3).await;
    let diverged = (c.leader_index().await + 1) % 3;
    let by = c.node(diverged).open_lobby_session("client").await;
    c.node(diverged).execute_with_retry(publish_command(&by, ORIGINAL_TEXT)).await;
    make_diverged(&mut c, diverged).await;
    let leader = c.leader_index().await;
    let successor = (0..3).find(|i| ![leader, diverged].contains(i)).unwrap();
    let term = c.store(leader).status().term;
    links.set_both(successor, leader, LinkMode::Hold);
    links.set_both(successor, diverged, LinkMode::Hold);
    c.store(leader).transfer_leadership_to(c.store(successor).node()).await;
    c.node(leader).open_lobby_session("later").await;
    assert!(c.store(leader).status().term > term, "the write succeeded only after a new election");
}

/// Restarts the node with [`FORGED_TEXT`] in its log, and waits until all nodes report the divergence.
async fn make_diverged(c: &mut InProcessCluster, diverged: usize) {
    let diverged_id = c.store(diverged).node();
    c.stop_node(diverged).await;
    // Without its checkpoint, the node reapplies the log, where one word differs and all checksums are valid.
    fs::remove_dir_all(c.data_dir(diverged).join("state")).unwrap();
    tamper_with_logged_message(&c.data_dir(diverged).join("log"), ORIGINAL_TEXT, FORGED_TEXT).await;
    c.reopen_node(diverged).await;
    c.wait_started().await;
    assert_eq!(c.node(diverged).lobby_texts(), [FORGED_TEXT]);

    wait_until(|| {
        c.running_nodes().all(|node| {
            node.store.status().diverged.is_some_and(|report| report.wrong == BTreeSet::from([diverged_id]))
        })
    })
    .await;
}

async fn leaders_seen_during_change(c: &InProcessCluster, by: &Store, change: &MembershipChange) -> BTreeSet<NodeId> {
    let mut leaders = BTreeSet::new();
    let last_error = Cell::new(None);
    let retries = async {
        while let Err(why) = by.change_members(change).await {
            last_error.set(Some(why));
            sleep(Duration::from_millis(50)).await;
        }
    };
    let mut retries = pin!(timeout(TEST_WAIT_TIMEOUT, retries));
    let sampling_interval = Duration::from_millis(5);
    loop {
        leaders.extend(c.running_nodes().filter_map(|node| node.store.status().leader));
        if let Ok(outcome) = timeout(sampling_interval, &mut retries).await {
            assert!(outcome.is_ok(), "the change never succeeded: {:?}", last_error.take());
            return leaders;
        }
    }
}

async fn tamper_with_logged_message(dir: &Path, original: &str, forged: &str) {
    let mut log = Log::open(dir, WalOptions::default()).unwrap();
    let entries = log.try_get_log_entries(..).await.unwrap();
    let at = entries
        .iter()
        .position(|entry| texts_in_log_entry(entry).contains(&original.to_owned()))
        .expect("it is in the log");
    // The log cannot be edited in place, so cut it off at that entry, and append the entries again.
    let mut rest = entries[at..].to_vec();
    let mut batch = decode_batch(&rest[0]).unwrap();
    for command in &mut batch.commands {
        if let Command::Publish { room, text, .. } = command {
            assert_eq!(*room, lobby_room());
            *text = forged.to_owned();
        }
    }
    rest[0].payload = EntryPayload::Normal(EncodedBatch(Bytes::from(
        codec::encode_with_envelope(EnvelopeKind::Batch, &batch).unwrap(),
    )));
    log.truncate_after(Some(entries[at - 1].log_id)).await.unwrap();
    log.append(rest, IOFlushed::noop()).await.unwrap();
    log.close().await.unwrap();
}

fn decode_batch(entry: &LogEntry) -> Option<Batch> {
    match &entry.payload {
        EntryPayload::Normal(EncodedBatch(bytes)) => Some(codec::decode(EnvelopeKind::Batch, bytes).unwrap()),
        _ => None,
    }
}

fn texts_in_log_entry(entry: &LogEntry) -> Vec<String> {
    let commands = decode_batch(entry).map(|batch| batch.commands).unwrap_or_default();
    let text = |command| match command {
        Command::Publish { text, .. } => Some(text),
        _ => None,
    };
    commands.into_iter().filter_map(text).collect()
}
