//! Rooms, data and stored events of application handlers.

use moim_raft::command::{Broadcast, SocketChange};

use super::*;

/// First byte of the first table of sockets and broadcasts.
const FIRST_TABLE: u8 = 0x70;
const START: Position = Position(0);

fn texts(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

impl Script {
    fn change(&mut self, by: &Holder, change: SocketChange) -> Reply {
        self.reply(Command::ChangeSocket { by: by.clone(), change })
    }

    fn seated_at(&mut self, name: &str, rooms: &[&str]) -> Holder {
        let by = self.open(name, name);
        self.change(&by, SocketChange::Join(texts(rooms)));
        by
    }

    fn emit(&mut self, rooms: &[&str], except: &[&str], json: &str) -> Position {
        let broadcast =
            Broadcast { rooms: texts(rooms), except: texts(except), json: json.into(), attachments: Vec::new() };
        self.run(Command::Broadcast { ns: ns(), broadcast: Box::new(broadcast), keep_ms: HOUR }).position
    }

    fn events_since(&self, by: &Holder, offset: Position) -> Result<Vec<String>, Incomplete> {
        let replay = self.state.replay(&self.state.session(&by.sid).unwrap(), offset, self.state.position(), ALL)?;
        Ok(replay.broadcasts.into_iter().map(|(_, broadcast)| broadcast.json).collect())
    }
}

#[test]
fn rooms_and_data_come_back_with_the_session() {
    let mut s = Script::new();
    let ada = s.seated_at("ada", &["", "a\0b", "left"]);
    s.change(&ada, SocketChange::Data("{\"team\":1}".into()));
    s.change(&ada, SocketChange::Leave(texts(&["left", "never joined"])));
    s.at = 2;
    let resumed = s.run(Command::Resume { read: ada.clone(), ns: ns(), user: user("ada"), pid: pid("ada") });
    let rooms = Effect::SocketRooms { sid: sid("ada"), rooms: texts(&["", "a\0b"]), joined: true };
    assert_eq!(resumed.effects.last(), Some(&rooms));
    assert_eq!(s.change(&ada, SocketChange::Data("{}".into())), Reply::Refused(Refusal::Moved));
    assert_eq!(s.state.socket_data(&ada.sid).unwrap(), "{\"team\":1}");
}

#[test]
fn a_replay_has_exactly_the_events_that_were_due() {
    let mut s = Script::new();
    s.seated_at("bob", &["oak", "elm", "ash"]);
    s.emit(&[], &[], "before the session");
    let ada = s.seated_at("ada", &["oak"]);
    s.emit(&["elm"], &[], "before the join");
    let first = s.emit(&["oak"], &["elm"], "not yet excepted");
    s.change(&ada, SocketChange::Join(texts(&["elm", "oak"])));
    s.emit(&["oak", "elm"], &[], "two rooms");
    s.emit(&["oak"], &["elm"], "excepted");
    s.emit(&[], &[ada.sid.as_str()], "her own");
    s.emit(&["ash"], &[], "another room");
    s.emit(&[], &[], "all");
    s.emit(&[ada.sid.as_str()], &[], "by id");
    assert_eq!(s.events_since(&ada, START).unwrap(), ["not yet excepted", "two rooms", "all", "by id"]);
    assert_eq!(s.events_since(&ada, first).unwrap(), ["two rooms", "all", "by id"]);
}

#[test]
fn a_replay_that_would_lack_an_event_is_refused() {
    let mut s = Script::new();
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|name| s.seated_at(name, &[name]));
    let last = s.emit(&["ada"], &[], "game over");
    s.change(&ada, SocketChange::Leave(texts(&["ada"])));
    assert_eq!(s.events_since(&ada, START), Err(Incomplete::Trimmed), "the room was left");
    assert_eq!(s.events_since(&ada, last), Ok(Vec::new()));

    let old = s.emit(&["bob"], &[], "old");
    s.stamp += HOUR + 1;
    let new = s.emit(&["bob"], &[], "new");
    assert_eq!(s.events_since(&bob, START), Err(Incomplete::Trimmed), "its time is over");
    assert_eq!(s.events_since(&bob, old).unwrap(), ["new"]);
    let large = "x".repeat(1 << 20);
    (0..9).for_each(|_| _ = s.emit(&["bob"], &[], &large));
    assert_eq!(s.events_since(&bob, new), Err(Incomplete::TooLong));
    (9..64).for_each(|_| _ = s.emit(&["bob"], &[], &large));
    assert_eq!(s.events_since(&bob, new), Err(Incomplete::Trimmed), "64 MiB are kept");

    assert_eq!(s.events_since(&eve, START), Ok(Vec::new()), "her room has lost nothing");
    s.change(&eve, SocketChange::Overflow);
    assert_eq!(s.events_since(&eve, s.state.position()), Err(Incomplete::Trimmed));
}

#[test]
fn no_row_outlives_the_sessions() {
    let mut s = Script::new();
    let ada = s.seated_at("ada", &["oak"]);
    let bob = s.seated_at("bob", &["oak", ada.sid.as_str()]);
    for rooms in [&["oak", "empty"][..], &[], &[ada.sid.as_str()], &[bob.sid.as_str()]] {
        s.emit(rooms, &[], "1");
    }
    s.run(Command::Close(bob));
    s.stamp += HOUR + 1;
    s.run(Command::Close(ada));
    assert_eq!(s.state.pairs().filter(|(key, _)| key[0] >= FIRST_TABLE).count(), 0);
}
