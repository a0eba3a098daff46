//! Tests of the state that serves the backend: the webhook's outbox, rewritten messages, room data, push queries and an
//! operator's edits. The outbox has a *gap* while the backend has not acked the loss of an event.

use moim_raft::{
    command::{ClusterEventKind, DeletionKind, EventId, MessageEdit, WebhookSubscription},
    level,
};

use super::*;

fn subscribe(s: &mut StateTestDriver, event_type: &str, bytes_max: u64) {
    s.apply(Command::DeclareWebhook(Some(WebhookSubscription { types: [event_type.to_owned()].into(), bytes_max })));
}

fn lobby_with_alice(change: impl FnOnce(&mut Limits)) -> (StateTestDriver, SessionEpoch) {
    let mut s = StateTestDriver::at_newest_level(change);
    let alice = s.open_session("a", "alice");
    s.join(&alice, "lobby");
    (s, alice)
}

fn outbox_event_ids(s: &StateTestDriver) -> Vec<EventId> {
    let ids: Vec<_> = s.state.outbox_events().map(|(id, _)| id).collect();
    assert_eq!(reloaded(&s.state).outbox(), s.state.outbox());
    assert_eq!(ids.len() as u64, s.state.outbox().events);
    ids
}

fn publish_and_get_event_ids(s: &mut StateTestDriver, by: &SessionEpoch, count: usize) -> Vec<EventId> {
    (0..count).map(|_| EventId { position: s.publish(by, "lobby", "1").position, index: 0 }).collect()
}

/// A compaction purges deleted data from the files, but not from the outbox, so the ack of those events makes another
/// compaction due.
#[test]
fn the_outbox_keeps_deleted_messages_until_their_ack_and_then_asks_for_a_compaction() {
    let (mut s, alice) = lobby_with_alice(|limits| limits.history_size = 2);
    s.publish(&alice, "lobby", "1");
    subscribe(&mut s, "message", 1 << 20);
    let sent = publish_and_get_event_ids(&mut s, &alice, 5);
    s.apply(Command::Compact);
    assert!(!s.state.outbox().has_deferred_compaction, "nothing was deleted yet");

    s.apply(Command::Delete { by: alice, room: test_room("lobby"), message: sent[4].position });
    s.apply(Command::Compact);
    assert_eq!(outbox_event_ids(&s), sent, "neither trimming nor deletion removes an event");
    assert_eq!(s.state.first_uncompacted(DeletionKind::Erasure), None);

    let ack = |nth: usize| Command::AckWebhook(sent[nth]);
    s.apply_all(vec![ack(2), ack(2), ack(0)]);
    assert_eq!(outbox_event_ids(&s), &sent[3..], "an ack covers earlier events; repeated and late acks do nothing");
    assert_eq!(s.state.outbox().gap(), None);
    assert!(s.state.first_uncompacted(DeletionKind::Erasure).is_some(), "the acked events count as a new deletion");
}

#[test]
fn a_full_outbox_drops_the_oldest_events_and_has_a_gap_until_that_is_acked() {
    let (mut s, alice) = lobby_with_alice(|_| {});
    subscribe(&mut s, "message", 1000);
    let sent = publish_and_get_event_ids(&mut s, &alice, 30);
    let (dropped, kept) = sent.split_at(s.state.outbox().dropped as usize);
    assert!((800..=1000).contains(&s.state.outbox().bytes), "no more is dropped than necessary");
    s.apply(Command::AckWebhook(sent[0]));
    assert_eq!(s.state.outbox().gap(), dropped.last().copied(), "the gap is the id of the last dropped event");
    s.apply(Command::AckWebhook(*dropped.last().unwrap()));
    assert_eq!(outbox_event_ids(&s), kept);
    assert_eq!(s.state.outbox().gap(), None);
}

#[test]
fn only_the_oldest_event_is_skipped_and_leaves_a_gap() {
    let (mut s, alice) = lobby_with_alice(|_| {});
    subscribe(&mut s, "message", 1000);
    let sent = publish_and_get_event_ids(&mut s, &alice, 3);
    let mut skip = |nth: usize| s.apply_for_reply(Command::SkipWebhookEvent(sent[nth]));
    assert_eq!(skip(1), Reply::Refused(Refusal::NotFound), "it is not the oldest");
    assert_eq!(skip(0), Reply::Done);
    assert_eq!(skip(0), Reply::Refused(Refusal::NotFound), "it is gone");
    assert_eq!(outbox_event_ids(&s), &sent[1..]);
    assert_eq!(s.state.outbox().gap(), Some(sent[0]));
    assert_eq!(sent[0].to_string().parse(), Ok(sent[0]), "an id survives a round trip through text");
}

#[test]
fn the_outbox_lasts_as_long_as_any_node_has_a_webhook() {
    let (mut s, alice) = lobby_with_alice(|_| {});
    let node_of_alice = 1;
    let restarted_node = 2;
    subscribe(&mut s, "left", 1000);
    s.proposer = restarted_node;
    subscribe(&mut s, "message", 1000);
    s.start_node(restarted_node);

    s.proposer = node_of_alice;
    s.publish(&alice, "lobby", "1");
    s.leave(&alice, "lobby");
    s.apply(Command::DeclareWebhook(None));
    assert_eq!(outbox_event_ids(&s).len(), 2, "both events stay, because the restarted node still has a webhook");

    s.apply(Command::Removed { node: restarted_node });
    assert_eq!((outbox_event_ids(&s).len(), s.state.outbox().bytes), (0, 0));
}

/// The application may rewrite a message before it is stored, and differently for each retry with the same `mid`.
#[test]
fn a_retry_is_recognised_by_its_original_however_it_was_changed() {
    let (mut s, alice) = lobby_with_alice(|_| {});
    let message = |mid: &str, text: &str| Command::Publish {
        by: alice.clone(),
        room: test_room("lobby"),
        text: text.into(),
        mid: Some(mid.into()),
    };
    let mut send = |mid: &str, sent: &str, stored: &str| {
        let original = s.state.mid_hashes(&message(mid, sent));
        let rewritten = Command::Rewritten { message: message(mid, stored).into(), original };
        s.apply_for_reply(if sent == stored { message(mid, sent) } else { rewritten })
    };
    for (mid, stored_first) in [("1", "changed"), ("2", "original")] {
        let first_reply = send(mid, "original", stored_first);
        assert_eq!(send(mid, "original", "changed anew"), first_reply, "a retry that is rewritten");
        assert_eq!(send(mid, "original", "original"), first_reply, "a retry that is not rewritten");
        assert_eq!(send(mid, "another", "changed"), Reply::Refused(Refusal::MidReused), "the client sent another text");
    }
    assert_eq!(s.history_texts("lobby"), ["+alice", "changed", "original"]);
}

#[test]
fn room_data_keeps_an_empty_room_alive_and_leaves_no_row_once_removed() {
    let (mut s, _) = lobby_with_alice(|_| {});
    let set = |data: Option<&str>| Command::SetRoomData {
        ns: test_ns(),
        room: test_room("new"),
        data: data.map(str::to_owned),
    };
    let room_name_in_key = b"new\0";
    let rows = |s: &StateTestDriver| s.state.pairs().filter(|(key, _)| key.ends_with(room_name_in_key)).count();
    for removal in [set(None), Command::DeleteRoom { ns: test_ns(), room: test_room("new") }] {
        assert_eq!(s.apply(set(Some("1"))).effects.len(), 1);
        assert_eq!(s.apply(set(Some("1"))).effects.len(), 0, "the same data has no effect");
        assert_eq!(rows(&s), 2, "the room and its data");
        s.apply(removal);
        assert_eq!(rows(&s), 0);
    }
}

/// A push is due for a message sent while the user is offline, or still unread when the user goes offline.
#[test]
fn each_unread_message_is_found_by_exactly_one_of_the_push_queries() {
    let (mut s, alice) = lobby_with_alice(|limits| limits.presence_limit = 0);
    let ns = test_ns();
    let room = test_room("lobby");
    let user = test_user("bob");
    subscribe(&mut s, "offline", 1000);
    let before_join = s.publish(&alice, "lobby", "1").position;
    let bob = s.open_session("b", "bob");
    s.join(&bob, "lobby");
    let read = s.publish(&alice, "lobby", "1").position;
    let unread = s.publish(&alice, "lobby", "1").position;
    s.apply(Command::Read(vec![ReadMark { ns: test_ns(), user: user.clone(), room: room.clone(), message: read }]));
    s.resume_session(&bob, "b", "bob");
    s.apply(Command::Close(epoch_at_generation(&bob, 2)));
    let while_offline = s.publish(&alice, "lobby", "1").position;

    let offline_recipients = |s: &StateTestDriver, message| {
        let limit = 9;
        let (users, _cursor) = s.state.offline_recipients((&ns, &room), message, None, limit);
        users
    };
    for sent_earlier in [before_join, read, unread] {
        assert_eq!(offline_recipients(&s, sent_earlier), []);
    }
    assert_eq!(offline_recipients(&s, while_offline), std::slice::from_ref(&user));

    let (_, event) = s.state.outbox_events().next().unwrap();
    let ClusterEventKind::Offline { since, .. } = event.kind else { panic!("{event:?}") };
    let missed = s.state.messages_above_read_mark((&ns, &room), &user, (since, event.position));
    assert_eq!(missed.map(|message| message.position).collect::<Vec<_>>(), [unread], "unread when bob went offline");

    s.apply(Command::Ban { user: user.clone(), for_ms: None, reason: String::new() });
    assert_eq!(offline_recipients(&s, while_offline), [], "a banned user gets no push");
    assert_eq!(s.state.messages_above_read_mark((&ns, &room), &user, (since, while_offline)).count(), 0);
}

#[test]
fn a_late_edit_of_an_operator_undoes_no_later_one() {
    let (mut s, alice) = lobby_with_alice(|limits| limits.history_size = 1);
    let message = s.publish(&alice, "lobby", "0").position;
    let mut edit = |text: &str, revision| {
        let edit = Box::new(MessageEdit { message, text: text.into(), fields: String::new(), revision });
        match s.apply(Command::PostEdit { ns: test_ns(), room: test_room("lobby"), edit }) {
            AppliedCommand { reply: Reply::Refused(why), .. } => Err(why),
            applied => Ok(applied.effects.len()),
        }
    };
    let announced = Ok(1);
    let no_effect = Ok(0);
    assert_eq!(edit("0", Some(2)), announced, "the revision counts although the text stays");
    assert_eq!([edit("1", Some(1)), edit("1", Some(2))], [Err(Refusal::StaleRevision(2)); 2]);
    assert_eq!(edit("3", Some(3)), announced);
    assert_eq!(edit("3", Some(3)), no_effect, "a retry");
    assert_eq!(edit("4", None), announced, "an edit without a revision always applies");
    assert_eq!(edit("3", Some(3)), Err(Refusal::StaleRevision(3)));
    s.publish(&alice, "lobby", "evicts it");
    assert_eq!(s.rows_in_tables(&[table::EDIT_REVISIONS]), 0, "the revision is deleted with its message");
}

#[test]
fn posts_are_marked_as_by_an_operator_only_once_all_nodes_can_read_the_mark() {
    let mut s = StateTestDriver::new();
    for level in [level::OPERATOR_EVENTS - 1, level::OPERATOR_EVENTS] {
        s.apply(Command::SetLevel(level));
        subscribe(&mut s, "message", 1 << 20);
        let text = "1".to_owned();
        let fields = String::new();
        s.apply(Command::Post { ns: test_ns(), room: test_room("r"), user: test_user("bot"), text, fields, mid: None });
    }
    let marks = s.state.outbox_events().map(|(_, event)| matches!(event.kind, ClusterEventKind::ByOperator(_)));
    assert_eq!(marks.collect::<Vec<_>>(), [false, true], "only the post at the newer level");
}
