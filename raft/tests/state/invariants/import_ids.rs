//! An import recognises the messages that a room already has by their ids, or by their content if they have none.

use moim_raft::command::{
    ImportId, ImportIdBackfill, ImportedMessage, RoomImport, RoomImportWithIds, SourceId, content_digest,
};

use super::*;

fn room_import<'a>(texts: impl IntoIterator<Item = &'a str>) -> RoomImport {
    let mut messages = Vec::<ImportedMessage>::new();
    for text in texts {
        let user = test_user("old");
        let at = TEST_START_TIME_MS - DAY_MS;
        let equal_before = messages.iter().filter(|entry| entry.text == text).count() as u64;
        let digest = content_digest(&user, text, equal_before);
        messages.push(ImportedMessage { at, digest, user, text: text.into(), fields: String::new() });
    }
    RoomImport { ns: test_ns(), room: test_room("r"), total: 0, messages }
}

struct Line<'a> {
    id: Option<&'a str>,
    text: &'a str,
}

fn parse_line(line: &str) -> Line<'_> {
    match line.split_once(':') {
        Some((id, text)) => Line { id: Some(id), text },
        None => Line { id: None, text: line },
    }
}

#[derive(Debug, PartialEq)]
struct FileOutcome {
    new_messages: u64,
    /// Indexes of the lines whose id is known, but with another text.
    changed_lines: Vec<usize>,
}

/// Imports a file whose lines are words of the form `id:text` or `text`, all with the same time.
fn import(driver: &mut StateTestDriver, file: &str) -> FileOutcome {
    let lines: Vec<_> = file.split_whitespace().map(parse_line).collect();
    let ids = lines.iter().enumerate().map(|(nth, line)| {
        let repeat = lines[..nth].iter().filter(|earlier| earlier.text == line.text).count() as u64;
        line.id.map(|id| ImportId::Given { id: SourceId::new(id), repeat, alias: None })
    });
    let room = RoomImportWithIds { import: room_import(lines.iter().map(|line| line.text)), ids: ids.collect() };
    match driver.apply_for_reply(Command::ImportWithIds(vec![room])) {
        Reply::ImportedWithIds { outcome, changed, .. } => {
            FileOutcome { new_messages: outcome.imported, changed_lines: changed }
        }
        other => panic!("{other:?}"),
    }
}

fn backfill(ids: Vec<(Position, ImportId)>, is_last: bool) -> Command {
    Command::BackfillImportIds(Box::new(ImportIdBackfill { ns: test_ns(), room: test_room("r"), ids, is_last }))
}

/// A *backfill* records the ids of messages that were imported before moim kept ids. `None` if the room needs none.
fn positions_to_backfill(driver: &StateTestDriver) -> Option<Vec<Position>> {
    let ns = test_ns();
    let room = test_room("r");
    let entries = driver.state.entries_for_id_backfill(&ns, &room, Position(0))?;
    Some(entries.map(|entry| entry.position).collect())
}

#[test]
fn files_with_and_without_ids_add_each_message_once() {
    // `|` separates files that are imported one after another. The second column is the resulting history.
    for (files, expected) in [
        ("1:a 2:b | 1:x 2:b 3:c", "a b c"),
        ("1:a 1:a", "a"),
        ("1:a 2:a | 2:a | 2:a 1:a", "a a"),
        ("1:a | 2:a | a a", "a a"),
        ("1:a | 2:a 1:a | a a a", "a a a"),
        ("a a | 1:a | 2:a | 1:x 2:y", "a a"),
        ("a | 1:a | 2:a", "a a"),
        ("1:a | 1:x | x | a", "a"),
        ("1:a | 1:x | 2:x", "a x"),
        ("a 1:a | a 1:a | 1:a a", "a a"),
    ] {
        let mut driver = StateTestDriver::at_newest_level(|_| {});
        for file in files.split('|') {
            import(&mut driver, file);
        }
        assert_eq!(driver.history_texts("r").join(" "), expected, "{files}");
        assert_eq!(positions_to_backfill(&driver), None);
    }
}

#[test]
fn changed_message_is_reported_each_time() {
    let mut driver = StateTestDriver::at_newest_level(|_| {});
    import(&mut driver, "1:a 2:b");
    assert_eq!(import(&mut driver, "3:a 1:a 2:x"), FileOutcome { new_messages: 1, changed_lines: vec![2] });
    assert_eq!(import(&mut driver, "3:a 1:a 2:x"), FileOutcome { new_messages: 0, changed_lines: vec![2] });
}

#[test]
fn any_number_of_equal_messages_with_different_ids_is_imported() {
    let mut driver = StateTestDriver::at_newest_level(|_| {});
    let new_messages_in_first_and_second_pass = [1, 0];
    for new_messages in new_messages_in_first_and_second_pass {
        for nth in 0..200 {
            let shuffled_id = nth * 37 % 200;
            let outcome = import(&mut driver, &format!("{shuffled_id}:a"));
            assert_eq!(outcome, FileOutcome { new_messages, changed_lines: vec![] });
        }
    }
}

#[test]
fn each_of_many_equal_messages_without_an_id_matches_one_later_id() {
    let mut driver = StateTestDriver::at_newest_level(|_| {});
    import(&mut driver, &"a ".repeat(70));
    for id in 0..80 {
        let new_messages = import(&mut driver, &format!("{id}:a")).new_messages;
        assert_eq!(new_messages, if id < 70 { 0 } else { 1 }, "{id}");
    }
}

#[test]
fn backfill_records_the_ids_of_imported_messages_only() {
    let mut driver = StateTestDriver::at_newest_level(|_| {});
    driver.apply(Command::Import(vec![room_import(["a", "a", "b"])]));
    let bob = driver.open_session("b", "bob");
    driver.join(&bob, "r");
    driver.publish(&bob, "r", "live");
    // One id for each message, including the live one. A `Candidate` matches only if the time does too, as here.
    let [one, two, three, four] = ["1", "2", "3", "4"].map(SourceId::new);
    let ids = [ImportId::InFields(one), ImportId::InFields(two), ImportId::Candidate(three), ImportId::InFields(four)];
    for is_last in [false, true] {
        let positions = positions_to_backfill(&driver).expect("the backfill is pending until its last command");
        driver.apply(backfill(positions.into_iter().zip(ids).collect(), is_last));
    }
    assert_eq!(positions_to_backfill(&driver), None);
    assert_eq!(
        import(&mut driver, "5:a 1:x 2:y 3:z 4:c"),
        FileOutcome { new_messages: 2, changed_lines: vec![1, 2, 3] },
        "ids 1 to 3 are known; 5 is new, and so is 4, because the live message got no id"
    );
}

#[test]
fn deleted_room_keeps_no_ids() {
    let mut driver = StateTestDriver::at_newest_level(|_| {});
    import(&mut driver, "1:a");
    while driver.apply_for_reply(Command::DeleteRoom { ns: test_ns(), room: test_room("r") }) == Reply::Unfinished {}
    let is_last = true;
    let late_backfill = backfill(Vec::new(), is_last);
    driver.apply(late_backfill);
    // A room's keys are a table byte, followed by its namespace and name.
    assert!(!driver.state.pairs().any(|(key, _)| key[1..].starts_with(b"/\0r\0")));
}
