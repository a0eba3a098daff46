//! Tests of the state machine for cases that openraft's test suite does not cover.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
};

use futures_util::stream;
use openraft::{EntryPayload, entry::RaftEntry};

use super::*;
use crate::{
    codec::{self, EnvelopeKind},
    command::{Batch, Command, Limits, NodeInfo},
    level,
    raft::EncodedBatch,
    wire::WireLogId,
};

const PROPOSER_ID: NodeId = 1;
const OWN_ID: NodeId = 2;

fn open_test_state_machine(dir: &Path) -> StateMachine {
    let (feed, _player) = mpsc::channel(1);
    open_with_feed(dir, feed)
}

fn open_with_feed(dir: &Path, feed: mpsc::Sender<Play>) -> StateMachine {
    let snapshots = Snapshots::open(&dir.join("snapshots")).expect("a directory");
    let (checkpoints, loaded) = Checkpoints::open(&dir.join("state"), &snapshots).expect("a usable directory");
    let opened = StateMachine::open(
        OWN_ID,
        level::KNOWN,
        checkpoints,
        loaded,
        snapshots,
        Arc::default(),
        feed,
        CancellationToken::new(),
    );
    let (machine, _dropped) = opened.expect("a usable checkpoint");
    machine
}

fn command_batch_at_index(index: u64, commands: Vec<Command>) -> Batch {
    Batch { node: PROPOSER_ID, incarnation: 1, sequence: index, stamp: index, commands }
}

async fn apply_commands(machine: &mut StateMachine, index: u64, commands: Vec<Command>) {
    let body =
        codec::encode_with_envelope(EnvelopeKind::Batch, &command_batch_at_index(index, commands)).expect("plain data");
    let id = LogId::from(WireLogId { term: 1, node: PROPOSER_ID, index });
    let entry = LogEntry::new(id, EntryPayload::Normal(EncodedBatch(body.into())));
    machine.apply(stream::iter([Ok((entry, None))])).await.expect("applied");
}

#[tokio::test]
async fn a_half_applied_entry_is_not_checkpointed_after_a_panic() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut machine = open_test_state_machine(dir.path());
    apply_commands(&mut machine, 1, vec![Command::Started(NodeInfo::default())]).await;
    let before = machine.replica.lock().state.hash();
    // The closure owns the machine, so the panic drops it while unwinding.
    let panic_midway = move || {
        // Change the state without advancing its index, as a panic inside apply would.
        machine.replica.lock().state.apply(&command_batch_at_index(2, vec![Command::SetLimits(Limits::default())]));
        assert_ne!(machine.replica.lock().state.hash(), before);
        resume_unwind(Box::new("midway"))
    };
    assert!(catch_unwind(AssertUnwindSafe(panic_midway)).is_err());

    let mut machine = open_test_state_machine(dir.path());
    apply_commands(&mut machine, 1, vec![Command::Started(NodeInfo::default())]).await;
    assert_eq!(machine.replica.lock().state.hash(), before, "dropping the machine must not have saved the half entry");
}

/// Checkpoints are in directories numbered from 1, and installing a snapshot creates the next one.
#[tokio::test]
async fn a_replaced_checkpoint_stays_on_disk_while_it_is_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut machine = open_test_state_machine(dir.path());
    apply_commands(&mut machine, 1, vec![Command::Started(NodeInfo::default())]).await;
    let (file, point) = machine.snapshot().await.expect("the disk has space");
    let received = dir.path().join("received");
    let state_dir_exists = |name: &str| dir.path().join("state").join(name).exists();

    // This installation bypasses the machine, which therefore keeps reading checkpoint 1.
    std::fs::copy(&file, &received).expect("the disk has space");
    let install = machine.checkpoints.install(&received, point.applied.map(LogId::from));
    drop(receive_checkpoint_result(install).await.expect("the snapshot is intact"));
    assert!(state_dir_exists("1") && state_dir_exists("2"), "the machine still reads the first checkpoint");

    // This one goes through the machine, which switches to checkpoint 3.
    std::fs::copy(&file, &received).expect("the disk has space");
    let Snapshot { meta, snapshot } = to_raft_snapshot(received, point).expect("a valid snapshot");
    machine.install_snapshot(&meta, snapshot).await.expect("the snapshot is intact");
    machine.snapshot().await.expect("queued behind the deletion of the old checkpoints");
    assert!(!state_dir_exists("1") && !state_dir_exists("2") && state_dir_exists("3"));
}

#[tokio::test]
async fn a_requested_checkpoint_leaves_nothing_for_the_next_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut machine = open_test_state_machine(dir.path());
    apply_commands(&mut machine, 1, vec![Command::Started(NodeInfo::default())]).await;
    for _ in 0..2 {
        machine.checkpoint().await.expect("the disk has space");
        assert_eq!(machine.checkpoints.written(), 1, "the second request has nothing to write");
    }
}

#[tokio::test]
async fn an_entry_that_is_not_the_next_stops_the_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut machine = open_test_state_machine(dir.path());
    machine.replica.refuse_gaps();
    apply_commands(&mut machine, 1, vec![Command::Started(NodeInfo::default())]).await;
    let repeated = 1;
    let after_gap = 3;
    for index in [repeated, after_gap] {
        let entry = LogEntry::new(WireLogId { term: 1, node: PROPOSER_ID, index }.into(), EntryPayload::Blank);
        assert!(machine.apply_entry(entry).await.is_err());
    }
    assert!(matches!(*machine.replica.failed().borrow(), Some(Error::Refused(_))));
    assert_eq!(*machine.replica.applied().borrow(), 1);
}

#[tokio::test]
async fn the_feed_has_an_age_while_apply_waits_for_it_but_not_once_the_player_has_stopped() {
    let dir = tempfile::tempdir().expect("a directory");
    let (feed, player) = mpsc::channel(1);
    let machine = open_with_feed(dir.path(), feed);
    machine.send_to_player(Play::Led(1)).await;
    let mut blocked = Box::pin(machine.send_to_player(Play::Led(2)));
    assert!(futures_util::FutureExt::now_or_never(&mut blocked).is_none());

    let has_age = |played_items| !machine.replica.feed_age(played_items).is_zero();
    assert_eq!([0, 1, 2].map(has_age), [true, true, false]);
    drop(player);
    assert!(!has_age(0));
}
