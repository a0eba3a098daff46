//! Tests of importing an export: records keep their positions, histories are never merged, and counts stay correct.
//! An export is imported in one or more *parts*.

use moim_raft::{
    command::{
        ExportRecord, ExportedConversation, ExportedMessage, ExportedReaction, ExportedRoom, RecordImport,
        RecordImportOutcome, RecordRefusal, RoomItem, UserItem,
    },
    internal,
};

use super::*;

const EXPORT_POSITION: Position = Position(1000);
const NOTHING: [&str; 0] = [];

/// Every second message is edited, and every third has a reaction.
fn message(id: u64) -> RoomItem {
    let reaction = ExportedReaction { emoji: "x".into(), count: 1, users: vec![test_user("old")] };
    RoomItem::Message(ExportedMessage {
        id: Position(id),
        at: TEST_START_TIME_MS - DAY_MS,
        user: test_user("old"),
        text: id.to_string(),
        fields: String::new(),
        mid: None,
        edited: id.is_multiple_of(2).then_some(TEST_START_TIME_MS),
        revision: Some(1),
        reactions: if id.is_multiple_of(3) { vec![reaction] } else { Vec::new() },
    })
}

fn member(name: &str, joined: u64) -> RoomItem {
    RoomItem::Member { user: test_user(name), joined: Position(joined), at: Some(TEST_START_TIME_MS) }
}

fn conversation(users: &[&str]) -> ExportedRoom {
    let users: Vec<User> = users.iter().copied().map(test_user).collect();
    let conversation = ExportedConversation { writers: Some(users.clone()), users, guests: Vec::new() };
    ExportedRoom { conversation: Some(conversation), ..ExportedRoom::default() }
}

/// The room's own record, followed by one record for each item.
fn export_of(room: &str, about: ExportedRoom, items: &[RoomItem]) -> RecordImport {
    let mut records = vec![ExportRecord::Room { ns: test_ns(), room: test_room(room), about: about.into() }];
    records.extend(items.iter().cloned().map(|item| ExportRecord::InRoom {
        ns: test_ns(),
        room: test_room(room),
        item,
    }));
    RecordImport { position: EXPORT_POSITION, resumes: false, skips_conflicts: false, continues: false, records }
}

fn export(items: &[RoomItem]) -> RecordImport {
    export_of("r", ExportedRoom::default(), items)
}

fn with_more_parts_to_come(export: RecordImport) -> RecordImport {
    RecordImport { continues: true, ..export }
}

fn as_later_part(export: RecordImport) -> RecordImport {
    RecordImport { resumes: true, ..export }
}

fn record_label(record: &ExportRecord) -> String {
    match record {
        ExportRecord::Room { .. } => "room".to_owned(),
        ExportRecord::InRoom { item: RoomItem::Message(message), .. } => message.text.clone(),
        ExportRecord::InRoom { item: RoomItem::Member { user, .. }, .. } => user.to_string(),
        ExportRecord::OfUser { item: UserItem::Grant(_), .. } => "grant".to_owned(),
        other => panic!("{other:?}"),
    }
}

fn import_and_list_added(s: &mut StateTestDriver, export: RecordImport) -> Vec<String> {
    let labels: Vec<String> = export.records.iter().map(record_label).collect();
    let RecordImportOutcome { added, refusal } = import(s, export);
    assert_eq!((added.len(), refusal), (labels.len(), None));
    labels.into_iter().zip(added).filter(|(_, is_added)| *is_added).map(|(label, _)| label).collect()
}

fn import(s: &mut StateTestDriver, export: RecordImport) -> RecordImportOutcome {
    let Reply::RecordsImported(outcome) = s.apply_for_reply(Command::ImportRecords(export.into())) else { panic!() };
    user_index::assert_user_index_is_exact(&s.state);
    totals::assert_totals_are_exact(&s.state);
    *outcome
}

/// A cluster whose positions are above the export's, and where alice has joined the room `r`.
fn cluster_past_the_export(history_size: u64) -> (StateTestDriver, SessionEpoch) {
    let mut s = StateTestDriver::at_newest_level(|limits| limits.history_size = history_size);
    // Even an empty import makes the cluster skip past the export's position.
    import(&mut s, RecordImport { records: Vec::new(), ..export(&[]) });
    let alice = s.open_session("a", "alice");
    assert!(s.join(&alice, "r").position > EXPORT_POSITION);
    (s, alice)
}

#[test]
fn repeating_an_import_adds_nothing_and_restores_nothing_deleted() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let first = with_more_parts_to_come(export(&[message(101), message(102)]));
    let second = export(&[message(105), member("bob", 103)]);
    assert_eq!(import_and_list_added(&mut s, first.clone()), ["room", "101", "102"]);
    assert_eq!(import_and_list_added(&mut s, first), NOTHING);
    assert_eq!(import_and_list_added(&mut s, second.clone()), ["105", "bob"]);
    assert_eq!(s.state.unread_count(&test_ns(), &test_user("bob"), &test_room("r")), 1, "only 105 follows bob's join");
    s.apply(Command::DeleteEntries { ns: test_ns(), room: test_room("r"), entries: vec![Position(105)] });
    s.apply(Command::Revoke { ns: test_ns(), user: test_user("bob"), room: test_room("r") });
    assert_eq!(import_and_list_added(&mut s, second), NOTHING);
}

#[test]
fn messages_that_clients_send_during_an_import_come_last_and_are_not_evicted() {
    let (mut s, alice) = cluster_past_the_export(3);
    import(&mut s, with_more_parts_to_come(export(&[message(101)])));
    let cache_cursor = s.publish(&alice, "r", "own").position;
    let outcome = import(&mut s, export(&[message(102), message(103)]));
    assert_eq!(
        (outcome.added.len(), outcome.refusal),
        (2, Some(RecordRefusal::RoomFull)),
        "the room and 102 pass, but 103 does not fit"
    );
    let page_size = 9;
    assert!(
        s.state.room_changes_since(&test_ns(), &test_room("r"), cache_cursor, page_size).trimmed,
        "a client's cache must be reloaded, because 102 was inserted before its cursor"
    );
    s.publish(&alice, "r", "next");
    assert_eq!(s.history_texts("r"), ["102", "+alice", "own", "next"]);
}

#[test]
fn room_with_a_history_of_its_own_is_refused_or_skipped() {
    // Joins alone do not count as a history, but each of these does.
    let uses: [fn(&mut StateTestDriver, &SessionEpoch) -> AppliedCommand; 4] = [
        |s, by| s.publish(by, "r", "own"),
        |s, by| s.leave(by, "r"),
        |s, _| s.apply(Command::SetRoomData { ns: test_ns(), room: test_room("r"), data: Some("1".into()) }),
        |s, by| {
            let message = s.publish(by, "r", "own").position;
            s.apply(Command::Delete { by: by.clone(), room: test_room("r"), message })
        },
    ];
    for use_room in uses {
        let (mut s, alice) = cluster_past_the_export(9);
        let records = with_grant(export(&[message(101), member("alice", 100)]));
        use_room(&mut s, &alice);
        assert_eq!(import(&mut s, records.clone()).refusal, Some(RecordRefusal::Conflict));
        assert_eq!(import_and_list_added(&mut s, RecordImport { skips_conflicts: true, ..records }), NOTHING);
    }
}

#[test]
fn room_accepts_only_records_of_the_export_that_created_it() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    import(&mut s, with_more_parts_to_come(export(&[message(101)])));
    let other_export = export_of("r", ExportedRoom { digest: 7, ..ExportedRoom::default() }, &[message(102)]);
    assert_eq!(import(&mut s, other_export).refusal, Some(RecordRefusal::Conflict), "its digest differs");

    s.apply(Command::DeleteRoom { ns: test_ns(), room: test_room("r") });
    let rest = as_later_part(export(&[message(102)]));
    assert_eq!(import(&mut s, rest).refusal, Some(RecordRefusal::Deleted), "a later part does not recreate the room");
    assert_eq!(s.state.room(&test_ns(), &test_room("r")), None);
}

#[test]
fn user_stays_out_of_a_conversation_with_somebody_it_has_blocked() {
    let (mut s, alice) = cluster_past_the_export(9);
    s.apply(Command::Block { by: alice, user: test_user("eve"), remove: false });
    let items = [message(103), member("alice", 101), member("eve", 102)];
    let records = export_of("moim:a", conversation(&["alice", "eve"]), &items);
    assert_eq!(import_and_list_added(&mut s, records), ["room", "103", "eve"]);
}

/// Adds a *grant*: the record that an operator has made alice a member of `r`.
fn with_grant(mut export: RecordImport) -> RecordImport {
    export.records.push(ExportRecord::OfUser {
        ns: test_ns(),
        user: test_user("alice"),
        item: UserItem::Grant(test_room("r")),
    });
    export
}

#[test]
fn hidden_history_stays_hidden_from_those_who_arrived_before_its_import() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let [alice, bob, cy] = ["alice", "bob", "cy"].map(|name| s.open_session(name, name));
    s.join(&alice, "r");
    s.join(&bob, "r");
    s.enter(&cy, "r");
    let items = [RoomItem::HiddenHistory(Position(102)), message(101), message(104), member("alice", 103)];
    import(&mut s, export(&items));
    let readable = |name, by: &SessionEpoch| {
        let floor = internal::history_floor(&s.state, &test_ns(), &test_room("r"), &test_user(name), &by.sid);
        [101, 104].map(|id| Position(id) > floor)
    };
    assert_eq!(readable("alice", &alice), [false, true], "the exported join counts");
    assert_eq!([readable("bob", &bob), readable("cy", &cy)], [[false; 2]; 2]);
}

#[test]
fn withdrawn_grant_does_not_return() {
    let (mut s, alice) = cluster_past_the_export(9);
    let records = with_grant(export(&[member("alice", 100)]));
    assert_eq!(import_and_list_added(&mut s, records.clone()), ["room", "alice", "grant"]);
    s.apply(Command::Revoke { ns: test_ns(), user: test_user("alice"), room: test_room("r") });
    s.join(&alice, "r");
    let newer_export = RecordImport { position: Position(2000), ..records };
    assert_eq!(import_and_list_added(&mut s, newer_export), NOTHING);
}

#[test]
fn conversation_never_goes_into_a_room_of_others() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    import(&mut s, export_of("moim:open", ExportedRoom::default(), &[message(101)]));
    import(&mut s, export_of("moim:pair", conversation(&["ann", "bob"]), &[message(102)]));
    for (room, about, conflict) in [
        ("moim:open", conversation(&["ann", "cy"]), "the room is no conversation"),
        ("moim:second", conversation(&["ann", "bob"]), "these users already have a conversation"),
        ("moim:pair", ExportedRoom::default(), "the room is a conversation"),
    ] {
        let outcome = import(&mut s, export_of(room, about, &[message(103)]));
        assert_eq!(outcome.refusal, Some(RecordRefusal::Conflict), "{conflict}");
    }
}

#[test]
fn imported_rooms_that_expire_leave_no_rows() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let deletion = RoomItem::Deletion { position: Position(99), at: TEST_START_TIME_MS, message: Position(98) };
    let any_idempotency_key = (1, 2);
    let mut items = vec![deletion, member("ann", 97), RoomItem::ImportKeys(vec![any_idempotency_key])];
    items.extend((100..107).map(message));
    let imported = ExportedRoom { imported: 1, ..ExportedRoom::default() };
    for (room, about) in
        [("r", imported), ("moim:a", conversation(&["ann"])), ("moim:b", conversation(&["ann", "bob"]))]
    {
        assert_eq!(import(&mut s, export_of(room, about, &items)).refusal, None);
    }
    s.apply(Command::DeleteUser { user: test_user("ann") });
    let past_history_ttl = 8 * DAY_MS;
    s.stamp += past_history_ttl;
    // An empty batch advances the state's clock.
    s.apply_all(Vec::new());
    s.apply(Command::Sweep(s.stale_rooms()));
    assert_eq!(s.state.pairs().count(), s.rows_in_tables(&[table::META, table::NODES]), "no other rows are left");
}
