//! Tests the store's guarantees in clusters whose nodes stop, restart, change leaders, lag behind or return with old
//! data. A node's *feed* is the queue of at most 256 applied entries that wait for its player.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use moim_raft::{
    Error, Store, Ticket,
    command::{Command, Effect, Limits, Position, Reply, RoomEntryBody, SessionEpoch, Sid, UnseatReason, User},
    disk::folder_marker,
    state::AppliedCommand,
};
use tokio::time::timeout;

use crate::{
    harness::{
        InProcessCluster, InProcessNode, PRESENCE_GRACE, TEST_WAIT_TIMEOUT, lobby_room, lobby_texts, ports,
        publish_command, test_ns, test_sid, wait_until,
    },
    test_size::test_size,
};

/// Returns a command that enters the log but changes nothing, because no node has the id 0.
fn noop_command() -> Command {
    Command::EndDrain { node: 0 }
}

fn pause_player(node: &InProcessNode) {
    node.playing.send_replace(false);
}

fn resume_player(node: &InProcessNode) {
    node.playing.send_replace(true);
}

async fn wait_until_played(node: &InProcessNode, position: Position) {
    wait_until(|| node.played.lock().unwrap().last().is_some_and(|last| last.position >= position)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_form_a_cluster_and_play_commands_in_the_same_order() {
    let c = InProcessCluster::new(3).await;
    assert!(
        c.running_nodes()
            .all(|node| node.store.cluster() == c.store(0).cluster() && node.store.status().voters.len() == 3)
    );
    let mut clients = Vec::new();
    for i in 0..3 {
        clients.push(c.node(i).open_lobby_session(&format!("client{i}")).await);
    }
    let start = c.node(2).execute_with_retry(publish_command(&clients[2], "go")).await.position;

    let proposers = (0..3).map(|i| {
        let store = c.store(i);
        let session = clients[i].clone();
        tokio::spawn(async move {
            for n in 0..20 {
                let done = store
                    .propose_and_wait(publish_command(&session, format!("{i}:{n}")))
                    .await
                    .expect("a quorum is there");
                assert!(matches!(done.reply, Reply::Published { position, .. } if position == done.position));
                assert!(store.read(lobby_texts).contains(&format!("{i}:{n}")), "the proposer reads its own writes");
            }
        })
    });
    for proposer in proposers.collect::<Vec<_>>() {
        proposer.await.unwrap();
    }
    c.assert_converged().await;

    let end = c.store(0).read(|state| state.position());
    for node in c.running_nodes() {
        wait_until_played(node, end).await;
    }
    let played_since_start = |i: usize| {
        let played = c.node(i).played.lock().unwrap();
        played.iter().filter(|a| a.position >= start).map(|a| format!("{a:?}")).collect::<Vec<_>>()
    };
    assert!(played_since_start(0).len() > 3 * 20, "each of the three nodes has proposed 20 messages");
    assert!(played_since_start(0) == played_since_start(1) && played_since_start(1) == played_since_start(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_leader_stores_the_limits_also_when_they_are_the_defaults() {
    let c = InProcessCluster::new(3).await;
    wait_until(|| (0..3).all(|i| c.store(i).read(|state| *state.limits() == Limits::default()))).await;
}

/// Returns the presence changes that a node has played, in order, as `(user, is_online)`.
fn played_presence_events(node: &InProcessNode) -> Vec<(String, bool)> {
    let played = node.played.lock().unwrap();
    let effects = played.iter().flat_map(|applied| &applied.effects);
    let presence = effects.filter_map(|effect| match effect {
        Effect::Presence { user, online, .. } => Some((user.to_string(), *online)),
        _ => None,
    });
    presence.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_user_goes_offline_after_the_grace_period_but_not_on_a_node_restart() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let stays = (leader + 1) % 3;
    let restarted = (leader + 2) % 3;
    let returning_session = c.node(restarted).open_lobby_session("back").await;
    let lost_session = c.node(stays).open_lobby_session("gone").await;

    c.stop_node(restarted).await;
    c.reopen_node(restarted).await;
    c.wait_started().await;
    let resume = c.node(restarted).resume_session_command(&returning_session, "back");
    assert!(matches!(c.node(restarted).execute_with_retry(resume).await.reply, Reply::Seated { generation: 2, .. }));

    let lost_at = Instant::now();
    c.node(stays).execute_with_retry(Command::Lost(vec![lost_session])).await;
    wait_until(|| c.running_nodes().all(|node| !played_presence_events(node).is_empty())).await;
    assert!(lost_at.elapsed() >= PRESENCE_GRACE);
    let online = |name: &str| c.store(0).read(|state| state.is_online(&test_ns(), &User::new(name).unwrap()));
    wait_until(|| !online("gone")).await;
    assert!(online("back"));
    // By now the leader would also have taken "back" offline, had the restart counted as a loss.
    assert!(c.running_nodes().all(|node| played_presence_events(node) == [("gone".to_owned(), false)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_completes_once_when_its_command_is_played() {
    let c = InProcessCluster::new(3).await;
    let session = c.node(0).open_lobby_session("client").await;
    let node = c.node(0);
    pause_player(node);
    let completions = Arc::new(AtomicUsize::new(0));
    for n in 0..20 {
        let completions = completions.clone();
        let ticket = Ticket::new(move |outcome| {
            assert!(outcome.is_ok());
            completions.fetch_add(1, Ordering::SeqCst);
        });
        node.store.propose(publish_command(&session, n.to_string()), ticket);
    }
    wait_until(|| node.lobby_texts().len() == 20).await;
    assert_eq!(completions.load(Ordering::SeqCst), 0, "a ticket completes when played, not when applied");
    resume_player(node);
    wait_until(|| completions.load(Ordering::SeqCst) == 20).await;
    node.execute_with_retry(publish_command(&session, "after")).await;
    assert_eq!(completions.load(Ordering::SeqCst), 20, "no ticket has completed a second time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_feed_puts_backpressure_on_apply_and_loses_nothing() {
    let c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let slow = (leader + 1) % 3;
    // A new cluster skips some positions when it sets its compatibility level. Wait for that, to see no gaps below.
    wait_until(|| c.store(leader).status().level.is_some()).await;
    let session = c.node(leader).open_lobby_session("client").await;
    let start = c.node(slow).execute_with_retry(noop_command()).await.position;
    pause_player(c.node(slow));
    for n in 0..400 {
        c.store(leader)
            .propose_and_wait(publish_command(&session, n.to_string()))
            .await
            .expect("the other two are a quorum");
    }

    let applied = c.node(slow).lobby_texts().len();
    assert!((1..=300).contains(&applied), "{applied} of 400 were applied, but the feed holds only 256 entries");
    resume_player(c.node(slow));
    wait_until(|| c.node(slow).lobby_texts().len() == 400).await;
    c.assert_converged().await;
    let end = c.store(slow).read(|state| state.position());
    wait_until_played(c.node(slow), end).await;
    let played: Vec<u64> = c.node(slow).played.lock().unwrap().iter().map(|a| a.position.0).collect();
    let since_start: Vec<u64> = played.into_iter().filter(|p| *p >= start.0).collect();
    assert_eq!(since_start, (start.0..=end.0).collect::<Vec<_>>(), "every position is played once, in order");
}

/// A node with a full feed cannot apply its own batch although it is committed. It must not resend the batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_delayed_by_a_slow_player_is_logged_only_once() {
    const TEXT: &str = "the delayed message";
    let mut c = InProcessCluster::new(3).await;
    let leader = c.restart_with_endless_lease().await;
    let slow = (leader + 1) % 3;
    let session = c.node(leader).open_lobby_session("client").await;
    let local_session = c.node(slow).open_lobby_session("own").await;
    pause_player(c.node(slow));
    let more_than_the_feed_holds = 300;
    for n in 0..more_than_the_feed_holds {
        c.store(leader)
            .propose_and_wait(publish_command(&session, n.to_string()))
            .await
            .expect("the other two are a quorum");
    }

    let completions = Arc::new(AtomicUsize::new(0));
    let store = c.store(slow);
    let counter = completions.clone();
    store.propose(
        publish_command(&local_session, TEXT),
        Ticket::new(move |_| _ = counter.fetch_add(1, Ordering::SeqCst)),
    );
    wait_until(|| c.node(leader).lobby_texts().last().is_some_and(|last| last == TEXT)).await;

    // This read only lets time pass. It times out later than the batch does, so a resend would be due by then.
    store.linearizable().await.expect_err("the player delays the apply");
    c.node(leader).execute_with_retry(publish_command(&session, "later")).await;
    assert_eq!(count_in_log(&c.data_dir(leader), TEXT), 1, "the batch was not resent");
    resume_player(c.node(slow));
    wait_until(|| completions.load(Ordering::SeqCst) == 1).await;
    c.node(slow).execute_with_retry(publish_command(&local_session, "after")).await;
    c.assert_converged().await;
}

fn count_in_log(data: &Path, text: &str) -> usize {
    let files = fs::read_dir(data.join("log")).unwrap().filter_map(|file| fs::read(file.ok()?.path()).ok());
    files.map(|bytes| String::from_utf8_lossy(&bytes).matches(text).count()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_sweeps_rooms_that_everybody_left() {
    let mut c = InProcessCluster::new(1).await;
    c.limits.history_ttl_ms = 300;
    c.stop_node(0).await;
    c.reopen_node(0).await;
    c.wait_started().await;
    let session = c.node(0).open_lobby_session("client").await;
    c.node(0).execute_with_retry(publish_command(&session, "last words")).await;
    c.node(0).execute_with_retry(Command::Leave { by: session, room: lobby_room() }).await;
    assert!(c.store(0).read(|state| state.room(&test_ns(), &lobby_room()).is_some()));

    let swept = async {
        while c.store(0).read(|state| state.room(&test_ns(), &lobby_room()).is_some()) {
            // The clock of the state advances with the log.
            c.node(0).execute_with_retry(noop_command()).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, swept).await.expect("the empty room is swept once its history has expired");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_that_are_lost_together_expire_soon_and_not_all_in_one_command() {
    let sessions: usize = test_size(3000, 6000);
    let c = InProcessCluster::new(1).await;
    let sid = |n: usize| Sid::parse(&format!("{n:020}")).unwrap();
    let opened = (0..sessions).map(|n| {
        let mut pid = [0; 32];
        pid[..8].copy_from_slice(&n.to_be_bytes());
        let user = User::new(n.to_string()).unwrap();
        c.node(0).execute_with_retry(Command::Open { sid: sid(n), ns: test_ns(), user, guest: false, pid })
    });
    futures_util::future::join_all(opened).await;
    let lost = (0..sessions).map(|n| SessionEpoch { sid: sid(n), generation: 1 }).collect();
    c.node(0).execute_with_retry(Command::Lost(lost)).await;

    let count_expired = |applied: &AppliedCommand| {
        applied.effects.iter().filter(|e| matches!(e, Effect::Unseated { why: UnseatReason::Expired, .. })).count()
    };
    let expired_per_command = || {
        let played = c.node(0).played.lock().unwrap();
        played.iter().map(count_expired).filter(|count| *count > 0).collect::<Vec<_>>()
    };
    wait_until(|| expired_per_command().iter().sum::<usize>() == sessions).await;
    let sessions_per_command = 1000; // The store's `SESSION_EXPIRY_BATCH`.
    assert_eq!(expired_per_command(), vec![sessions_per_command; sessions / sessions_per_command]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_closes_although_nobody_reads_its_feed() {
    let mut c = InProcessCluster::new(3).await;
    let session = c.node(0).open_lobby_session("client").await;
    pause_player(c.node(1));
    let more_than_the_feed_holds = 400;
    for n in 0..more_than_the_feed_holds {
        c.node(0).execute_with_retry(publish_command(&session, n.to_string())).await;
    }

    let pending_proposal = tokio::spawn({
        let store = c.store(1);
        let session = session.clone();
        async move { store.propose_and_wait(publish_command(&session, "mine")).await.map(|_| ()) }
    });
    let store = c.store(1);

    timeout(TEST_WAIT_TIMEOUT, store.close()).await.expect("closes in time").unwrap();
    drop(store);
    resume_player(c.node(1));
    let outcome = timeout(TEST_WAIT_TIMEOUT, pending_proposal).await.expect("the ticket completes").unwrap();
    assert!(outcome.is_err(), "closing fails the proposal that was waiting behind the full feed");

    c.nodes[1] = None; // Its store is closed already.
    c.reopen_node(1).await;
    c.wait_started().await;
    wait_until(|| c.node(1).lobby_texts() == c.node(0).lobby_texts()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_without_one_node_and_it_catches_up() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let follower = (c.leader_index().await + 1) % 3;
    for stopped in [leader, follower] {
        let other = (stopped + 1) % 3;
        let session = c.node(other).open_lobby_session(&format!("client{stopped}")).await;
        c.node(stopped).execute_with_retry(noop_command()).await;
        c.stop_node(stopped).await;
        for n in 0..10 {
            c.node(other).execute_with_retry(publish_command(&session, n.to_string())).await;
        }
        c.store(other).linearizable().await.expect("two are a quorum");
        let end = c.store(other).read(|state| state.position());

        c.reopen_node(stopped).await;
        c.wait_started().await;
        assert!(c.store(stopped).read(|state| state.position()) > end, "a node catches up before it counts as started");
        c.assert_converged().await;
        assert_eq!(c.node(stopped).lobby_texts(), c.node(other).lobby_texts());
        let first_played = c.node(stopped).played.lock().unwrap().first().map(|applied| applied.position);
        assert!(first_played.is_none_or(|position| position > end), "what was applied before the start is not played");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_acknowledges_and_confirms_nothing() {
    let mut c = InProcessCluster::new(3).await;
    let session = c.node(0).open_lobby_session("client").await;
    let alone = c.leader_index().await;
    for other in (0..3).filter(|i| *i != alone) {
        c.stop_node(other).await;
    }
    let store = c.store(alone);
    for n in 0..3 {
        let result = store.propose_and_wait(publish_command(&session, format!("lost {n}"))).await;
        assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    }
    assert!(store.linearizable().await.is_err());

    // The node soon knows that there is no quorum, and from then on refuses proposals without waiting.
    let refused = async {
        loop {
            let result = store.propose_and_wait(publish_command(&session, "lost")).await;
            if matches!(result, Err(Error::Unavailable(why)) if why == "there is no quorum") {
                break;
            }
        }
    };
    timeout(TEST_WAIT_TIMEOUT, refused).await.expect("refused at once");

    let returning = (0..3).find(|i| c.nodes[*i].is_none()).unwrap();
    c.reopen_node(returning).await;
    c.wait_started().await;
    c.node(returning).open_lobby_session("another").await;
    wait_until(|| *store.started().borrow()).await;
    let read_succeeds = async { while store.linearizable().await.is_err() {} };
    assert!(timeout(TEST_WAIT_TIMEOUT, read_succeeds).await.is_ok(), "two nodes are a quorum again");
    c.node(alone).execute_with_retry(noop_command()).await;
    c.assert_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_survives_a_full_restart_and_nothing_is_played_again() {
    let mut c = InProcessCluster::new(3).await;
    let session = c.node(0).open_lobby_session("client").await;
    for n in 0..50 {
        c.node(0).execute_with_retry(publish_command(&session, n.to_string())).await;
    }
    c.assert_converged().await;
    let old_incarnations = c.running_nodes().map(|n| n.store.incarnation()).collect::<Vec<_>>();
    let texts = c.node(0).lobby_texts();
    for damage in
        [CheckpointDamage::None, CheckpointDamage::Removed, CheckpointDamage::CurrentFile, CheckpointDamage::DataFiles]
    {
        let end = (0..3).map(|i| c.store(i).read(|state| state.position())).max().unwrap();
        for i in 0..3 {
            c.stop_node(i).await;
        }
        damage.inflict(&c.data_dir(1).join("state"));
        for i in 0..3 {
            c.reopen_node(i).await;
        }
        c.wait_started().await;
        c.assert_converged().await;
        for node in c.running_nodes() {
            assert_eq!(node.lobby_texts(), texts);
            let attached = node.store.read(|state| state.session(&test_sid("client")).map(|s| state.is_attached(&s)));
            assert_ne!(attached, Some(true), "the restart of its node has detached the session");
            let played = node.played.lock().unwrap();
            assert!(played.iter().all(|applied| applied.position > end), "an old command is played again: {damage:?}");
        }
    }

    let new_incarnations = c.running_nodes().map(|n| n.store.incarnation());
    assert!(new_incarnations.zip(old_incarnations).all(|(new, old)| new >= old + 4), "each node restarted four times");
}

/// What happens to a node's *checkpoint*, its state on disk. The `CURRENT` file names the directory of the data files.
#[derive(Clone, Copy, Debug, PartialEq)]
enum CheckpointDamage {
    None,
    Removed,
    CurrentFile,
    DataFiles,
}

impl CheckpointDamage {
    fn inflict(self, dir: &Path) {
        match self {
            Self::None => {}
            Self::Removed => fs::remove_dir_all(dir).unwrap(),
            Self::CurrentFile => fs::write(dir.join("CURRENT"), b"\xff\xfe").unwrap(),
            Self::DataFiles => {
                let current_subdirectory = fs::read_to_string(dir.join("CURRENT")).unwrap();
                let files = list_files_recursively(&dir.join(current_subdirectory.trim()));
                assert!(!files.is_empty());
                for file in files {
                    let mut bytes = fs::read(&file).unwrap();
                    let middle = bytes.len() / 2;
                    bytes.iter_mut().skip(middle).take(64).for_each(|byte| *byte ^= 0x55);
                    fs::write(&file, bytes).unwrap();
                }
            }
        }
    }
}

fn list_files_recursively(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { list_files_recursively(&path) } else { vec![path] }).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_2000_proposals_takes_effect_once_and_in_order_over_two_leader_changes() {
    const PROPOSALS_PER_NODE: usize = 2000_usize.div_ceil(3);
    let c = InProcessCluster::new(3).await;
    let outcomes: Arc<Mutex<ProposalOutcomes>> = Arc::default();
    let mut proposers = Vec::new();
    for i in 0..3 {
        let session = c.node(i).open_lobby_session(&format!("client{i}")).await;
        let store = c.store(i);
        let outcomes = outcomes.clone();
        proposers.push(tokio::spawn(propose_numbered_messages(store, session, i, PROPOSALS_PER_NODE, outcomes)));
    }

    for transfer in 1..=2 {
        let leader = c.leader_index().await;
        let outcomes_before_transfer = 300 * transfer;
        wait_until(|| outcomes.lock().unwrap().len() > outcomes_before_transfer).await;
        c.store(leader).transfer_leadership().await;
        let statuses = c.running_nodes().map(|node| node.store.status());
        let status: Vec<_> = statuses.map(|status| (status.node, status.leader, status.term)).collect();
        assert_ne!(c.leader_index().await, leader, "{status:?}");
        eprintln!("{} outcomes when {leader} had transferred leadership {status:?}", outcomes.lock().unwrap().len());
    }
    for proposer in proposers {
        proposer.await.unwrap();
    }
    c.assert_converged().await;

    // The history keeps only the last 1,000 messages, so check what the players have recorded.
    for i in 0..3 {
        let end = c.store(i).read(|state| state.position());
        wait_until_played(c.node(i), end).await;
    }
    let played = c.node(0).played.lock().unwrap();
    let messages: Vec<(Position, String)> =
        played.iter().flat_map(|a| &a.effects).filter_map(lobby_message_of_effect).collect();

    let outcomes = outcomes.lock().unwrap();
    assert_only_a_lost_quorum_caused_refusals(&outcomes);
    for node in 0..3 {
        assert_published_once_and_in_order(node, PROPOSALS_PER_NODE, &outcomes, &messages);
    }
    for (position, text) in &messages {
        if let Ok(acknowledged) = &outcomes[text] {
            assert_eq!(acknowledged, position, "the ack names the position");
        }
    }
}

type ProposalOutcomes = HashMap<ProposalText, Result<Position, RefusalReason>>;
type ProposalText = String;
type RefusalReason = String;

/// A leadership transfer must not cause refusals, but a busy machine may lose its quorum.
fn assert_only_a_lost_quorum_caused_refusals(outcomes: &ProposalOutcomes) {
    let symptoms = ["quorum", "declared down", "outcome is not known"];
    for why in outcomes.values().filter_map(|result| result.as_ref().err()) {
        assert!(symptoms.iter().any(|symptom| why.contains(symptom)), "{why}");
    }
}

/// Every acknowledged proposal of `node` must be among `messages`. A refused one may or may not have taken effect.
fn assert_published_once_and_in_order(
    node: usize,
    count: usize,
    outcomes: &ProposalOutcomes,
    messages: &[(Position, String)],
) {
    let prefix = format!("{node}:");
    let published: Vec<String> =
        messages.iter().map(|(_, text)| text).filter(|text| text.starts_with(&prefix)).cloned().collect();
    let proposed = (0..count).map(|n| format!("{prefix}{n}"));
    let expected: Vec<String> = proposed.filter(|text| outcomes[text].is_ok() || published.contains(text)).collect();
    assert_eq!(published, expected);
}

fn lobby_message_of_effect(effect: &Effect) -> Option<(Position, String)> {
    match effect {
        Effect::Entry { entry, room, .. } if *room == lobby_room() => match &entry.what {
            RoomEntryBody::Message { text, .. } => Some((entry.position, text.clone())),
            _ => None,
        },
        _ => None,
    }
}

async fn propose_numbered_messages(
    store: Store,
    session: SessionEpoch,
    node: usize,
    count: usize,
    outcomes: Arc<Mutex<ProposalOutcomes>>,
) {
    const IN_FLIGHT_MAX: u32 = 32;
    #[expect(clippy::disallowed_methods, reason = "a test")]
    let window = Arc::new(tokio::sync::Semaphore::new(IN_FLIGHT_MAX as usize));
    for n in 0..count {
        let permit = window.clone().acquire_owned().await.unwrap();
        let text = format!("{node}:{n}");
        let outcomes = outcomes.clone();
        let key = text.clone();
        let ticket = Ticket::new(move |outcome| {
            let result = outcome.map(|applied| applied.position).map_err(|why| why.to_string());
            outcomes.lock().unwrap().insert(key, result);
            drop(permit);
        });
        store.propose(publish_command(&session, text), ticket);
    }
    let all_permits_returned = window.acquire_many(IN_FLIGHT_MAX);
    drop(timeout(TEST_WAIT_TIMEOUT, all_permits_returned).await.expect("all tickets complete"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_for_longer_than_the_log_reaches_back_gets_a_snapshot() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let away = (leader + 1) % 3;
    let session = c.node(leader).open_lobby_session("client").await;
    c.stop_node(away).await;
    c.write_until_log_is_purged(leader, &session).await;
    // A leader keeps the entries that a recently seen node still needs, so it would send no snapshot. The follower has
    // already purged those entries, so make it the leader.
    c.replace_leader(leader).await;
    c.reopen_node(away).await;
    c.wait_started().await;
    c.assert_converged().await;
    // The player learns of the snapshot only after it has been applied.
    wait_until(|| c.node(away).installed_snapshots.load(Ordering::SeqCst) == 1).await;
    assert_eq!(c.node(away).lobby_texts(), c.node(leader).lobby_texts());

    // The node can propose on top of the installed snapshot, and restart from it.
    let local_session = c.node(away).open_lobby_session("own").await;
    c.node(away).execute_with_retry(publish_command(&local_session, "after")).await;
    c.stop_node(away).await;
    c.reopen_node(away).await;
    c.wait_started().await;
    c.assert_converged().await;
    assert_eq!(
        c.node(away).installed_snapshots.load(Ordering::SeqCst),
        0,
        "the restarted node needs no second snapshot"
    );
    assert!(c.node(away).lobby_texts().contains(&"after".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_reports_it_and_proposes_nothing_more() {
    let c = InProcessCluster::new(3).await;
    let removed = (c.leader_index().await + 1) % 3;
    let store = c.store(removed);
    let other = c.node((removed + 1) % 3);
    c.node(removed).open_session("client", "client").await;
    other.execute_with_retry(Command::Removed { node: store.node() }).await;
    let proposed = store.propose_and_wait(noop_command()).await;
    assert!(proposed.is_err(), "{proposed:?}");

    let why = timeout(TEST_WAIT_TIMEOUT, store.wait_for_fatal_error()).await.expect("it cannot continue");
    assert!(why.to_string().contains("removed"), "{why}");
    assert_eq!(other.store.read(|state| state.nodes().len()), 2);
    let attached = other.store.read(|state| state.session(&test_sid("client")).map(|s| state.is_attached(&s)));
    assert_ne!(attached, Some(true), "its sessions are detached or have expired, like any lost ones");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_log_is_gone_is_refused_and_not_taken_for_a_new_one() {
    let mut cluster = InProcessCluster::new(1).await;
    cluster.wait_started().await;
    cluster.stop_node(0).await;
    let log = cluster.data_dir(0).join("log");
    let aside = cluster.data_dir(0).with_extension("aside");
    std::fs::rename(&log, &aside).unwrap();

    for has_empty_log_directory in [false, true] {
        if has_empty_log_directory {
            std::fs::create_dir(&log).unwrap();
        }
        let listener = tokio::net::TcpListener::bind(ports::reserve_address()).await.unwrap();
        let Err(why) = cluster.try_open_node(0, listener).await else {
            panic!("a node without its log must not start")
        };
        let why = why.to_string();
        assert!(why.starts_with("refused: the log in ") && why.contains("move the whole data directory away"), "{why}");
    }

    std::fs::remove_dir(&log).unwrap();
    std::fs::rename(&aside, &log).unwrap();
    cluster.reopen_node(0).await;
    cluster.wait_started().await;
}

/// Restoring an old identity file must not make the node reuse an incarnation number.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_old_identity_file_starts_with_an_unused_incarnation() {
    let mut cluster = InProcessCluster::new(3).await;
    cluster.wait_started().await;
    let identity = cluster.data_dir(0).join("identity");
    let identity_of_first_run = std::fs::read(&identity).unwrap();
    cluster.stop_node(0).await;
    cluster.reopen_node(0).await;
    cluster.wait_started().await;
    cluster.stop_node(0).await;

    let applied_before = cluster.store(1).status().applied;
    std::fs::write(&identity, identity_of_first_run).unwrap();
    // The marker beside the data directory records the node's progress. With it, the node would refuse to start.
    std::fs::remove_file(folder_marker::path(&cluster.data_dir(0))).unwrap();
    cluster.reopen_node(0).await;
    cluster.wait_started().await;
    assert_eq!(cluster.store(0).incarnation(), 3, "this is its third start");
    let entries = cluster.store(1).status().applied - applied_before;
    assert!(entries < 100, "one start should take only a few entries, but took {entries}");
    cluster.assert_converged().await;
}

fn replace_dir_with_copy(from: &Path, to: &Path) {
    _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap().path();
        let to = to.join(file.file_name().unwrap());
        if file.is_dir() { replace_dir_with_copy(&file, &to) } else { _ = fs::copy(&file, &to).unwrap() }
    }
}

async fn expect_node_open_error(cluster: &InProcessCluster, i: usize) -> String {
    let listener = ports::listen(&cluster.listen_addrs[i]).await;
    match cluster.try_open_node(i, listener).await {
        Ok(_) => panic!("a node that lacks acknowledged entries must not start"),
        Err(why) => why.to_string(),
    }
}

/// An old copy could form a majority with a lagging node, and so lose acknowledged commands. A node detects the copy
/// by its *marker*, a file beside the data directory that records the node's progress.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_data_directory_does_not_start() {
    let mut c = InProcessCluster::new(1).await;
    let data = c.data_dir(0);
    let [after_first_run, mid_second_run, current] = ["early", "running", "last"].map(|name| data.with_extension(name));
    let back_up_to = |backup: &Path| replace_dir_with_copy(&data, backup);
    let restore_from = |backup: &Path| replace_dir_with_copy(backup, &data);

    c.stop_node(0).await;
    back_up_to(&after_first_run);
    c.reopen_node(0).await;
    let session = c.node(0).open_lobby_session("client").await;
    back_up_to(&mid_second_run);
    for n in 0..10 {
        c.node(0).execute_with_retry(publish_command(&session, format!("acknowledged {n}"))).await;
    }
    c.stop_node(0).await;
    back_up_to(&current);

    restore_from(&after_first_run);
    let why = expect_node_open_error(&c, 0).await;
    assert!(why.starts_with("refused: ") && why.contains("it was started 1 times, the node 2 times"), "{why}");

    restore_from(&mid_second_run);
    let why = expect_node_open_error(&c, 0).await;
    assert!(why.contains("its log ends at") && why.contains("moim node replace") && why.contains(".cluster"), "{why}");

    restore_from(&current);
    c.reopen_node(0).await;
    c.wait_started().await;
    assert_eq!(c.node(0).lobby_texts().len(), 10, "the current copy starts, with every message");
    c.stop_node(0).await;

    // An operator can still start an old copy by deleting the marker.
    restore_from(&mid_second_run);
    fs::remove_file(folder_marker::path(&data)).unwrap();
    c.reopen_node(0).await;
    c.wait_started().await;
    assert!(c.node(0).lobby_texts().is_empty());
}

/// Without a marker, it is the leader that detects the old copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_a_reverted_log_is_refused_until_its_current_log_is_restored() {
    let mut c = InProcessCluster::new(3).await;
    let leader = c.leader_index().await;
    let follower = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let data = c.data_dir(follower);
    let [old_copy, current_copy] = ["old", "new"].map(|name| data.with_extension(name));
    let session = c.node(leader).open_lobby_session("client").await;
    c.assert_converged().await;
    c.stop_node(follower).await;
    replace_dir_with_copy(&data, &old_copy);
    c.reopen_node(follower).await;
    c.wait_started().await;
    for n in 0..10 {
        c.node(leader).execute_with_retry(publish_command(&session, format!("acknowledged {n}"))).await;
    }
    c.assert_converged().await;
    c.stop_node(follower).await;
    replace_dir_with_copy(&data, &current_copy);

    replace_dir_with_copy(&old_copy, &data);
    fs::remove_file(folder_marker::path(&data)).unwrap();
    c.reopen_node(follower).await;
    let why = c.wait_for_refusal(follower).await;
    assert!(why.contains("had acknowledged") && why.contains("moim node replace"), "{why}");
    assert!(!c.store(follower).status().started);
    assert_eq!(c.store(leader).status().leader, Some(c.store(leader).node()), "it still leads");

    c.node(other).execute_with_retry(publish_command(&session, "the others continue")).await;
    c.stop_node(follower).await;
    replace_dir_with_copy(&current_copy, &data);
    c.reopen_node(follower).await;
    c.wait_started().await;
    c.assert_converged().await;
    assert!(
        c.store(leader).members().await.unwrap().iter().all(|member| member.note.is_none()),
        "no warning about the follower remains"
    );
}
