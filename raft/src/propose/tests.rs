//! Tests how proposals are grouped into batches, and that every ticket gets the right outcome.

use std::sync::{Arc, Mutex as StdMutex};

use super::{
    queue::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, QUEUED_COMMANDS_MAX},
    *,
};
use crate::{
    command::{Room, SessionEpoch, Sid},
    state::State,
};

const NODE: u64 = 9;

/// Records each resolved ticket as "name: outcome", in the order of resolution.
type TicketOutcomes = Arc<StdMutex<Vec<String>>>;

fn recording_ticket(outcomes: &TicketOutcomes, name: &str) -> Ticket {
    let outcomes = outcomes.clone();
    let name = name.to_owned();
    Ticket::new(move |outcome| {
        let what = outcome.map_or_else(|e| format!("{name}: {e}"), |_| format!("{name}: done"));
        outcomes.lock().unwrap().push(what);
    })
}

fn resolved_names(outcomes: &TicketOutcomes) -> Vec<String> {
    outcomes.lock().unwrap().iter().map(|outcome| outcome.split(':').next().unwrap().to_owned()).collect()
}

fn publish(text: String) -> Command {
    let by = SessionEpoch { sid: Sid::from_random([7; 16]), generation: 1 };
    Command::Publish { by, room: Room::new("r").unwrap(), text, mid: None }
}

/// A message whose extra fields are as long as its text.
fn publish_with_extra_fields(text: &str) -> Command {
    let Command::Publish { by, room, text, mid } = publish(text.to_owned()) else { unreachable!("it is a message") };
    Command::PublishObject { by, room, fields: text.clone(), text, mid }
}

/// Proposals in incarnation 1, and the progress to pass to `try_start_batch`, as if batch 1 had been applied.
fn started_proposals() -> (Proposals, OwnBatchProgress) {
    let proposals = Proposals::default();
    proposals.begin_incarnation(1);
    proposals.accept();
    (proposals, OwnBatchProgress { incarnation: 1, sequence: 1, over: false })
}

fn push_copies(proposals: &Proposals, count: usize, command: Command) {
    for _ in 0..count {
        proposals.push(command.clone(), Ticket::fire_and_forget());
    }
}

struct BatchId {
    incarnation: u64,
    sequence: u64,
}

fn put_in_flight(proposals: &Proposals, id: BatchId, commands: Vec<Command>, tickets: Vec<Ticket>) -> Batch {
    proposals.start_batch(NODE, id.incarnation, id.sequence, commands, tickets)
}

fn is_incarnation_over(proposals: &Proposals) -> bool {
    proposals.watch_batch_progress().borrow().over
}

#[test]
fn session_commands_have_priority_and_others_keep_their_order() {
    let (proposals, last_batch) = started_proposals();
    let session_command = Command::Lost(Vec::new());
    let object = publish_with_extra_fields("2");
    proposals.set_level(object.level());
    for command in [publish("1".into()), object.clone(), session_command.clone(), publish("3".into())] {
        proposals.push(command, Ticket::fire_and_forget());
    }
    let batch = proposals.try_start_batch(NODE, last_batch).unwrap();
    assert_eq!(batch.commands, [session_command, publish("1".into()), object, publish("3".into())]);
    assert_eq!((batch.incarnation, batch.sequence), (1, 2));
}

#[test]
fn a_batch_is_bounded_by_commands_and_by_bytes() {
    let (proposals, last_batch) = started_proposals();
    let next_batch_len = || proposals.try_start_batch(NODE, last_batch).unwrap().commands.len();

    push_copies(&proposals, BATCH_COMMANDS_MAX + 1, publish(String::new()));
    assert_eq!(next_batch_len(), BATCH_COMMANDS_MAX);
    assert_eq!(next_batch_len(), 1);

    push_copies(&proposals, 5, publish("x".repeat(BATCH_BYTES_MAX / 3)));
    assert_eq!(next_batch_len(), 3, "each text takes a third of a batch");
    assert_eq!(next_batch_len(), 2);

    proposals.push(publish("x".repeat(TEXT_BYTES_MAX)), Ticket::fire_and_forget());
    assert_eq!(next_batch_len(), 1, "the longest allowed text");

    proposals.set_level(level::MESSAGE_FIELDS);
    push_copies(&proposals, 5, publish_with_extra_fields(&"x".repeat(BATCH_BYTES_MAX / 6)));
    assert_eq!(next_batch_len(), 3, "text and fields each take a sixth of a batch");
    assert_eq!(next_batch_len(), 2);
    assert_eq!(proposals.queue.lock().bytes(), 0);
}

#[test]
fn a_session_note_counts_towards_the_size_of_a_batch() {
    let (proposals, last_batch) = started_proposals();
    proposals.set_level(level::SESSION_NOTES);
    let by = SessionEpoch { sid: Sid::from_random([1; _]), generation: 1 };
    let note = Command::Note { by, note: vec![0; BATCH_BYTES_MAX / 3] };
    push_copies(&proposals, 5, note);
    let batch = proposals.try_start_batch(NODE, last_batch).unwrap();
    assert_eq!(batch.commands.len(), 3, "each note takes a third of a batch");
}

#[test]
fn a_proposal_over_a_limit_or_without_a_quorum_fails_at_once() {
    let outcomes = TicketOutcomes::default();
    let (proposals, _) = started_proposals();
    proposals.push(publish("x".repeat(TEXT_BYTES_MAX + 1)), recording_ticket(&outcomes, "large"));
    push_copies(&proposals, QUEUED_COMMANDS_MAX, publish(String::new()));
    proposals.push(publish(String::new()), recording_ticket(&outcomes, "one more"));
    proposals.refuse("no quorum");
    proposals.push(publish(String::new()), recording_ticket(&outcomes, "late"));
    let outcomes = outcomes.lock().unwrap();
    let expected = ["large: refused", "one more: unavailable: overloaded", "late: unavailable: no quorum"];
    assert!(outcomes.iter().zip(expected).all(|(outcome, expected)| outcome.starts_with(expected)), "{outcomes:?}");
    assert_eq!(outcomes.len(), 3);
}

#[test]
fn a_command_above_the_clusters_level_is_refused_until_the_level_rises() {
    let outcomes = TicketOutcomes::default();
    let (proposals, last_batch) = started_proposals();
    proposals.set_level(0);
    proposals.push(publish("early".into()), recording_ticket(&outcomes, "early"));
    assert!(outcomes.lock().unwrap()[0].starts_with("early: unavailable: the cluster is at level 0 until all"));

    proposals.set_level(1);
    proposals.push(publish("in time".into()), recording_ticket(&outcomes, "in time"));
    assert_eq!(proposals.try_start_batch(NODE, last_batch).unwrap().commands, [publish("in time".into())]);
}

#[test]
fn level_2_commands_are_refused_until_the_cluster_reaches_level_2() {
    let outcomes = TicketOutcomes::default();
    let (proposals, last_batch) = started_proposals();
    proposals.set_level(1);
    let level_2_commands = [Command::ForgetMids(Vec::new()), Command::Undrain { node: NODE, incarnation: 1 }];
    for command in level_2_commands.clone() {
        proposals.push(command, recording_ticket(&outcomes, "early"));
        let outcome = outcomes.lock().unwrap().pop().unwrap();
        assert!(outcome.starts_with("early: unavailable: the cluster is at level 1 until"), "{outcome}");
    }
    proposals.set_level(2);
    level_2_commands.iter().for_each(|command| proposals.push(command.clone(), Ticket::fire_and_forget()));
    assert_eq!(proposals.try_start_batch(NODE, last_batch).unwrap().commands, level_2_commands);
}

#[test]
fn every_ticket_is_resolved_whatever_ends_the_wait() {
    let (proposals, last_batch) = started_proposals();
    let send_one_and_queue_one = |proposals: &Proposals| {
        let outcomes = TicketOutcomes::default();
        proposals.push(publish("1".into()), recording_ticket(&outcomes, "in flight"));
        proposals.try_start_batch(NODE, last_batch).unwrap();
        proposals.push(publish("2".into()), recording_ticket(&outcomes, "queued"));
        outcomes
    };

    let outcomes = send_one_and_queue_one(&proposals);
    proposals.time_out(Instant::now() + PROPOSAL_TIMEOUT);
    assert_eq!(resolved_names(&outcomes), ["queued", "in flight"], "after a timeout");

    let outcomes = send_one_and_queue_one(&proposals);
    proposals.end_incarnation(1);
    proposals.refuse("starting again");
    assert_eq!(resolved_names(&outcomes), ["in flight", "queued"], "after the incarnation has ended");

    proposals.accept();
    let outcomes = send_one_and_queue_one(&proposals);
    proposals.close("stopping");
    assert_eq!(resolved_names(&outcomes), ["queued", "in flight"], "after closing");

    let (proposals, _) = started_proposals();
    let outcomes = send_one_and_queue_one(&proposals);
    drop(proposals);
    assert_eq!(resolved_names(&outcomes).len(), 2, "after a drop");
}

#[test]
fn an_applied_batch_gives_its_tickets_to_the_player_and_a_skipped_one_keeps_them() {
    let outcomes = TicketOutcomes::default();
    let (proposals, last_batch) = started_proposals();
    proposals.push(publish("1".into()), recording_ticket(&outcomes, "one"));
    let batch = proposals.try_start_batch(NODE, last_batch).unwrap();
    assert!(proposals.complete_batch(&batch, &BatchOutcome::Skipped(BatchSkipReason::TooEarly)).is_empty());
    assert!(outcomes.lock().unwrap().is_empty());

    let tickets = proposals.complete_batch(&batch, &BatchOutcome::Applied(Vec::new()));
    assert_eq!(tickets.len(), 1);
    assert_eq!(
        *proposals.watch_batch_progress().borrow(),
        OwnBatchProgress { incarnation: 1, sequence: 2, over: false }
    );

    // Resolve the ticket as the player would. Any outcome will do, so take that of a start on an empty state.
    let started = Batch { sequence: 1, commands: vec![Command::Started(Default::default())], ..batch };
    let BatchOutcome::Applied(applied) = State::default().apply(&started) else { panic!("a first start counts") };
    tickets.into_iter().for_each(|ticket| ticket.resolve(Ok(&applied[0])));

    assert!(proposals.complete_batch(&batch, &BatchOutcome::Skipped(BatchSkipReason::Repeated)).is_empty());
    assert!(!is_incarnation_over(&proposals), "a batch that was sent twice is harmless");
    assert_eq!(*outcomes.lock().unwrap(), ["one: done"]);
}

#[test]
fn each_batch_in_flight_keeps_its_tickets_until_it_is_applied_or_its_incarnation_ends() {
    let outcomes = TicketOutcomes::default();
    let (proposals, _) = started_proposals();
    let [batch_2, batch_3, _batch_4] = [2, 3, 4].map(|sequence: u64| {
        let ticket = recording_ticket(&outcomes, &sequence.to_string());
        put_in_flight(&proposals, BatchId { incarnation: 1, sequence }, Vec::new(), vec![ticket])
    });
    proposals.complete_batch(&batch_3, &BatchOutcome::Skipped(BatchSkipReason::TooEarly));
    let tickets_of_batch_2 = proposals.complete_batch(&batch_2, &BatchOutcome::Applied(Vec::new()));
    drop(tickets_of_batch_2);
    proposals.complete_batch(&batch_2, &BatchOutcome::Skipped(BatchSkipReason::Repeated));
    assert_eq!(resolved_names(&outcomes), ["2"], "dropping a ticket resolves it, and the others are still in flight");

    proposals.end_incarnation(1);
    assert_eq!(resolved_names(&outcomes), ["2", "3", "4"]);
}

#[test]
fn a_reused_sequence_number_ends_the_incarnation() {
    let outcomes = TicketOutcomes::default();
    let (proposals, _) = started_proposals();
    let started = vec![Command::Started(Default::default())];
    let ticket = recording_ticket(&outcomes, "one");
    let batch = put_in_flight(&proposals, BatchId { incarnation: 1, sequence: 1 }, started, vec![ticket]);
    // The batch is skipped as a duplicate although it was never applied, so another process has used its number.
    assert!(proposals.complete_batch(&batch, &BatchOutcome::Skipped(BatchSkipReason::Repeated)).is_empty());
    assert!(is_incarnation_over(&proposals), "otherwise the batch would be retried forever");
    assert_eq!(resolved_names(&outcomes), ["one"]);
}

#[test]
fn only_a_live_incarnation_is_superseded_by_a_later_one() {
    let (proposals, _) = started_proposals();
    proposals.end_incarnation(1);
    proposals.begin_incarnation(2);
    assert!(!proposals.is_superseded_by(3), "incarnation 2 is not live yet");

    let batch = put_in_flight(&proposals, BatchId { incarnation: 2, sequence: 1 }, Vec::new(), Vec::new());
    proposals.complete_batch(&batch, &BatchOutcome::Applied(Vec::new()));
    assert!(proposals.is_superseded_by(3), "the first applied batch has made incarnation 2 live");
    assert!(!proposals.is_superseded_by(2), "2 is this process's own incarnation");

    proposals.end_incarnation(2);
    assert!(!proposals.is_superseded_by(3), "after 2 has ended, 3 is this process's own next incarnation");
}

#[test]
fn the_end_of_an_earlier_incarnation_does_not_end_this_one() {
    let outcomes = TicketOutcomes::default();
    let (proposals, _) = started_proposals();
    proposals.begin_incarnation(5);
    let ticket = recording_ticket(&outcomes, "one");
    put_in_flight(&proposals, BatchId { incarnation: 5, sequence: 1 }, vec![publish("1".into())], vec![ticket]);
    proposals.end_incarnation(4);
    assert!(outcomes.lock().unwrap().is_empty(), "the batch of incarnation 5 is still in flight");
    let progress = *proposals.watch_batch_progress().borrow();
    assert!(progress.over && progress.incarnation == 4, "only the end of incarnation 4 is recorded");
    proposals.end_incarnation(5);
    assert_eq!(resolved_names(&outcomes), ["one"]);
    assert!(is_incarnation_over(&proposals));
}

#[test]
fn an_installed_snapshot_ends_only_an_incarnation_that_was_live() {
    let outcomes = TicketOutcomes::default();
    let proposals = Proposals::default();
    let install_snapshot_after = |last: BatchId| {
        let is_live = true;
        proposals.resume_from_snapshot(last.incarnation, last.sequence, is_live);
    };
    proposals.begin_incarnation(5);
    let start = vec![Command::Started(Default::default())];
    let ticket = recording_ticket(&outcomes, "start");
    put_in_flight(&proposals, BatchId { incarnation: 5, sequence: 1 }, start, vec![ticket]);

    install_snapshot_after(BatchId { incarnation: 4, sequence: 30 });
    assert!(
        !is_incarnation_over(&proposals) && outcomes.lock().unwrap().is_empty(),
        "the snapshot is from an earlier incarnation"
    );

    install_snapshot_after(BatchId { incarnation: 5, sequence: 1 });
    assert_eq!(
        *proposals.watch_batch_progress().borrow(),
        OwnBatchProgress { incarnation: 5, sequence: 1, over: false },
        "the snapshot contains the start, so the incarnation is live from now on"
    );

    let ticket = recording_ticket(&outcomes, "one");
    put_in_flight(&proposals, BatchId { incarnation: 5, sequence: 2 }, vec![publish("1".into())], vec![ticket]);
    install_snapshot_after(BatchId { incarnation: 5, sequence: 2 });
    assert!(is_incarnation_over(&proposals), "it was live, and the skipped commands may have attached sessions to it");
    assert_eq!(resolved_names(&outcomes), ["start", "one"]);
}

#[test]
fn closed_proposals_never_accept_again() {
    let outcomes = TicketOutcomes::default();
    let (proposals, _) = started_proposals();
    proposals.close("closed");
    proposals.refuse("no quorum");
    proposals.accept();
    proposals.push(publish("1".into()), recording_ticket(&outcomes, "one"));
    assert_eq!(*outcomes.lock().unwrap(), ["one: unavailable: closed"]);
}
