//! Tests membership changes that stop halfway. A replacement has three steps: the `Removed` command, a joint
//! configuration and the final one. The tests take steps by hand, and hold the membership lock to keep the leader
//! from taking the next. They are unit tests because only code inside the crate can do that.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::mpsc,
    time::Duration,
};

use openraft::{EntryPayload, Membership};
use tokio::sync::oneshot;

use crate::{
    codec,
    command::{Batch, Command, NodeInfo},
    error::Error,
    raft::{EncodedBatch, NodeId, Peer},
    store::Store,
    test_cluster::{InProcessCluster, wait_until},
};

const NODES: usize = 4;
const VOTERS: usize = 3;
/// Long enough for the leader's membership task to act, if it could.
const MEMBERSHIP_TASK_WAIT: Duration = Duration::from_millis(600);

/// The index of each node. The learner is to replace the voter `old`, and `other` is the third voter.
struct Roles {
    leader: usize,
    learner: usize,
    old: usize,
    other: usize,
}

async fn cluster_with_learner() -> (InProcessCluster, Roles) {
    let cluster = InProcessCluster::with_long_lease(NODES, VOTERS).await;
    let leader = cluster.leader_index().await;
    let votes = |i: usize| cluster.store(leader).status().voters.contains(&cluster.store(i).node());
    let learner = (0..NODES).find(|i| !votes(*i)).unwrap();
    let old = (0..NODES).find(|i| votes(*i) && *i != leader).unwrap();
    let other = (0..NODES).find(|i| ![leader, learner, old].contains(i)).unwrap();
    wait_until(|| cluster.store(leader).read(|state| state.expected_voters()) == Some(VOTERS as u64)).await;
    (cluster, Roles { leader, learner, old, other })
}

async fn assert_cluster_commits(cluster: &InProcessCluster, through_node: usize) {
    let no_op = Command::EndDrain { node: 0 };
    cluster.node(through_node).execute_with_retry(no_op).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_whose_leader_stopped_between_the_two_steps_is_finished_by_the_next() {
    assert_next_leader_leaves_joint_config().await;
}

/// The outgoing voter may be elected, and keep leading for a while after the change. A node that waited for the next
/// leader without yielding would block a single-threaded runtime.
#[test]
fn waiting_for_a_removed_leader_does_not_block_the_runtime() {
    let (done, finished) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for _ in 0..3 {
            runtime.block_on(assert_next_leader_leaves_joint_config());
        }
        done.send(()).unwrap();
    });
    finished.recv_timeout(Duration::from_secs(90)).expect("the runtime is not blocked");
}

fn joint_and_final_configs(store: &Store, new: NodeId, old: NodeId) -> [Membership<NodeId, Peer>; 2] {
    let membership = store.membership_manager().consensus.metrics().membership_config.membership().clone();
    let before: BTreeSet<NodeId> = membership.voter_ids().collect();
    let mut after = before.clone();
    after.remove(&old);
    after.insert(new);
    let mut nodes: BTreeMap<_, _> = membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
    let joint = Membership::new(vec![before, after.clone()], nodes.clone()).unwrap();
    nodes.remove(&old);
    [joint, Membership::new(vec![after], nodes).unwrap()]
}

/// Appends a configuration on the leader, after a read that renews its lease.
async fn append_membership_config(store: &Store, membership: Membership<NodeId, Peer>) {
    store.linearizable().await.unwrap();
    store.membership_manager().consensus.raft.append_membership(membership, EntryPayload::Blank, []).await.unwrap();
}

fn voter_sets(store: &Store) -> Vec<BTreeSet<NodeId>> {
    let (sets, _) = store.membership_manager().consensus.voter_sets();
    sets
}

async fn assert_next_leader_leaves_joint_config() {
    let (mut cluster, Roles { leader, learner, old, other }) = cluster_with_learner().await;
    let new_id = cluster.store(learner).node();
    let old_id = cluster.store(old).node();
    let leader_id = cluster.store(leader).node();
    {
        let store = cluster.store(leader);
        let _held = store.membership_manager().state.lock.lock().await;
        let [joint, _] = joint_and_final_configs(&store, new_id, old_id);
        append_membership_config(&store, joint).await;
        assert_eq!(voter_sets(&store).len(), 2);
        wait_until(|| cluster.running_nodes().all(|node| voter_sets(&node.store).len() == 2)).await;
        tokio::time::sleep(MEMBERSHIP_TASK_WAIT).await;
        assert_eq!(voter_sets(&store).len(), 2, "nobody finishes it while the lock is held");
        cluster.stop_node(leader).await;
    }

    let wanted = BTreeSet::from([new_id, leader_id, cluster.store(other).node()]);
    for node in cluster.running_nodes() {
        let store = &node.store;
        if store.node() != old_id {
            wait_until(|| voter_sets(store) == [wanted.clone()]).await;
        }
    }
    assert_cluster_commits(&cluster, learner).await;
    assert!(
        cluster.store(learner).status().peers.iter().any(|(id, _)| *id == old_id),
        "the outgoing voter stays a member"
    );
    for i in (0..NODES).filter(|i| *i != leader) {
        cluster.stop_node(i).await;
    }
}

/// A node may win an election while its own demotion is in the log, and then commits it. Here, the leader finishes a
/// joint configuration that demotes it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_lost_its_vote_transfers_leadership() {
    let (cluster, Roles { leader, learner, .. }) = cluster_with_learner().await;
    let store = cluster.store(leader);
    let [joint, _] = joint_and_final_configs(&store, cluster.store(learner).node(), store.node());
    append_membership_config(&store, joint).await;
    wait_until(|| {
        let status = store.status();
        !status.voters.contains(&status.node) && status.leader.is_some_and(|leader| leader != status.node)
    })
    .await;
    assert_cluster_commits(&cluster, leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_whose_leader_stopped_after_its_first_step_is_finished_by_the_next() {
    let (mut cluster, Roles { leader, learner, old, .. }) = cluster_with_learner().await;
    let old_id = cluster.store(old).node();
    let new_id = cluster.store(learner).node();
    {
        let store = cluster.store(leader);
        let _held = store.membership_manager().state.lock.lock().await;
        cluster.node(leader).execute_with_retry(Command::Removed { node: old_id }).await;
        wait_until(|| cluster.running_nodes().all(|node| node.store.read(|state| state.is_removed(old_id)))).await;
        tokio::time::sleep(MEMBERSHIP_TASK_WAIT).await;
        assert!(store.status().voters.contains(&old_id), "the configuration has not changed yet");
        cluster.stop_node(leader).await;
    }
    // The change needs the removed voter's vote, because only one other voter of three is left.
    wait_until(|| cluster.store(learner).status().voters.contains(&new_id)).await;
    wait_until(|| !cluster.store(learner).status().voters.contains(&old_id)).await;
    wait_until(|| cluster.store(old).is_removed()).await;
    assert_cluster_commits(&cluster, learner).await;
}

/// A leader uses a new configuration before it is committed, but the next leader may still need the removed vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_voter_is_not_expelled_before_its_removal_is_committed() {
    let (cluster, Roles { leader, learner, old, other }) = cluster_with_learner().await;
    let old_id = cluster.store(old).node();
    let new_id = cluster.store(learner).node();
    let store = cluster.store(leader);
    let held = store.membership_manager().state.lock.lock().await;
    cluster.node(leader).execute_with_retry(Command::Removed { node: old_id }).await;
    let [joint, final_config] = joint_and_final_configs(&store, new_id, old_id);
    append_membership_config(&store, joint).await;
    wait_until(|| cluster.running_nodes().all(|node| voter_sets(&node.store).len() == 2)).await;
    wait_until(|| cluster.store(old).read(|state| state.is_removed(old_id))).await;

    // Halt both other voters of the final configuration, so that it cannot be committed. The read in between renews
    // the leader's lease while a quorum is left, because the append needs a lease.
    let other_halted = halt_raft(&cluster.store(other)).await;
    store.linearizable().await.unwrap();
    let learner_halted = halt_raft(&cluster.store(learner)).await;
    let raft = store.membership_manager().consensus.raft.clone();
    let final_append = tokio::spawn(async move { raft.append_membership(final_config, EntryPayload::Blank, []).await });
    wait_until(|| voter_sets(&store).len() == 1).await;
    // The removed node probes the others five times during this second.
    let expelled = tokio::time::timeout(Duration::from_secs(1), cluster.store(old).wait_for_fatal_error()).await;
    assert!(expelled.is_err(), "no other node has the entry yet: {expelled:?}");

    // With the learner back, the removal is committed and the node is expelled.
    drop((held, learner_halted));
    final_append.await.unwrap().unwrap();
    drop(other_halted);
    assert!(matches!(cluster.store(old).wait_for_fatal_error().await, Error::Refused(_)));
}

/// Blocks a node's Raft task, so that it responds to nobody, until the returned sender is dropped.
async fn halt_raft(store: &Store) -> mpsc::Sender<()> {
    let (halted, is_halted) = oneshot::channel();
    let (release, released) = mpsc::channel();
    let halt = move |_: &_| {
        let _ = halted.send(());
        // Other tasks of this thread keep running.
        tokio::task::block_in_place(|| _ = released.recv());
    };
    store.membership_manager().consensus.raft.external_request(halt).await.unwrap();
    is_halted.await.unwrap();
    release
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_does_not_read_the_records_of_forgotten_nodes() {
    const FORGOTTEN: NodeId = 1000;
    let (cluster, Roles { leader, .. }) = cluster_with_learner().await;
    let store = cluster.store(leader);
    let start_and_end =
        |node| {
            let commands = vec![Command::Started(NodeInfo::default()), Command::Down { node, incarnation: 1 }];
            let batch = Batch { node, incarnation: 1, sequence: 1, stamp: 0, commands };
            store.membership_manager().consensus.raft.client_write(EncodedBatch(
                codec::encode_with_envelope(codec::EnvelopeKind::Batch, &batch).unwrap().into(),
            ))
        };
    futures_util::future::try_join_all((1..=FORGOTTEN).map(start_and_end)).await.unwrap();
    assert_eq!(store.forgotten_nodes(usize::MAX).len(), FORGOTTEN as usize);

    let bytes_read = || store.read(|state| state.kv().cost().read);
    let before_scan = bytes_read();
    store.read(|state| state.nodes());
    let scan_bytes = bytes_read() - before_scan;

    let before = bytes_read();
    assert_cluster_commits(&cluster, leader).await;
    assert_eq!(store.read(|state| state.live_nodes()).len(), NODES);
    assert_eq!(store.member_nodes().len(), NODES);
    assert_eq!(store.forgotten_nodes(10).len(), 10);
    assert_eq!(store.members().await.unwrap().len(), NODES);
    let read = bytes_read() - before;
    assert!(read < scan_bytes / 2, "{read} bytes were read, and a scan of the nodes reads {scan_bytes}");
}
