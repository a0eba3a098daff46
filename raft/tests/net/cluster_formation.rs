//! Tests cluster formation: in whatever order nodes start and stop, they end up in a single cluster.
//!
//! The node with the lowest id, the *founder*, proposes a cluster in a `Form` request. A member that accepts is *bound*
//! to that founder, and the cluster is *settled* once all have. Raft is mocked, so tests set its state by hand.
//!
//! `setups` are sorted by node id. `start` takes a `join` list, the addresses that the node probes for other nodes, and
//! the number of voters that the node expects.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use moim_raft::{
    cluster::formation::FormationOutcome,
    disk::{
        folder_marker,
        identity::{ClusterBinding, Identity},
    },
    error::{Error, Result},
    net::{CallRequest, CallResponse, Lane, RemoteNode},
    raft::{NodeId, Peer},
};
use tempfile::TempDir;
use tokio::{task::JoinHandle, time::timeout};

use crate::{node_fixture::NetworkTestNode, ports, temp_directory};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const CLUSTER_SECRET: &str = "a secret that is long enough for a new cluster";

#[derive(Clone)]
struct NodeSetup {
    dir: PathBuf,
    addr: String,
    id: NodeId,
}

struct FormingNode {
    node: NetworkTestNode,
    formation: JoinHandle<Result<FormationOutcome>>,
}

fn make_node_setups(temp: &TempDir, n: usize) -> Vec<NodeSetup> {
    let mut setups: Vec<NodeSetup> = (0..n)
        .map(|i| {
            let dir = temp.path().join(format!("n{i}"));
            let id = Identity::open(&dir).unwrap().node();
            NodeSetup { dir, addr: ports::reserve_address().to_string(), id }
        })
        .collect();
    setups.sort_by_key(|setup| setup.id);
    setups
}

fn addresses_of<'a>(setups: impl IntoIterator<Item = &'a NodeSetup>) -> Vec<String> {
    setups.into_iter().map(|setup| setup.addr.clone()).collect()
}

impl FormingNode {
    async fn start(setup: &NodeSetup, join: &[String], expected_voters: usize) -> FormingNode {
        let node = NetworkTestNode::start(&setup.dir, &setup.addr, CLUSTER_SECRET, expected_voters).await;
        let formation = spawn_formation(&node, join);
        FormingNode { node, formation }
    }

    /// Waits for the outcome, and then lets the node admit others that ask to join, as a leader would.
    async fn wait_for_formation_then_lead(&mut self) -> FormationOutcome {
        let ended = timeout(WAIT_TIMEOUT, &mut self.formation).await;
        let status = self.node.formation.waiting().borrow().clone();
        let outcome = ended.unwrap_or_else(|_| panic!("still {status}")).unwrap().unwrap();
        self.node.app.leads.store(true, Ordering::SeqCst);
        outcome
    }

    async fn wait_for_status(&self, what: &str) -> String {
        let mut waiting = self.node.formation.waiting();
        let text = timeout(WAIT_TIMEOUT, waiting.wait_for(|text| text.contains(what))).await;
        text.unwrap_or_else(|_| panic!("waits for {:?}", *self.node.formation.waiting().borrow())).unwrap().clone()
    }

    async fn stop(self) {
        if !self.formation.is_finished() {
            self.formation.abort();
            let _ = self.formation.await;
        }
        self.node.stop().await;
    }

    fn cluster_binding(&self) -> ClusterBinding {
        self.node.local.identity().cluster_binding().clone()
    }
}

fn spawn_formation(node: &NetworkTestNode, join: &[String]) -> JoinHandle<Result<FormationOutcome>> {
    let formation = Arc::clone(&node.formation);
    let join = join.to_vec();
    tokio::spawn(async move { formation.run(&join).await })
}

fn formed_cluster_id(outcome: &FormationOutcome) -> &str {
    match outcome {
        FormationOutcome::Found { cluster, .. } | FormationOutcome::Member { cluster } => cluster,
    }
}

/// Checks that the nodes form one cluster with one founder. Returns the cluster's id and its founding members.
async fn assert_one_cluster_formed(nodes: &mut [FormingNode]) -> (String, Vec<NodeId>) {
    let outcomes = nodes.iter_mut().map(FormingNode::wait_for_formation_then_lead);
    let outcomes = futures_util::future::join_all(outcomes).await;
    let clusters: BTreeSet<&str> = outcomes.iter().map(formed_cluster_id).collect();
    assert_eq!(clusters.len(), 1, "{outcomes:?}");
    let mut founded = outcomes.iter().filter_map(|outcome| match outcome {
        FormationOutcome::Found { members, .. } => Some(members.iter().map(|(id, _)| *id).collect::<Vec<_>>()),
        FormationOutcome::Member { .. } => None,
    });
    let members = founded.next().expect("one founder");
    assert!(founded.next().is_none(), "{outcomes:?}");
    let cluster = formed_cluster_id(&outcomes[0]).to_owned();
    for forming in nodes {
        assert!(matches!(forming.cluster_binding(), ClusterBinding::Settled { cluster: held, .. } if held == cluster));
        let marker = fs::read_to_string(folder_marker::path(forming.node.local.dir())).unwrap();
        assert_eq!(
            marker.lines().next(),
            Some(cluster.as_str()),
            "the marker, a file beside the data directory, names the cluster"
        );
    }
    (cluster, members)
}

#[tokio::test]
async fn three_nodes_form_one_cluster_in_every_order_of_starts() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let temp = temp_directory::temp_dir();
        let setups = make_node_setups(&temp, 3);
        let join = addresses_of(&setups);
        let mut nodes = Vec::new();
        for i in order {
            nodes.push(FormingNode::start(&setups[i], &join, 3).await);
            if nodes.len() < 3 {
                nodes.last().unwrap().wait_for_status(&format!("waiting for {} of 3 nodes: ", 3 - nodes.len())).await;
            }
        }
        let (_, members) = assert_one_cluster_formed(&mut nodes).await;
        assert_eq!(members, setups.iter().map(|setup| setup.id).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn a_waiting_node_names_the_missing_node() {
    let temp = temp_directory::temp_dir();
    let setups = make_node_setups(&temp, 3);
    let join = addresses_of(&setups);
    let _a = FormingNode::start(&setups[0], &join, 3).await;
    let b = FormingNode::start(&setups[1], &join, 3).await;
    let text = b.wait_for_status("waiting for 1 of 3").await;
    assert_eq!(text, format!("waiting for 1 of 3 nodes: {} does not answer", setups[2].addr));
}

/// Restarts each of the three nodes at the point where one member has accepted the proposal and the other has not.
#[tokio::test]
async fn a_restart_during_formation_continues_with_the_same_cluster() {
    for stopped in 0..3 {
        let temp = temp_directory::temp_dir();
        let setups = make_node_setups(&temp, 3);
        let join = addresses_of(&setups);
        let mut nodes = Vec::new();
        for (i, setup) in setups.iter().enumerate() {
            nodes.push(FormingNode::start(setup, &join, 3).await);
            let is_third = i == 2;
            nodes[i].node.app.rejects_form.store(is_third, Ordering::SeqCst);
        }
        // The second node has accepted, and the third keeps rejecting the proposal.
        nodes[1].wait_for_status("to form cluster").await;
        let ClusterBinding::Proposed { cluster: proposed, founder, .. } = nodes[1].cluster_binding() else { panic!() };
        assert_eq!(founder, setups[0].id);

        nodes.remove(stopped).stop().await;
        for forming in &nodes {
            forming.node.app.rejects_form.store(false, Ordering::SeqCst);
        }
        nodes.push(FormingNode::start(&setups[stopped], &join, 3).await);
        let (cluster, members) = assert_one_cluster_formed(&mut nodes).await;
        assert_eq!((cluster, members.len()), (proposed, 3));
    }
}

#[tokio::test]
async fn a_founder_stopped_before_raft_init_founds_the_same_cluster() {
    let temp = temp_directory::temp_dir();
    let setup = make_node_setups(&temp, 1).remove(0);
    let mut forming = FormingNode::start(&setup, &[], 1).await;
    let first = forming.wait_for_formation_then_lead().await;
    assert!(matches!(&first, FormationOutcome::Found { members, .. } if members.len() == 1));
    forming.stop().await;
    let mut forming = FormingNode::start(&setup, &[], 1).await;
    assert_eq!(forming.wait_for_formation_then_lead().await, first);

    // Once Raft is initialized, the founder is an ordinary member.
    forming.node.raft.initialized.store(true, Ordering::SeqCst);
    let again = spawn_formation(&forming.node, &[]).await.unwrap().unwrap();
    assert_eq!(again, FormationOutcome::Member { cluster: formed_cluster_id(&first).to_owned() });
}

/// Node 0 has the lowest id and lists all nodes. It starts while the other three, which do not list it, are forming.
#[tokio::test]
async fn a_lower_id_founder_that_starts_during_formation_makes_no_second_cluster() {
    for _attempt in 0..5 {
        let temp = temp_directory::temp_dir();
        let setups = make_node_setups(&temp, 4);
        let partial_join = addresses_of([&setups[1], &setups[2], &setups[3]]);
        let full_join = addresses_of(&setups);
        let mut nodes = Vec::new();
        for setup in &setups[1..] {
            nodes.push(FormingNode::start(setup, &partial_join, 3).await);
        }
        nodes.push(FormingNode::start(&setups[0], &full_join, 3).await);
        assert_one_cluster_formed(&mut nodes).await;
    }
}

/// Nodes 0 and 1 are founders that do not know each other, and both need node 4.
#[tokio::test]
async fn two_founders_that_share_only_one_member_make_one_cluster() {
    for round in 0..6 {
        let temp = temp_directory::temp_dir();
        let setups = make_node_setups(&temp, 5);
        let first_join = addresses_of([&setups[0], &setups[2], &setups[4]]);
        let second_join = addresses_of([&setups[1], &setups[3], &setups[4]]);
        let mut nodes = Vec::new();
        for (i, join) in [(0, &first_join), (2, &first_join), (1, &second_join), (3, &second_join)] {
            nodes.push(FormingNode::start(&setups[i], join, 3).await);
        }
        // The shared node starts last, when both founders are waiting for it.
        let shared_join = if round % 2 == 0 { &first_join } else { &second_join };
        nodes.push(FormingNode::start(&setups[4], shared_join, 3).await);
        let (_, members) = assert_one_cluster_formed(&mut nodes).await;
        assert!(members.contains(&setups[4].id) && members.len() == 3);
    }
}

/// The first founder stops after it has bound the shared node, so its proposal cannot complete yet.
#[tokio::test]
async fn a_bound_node_accepts_no_other_founder() {
    let temp = temp_directory::temp_dir();
    let setups = make_node_setups(&temp, 5);
    let first_join = addresses_of([&setups[0], &setups[2], &setups[4]]);
    let second_join = addresses_of([&setups[1], &setups[3], &setups[4]]);
    let first_founder = FormingNode::start(&setups[0], &first_join, 3).await;
    let rejecting = FormingNode::start(&setups[2], &first_join, 3).await;
    rejecting.node.app.rejects_form.store(true, Ordering::SeqCst);
    let shared = FormingNode::start(&setups[4], &first_join, 3).await;
    shared.wait_for_status("to form cluster").await;
    first_founder.stop().await;

    let second_founder = FormingNode::start(&setups[1], &second_join, 3).await;
    let second_member = FormingNode::start(&setups[3], &second_join, 3).await;
    second_founder.wait_for_status("has agreed to cluster").await;
    let text = shared.wait_for_status("waiting for the founder").await;
    assert!(text.contains("empty this node's data directory"), "{text}");

    // The first founder returns and completes its cluster, which the others join.
    rejecting.node.app.rejects_form.store(false, Ordering::SeqCst);
    let first_founder = FormingNode::start(&setups[0], &first_join, 3).await;
    let (_, members) =
        assert_one_cluster_formed(&mut [first_founder, rejecting, shared, second_founder, second_member]).await;
    assert_eq!(members, [setups[0].id, setups[2].id, setups[4].id]);
}

const ABSENT_FOUNDER_ID: NodeId = 1;
const ABSENT_FOUNDER_ADDRESS: &str = "127.0.0.1:1";

/// Binds the node to the cluster of a founder that exists only as this one request.
async fn bind_to_absent_founder(forming: &FormingNode, cluster: &str) {
    let peer = |name: &str| Peer { name: name.into(), addr: ABSENT_FOUNDER_ADDRESS.into() };
    let members =
        vec![(ABSENT_FOUNDER_ID, peer("founder")), (forming.node.id, peer("this")), (NodeId::MAX, peer("third"))];
    let from =
        RemoteNode { node: ABSENT_FOUNDER_ID, name: "founder".into(), cluster: None, lane: Lane::Call, process: None };
    let request = CallRequest::Form { cluster: cluster.into(), members };
    assert_eq!(forming.node.formation.handle_peer_request(&from, &request).await, Some(CallResponse::Form(Ok(()))));
}

/// Both members accept, but the founder itself accepts another founder's proposal before the last response arrives.
#[tokio::test]
async fn a_founder_does_not_settle_a_proposal_that_it_abandoned() {
    let temp = temp_directory::temp_dir();
    let setups = make_node_setups(&temp, 3);
    let join = addresses_of(&setups);
    let second = FormingNode::start(&setups[1], &join, 3).await;
    let third = FormingNode::start(&setups[2], &join, 3).await;
    third.node.app.formation_delay_ms.store(500, Ordering::SeqCst);
    // A node whose `join` list is enough for a cluster refuses unlisted founders, so the absent one must be listed.
    let join_with_absent_founder = [join, vec![ABSENT_FOUNDER_ADDRESS.to_owned()]].concat();
    let founder = FormingNode::start(&setups[0], &join_with_absent_founder, 3).await;
    wait_until(|| {
        matches!(third.cluster_binding(), ClusterBinding::Proposed { .. })
            && matches!(second.cluster_binding(), ClusterBinding::Proposed { .. })
    })
    .await;

    // Both members have accepted, but the response of `third` is still delayed.
    bind_to_absent_founder(&founder, "other").await;
    founder.wait_for_status("waiting for the founder").await;
    assert!(matches!(founder.cluster_binding(), ClusterBinding::Proposed { founder: ABSENT_FOUNDER_ID, .. }));
    assert!(!founder.formation.is_finished());
}

/// A node probes a formed cluster, but accepts a proposal before the response arrives.
#[tokio::test]
async fn a_node_bound_meanwhile_ignores_an_earlier_probe() {
    let temp = temp_directory::temp_dir();
    let setups = make_node_setups(&temp, 1);
    let formed = NetworkTestNode::start_in_cluster(&temp.path().join("formed"), "formed", CLUSTER_SECRET).await;
    formed.app.formation_delay_ms.store(500, Ordering::SeqCst);
    let forming = FormingNode::start(&setups[0], std::slice::from_ref(&formed.addr), 3).await;
    wait_until(|| formed.app.formation_requests.load(Ordering::SeqCst) == 1).await;
    bind_to_absent_founder(&forming, "other").await;
    forming.wait_for_status("waiting for the founder").await;
    assert!(
        matches!(forming.cluster_binding(), ClusterBinding::Proposed { founder: ABSENT_FOUNDER_ID, .. }),
        "{:?}",
        forming.cluster_binding()
    );
}

async fn wait_until(done: impl Fn() -> bool) {
    let polled = async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_TIMEOUT, polled).await.expect("the condition is met in time");
}

#[tokio::test]
async fn a_short_secret_forms_no_cluster() {
    let temp = temp_directory::temp_dir();
    let setup = make_node_setups(&temp, 1).remove(0);
    let alone = NetworkTestNode::start(&setup.dir, &setup.addr, "short", 1).await;
    let refused = timeout(WAIT_TIMEOUT, spawn_formation(&alone, &[])).await.unwrap().unwrap().unwrap_err();
    assert!(refused.why().contains("has 5 characters"), "{refused}");
}

#[tokio::test]
async fn a_short_secret_may_join_an_existing_cluster() {
    let temp = temp_directory::temp_dir();
    let setup = make_node_setups(&temp, 1).remove(0);
    let formed = NetworkTestNode::start_in_cluster(&temp.path().join("formed"), "formed", "short").await;
    formed.app.leads.store(true, Ordering::SeqCst);
    let joiner = NetworkTestNode::start(&setup.dir, &setup.addr, "short", 1).await;
    let outcome =
        timeout(WAIT_TIMEOUT, spawn_formation(&joiner, std::slice::from_ref(&formed.addr))).await.unwrap().unwrap();
    assert_eq!(outcome.unwrap(), FormationOutcome::Member { cluster: "formed".to_owned() });
}

#[tokio::test]
async fn with_surplus_nodes_the_lowest_ids_form_and_the_others_join() {
    let temp = temp_directory::temp_dir();
    let setups = make_node_setups(&temp, 6);
    let join = addresses_of(&setups);
    let mut nodes = Vec::new();
    for setup in &setups[..5] {
        nodes.push(FormingNode::start(setup, &join, 3).await);
    }
    // Six nodes are enough for two clusters of three, so a founder waits until it sees them all.
    nodes[4].wait_for_status("waiting for all 6 nodes").await;
    nodes.push(FormingNode::start(&setups[5], &join, 3).await);
    let (_, members) = assert_one_cluster_formed(&mut nodes).await;
    assert_eq!(members, setups[..3].iter().map(|setup| setup.id).collect::<Vec<_>>());
    let joined: BTreeSet<NodeId> =
        nodes.iter().flat_map(|forming| forming.node.app.joined.lock().unwrap().clone()).collect();
    assert!(setups[3..].iter().all(|setup| joined.contains(&setup.id)));
}

/// All five nodes have a `join` list of nodes 2, 3 and 4. Nodes 0 and 1 have the lowest ids, and start before node 4.
#[tokio::test]
async fn nodes_that_no_list_names_do_not_found_the_cluster() {
    let temp = temp_directory::temp_dir();
    let setups = make_node_setups(&temp, 5);
    let join = addresses_of(&setups[2..]);
    let mut nodes = Vec::new();
    for setup in &setups[..4] {
        nodes.push(FormingNode::start(setup, &join, 3).await);
    }
    for unlisted in &nodes[..2] {
        unlisted.wait_for_status("does not lead to the founder").await;
    }
    nodes.push(FormingNode::start(&setups[4], &join, 3).await);
    let (_, members) = assert_one_cluster_formed(&mut nodes).await;
    assert_eq!(members, setups[2..].iter().map(|setup| setup.id).collect::<Vec<_>>());
}

#[tokio::test]
async fn random_restarts_while_forming_make_one_cluster() {
    for seed in 0..8_u64 {
        let temp = temp_directory::temp_dir();
        let setups = make_node_setups(&temp, 4);
        let join = addresses_of(&setups);
        let mut xorshift = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut random_below = |limit: u64| {
            xorshift ^= xorshift << 13;
            xorshift ^= xorshift >> 7;
            xorshift ^= xorshift << 17;
            xorshift % limit
        };
        let mut nodes = Vec::new();
        for setup in &setups {
            nodes.push(FormingNode::start(setup, &join, 3).await);
        }
        for _ in 0..4 {
            tokio::time::sleep(Duration::from_millis(random_below(120))).await;
            let forming = nodes.remove(random_below(4) as usize);
            let setup = setups.iter().find(|setup| setup.id == forming.node.id).unwrap();
            forming.stop().await;
            nodes.push(FormingNode::start(setup, &join, 3).await);
        }
        assert_one_cluster_formed(&mut nodes).await;
    }
}

#[tokio::test]
async fn nodes_that_lost_their_data_directories_form_no_cluster_but_may_join_one() {
    let temp = temp_directory::temp_dir();
    let setups = make_node_setups(&temp, 3);
    let join = addresses_of(&setups);
    let mut nodes = Vec::new();
    for setup in &setups {
        nodes.push(FormingNode::start(setup, &join, 3).await);
    }
    let (cluster, _) = assert_one_cluster_formed(&mut nodes).await;
    for forming in nodes {
        forming.stop().await;
    }

    // None of the three disks is mounted after a restart. Only the markers beside the data directories remain.
    let unmounted_dir = temp.path().join("unmounted");
    fs::rename(&setups[0].dir, &unmounted_dir).unwrap();
    for setup in &setups[1..] {
        fs::remove_dir_all(&setup.dir).unwrap();
    }
    let mut nodes = Vec::new();
    for setup in &setups {
        let forming = FormingNode::start(setup, &join, 3).await;
        forming.wait_for_status(&format!("belonged to cluster {cluster}. Use the original directory")).await;
        nodes.push(forming);
    }
    assert!(nodes.iter().all(|forming| forming.cluster_binding() == ClusterBinding::Nowhere));

    // One disk is mounted again. The other two nodes join its cluster as new ones.
    nodes.remove(0).stop().await;
    fs::remove_dir_all(&setups[0].dir).unwrap();
    fs::rename(&unmounted_dir, &setups[0].dir).unwrap();
    let first = FormingNode::start(&setups[0], &join, 3).await;
    first.node.raft.initialized.store(true, Ordering::SeqCst);
    first.node.app.leads.store(true, Ordering::SeqCst);
    for forming in &mut nodes {
        assert_eq!(forming.wait_for_formation_then_lead().await, FormationOutcome::Member { cluster: cluster.clone() });
    }
}

#[tokio::test]
async fn a_single_node_that_lost_its_data_directory_is_refused_with_advice() {
    let temp = temp_directory::temp_dir();
    let setup = make_node_setups(&temp, 1).remove(0);
    let mut forming = FormingNode::start(&setup, &[], 1).await;
    forming.wait_for_formation_then_lead().await;
    forming.stop().await;
    fs::remove_dir_all(&setup.dir).unwrap();
    let forming = FormingNode::start(&setup, &[], 1).await;
    let Err(Error::Refused(why)) = forming.formation.await.unwrap() else { panic!("must be refused") };
    assert!(
        ["is its disk mounted", "join that cluster", "delete the marker"].iter().all(|way| why.contains(way)),
        "{why}"
    );
}

#[tokio::test]
async fn differing_expected_voter_counts_are_reported() {
    let temp = temp_directory::temp_dir();
    let setups = make_node_setups(&temp, 2);
    let join = addresses_of(&setups);
    let a = FormingNode::start(&setups[0], &join, 2).await;
    let _b = FormingNode::start(&setups[1], &join, 3).await;
    let text = a.wait_for_status("was started with").await;
    assert!(text.contains("was started with --expect 3, this node with --expect 2"), "{text}");
}
