//! Tests of what happens once a session loses access to a room: its replay shows nothing later, and a late rejoin does
//! not restore access.

use moim_raft::{level, state::replay::ReplayNotices};

use super::*;

struct Sessions {
    eve_replayed: SessionEpoch,
    eve_other: SessionEpoch,
    ann: SessionEpoch,
}

/// The commands that give Eve access to the room `r`, and end it. `Join` is for a user, and `Enter` for one session.
struct Stay {
    begin: fn(&Sessions) -> Command,
    end: fn(&Sessions) -> Command,
}

const STAYS: [Stay; 4] = [
    Stay { begin: join, end: revoke },
    Stay { begin: join, end: |by| Command::Leave { by: by.eve_other.clone(), room: test_room("r") } },
    Stay { begin: enter, end: revoke },
    Stay { begin: enter, end: |by| Command::Exit { by: by.eve_replayed.clone(), room: test_room("r") } },
];

fn join(by: &Sessions) -> Command {
    Command::Join { by: by.eve_replayed.clone(), room: test_room("r") }
}

fn enter(by: &Sessions) -> Command {
    Command::Enter { by: by.eve_replayed.clone(), room: test_room("r") }
}

fn revoke(_: &Sessions) -> Command {
    Command::Revoke { ns: test_ns(), user: test_user("eve"), room: test_room("r") }
}

struct EvesReplay {
    texts: Vec<String>,
    edits_and_reactions: usize,
    notices: ReplayNotices,
}

impl StateTestDriver {
    fn open_sessions(&mut self) -> Sessions {
        let eve_replayed = self.open_session("away", "eve");
        let eve_other = self.open_session("other", "eve");
        let ann = self.open_session("ann", "ann");
        self.join(&ann, "r");
        Sessions { eve_replayed, eve_other, ann }
    }

    fn replay_eve(&self, by: &Sessions, offset: Position, seam: Position) -> EvesReplay {
        let session = self.state.session(&by.eve_replayed.sid).unwrap();
        let with_receipts = true;
        let (replay, notices) =
            self.state.replay_with_notices(&session, (offset, seam), LARGE_REPLAY_LIMIT, with_receipts).unwrap();
        let messages = replay.entries.iter().filter(|(_, entry)| entry.what.message().is_some());
        let texts = messages.map(|(_, entry)| summarize_entry(entry)).collect();
        EvesReplay { texts, edits_and_reactions: replay.changes.len(), notices }
    }
}

#[test]
fn replay_has_nothing_from_after_the_end_of_access() {
    // A room with more members than `presence_limit` stores no leaves. The state must then learn from Eve's own events
    // when her access ended.
    for (presence_limit, is_end_above_seam) in [(1, false), (1, true), (1000, false), (1000, true)] {
        for (nth, Stay { begin, end }) in STAYS.into_iter().enumerate() {
            let mut s = StateTestDriver::at_newest_level(|limits| limits.presence_limit = presence_limit);
            let by = s.open_sessions();
            s.join(&by.ann, "kept");
            s.join(&by.eve_replayed, "kept");
            let offset = s.apply(begin(&by)).position;
            let [edited_early, edited_late] = ["1", "2"].map(|text| s.publish(&by.ann, "r", text).position);
            let elsewhere = s.publish(&by.ann, "kept", "3").position;
            s.edit_message(&by.ann, "r", edited_early, "before the end");
            let before_end = s.state.position();

            s.apply(end(&by));
            s.edit_message(&by.ann, "r", edited_late, "after the end");
            s.react(&by.ann, "r", edited_early, "+1");
            s.edit_message(&by.ann, "kept", elsewhere, "elsewhere");

            // A replay reads each message's current text, so it must omit `edited_late` altogether.
            let seam = if is_end_above_seam { before_end } else { s.state.position() };
            let replay = s.replay_eve(&by, offset, seam);
            let case = format!("stay {nth}, limit {presence_limit}, end above the seam: {is_end_above_seam}");
            assert_eq!(replay.texts, ["before the end", "elsewhere"], "{case}");
            let edits_in_kept_room = if is_end_above_seam { 0 } else { 1 };
            assert_eq!(replay.edits_and_reactions, edits_in_kept_room, "{case}");
        }
    }
}

#[test]
fn replay_has_the_later_edit_for_a_session_that_is_back_or_has_only_silenced_the_room() {
    for Stay { begin, end } in STAYS {
        let mut s = StateTestDriver::at_newest_level(|_| {});
        let by = s.open_sessions();
        let offset = s.apply(begin(&by)).position;
        let message = s.publish(&by.ann, "r", "1").position;
        s.apply(end(&by));
        s.edit_message(&by.ann, "r", message, "edited");
        s.apply(begin(&by));
        assert_eq!(s.replay_eve(&by, offset, s.state.position()).texts, ["edited"]);
        s.exit(&by.eve_replayed, "r");
        assert_eq!(
            s.replay_eve(&by, offset, s.state.position()).texts,
            ["edited"],
            "an exit after the edit hides nothing"
        );
    }
}

#[test]
fn replay_has_no_edit_from_after_a_conversation_was_left() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let by = s.open_sessions();
    let offset = s.state.position();
    s.send_direct(&by.ann, "eve", "1").unwrap();
    let room = s.send_direct(&by.ann, "eve", "2").unwrap();
    let message = s.state.position();
    s.leave(&by.eve_other, room.as_str());
    s.edit_message(&by.ann, room.as_str(), message, "after the end");
    let texts = s.replay_eve(&by, offset, s.state.position()).texts;
    assert_eq!(texts, ["1"], "the second message is omitted, because its current text is from after the end");
}

#[test]
fn replay_has_nothing_of_a_new_room_with_the_name_of_a_deleted_one() {
    let mut s = StateTestDriver::at_newest_level(|_| {});
    let by = s.open_sessions();
    let offset = s.apply(join(&by)).position;
    let before_deletion = s.publish(&by.ann, "r", "old").position;
    s.apply(Command::DeleteRoom { ns: test_ns(), room: test_room("r") });
    s.join(&by.ann, "r");
    let message = s.publish(&by.ann, "r", "new").position;
    s.react(&by.ann, "r", message, "+1");
    for seam in [before_deletion, s.state.position()] {
        let replay = s.replay_eve(&by, offset, seam);
        assert_eq!((replay.texts.len(), replay.edits_and_reactions, replay.notices.members.len()), (0, 0, 0));
    }
}

/// `Rejoin` is a join by a session whose rights do not cover the room.
#[test]
fn rejoin_repeats_a_membership_but_does_not_undo_a_removal() {
    let mut s = StateTestDriver::new();
    s.apply(Command::SetLevel(level::MEMBER_REJOIN - 1));
    let by = s.open_sessions();
    let rejoin = || Command::Rejoin { by: by.eve_replayed.clone(), room: test_room("r") };
    s.apply(join(&by));
    assert_eq!(
        s.apply_for_reply(rejoin()),
        Reply::Refused(Refusal::Forbidden),
        "a membership is not enough at this level"
    );
    s.apply(Command::SetLevel(level::MEMBER_REJOIN));
    assert_eq!(s.apply_for_reply(rejoin()), Reply::Joined { count: 2 });
    s.apply(revoke(&by));
    assert_eq!(s.apply_for_reply(rejoin()), Reply::Refused(Refusal::Forbidden));
}
