//! Tests clusters of mixed versions. The cluster's format *level* rises once every node supports the next one, and
//! never falls. Other versions are simulated by announcing other levels.

use bytes::Bytes;
use moim_raft::{
    Error, codec,
    codec::EnvelopeKind,
    command::{Command, Limits},
    disk::log::{Log, WalOptions},
    level::{KNOWN, Level, Levels},
    wire::{WireEntry, WireLogId, WirePayload},
};
use openraft::storage::{IOFlushed, RaftLogStorage};
use tokio::{net::TcpListener, time::timeout};

use crate::harness::{
    InProcessCluster, InProcessNode, TEST_WAIT_TIMEOUT, lobby_room, ports, publish_command, wait_until,
};

const FIRST_RELEASE_LEVELS: Levels = Levels { min: 1, max: 1 };
const CURRENT_RELEASE_LEVELS: Levels = KNOWN;
const NEXT_RELEASE_LEVELS: Levels = Levels { max: KNOWN.max + 1, ..KNOWN };

fn next_level_is_unknown_to(who: &str) -> String {
    format!("at level {}, but {who} only supports levels 1 to {}", NEXT_RELEASE_LEVELS.max, KNOWN.max)
}

fn cluster_level(node: &InProcessNode) -> Option<Level> {
    node.store.status().level
}

async fn restart_with_levels(c: &mut InProcessCluster, i: usize, levels: Levels) {
    c.stop_node(i).await;
    c.levels[i] = levels;
    c.reopen_node(i).await;
    c.wait_started().await;
}

/// Waits until the leader has checked whether the level can rise, which leaves no trace if it cannot. The leader runs a
/// periodic task that first restores its configured limits and then checks the level. This function changes the limits
/// twice: between the two restorations, the level must have been checked.
async fn wait_for_level_check(c: &InProcessCluster) {
    let node = c.running_nodes().next().expect("a node that runs");
    let configured = node.store.read(|state| state.limits().clone());
    for _ in 0..2 {
        let changed = Limits { rooms_per_user: configured.rooms_per_user + 1, ..configured.clone() };
        node.execute_with_retry(Command::SetLimits(changed)).await;
        wait_until(|| node.store.read(|state| *state.limits() == configured)).await;
    }
}

async fn wait_for_cluster_level(c: &InProcessCluster, wanted: Level) {
    wait_until(|| c.running_nodes().all(|node| cluster_level(node) == Some(wanted))).await;
}

/// Opens one more node, of the current release. It is not yet in `c.nodes`, so the cluster's waits ignore it.
async fn open_extra_node(c: &mut InProcessCluster) -> InProcessNode {
    let i = c.addrs.len();
    let listener = TcpListener::bind(ports::reserve_address()).await.unwrap();
    c.listen_addrs.push(listener.local_addr().unwrap().to_string());
    c.addrs.push(c.listen_addrs[i].clone());
    c.levels.push(CURRENT_RELEASE_LEVELS);
    c.names.push(format!("n{i}"));
    c.try_open_node(i, listener).await.expect("it searches for its cluster")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_upgrade_ends_at_the_higher_level_and_an_old_node_stays_out_of_it() {
    let mut c = InProcessCluster::new(3).await;
    wait_for_cluster_level(&c, CURRENT_RELEASE_LEVELS.max).await;
    for i in 0..2 {
        restart_with_levels(&mut c, i, NEXT_RELEASE_LEVELS).await;
        wait_for_level_check(&c).await;
        assert!(
            c.running_nodes().all(|node| cluster_level(node) == Some(CURRENT_RELEASE_LEVELS.max)),
            "one node does not know the next level yet"
        );
    }
    // Any node can roll back until the last one is upgraded.
    restart_with_levels(&mut c, 0, CURRENT_RELEASE_LEVELS).await;
    restart_with_levels(&mut c, 0, NEXT_RELEASE_LEVELS).await;
    restart_with_levels(&mut c, 2, NEXT_RELEASE_LEVELS).await;
    wait_for_cluster_level(&c, NEXT_RELEASE_LEVELS.max).await;
    let by = c.node(0).open_lobby_session("client").await;
    c.node(1).execute_with_retry(publish_command(&by, "after")).await;
    c.assert_converged().await;

    // Now no node can roll back: the old version refuses its directory.
    c.stop_node(2).await;
    c.levels[2] = CURRENT_RELEASE_LEVELS;
    let listener = ports::listen(&c.listen_addrs[2]).await;
    let Err(Error::Refused(why)) = c.try_open_node(2, listener).await else { panic!("must be refused") };
    assert!(why.contains(&format!("{}: it needs a newer version", next_level_is_unknown_to("this node"))), "{why}");

    // The old version cannot join with an empty directory either.
    let late = open_extra_node(&mut c).await;
    wait_until(|| late.store.status().waiting.contains(&next_level_is_unknown_to("n3"))).await;
    assert!(c.running_nodes().all(|node| node.store.status().peers.len() == 3), "it was not admitted");
    late.store.close().await.unwrap();
    drop(late);

    // The new version starts on the same directories.
    c.levels = vec![NEXT_RELEASE_LEVELS; 4];
    let stopped_extra_node = None;
    c.nodes.push(stopped_extra_node);
    for i in [2, 3] {
        c.reopen_node(i).await;
    }
    c.wait_started().await;
    wait_for_cluster_level(&c, NEXT_RELEASE_LEVELS.max).await;
    c.assert_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_of_an_older_version_holds_the_cluster_level_back() {
    let mut c = InProcessCluster::new(2).await;
    let learner = open_extra_node(&mut c).await;
    c.nodes.push(Some(learner));
    c.wait_started().await;
    for i in 0..2 {
        restart_with_levels(&mut c, i, NEXT_RELEASE_LEVELS).await;
    }
    wait_for_level_check(&c).await;
    assert!(c.running_nodes().all(|node| cluster_level(node) == Some(CURRENT_RELEASE_LEVELS.max)));
    restart_with_levels(&mut c, 2, NEXT_RELEASE_LEVELS).await;
    wait_for_cluster_level(&c, NEXT_RELEASE_LEVELS.max).await;
}

/// The examples are `ForgetMids`, which deletes expired deduplication ids (`mid`s), and `Undrain`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn level_2_commands_are_proposed_only_from_level_2_on() {
    let mut c = InProcessCluster::with_levels(FIRST_RELEASE_LEVELS, 2, 2).await;
    // Restart both nodes to shorten the `mid` window. Node 1 is also upgraded, but node 0 keeps the level at 1.
    c.limits.mid_window_ms = 300;
    restart_with_levels(&mut c, 0, FIRST_RELEASE_LEVELS).await;
    restart_with_levels(&mut c, 1, CURRENT_RELEASE_LEVELS).await;
    let by = c.node(0).open_lobby_session("client").await;
    let mid = Some("mid".to_owned());
    c.node(0)
        .execute_with_retry(Command::Publish { by: by.clone(), room: lobby_room(), text: "once".to_owned(), mid })
        .await;
    let users_with_old_mids = |c: &InProcessCluster| {
        let page_size = 9;
        let (users, _cursor) = c.store(1).read(|state| state.users_with_old_mids(None, page_size));
        users.len()
    };
    let mid_expires = async {
        while users_with_old_mids(&c) == 0 {
            // Each message advances the state's clock.
            c.node(0).execute_with_retry(publish_command(&by, "and no more")).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, mid_expires).await.expect("the `mid` grows old");
    wait_for_level_check(&c).await;
    assert_eq!(cluster_level(c.node(1)), Some(1));
    assert_eq!(users_with_old_mids(&c), 1, "a cluster at level 1 must not forget it");
    let node = c.store(1).node();
    let incarnation = 1;
    assert_eq!(c.store(1).end_drain_command(incarnation), Command::EndDrain { node });

    restart_with_levels(&mut c, 0, CURRENT_RELEASE_LEVELS).await;
    wait_for_cluster_level(&c, CURRENT_RELEASE_LEVELS.max).await;
    wait_until(|| users_with_old_mids(&c) == 0).await;
    wait_until(|| c.store(1).end_drain_command(incarnation) == Command::Undrain { node, incarnation }).await;
    c.assert_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_applies_an_unknown_level_stops_with_an_explanation() {
    let c = InProcessCluster::new(1).await;
    let _ = c.store(0).propose_and_wait(Command::SetLevel(NEXT_RELEASE_LEVELS.max)).await;
    let why =
        timeout(TEST_WAIT_TIMEOUT, c.store(0).wait_for_fatal_error()).await.expect("it cannot continue").to_string();
    assert!(why.starts_with(&format!("fatal: the cluster is {}", next_level_is_unknown_to("this node"))), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_applies_an_unknown_command_stops_with_an_explanation() {
    let mut c = InProcessCluster::new(1).await;
    let by = c.node(0).open_lobby_session("client").await;
    c.node(0).execute_with_retry(publish_command(&by, "before")).await;
    c.stop_node(0).await;
    let index = append_unknown_command(&c).await;
    c.reopen_node(0).await;
    let why =
        timeout(TEST_WAIT_TIMEOUT, c.store(0).wait_for_fatal_error()).await.expect("it cannot continue").to_string();
    let expected = format!("fatal: entry {index} of the log was written by a newer version of moim");
    assert!(why.starts_with(&expected) && why.contains("Start that version on this data directory"), "{why}");
    assert_eq!(c.node(0).lobby_texts(), ["before"]);
}

/// Appends an entry, as a later version would write it, to the log of the stopped node 0. Returns its index.
async fn append_unknown_command(c: &InProcessCluster) -> u64 {
    let mut log = Log::open(&c.data_dir(0).join("log"), WalOptions::default()).unwrap();
    let last = WireLogId::from(&log.get_log_state().await.unwrap().last_log_id.expect("it has entries"));
    // A batch with a single command, whose tag is unknown.
    let incarnation = 1_u64;
    let sequence = 1_000_000_u64;
    let stamp = 0_u64;
    let command_tags = [200_u8];
    let fields = (last.node, incarnation, sequence, stamp, command_tags.as_slice());
    let batch = codec::encode_with_envelope(EnvelopeKind::Batch, &fields).unwrap();
    let id = WireLogId { index: last.index + 1, ..last };
    let entry = WireEntry { id, payload: WirePayload::Normal(Bytes::from(batch)) };
    log.append([entry.try_into().unwrap()], IOFlushed::noop()).await.unwrap();
    log.close().await.unwrap();
    id.index
}
