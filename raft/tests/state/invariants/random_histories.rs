//! Runs seeded random histories of edits, reactions, deletions and other chat commands. Client caches and replays must
//! agree with the state, a reloaded state must behave identically, and no row may remain once all users are gone.

use std::collections::{BTreeMap, BTreeSet};

use moim_raft::command::MessageChange;

use super::{
    message_changes::{ClientRoomCache, format_text_and_reactions},
    *,
};
use crate::{model::ModelTestRng, test_size::test_size};

const USER_NAMES: [&str; 4] = ["ann", "bob", "cy", "guest"];
const STEPS_PER_HISTORY: usize = 300;
const STEPS_PER_CHECK: usize = 15;

struct RandomHistoryRun {
    driver: StateTestDriver,
    rng: ModelTestRng,
    /// One for each of `USER_NAMES`.
    sessions: Vec<SessionEpoch>,
    /// Ids of all messages, including those that are gone.
    message_ids: Vec<(Room, Position)>,
}

impl RandomHistoryRun {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize].clone()
    }

    fn open_session(&mut self, user_index: usize) -> SessionEpoch {
        let name = format!("s{}", self.driver.state.position().0);
        let is_guest = USER_NAMES[user_index] == "guest";
        self.driver.try_open_session(&name, USER_NAMES[user_index], is_guest).unwrap()
    }

    fn rooms(&self) -> Vec<Room> {
        let existing = self.driver.state.rooms_after(&test_ns(), "", None).map(|(room, _)| room).collect::<Vec<_>>();
        existing.into_iter().chain([test_room("r"), test_room("q")]).collect()
    }

    /// The state's clock advances only with a batch.
    fn advance_clock(&mut self, ms: u64) {
        self.driver.stamp += ms;
        self.driver.apply_all(Vec::new());
    }

    fn apply_random_command(&mut self) {
        let nth = self.rng.below(USER_NAMES.len() as u64) as usize;
        if self.driver.state.session(&self.sessions[nth].sid).is_none() {
            self.sessions[nth] = self.open_session(nth);
        }
        let by = self.sessions[nth].clone();
        let other = self.pick(&USER_NAMES);
        let any_room = self.pick(&self.rooms());
        let recent = self.message_ids[self.message_ids.len().saturating_sub(8)..].to_vec();
        let (message_room, message) = self.pick(&recent);
        let text = self.rng.below(1000).to_string();
        let one_in_three = self.rng.below(3) == 0;
        let command = match self.rng.below(44) {
            0..6 => Command::Join { by, room: any_room },
            6 => Command::Leave { by, room: any_room },
            7..16 => Command::Publish { by, room: any_room, text, mid: None },
            16..19 => {
                let sent = self.driver.send_direct(&by, other, &text).ok();
                self.message_ids.extend(sent.map(|room| (room, self.driver.state.position())));
                return;
            }
            19..24 => Command::Edit { by, room: message_room, message, text, fields: String::new() },
            24..30 => Command::React {
                by,
                room: message_room,
                message,
                emoji: self.pick(&["a", "b"]).to_owned(),
                remove: one_in_three,
            },
            30..32 => Command::Delete { by, room: message_room, message },
            32..34 => Command::Read(vec![ReadMark {
                ns: test_ns(),
                user: test_user(USER_NAMES[nth]),
                room: message_room,
                message,
            }]),
            34 => Command::Block { by, user: test_user(other), remove: !one_in_three },
            35 => Command::Describe { by, info: Some(text) },
            36 => Command::Grant { ns: test_ns(), user: test_user(USER_NAMES[nth]), room: any_room },
            37 => Command::DeleteReactions {
                ns: test_ns(),
                room: message_room,
                messages: vec![message],
                user: test_user(other),
            },
            38 if one_in_three => Command::DeleteRoom { ns: test_ns(), room: any_room },
            38 => Command::Close(by),
            39 => Command::Mute {
                ns: test_ns(),
                room: any_room,
                user: test_user(other),
                for_ms: one_in_three.then_some(1),
            },
            40 if one_in_three => Command::ExpireMutes,
            40 => Command::Unmute { ns: test_ns(), room: any_room, user: test_user(other) },
            41 => Command::HideHistory { ns: test_ns(), room: any_room, is_hidden: !one_in_three },
            42 => {
                let profiles = vec![(test_user(other), (!one_in_three).then_some(text))];
                Command::SetProfiles { ns: test_ns(), profiles }
            }
            _ => {
                self.advance_clock(3 * DAY_MS);
                Command::Sweep(self.driver.stale_rooms())
            }
        };
        self.apply_and_compare_with_reloaded(command);
    }

    fn apply_and_compare_with_reloaded(&mut self, command: Command) {
        let mut copy = reloaded(&self.driver.state);
        let batch = self.driver.next_batch(1, vec![command.clone()]);
        let outcome = self.driver.state.apply(&batch);
        assert_eq!((&copy.apply(&batch), copy.hash()), (&outcome, self.driver.state.hash()), "{command:?}");
        user_index::assert_user_index_is_exact(&copy);
        totals::assert_totals_are_exact(&copy);
        for room in self.rooms() {
            room_summary::assert_cached_summary_is_exact(&self.driver.state, &room, &USER_NAMES);
        }
        match (command, outcome) {
            (Command::Publish { room, .. }, BatchOutcome::Applied(applied)) if applied[0].is_new_message() => {
                self.message_ids.push((room, applied[0].position));
            }
            (Command::Sweep(_), _) => assert_eq!(self.driver.stale_rooms(), []),
            _ => {}
        }
    }

    fn kept_messages(&self, room: &Room) -> BTreeMap<Position, String> {
        let (messages, _) = self.driver.state.history(&test_ns(), room, None, None, 100, EntryKind::Message);
        messages
            .iter()
            .map(|message| (message.position, format_text_and_reactions(&self.driver.state, room, message)))
            .collect()
    }

    /// Checks that a client's cache holds exactly the room's kept messages, or just the newest if `may_lack_older`.
    fn assert_client_cache(&self, room: &Room, cached: &BTreeMap<Position, String>, may_lack_older: bool) {
        // A cache may still hold messages that the room has trimmed, or that belonged to a deleted room.
        let everything_trimmed = Position(u64::MAX);
        let last_trimmed = self.driver.state.room(&test_ns(), room).map_or(everything_trimmed, |record| record.floor);
        let mut expected = self.kept_messages(room);
        if may_lack_older {
            let oldest_cached = cached.keys().next();
            expected.retain(|id, _| oldest_cached.is_some_and(|oldest| oldest <= id));
        }
        let untrimmed: BTreeMap<_, _> = cached.clone().into_iter().filter(|(id, _)| *id > last_trimmed).collect();
        assert_eq!(untrimmed, expected, "{room}");
    }

    /// Applies ann's replay from `offset` to `before`, the messages of room `r` that her client had then. Returns
    /// `None` if a replay cannot bring the client up to date. A message has the form `text [reactions]`.
    fn messages_after_replay(
        &self,
        anns_epoch: &SessionEpoch,
        offset: Position,
        before: &BTreeMap<Position, String>,
    ) -> Option<BTreeMap<Position, String>> {
        let state = &self.driver.state;
        let mut messages = before.clone();
        let session = state.session(&anns_epoch.sid)?;
        let joined = state.joined_at(&test_ns(), &test_user("ann"), &test_room("r"))?;
        let has_joined_since_offset = joined >= offset;
        if has_joined_since_offset {
            return None;
        }
        let replay = state.replay(&session, offset, state.position(), LARGE_REPLAY_LIMIT).ok()?;
        let omits_changes = !replay.missed.is_empty();
        if omits_changes {
            return None;
        }
        for (_, entry) in replay.entries.iter().filter(|(room, _)| *room == test_room("r")) {
            match entry.what {
                RoomEntryBody::Deleted { message } => _ = messages.remove(&message),
                RoomEntryBody::Joined | RoomEntryBody::Left => {}
                _ => _ = messages.insert(entry.position, format!("{} []", summarize_entry(entry))),
            }
        }
        for (.., change) in replay.changes.iter().filter(|(room, ..)| *room == test_room("r")) {
            let (id, text, reactions) = match change {
                MessageChange::Edited { message, reactions } => (message.position, summarize_entry(message), reactions),
                MessageChange::Reacted { message, reactions, .. } => {
                    let (text, _old_reactions) = messages[message].split_once(' ')?;
                    (*message, text.to_owned(), reactions)
                }
            };
            messages.insert(id, format!("{text} {:?}", reactions.counts));
        }
        Some(messages)
    }
}

#[derive(Debug, Default)]
struct CheckCounts {
    outdated_caches: usize,
    updated_caches: usize,
    replays: usize,
}

fn run_random_history(seed: u64, checks: &mut CheckCounts) {
    let driver = StateTestDriver::at_newest_level(|limits| limits.history_size = 6);
    let rng = ModelTestRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    // This gives `apply_random_command` an id to pick before any message exists.
    let missing_message = (test_room("r"), Position(1));
    let mut run = RandomHistoryRun { driver, rng, sessions: Vec::new(), message_ids: vec![missing_message] };
    run.sessions = (0..USER_NAMES.len()).map(|nth| run.open_session(nth)).collect();
    let mut caches = BTreeMap::<Room, ClientRoomCache>::new();
    for _ in 0..STEPS_PER_HISTORY / STEPS_PER_CHECK {
        let anns_session = run.sessions[0].clone();
        let offset = run.driver.state.position();
        let before = run.kept_messages(&test_room("r"));
        for _ in 0..STEPS_PER_CHECK {
            run.apply_random_command();
        }
        if let Some(messages) = run.messages_after_replay(&anns_session, offset, &before) {
            let may_lack_older = false;
            run.assert_client_cache(&test_room("r"), &messages, may_lack_older);
            checks.replays += 1;
        }
        for room in run.rooms() {
            let cache = caches.entry(room.clone()).or_default();
            let limit = 1 + run.rng.below(8) as usize;
            let was_replaced = cache.catch_up(&run.driver.state, &room, limit);
            run.assert_client_cache(&room, &cache.messages, was_replaced);
            if was_replaced {
                checks.outdated_caches += 1;
            } else {
                checks.updated_caches += 1;
            }
            // The client fetches the older messages from the history.
            cache.messages.extend(run.kept_messages(&room));
        }
    }
    assert_no_rows_outlive_the_users(run, seed);
}

fn assert_no_rows_outlive_the_users(mut run: RandomHistoryRun, seed: u64) {
    for name in USER_NAMES {
        run.apply_and_compare_with_reloaded(Command::DeleteUser { user: test_user(name) });
    }
    for room in run.rooms() {
        run.apply_and_compare_with_reloaded(Command::HideHistory { ns: test_ns(), room, is_hidden: false });
    }
    let past_history_ttl = 8 * DAY_MS;
    run.driver.stamp += past_history_ttl;
    run.apply_and_compare_with_reloaded(Command::Sweep(
        run.rooms().into_iter().map(|room| (test_ns(), room)).collect(),
    ));
    let tables: BTreeSet<u8> = run.driver.state.pairs().map(|(key, _)| key[0]).collect();
    assert_eq!(tables, [table::META, table::NODES].into(), "seed {seed}: other rows are left");
}

#[test]
fn random_changes_reach_caches_and_replays_and_leave_no_rows() {
    let mut checks = CheckCounts::default();
    for seed in 1..=test_size(20, 400) {
        run_random_history(seed, &mut checks);
    }
    assert!(checks.outdated_caches > 20 && checks.updated_caches > 20 && checks.replays > 20, "{checks:?}");
}
