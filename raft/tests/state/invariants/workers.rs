//! Tests that a worker's operations, which it numbers in sequence, are applied exactly once and in order.

use moim_raft::command::{Broadcast, SocketChange, WorkerCommand, WorkerId, WorkerOperation, WorkerSession};

use super::*;

const WORKER: WorkerId = 9;
const NONE_CONFIRMED: u64 = 0;
const FIRST_INCARNATION: u64 = 1;

fn open_on_node(node: u64) -> WorkerOperation {
    WorkerOperation::Open(WorkerSession {
        sid: test_sid("ada"),
        ns: test_ns(),
        pid: test_pid("ada"),
        node,
        incarnation: FIRST_INCARNATION,
    })
}

impl StateTestDriver {
    fn apply_operation(&mut self, sequence: u64, operation: WorkerOperation) -> AppliedCommand {
        self.apply(Command::Worker(Box::new(WorkerCommand {
            worker: WORKER,
            sequence,
            confirmed: NONE_CONFIRMED,
            operation,
        })))
    }

    /// Broadcasts the sequence number as text, and returns true if that was applied. `confirmed` is the last number
    /// that the worker knows to be applied.
    fn worker_broadcast(&mut self, worker: WorkerId, sequence: u64, confirmed: u64) -> bool {
        let broadcast =
            Broadcast { rooms: Vec::new(), except: Vec::new(), json: sequence.to_string(), attachments: Vec::new() };
        let operation = WorkerOperation::Broadcast { ns: test_ns(), broadcast, keep_ms: HOUR_MS };
        let applied = self.apply(Command::Worker(Box::new(WorkerCommand { worker, sequence, confirmed, operation })));
        match &applied.effects[..] {
            [] => false,
            [Effect::Broadcast { .. }, last] if *last == (Effect::WorkerSequence { worker, sequence }) => true,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn duplicate_is_ignored() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let mut is_applied = |sequence| s.worker_broadcast(WORKER, sequence, NONE_CONFIRMED);
    assert!(!is_applied(0), "sequence numbers begin at 1");
    assert!(is_applied(1));
    assert!(!is_applied(1));
    assert!(is_applied(2));
    assert!(!is_applied(1));
    assert!(s.worker_broadcast(WORKER + 1, 1, NONE_CONFIRMED), "each worker has its own sequence");
}

#[test]
fn operation_after_a_gap_is_ignored_until_it_is_resent_in_order() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let mut is_applied = |sequence| s.worker_broadcast(WORKER, sequence, NONE_CONFIRMED);
    assert!(!is_applied(2));
    assert!(is_applied(1));
    assert!(!is_applied(3));
    assert!(!is_applied(u64::MAX));
    assert!(is_applied(2));
    assert!(is_applied(3));
}

#[test]
fn every_interleaving_of_two_proposing_nodes_stores_each_broadcast_once() {
    // Nodes 1 and 2 both propose operations 2 to 4. Each of six bits says which of them proposes next.
    for interleaving in (0..64_u64).filter(|bits| bits.count_ones() == 3) {
        let mut s = StateTestDriver::at_newest_level(|_| {});
        s.apply_operation(1, open_on_node(3));
        let mut last_sequence_by_node = [1, 1];
        for node_index in (0..6).map(|step| (interleaving >> step) & 1) {
            s.proposer = node_index + 1;
            let sequence = &mut last_sequence_by_node[node_index as usize];
            *sequence += 1;
            let confirmed = 1;
            s.worker_broadcast(WORKER, *sequence, confirmed);
        }
        let session = s.state.session(&test_sid("ada")).unwrap();
        let replay = s.state.replay(&session, Position(0), s.state.position(), LARGE_REPLAY_LIMIT).unwrap();
        let stored: Vec<_> = replay.broadcasts.into_iter().map(|(_, broadcast)| broadcast.json).collect();
        assert_eq!(stored, ["2", "3", "4"], "{interleaving:06b}");
    }
}

/// The record of a worker's last sequence number expires after a day. It is deleted when a new worker with a lower id
/// writes its first record. The old worker's `confirmed` number then takes its place.
#[test]
fn worker_continues_after_its_record_has_expired() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    s.worker_broadcast(WORKER, 1, NONE_CONFIRMED);
    s.stamp += DAY_MS;
    s.worker_broadcast(WORKER - 1, 1, NONE_CONFIRMED);
    assert_eq!(s.state.worker_sequence(WORKER), Some(1));
    s.stamp += 1;
    s.worker_broadcast(WORKER - 2, 1, NONE_CONFIRMED);
    assert_eq!([WORKER - 1, WORKER].map(|worker| s.state.worker_sequence(worker)), [Some(1), None]);
    let confirmed = 1;
    assert!(!s.worker_broadcast(WORKER, 1, confirmed), "a duplicate");
    assert!(!s.worker_broadcast(WORKER, 3, confirmed), "after a gap");
    assert!(s.worker_broadcast(WORKER, 2, confirmed));
}

#[test]
fn open_for_a_dead_incarnation_is_refused_and_takes_its_sequence_number() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    s.start_node(2);
    let refused = s.apply_operation(1, open_on_node(2));
    assert_eq!(refused.reply, Reply::Refused(Refusal::Moved));
    assert_eq!(refused.effects, [Effect::WorkerSequence { worker: WORKER, sequence: 1 }]);
    assert_eq!(s.session_status("ada"), SessionStatus::Absent);
    let change = WorkerOperation::ChangeSocket { sid: test_sid("ada"), change: SocketChange::Data("{}".into()) };
    assert_eq!(s.apply_operation(2, change).reply, Reply::Refused(Refusal::UnknownSession));
    assert!(s.worker_broadcast(WORKER, 3, NONE_CONFIRMED));
}

#[test]
fn session_belongs_to_the_node_of_its_client_and_not_to_the_proposer() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    s.apply_operation(1, open_on_node(2));
    s.start_node(1);
    assert_eq!(s.session_status("ada"), SessionStatus::Attached);
    s.start_node(2);
    assert_eq!(s.session_status("ada"), SessionStatus::Lost);
}

#[test]
fn change_of_a_replaced_connection_is_refused_but_one_from_before_an_upgrade_is_not() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let sid = test_sid("ada");
    let mut sequence = 1;
    let epoch = |generation| SessionEpoch { sid: sid.clone(), generation };
    let mut join_at_generation = |s: &mut StateTestDriver, generation, room: &str| {
        sequence += 1;
        let change = SocketChange::Join(vec![room.to_owned()]);
        s.apply_operation(sequence, WorkerOperation::FencedChange { epoch: epoch(generation), change }).reply
    };
    s.apply_operation(1, open_on_node(1));
    // `Keep` is an upgrade in place. It starts generation 2 on the same connection.
    s.apply(Command::Keep(epoch(1)));
    assert_eq!(join_at_generation(&mut s, 1, "a"), Reply::Done);

    // A resume starts generation 3 on a new connection, and another upgrade starts generation 4.
    let user = sid.as_str();
    assert!(matches!(s.resume_session(&epoch(2), "ada", user), Reply::Seated { generation: 3, .. }));
    s.apply(Command::Keep(epoch(3)));
    assert_eq!(join_at_generation(&mut s, 1, "b"), Reply::Refused(Refusal::Moved));
    assert_eq!(join_at_generation(&mut s, 2, "c"), Reply::Refused(Refusal::Moved));
    assert_eq!(join_at_generation(&mut s, 3, "d"), Reply::Done);
    assert_eq!(join_at_generation(&mut s, 4, "e"), Reply::Done);
    assert_eq!(Vec::from_iter(s.state.socket_rooms(&sid).into_keys()), ["a", "d", "e"]);

    s.apply(Command::Close(epoch(4)));
    assert_eq!(s.state.last_worker_resume(&sid), None, "the record of the resume is deleted with the session");
}
