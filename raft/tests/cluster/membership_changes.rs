//! Tests membership changes: promoting, replacing, removing and moving nodes.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use moim_raft::{Error, MembershipChange, NodeId, Store, command::Command};
use tokio::time::timeout;

use crate::fault_link_setup::cluster_with_fault_links;
use crate::fault_proxy::LinkMode;
use crate::harness::{
    self, InProcessCluster, NODE_REPLACE_DELAY, TEST_WAIT_TIMEOUT, publish_command, test_sid, wait_until,
};

const LEARNER_PROMOTION_DELAY: Duration = Duration::from_secs(3);
const PROMOTION_LAG_ENTRIES_MAX: usize = 1000;

fn node_ids(c: &InProcessCluster, nodes: impl IntoIterator<Item = usize>) -> Vec<NodeId> {
    nodes.into_iter().map(|i| c.store(i).node()).collect()
}

async fn try_change_members(by: &Store, change: MembershipChange) -> Result<(), String> {
    match by.change_members(&change).await {
        Ok(()) => Ok(()),
        Err(Error::Refused(why)) => Err(why),
        Err(e) => panic!("{change:?}: {e}"),
    }
}

/// Retries a change until it succeeds, because a node that has just started may still be catching up.
async fn change_members_with_retry(by: &Store, wanted: MembershipChange) {
    let first_attempt = try_change_members(by, wanted.clone()).await;
    let done = async {
        while try_change_members(by, wanted.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(timeout(TEST_WAIT_TIMEOUT, done).await.is_ok(), "{wanted:?} never succeeded; at first: {first_attempt:?}");
}

async fn wait_until_node_removed(store: &Store) {
    let why = timeout(TEST_WAIT_TIMEOUT, store.wait_for_fatal_error()).await.expect("it cannot continue");
    assert!(matches!(&why, Error::Refused(text) if text.contains("removed") && text.contains("directory")), "{why}");
    assert!(store.is_removed());
}

fn learner_indexes(c: &InProcessCluster) -> Vec<usize> {
    let voters = c.running_nodes().next().unwrap().store.status().voters;
    (0..c.nodes.len()).filter(|i| c.nodes[*i].is_some() && !voters.contains(&c.store(*i).node())).collect()
}

fn voter_indexes(c: &InProcessCluster) -> Vec<usize> {
    let learners = learner_indexes(c);
    (0..c.nodes.len()).filter(|i| c.nodes[*i].is_some() && !learners.contains(i)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learners_are_promoted_automatically_only_up_to_the_expected_voters() {
    let mut c = InProcessCluster::with_voters(5, 3).await;
    assert_eq!(learner_indexes(&c).len(), 2, "the surplus nodes are learners");
    wait_until(|| learner_indexes(&c).iter().all(|i| c.store(*i).status().learner.contains("3 were expected"))).await;

    let leader = c.leader_index().await;
    let gone = voter_indexes(&c).into_iter().find(|i| *i != leader).unwrap();
    let learner = c.store(learner_indexes(&c)[0]);
    try_change_members(&learner, MembershipChange::Remove { node: c.store(gone).node() }).await.unwrap();
    wait_until_node_removed(&c.store(gone)).await;
    c.stop_node(gone).await;
    let promoted = async {
        while voter_indexes(&c).len() < 3 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, promoted).await.expect("a learner takes the free voter slot");
    let [last_learner] = learner_indexes(&c)[..] else { panic!("exactly one learner must be left") };

    // Only an operator adds voters beyond the expected number.
    let promotion = MembershipChange::Promote { node: c.store(last_learner).node() };
    try_change_members(&c.store(last_learner), promotion).await.unwrap();
    c.wait_for_voters(node_ids(&c, (0..5).filter(|i| *i != gone))).await;
    wait_until(|| c.store(last_learner).status().learner.is_empty()).await;
    c.assert_converged().await;
}

/// A learner that is far behind must not become a voter, because it would delay every commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_learner_is_promoted_only_after_it_has_kept_up_for_a_while() {
    let mut c = InProcessCluster::with_voters(4, 3).await;
    // The stopped learner must not be forgotten, however long the writes take.
    c.restart_with_endless_replace_delay().await;
    let leader = c.leader_index().await;
    let learner = learner_indexes(&c)[0];
    let by = c.node(leader).open_lobby_session("client").await;
    let id = c.store(learner).node();
    let store = c.store(leader);
    c.stop_node(learner).await;
    // Each message is a separate log entry.
    for n in 0..PROMOTION_LAG_ENTRIES_MAX + 100 {
        c.node(leader).execute_with_retry(publish_command(&by, n.to_string())).await;
    }
    let promote = || try_change_members(&store, MembershipChange::Promote { node: id });
    let refused_as_silent = async {
        while !promote().await.unwrap_err().contains(&format!("n{learner} has not been heard from")) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, refused_as_silent).await.expect("the leader notices that the learner is down");

    let restarted_at = Instant::now();
    let mut refusals = Vec::new();
    let promoted = async {
        while let Err(why) = promote().await {
            refusals.push(why);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    // Request the promotion during the start, because by the end of a slow start the learner may have caught up.
    let ((), promotion) = tokio::join!(c.reopen_node(learner), timeout(TEST_WAIT_TIMEOUT, promoted));
    promotion.expect("the learner is eventually promoted");
    // The reason depends on what takes longest: starting, catching up, or proving that it keeps up.
    let is_expected =
        |why: &String| ["not started", "catching up", "kept up"].iter().any(|reason| why.contains(reason));
    assert!(refusals.iter().any(is_expected), "{:?}", refusals.last());
    assert!(restarted_at.elapsed() >= LEARNER_PROMOTION_DELAY, "promoted after only {:?}", restarted_at.elapsed());
    c.wait_for_voters(node_ids(&c, 0..4)).await;
}

/// A node that lost its disk keeps its name. Until it has replaced its old id, it reports why it is a learner.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_node_joins_as_a_learner_with_a_new_id_and_replaces_its_old_id() {
    let mut c = InProcessCluster::new(3).await;
    let lost = (c.leader_index().await + 1) % 3;
    let survivor = (lost + 1) % 3;
    let by = c.node(survivor).open_lobby_session("client").await;
    c.node(survivor).execute_with_retry(publish_command(&by, "before")).await;
    for round in 0..2 {
        let old = c.store(lost).node();
        let wiped_at = Instant::now();
        c.wipe_and_restart(lost).await;
        let new = c.store(lost).node();
        assert_ne!(old, new);
        wait_until(|| {
            let status = c.store(lost).status();
            status.learner.contains("moim node replace") && status.voters.contains(&old)
        })
        .await;
        let why = c.store(lost).status().learner;
        assert!(why.contains(&format!("n{lost}")) && why.contains(&old.to_string()), "{why}");
        c.wait_for_voters([c.store(lost).node(), c.store(survivor).node(), c.store((lost + 2) % 3).node()]).await;
        // The leader counts from the old id's last response, which came shortly before the wipe.
        let earliest = NODE_REPLACE_DELAY - Duration::from_secs(1);
        assert!(wiped_at.elapsed() >= earliest, "replaced after {:?}", wiped_at.elapsed());
        for node in c.running_nodes() {
            wait_until(|| node.store.read(|state| state.is_removed(old))).await;
        }
        wait_until(|| c.store(lost).status().learner.is_empty()).await;
        c.node(survivor).execute_with_retry(publish_command(&by, format!("after {round}"))).await;
        c.assert_converged().await;
    }
    assert_eq!(c.node(lost).lobby_texts(), ["before", "after 0", "after 1"]);

    // The new voter counts: the cluster still commits with one of the other two stopped.
    let leader = c.leader_index().await;
    let gone = if leader == lost { survivor } else { leader };
    c.stop_node(gone).await;
    let other = (0..3).find(|i| *i != gone && *i != lost).unwrap();
    c.node(other).open_session("after", "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_replace_a_dead_node_at_once() {
    let mut c = InProcessCluster::new(3).await;
    // Only the operator's request may cause the replacement.
    c.restart_with_endless_replace_delay().await;
    let lost = (c.leader_index().await + 1) % 3;
    let survivor = (lost + 1) % 3;
    let old = c.store(lost).node();
    c.wipe_and_restart(lost).await;
    c.wait_started().await;
    let new = c.store(lost).node();
    change_members_with_retry(&c.store(survivor), MembershipChange::Replace { old, new }).await;
    c.wait_for_voters(node_ids(&c, 0..3)).await;
    assert!(c.store(survivor).status().peers.iter().all(|(id, _)| *id != old));
    assert_eq!(
        try_change_members(&c.store(survivor), MembershipChange::Replace { old, new }).await,
        Ok(()),
        "a second request succeeds at once"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_the_leader_transfers_leadership_first() {
    let c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    c.node(leader).open_session("client", "client").await;
    let attached = |i: usize| {
        c.store(i).read(|state| state.session(&test_sid("client")).map(|session| state.is_attached(&session)))
    };
    assert_eq!(attached(leader), Some(true));
    let term_before = c.store(leader).status().term;
    try_change_members(&c.store(others[0]), MembershipChange::Remove { node: c.store(leader).node() }).await.unwrap();
    wait_until_node_removed(&c.store(leader)).await;
    let remaining = node_ids(&c, others);
    for i in others {
        wait_until(|| c.store(i).status().voters.iter().all(|id| remaining.contains(id))).await;
        // The removed node's session is detached, as if that node were down.
        wait_until(|| attached(i) == Some(false)).await;
    }
    assert!(c.store(others[0]).status().term > term_before);

    let unknown_id = 1;
    let why = try_change_members(&c.store(others[0]), MembershipChange::Remove { node: unknown_id }).await.unwrap_err();
    assert!(why.contains("no such node"), "{why}");
    // The two remaining voters still commit.
    c.node(others[1]).open_session("another", "another").await;
}

/// The request waits for a leadership transfer, and then for the new leader to see the learner keep up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_request_is_enough_to_replace_the_leader() {
    let c = InProcessCluster::with_voters(4, 3).await;
    let leader = c.leader_index().await;
    let learner = learner_indexes(&c)[0];
    wait_until(|| c.store(learner).status().learner.contains("3 were expected")).await;
    let old = c.store(leader).node();
    let new = c.store(learner).node();
    assert_eq!(try_change_members(&c.store(learner), MembershipChange::Replace { old, new }).await, Ok(()));
    wait_until_node_removed(&c.store(leader)).await;
    wait_until(|| c.store(learner).status().voters.contains(&new)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_voters_shrink_to_one_although_the_quorum_needs_the_removed_one() {
    let c = InProcessCluster::new(2).await;
    let leader = c.leader_index().await;
    let other = 1 - leader;
    try_change_members(&c.store(other), MembershipChange::Remove { node: c.store(other).node() }).await.unwrap();
    wait_until_node_removed(&c.store(other)).await;
    let only = c.store(leader).node();
    wait_until(|| c.store(leader).status().voters.iter().eq([&only])).await;
    c.node(leader).open_session("client", "client").await;
    let why = try_change_members(&c.store(leader), MembershipChange::Remove { node: only }).await.unwrap_err();
    assert!(why.contains("only voter"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_lose_the_quorum_is_refused_but_the_dead_node_can_be_removed() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let dead = (leader + 1) % 3;
    let alive = (leader + 2) % 3;
    let dead_id = c.store(dead).node();
    c.stop_node(dead).await;
    let store = c.store(alive);
    loop {
        // `members` fails without a leader. This invalid change waits for one, because a change is retried.
        let unknown_removal = try_change_members(&store, MembershipChange::Remove { node: 0 }).await;
        assert!(unknown_removal.is_err(), "no node has that id");
        let members = store.members().await.expect("there is a leader");
        let leader_sees_silence = members.iter().any(|member| member.node == dead_id && member.silent_ms > 1000);
        if leader_sees_silence {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let alive_id = store.node();
    let why = try_change_members(&store, MembershipChange::Remove { node: alive_id }).await.unwrap_err();
    assert!(why.contains("1 of 2 voters would be up, and 2 are needed"), "{why}");
    try_change_members(&store, MembershipChange::Remove { node: dead_id }).await.unwrap();
    c.wait_for_voters(node_ids(&c, [leader, alive])).await;
    assert!(c.store(leader).read(|state| state.is_removed(dead_id)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_directory_of_a_removed_node_is_refused_and_an_empty_one_is_a_new_node() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let gone = (leader + 1) % 3;
    let old = c.store(gone).node();
    c.stop_node(gone).await; // It misses its removal.
    change_members_with_retry(&c.store(leader), MembershipChange::Remove { node: old }).await;
    let term_before = c.store(leader).status().term;
    c.reopen_node(gone).await;
    wait_until_node_removed(&c.store(gone)).await;
    c.stop_node(gone).await;
    let peers = c.store(leader).status().peers;
    assert!(peers.len() == 2 && peers.iter().all(|(id, _)| *id != old));

    fs::remove_dir_all(c.data_dir(gone)).unwrap();
    c.reopen_node(gone).await;
    c.wait_started().await;
    assert_ne!(c.store(gone).node(), old);
    // A voter slot is free, so the node is promoted automatically.
    c.wait_for_voters(node_ids(&c, 0..3)).await;
    assert_eq!(c.store(leader).status().term, term_before, "there was no election");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_removed_while_it_was_cut_off_changes_no_term_when_it_is_back() {
    let (c, links) = cluster_with_fault_links(3).await;
    let leader = c.leader_index().await;
    let away = (leader + 1) % 3;
    let id = c.store(away).node();
    links.set_all_of(away, LinkMode::Hold);
    change_members_with_retry(&c.store(leader), MembershipChange::Remove { node: id }).await;
    let term = c.store(leader).status().term;
    // Give the removed node time to request votes.
    wait_until(|| c.store(away).status().silent_for.is_some_and(|silent| silent > Duration::from_secs(2))).await;
    links.heal();
    wait_until_node_removed(&c.store(away)).await;
    let other = (leader + 2) % 3;
    for i in [leader, other] {
        let status = c.store(i).status();
        assert_eq!((status.term, status.leader), (term, Some(c.store(leader).node())));
    }
    let any_command = Command::EndDrain { node: 0 };
    assert!(c.store(away).propose_and_wait(any_command).await.is_err());
    c.node(other).open_session("client", "client").await;
}

/// The second of two concurrent changes waits for the first, and is validated against its result.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_removals_are_serialized() {
    let c = InProcessCluster::with_voters(5, 5).await;
    let leader = c.leader_index().await;
    let gone = [(leader + 1) % 5, (leader + 2) % 5];
    let [first_removal, second_removal] = gone.map(|i| MembershipChange::Remove { node: c.store(i).node() });
    let via_leader = c.store(leader);
    let via_follower = c.store((leader + 3) % 5);
    let (first, second) =
        tokio::join!(try_change_members(&via_leader, first_removal), try_change_members(&via_follower, second_removal));
    assert_eq!((first, second), (Ok(()), Ok(())));
    for i in gone {
        wait_until_node_removed(&c.store(i)).await;
    }
    let remaining: Vec<usize> = (0..5).filter(|i| !gone.contains(i)).collect();
    let remaining_ids = node_ids(&c, remaining.clone());
    for i in remaining {
        wait_until(|| c.store(i).status().voters.iter().all(|id| remaining_ids.contains(id))).await;
        assert_eq!(c.store(i).read(|state| state.expected_voters()), Some(5), "removals do not lower it");
    }
}

async fn restart_all_on(c: &mut InProcessCluster, listen_addrs: Vec<String>) {
    for i in 0..c.nodes.len() {
        c.stop_node(i).await;
    }
    c.listen_addrs = listen_addrs;
    for i in 0..c.nodes.len() {
        c.reopen_node(i).await;
    }
}

/// The nodes listen on each other's addresses. Both ends of a connection check which node they have reached.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_swapped_ports_replicate_nothing_and_report_it() {
    let mut c = InProcessCluster::new(3).await;
    let by = c.node(0).open_lobby_session("client").await;
    c.node(0).execute_with_retry(publish_command(&by, "before")).await;
    let correct_addrs = c.listen_addrs.clone();
    let mut swapped_addrs = correct_addrs.clone();
    swapped_addrs.rotate_left(1);
    restart_all_on(&mut c, swapped_addrs).await;

    // Node 0 now listens on the address of node 1.
    wait_until(|| c.store(2).status().peers.len() == 3).await;
    let wanted = c.store(1).node();
    let reached = c.store(0).node();
    let response = c.store(2).request_node(wanted, bytes::Bytes::new(), TEST_WAIT_TIMEOUT).await;
    let why = response.unwrap_err().to_string();
    assert!(why.contains(&format!("expected node {wanted:016x}, but reached node {reached:016x}")), "{why}");
    wait_until(|| c.running_nodes().all(|node| node.store.status().refused.is_some())).await;
    for node in c.running_nodes() {
        let status = node.store.status();
        assert!(status.silent_for.is_none() && !status.started, "{status:?}");
        assert!(node.store.linearizable().await.is_err());
    }

    restart_all_on(&mut c, correct_addrs).await;
    c.wait_started().await;
    c.assert_converged().await;
    assert_eq!(c.node(2).lobby_texts(), ["before"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_serves_nothing_older_than_it_served_before() {
    let mut c = InProcessCluster::new(3).await;
    for i in 0..3 {
        let by = c.node(i).open_lobby_session(&format!("client{i}")).await;
        c.node(i).execute_with_retry(publish_command(&by, format!("mine {i}"))).await;
        let served = c.store(i).read(|state| state.position());
        c.stop_node(i).await;
        c.reopen_node(i).await;
        let mut started = c.store(i).started();
        timeout(TEST_WAIT_TIMEOUT, started.wait_for(|started| *started)).await.expect("it starts").unwrap();
        let (position, texts) = c.store(i).read(|state| (state.position(), harness::lobby_texts(state)));
        assert!(position > served && texts.contains(&format!("mine {i}")), "{position} after {served}: {texts:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_duplicate_name_reports_it_and_waits_until_the_first_is_gone() {
    let mut c = InProcessCluster::new(3).await;
    let first = (c.leader_index().await + 1) % 3;
    let second = c.add_node(&format!("n{first}")).await;
    wait_until(|| c.store(second).status().waiting.contains(&format!("is already named n{first}"))).await;
    let why = c.store(second).status().waiting;
    assert!(why.contains(&c.store(first).node().to_string()) && why.contains("--name"), "{why}");
    assert_eq!(c.store(first).status().peers.len(), 3, "the second node was not admitted");
    c.stop_node(first).await;
    c.wait_started().await;
    wait_until(|| c.store(second).status().learner.contains("moim node replace")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_nodes_new_name_or_address_is_recorded() {
    let mut c = InProcessCluster::new(3).await;
    let by = c.node(0).open_lobby_session("client").await;
    for round in 0..2 {
        // The first round moves the leader, and the second a follower.
        let moved = (c.leader_index().await + round) % 3;
        c.stop_node(moved).await;
        c.names[moved] = format!("moved{round}");
        c.reopen_at_new_addrs(&[moved]).await;
        c.wait_started().await;
        let node = c.store(moved).node();
        let addr = c.addrs[moved].clone();
        for observer in c.running_nodes() {
            wait_until(|| {
                let peers = observer.store.status().peers;
                peers.iter().any(|(id, peer)| *id == node && peer.addr == addr && peer.name == format!("moved{round}"))
            })
            .await;
        }
        assert_eq!(c.store(moved).status().voters.len(), 3);
        c.node((moved + 1) % 3).execute_with_retry(publish_command(&by, format!("after {round}"))).await;
        c.assert_converged().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_cannot_take_the_name_of_a_running_one() {
    let mut c = InProcessCluster::new(3).await;
    let renamed = (c.leader_index().await + 1) % 3;
    c.stop_node(renamed).await;
    let own_name = c.names[renamed].clone();
    let taken = c.names[(renamed + 1) % 3].clone();
    c.names[renamed] = taken;
    c.reopen_node(renamed).await;
    wait_until(|| c.store(renamed).status().entering.contains("a running node is already named")).await;
    c.stop_node(renamed).await;
    c.names[renamed] = own_name;
    c.reopen_node(renamed).await;
    c.wait_started().await;
    c.assert_converged().await;
}

/// The new addresses cannot be stored without a leader. The nodes still find each other, because each announces its
/// address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_that_changes_addresses_at_once_reconnects() {
    let mut c = InProcessCluster::new(3).await;
    // The first `moved` of the stopped nodes return at new addresses. The cluster must then accept a write, before the
    // other `still_down` nodes return at their old addresses.
    for (moved, still_down) in [(3, 0), (2, 0), (1, 1)] {
        let leader = c.leader_index().await;
        let stopped: Vec<usize> = (0..moved + still_down).map(|i| (leader + i) % 3).collect();
        for i in &stopped {
            c.stop_node(*i).await;
        }
        c.reopen_at_new_addrs(&stopped[..moved]).await;
        c.wait_started().await;
        let writer = c.running_nodes().next().expect("most run");
        writer.open_lobby_session(&format!("client{moved}")).await;
        for i in &stopped[moved..] {
            c.reopen_node(*i).await;
        }
        c.wait_started().await;
        for node in c.running_nodes() {
            let peer_addrs =
                || node.store.status().peers.into_iter().map(|(_, peer)| peer.addr).collect::<BTreeSet<_>>();
            wait_until(|| peer_addrs() == c.addrs.iter().cloned().collect()).await;
        }
        c.assert_converged().await;
    }
}

/// The node's log matches its settings when it starts. It differs only once the node has caught up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_corrects_a_record_from_an_earlier_start_that_its_log_missed() {
    let mut c = InProcessCluster::with_long_lease(3, 3).await;
    let leader = c.leader_index().await;
    let (follower, leader) = ((leader + 1) % 3, c.store(leader));
    let is_recorded = |name: &str| leader.status().peers.iter().any(|(_, peer)| peer.name == name);

    // The follower gets a new name, and receives no entries because it does not listen at its advertised address.
    c.stop_node(follower).await;
    let name = std::mem::replace(&mut c.names[follower], "mistake".to_owned());
    let listen_addr = std::mem::replace(&mut c.listen_addrs[follower], "127.0.0.1:0".to_owned());
    c.reopen_node(follower).await;
    wait_until(|| is_recorded("mistake")).await;

    c.stop_node(follower).await;
    c.names[follower].clone_from(&name);
    c.listen_addrs[follower] = listen_addr;
    c.reopen_node(follower).await;
    c.wait_started().await;
    wait_until(|| is_recorded(&name)).await;
}

/// The new node's `join` list, which is `c.addrs`, has a dead address in place of the leader's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_without_knowing_the_leaders_address() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let addr = std::mem::replace(&mut c.addrs[leader], "127.0.0.1:1".to_owned());
    let new = c.add_node("n3").await;
    wait_until(|| c.store(new).status().started).await;
    assert!(c.store(new).status().peers.iter().any(|(_, peer)| peer.addr == addr));
}
