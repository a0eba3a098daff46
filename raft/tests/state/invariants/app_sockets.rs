//! Tests of the socket rooms, socket data and stored broadcasts of application handlers.

use moim_raft::command::{Broadcast, Emit, EmitRecipients, EmitTargets, SocketChange};

use super::*;

/// A key's first byte is its table.
const FIRST_SOCKET_OR_BROADCAST_TABLE: u8 = 0x70;
const ZERO_OFFSET: Position = Position(0);
const BROADCAST_KEEP_MS: u64 = HOUR_MS;

fn to_strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

impl StateTestDriver {
    fn change_socket(&mut self, by: &SessionEpoch, change: SocketChange) -> Reply {
        self.apply_for_reply(Command::ChangeSocket { by: by.clone(), change })
    }

    fn open_socket_in_rooms(&mut self, name: &str, rooms: &[&str]) -> SessionEpoch {
        let by = self.open_session(name, name);
        self.change_socket(&by, SocketChange::Join(to_strings(rooms)));
        by
    }

    /// Empty `rooms` means every socket. A socket is also in the room named after its sid.
    fn store_broadcast(&mut self, rooms: &[&str], except: &[&str], json: &str) -> Position {
        let broadcast = Broadcast {
            rooms: to_strings(rooms),
            except: to_strings(except),
            json: json.into(),
            attachments: Vec::new(),
        };
        let command = Command::Broadcast { ns: test_ns(), broadcast: Box::new(broadcast), keep_ms: BROADCAST_KEEP_MS };
        self.apply(command).position
    }

    fn store_emit(&mut self, to: EmitRecipients) -> Position {
        let targets = EmitTargets { to: Some(to), except: EmitRecipients::default() };
        let emit = Box::new(Emit { targets, json: "1".into() });
        self.apply(Command::Emit { ns: test_ns(), emit, keep_ms: BROADCAST_KEEP_MS }).position
    }

    fn replayed_emits(&self, by: &SessionEpoch, offset: Position) -> Result<Vec<Position>, ReplayRefusalReason> {
        let session = self.state.session(&by.sid).unwrap();
        let replay = self.state.replay(&session, offset, self.state.position(), LARGE_REPLAY_LIMIT)?;
        Ok(replay.emits.into_iter().map(|(position, _)| position).collect())
    }

    fn replayed_broadcasts(&self, by: &SessionEpoch, offset: Position) -> Result<Vec<String>, ReplayRefusalReason> {
        let replay = self.state.replay(
            &self.state.session(&by.sid).unwrap(),
            offset,
            self.state.position(),
            LARGE_REPLAY_LIMIT,
        )?;
        Ok(replay.broadcasts.into_iter().map(|(_, broadcast)| broadcast.json).collect())
    }
}

#[test]
fn rooms_and_data_come_back_with_the_session() {
    let mut s = StateTestDriver::new();
    let ada = s.open_socket_in_rooms("ada", &["", "a\0b", "left"]);
    s.change_socket(&ada, SocketChange::Data("{\"team\":1}".into()));
    s.change_socket(&ada, SocketChange::Leave(to_strings(&["left", "never joined"])));
    s.proposer = 2;
    let resumed =
        s.apply(Command::Resume { read: ada.clone(), ns: test_ns(), user: test_user("ada"), pid: test_pid("ada") });
    let rooms = Effect::SocketRooms { sid: test_sid("ada"), rooms: to_strings(&["", "a\0b"]), joined: true };
    assert_eq!(resumed.effects.last(), Some(&rooms));
    assert_eq!(
        s.change_socket(&ada, SocketChange::Data("{}".into())),
        Reply::Refused(Refusal::Moved),
        "the epoch is from before the resume"
    );
    assert_eq!(s.state.socket_data(&ada.sid).unwrap(), "{\"team\":1}");
}

#[test]
fn a_replay_has_exactly_the_events_that_were_due() {
    let mut s = StateTestDriver::new();
    s.open_socket_in_rooms("bob", &["oak", "elm", "ash"]);
    s.store_broadcast(&[], &[], "before the session");
    let ada = s.open_socket_in_rooms("ada", &["oak"]);
    s.store_broadcast(&["elm"], &[], "before the join");
    let first = s.store_broadcast(&["oak"], &["elm"], "not yet excepted");
    s.change_socket(&ada, SocketChange::Join(to_strings(&["elm", "oak"])));
    s.store_broadcast(&["oak", "elm"], &[], "two rooms");
    s.store_broadcast(&["oak"], &["elm"], "excepted");
    s.store_broadcast(&[], &[ada.sid.as_str()], "excepted by id");
    s.store_broadcast(&["ash"], &[], "another room");
    s.store_broadcast(&[], &[], "all");
    s.store_broadcast(&[ada.sid.as_str()], &[], "by id");
    assert_eq!(s.replayed_broadcasts(&ada, ZERO_OFFSET).unwrap(), ["not yet excepted", "two rooms", "all", "by id"]);
    assert_eq!(s.replayed_broadcasts(&ada, first).unwrap(), ["two rooms", "all", "by id"]);
}

#[test]
fn a_replay_that_would_lack_a_broadcast_to_a_former_room_is_refused() {
    let mut s = StateTestDriver::new();
    let ada = s.open_socket_in_rooms("ada", &["oak"]);
    let last = s.store_broadcast(&["oak"], &[], "game over");
    s.change_socket(&ada, SocketChange::Leave(to_strings(&["oak"])));
    assert_eq!(s.replayed_broadcasts(&ada, ZERO_OFFSET), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replayed_broadcasts(&ada, last), Ok(Vec::new()), "a client that has the broadcast lacks nothing");
}

#[test]
fn a_replay_that_would_lack_an_expired_broadcast_is_refused() {
    let mut s = StateTestDriver::new();
    let bob = s.open_socket_in_rooms("bob", &["oak"]);
    let eve = s.open_socket_in_rooms("eve", &["elm"]);
    let old = s.store_broadcast(&["oak"], &[], "old");
    s.stamp += BROADCAST_KEEP_MS + 1;
    s.store_broadcast(&["oak"], &[], "new");
    assert_eq!(s.replayed_broadcasts(&bob, ZERO_OFFSET), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replayed_broadcasts(&bob, old).unwrap(), ["new"]);
    assert_eq!(s.replayed_broadcasts(&eve, ZERO_OFFSET), Ok(Vec::new()), "her room has lost nothing");
}

#[test]
fn a_broadcast_that_is_not_kept_takes_no_space_and_fails_the_replay_of_whoever_missed_it() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let bob = s.open_socket_in_rooms("bob", &["oak"]);
    let eve = s.open_socket_in_rooms("eve", &["elm"]);
    let kept = s.store_broadcast(&["oak"], &[], "kept");
    let rows = s.state.pairs().count();
    let broadcast =
        Broadcast { rooms: to_strings(&["oak"]), except: Vec::new(), json: "1".into(), attachments: Vec::new() };
    let unstored = s.apply(Command::Broadcast { ns: test_ns(), broadcast: Box::new(broadcast), keep_ms: 0 });
    assert!(matches!(unstored.effects[..], [Effect::Broadcast { .. }]));
    assert_eq!(s.state.pairs().count(), rows);

    // The expiry of the earlier broadcast must not hide the gap.
    s.stamp += BROADCAST_KEEP_MS + 1;
    s.store_broadcast(&["oak"], &[], "later");
    assert_eq!(s.replayed_broadcasts(&bob, kept), Err(ReplayRefusalReason::Trimmed));
    assert_eq!(s.replayed_broadcasts(&bob, unstored.position).unwrap(), ["later"]);
    assert_eq!(s.replayed_broadcasts(&eve, ZERO_OFFSET), Ok(Vec::new()), "her room has lost nothing");
}

#[test]
fn a_replay_of_more_broadcasts_than_can_be_sent_or_stored_is_refused() {
    let mut s = StateTestDriver::new();
    let bob = s.open_socket_in_rooms("bob", &["oak"]);
    let eve = s.open_socket_in_rooms("eve", &["elm"]);
    let offset = s.store_broadcast(&["oak"], &[], "received");
    let mebibyte = "x".repeat(1 << 20);
    let mebibytes_above_replay_limit = 9;
    let mebibytes_stored_max = 64;
    for _ in 0..mebibytes_above_replay_limit {
        s.store_broadcast(&["oak"], &[], &mebibyte);
    }
    assert_eq!(s.replayed_broadcasts(&bob, offset), Err(ReplayRefusalReason::TooLong));
    for _ in mebibytes_above_replay_limit..mebibytes_stored_max {
        s.store_broadcast(&["oak"], &[], &mebibyte);
    }
    assert_eq!(s.replayed_broadcasts(&bob, offset), Err(ReplayRefusalReason::Trimmed), "the oldest one was dropped");
    assert_eq!(s.replayed_broadcasts(&eve, ZERO_OFFSET), Ok(Vec::new()), "her room has lost nothing");
}

#[test]
fn a_replay_is_refused_if_the_sockets_state_was_too_large_to_store() {
    let mut s = StateTestDriver::new();
    let eve = s.open_socket_in_rooms("eve", &["elm"]);
    s.change_socket(&eve, SocketChange::Overflow);
    assert_eq!(s.replayed_broadcasts(&eve, s.state.position()), Err(ReplayRefusalReason::Trimmed));
}

#[test]
fn no_socket_or_broadcast_row_outlives_the_sessions() {
    let mut s = StateTestDriver::new();
    let ada = s.open_socket_in_rooms("ada", &["oak"]);
    let bob = s.open_socket_in_rooms("bob", &["oak", ada.sid.as_str()]);
    for rooms in [&["oak", "empty"][..], &[], &[ada.sid.as_str()], &[bob.sid.as_str()]] {
        s.store_broadcast(rooms, &[], "1");
    }
    s.apply(Command::Close(bob));
    s.stamp += BROADCAST_KEEP_MS + 1;
    s.apply(Command::Close(ada));
    assert_eq!(s.state.pairs().filter(|(key, _)| key[0] >= FIRST_SOCKET_OR_BROADCAST_TABLE).count(), 0);
}

fn to_room(room: &str) -> EmitRecipients {
    EmitRecipients { rooms: vec![test_room(room)], ..EmitRecipients::default() }
}

fn to_user(user: &str) -> EmitRecipients {
    EmitRecipients { users: vec![test_user(user)], ..EmitRecipients::default() }
}

#[test]
fn a_socket_room_gets_no_emit_for_the_chat_room_or_user_of_its_name() {
    let mut s = StateTestDriver::new();
    let ada = s.open_session("ada", "ada");
    s.apply(Command::Enter { by: ada.clone(), room: test_room("oak") });
    let eve = s.open_socket_in_rooms("eve", &["oak", "ada"]);
    let emits = [s.store_emit(to_room("oak")), s.store_emit(to_user("ada"))];
    assert_eq!(s.replayed_emits(&ada, ZERO_OFFSET).unwrap(), emits);
    assert_eq!(s.replayed_emits(&eve, ZERO_OFFSET), Ok(Vec::new()));
}

#[test]
fn an_expired_emit_refuses_only_the_replays_that_lack_it_and_leaves_no_row() {
    for to in [to_room("oak"), to_user("ada")] {
        let mut s = StateTestDriver::new();
        let ada = s.open_session("ada", "ada");
        s.apply(Command::Enter { by: ada.clone(), room: test_room("oak") });
        let eve = s.open_session("eve", "eve");
        let old = s.store_emit(to.clone());
        s.stamp += BROADCAST_KEEP_MS + 1;
        let new = s.store_emit(to);
        assert_eq!(s.replayed_emits(&ada, ZERO_OFFSET), Err(ReplayRefusalReason::Trimmed));
        assert_eq!(s.replayed_emits(&ada, old), Ok(vec![new]));
        assert_eq!(s.replayed_emits(&eve, ZERO_OFFSET), Ok(Vec::new()));

        s.stamp += BROADCAST_KEEP_MS + 1;
        s.apply(Command::Close(ada));
        assert_eq!(s.state.pairs().filter(|(key, _)| key[0] >= FIRST_SOCKET_OR_BROADCAST_TABLE).count(), 0);
    }
}
