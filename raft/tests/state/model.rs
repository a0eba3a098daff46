//! Model-based test: applies random histories to the state and to a naive model, which must agree. Checkpoints,
//! snapshots, installations and restarts along the way must not change any reply or byte.
//!
//! A user *joins* and *leaves* a room, and a single session *enters* and *exits* it. Joins and leaves are *member
//! events*. An entry is *due* to the sessions that were in its room.
//!
//! `MOIM_TEST_NIGHTLY=1 cargo test --test state model` tries ten times as many histories.

mod naive;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use moim_raft::{
    command::{
        AwayUser, Batch, Command, Limits, Namespace, NodeInfo, Position, Reply, Room, RoomEntry, RoomEntryBody,
        SessionEpoch, Sid, User,
    },
    level,
    state::{
        BatchOutcome, State,
        read::EntryKind,
        replay::{Replay, ReplayLimit, ReplayRefusalReason},
    },
};
use naive::{
    MID_WINDOW_MS, MIDS_PER_USER, ModelCommand, ModelEpoch, NODE_COUNT, NaiveModel, PRESENCE_MEMBERS_MAX, ROOM_COUNT,
    ROOM_HISTORY_SIZE, USER_COUNT, is_guest,
};

use crate::{disk_state_fixture::DiskStateFixture, table, test_size::test_size};

/// Long histories reach every limit, and short ones try many beginnings.
const HISTORY_SIZES: [HistorySize; 2] =
    [HistorySize { histories: 24, commands: 220 }, HistorySize { histories: 400, commands: 20 }];
const THREAD_COUNT: u64 = 4;
/// Must match `ROOM_EXITS_PER_SESSION_MAX` in the state.
const ROOM_EXITS_MAX: usize = 16;

/// A random number generator (xorshift64*): small, and the same on every platform.
pub struct ModelTestRng(pub u64);

impl ModelTestRng {
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % n
    }

    fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end - range.start)
    }
}

fn test_ns() -> Namespace {
    Namespace::new("/chat").unwrap()
}

fn nth_room(n: u64) -> Room {
    Room::new(format!("room {n}")).unwrap()
}

fn nth_user(n: u64) -> User {
    User::new(format!("user {n}")).unwrap()
}

fn nth_sid(n: u64) -> Sid {
    Sid::parse(&format!("{n:020}")).unwrap()
}

struct HistorySize {
    histories: u64,
    commands: u64,
}

struct ModelComparisonRun {
    rng: ModelTestRng,
    model: NaiveModel,
    state: State,
    /// The same log, applied to a state on disk.
    disk: DiskStateFixture,
    counters_by_node: BTreeMap<u64, BatchCounters>,
    last_sid: u64,
    /// Joins and leaves are frequent, so that a room reaches its limit for member events.
    high_churn: bool,
    coverage: Coverage,
}

#[derive(Clone, Copy, Default)]
struct BatchCounters {
    incarnation: u64,
    last_sequence: u64,
}

struct ExpectedResult {
    is_accepted: bool,
    position: u64,
}

/// How often the histories reached each interesting case.
#[derive(Debug, Default)]
struct Coverage {
    replays: usize,
    refusals: usize,
    forgotten_mids: usize,
    /// Rooms whose member events a replay left out. It lists them as `untold`.
    omitted_rooms: usize,
}

impl Coverage {
    fn add(&mut self, other: &Self) {
        self.replays += other.replays;
        self.refusals += other.refusals;
        self.forgotten_mids += other.forgotten_mids;
        self.omitted_rooms += other.omitted_rooms;
    }
}

impl ModelComparisonRun {
    fn random_epoch(&mut self) -> ModelEpoch {
        let sid = self.rng.below(self.last_sid + 1);
        let generation = self.model.sessions.get(&sid).map_or(1, |model_session| model_session.generation);
        let stale = self.rng.below(8) == 0;
        ModelEpoch { sid, generation: if stale { generation.saturating_sub(1) } else { generation } }
    }

    fn random_command(&mut self) -> ModelCommand {
        let by = self.random_epoch();
        let room = self.rng.below(ROOM_COUNT);
        let must_join_or_leave = self.high_churn && self.rng.below(2) == 0;
        let join_or_leave = 12..20;
        let choice = if must_join_or_leave { self.rng.within(join_or_leave) } else { self.rng.below(48) };
        match choice {
            0..4 => {
                self.last_sid += 1;
                ModelCommand::Open(self.last_sid, self.rng.below(USER_COUNT))
            }
            4..7 => ModelCommand::Resume(by),
            7..9 => ModelCommand::Lost(vec![by, self.random_epoch()]),
            9..11 => ModelCommand::Expire((0..4).map(|_| self.random_epoch()).collect()),
            11 => ModelCommand::Close(by),
            12..17 => ModelCommand::Join(by, room),
            17..20 => ModelCommand::Leave(by, room),
            20..23 => ModelCommand::Enter(by, room),
            23..25 => ModelCommand::Exit(by, room),
            // Rare commands share one number. If no guard holds, the number falls through to `Publish`.
            25 if self.rng.below(8) == 0 => ModelCommand::Level(1 + self.rng.below(4) as u16),
            25 if self.rng.below(3) == 0 => ModelCommand::Down(1 + self.rng.below(NODE_COUNT)),
            25 if self.model.level >= level::CLOCK_SHIFTS => {
                let last_shift = self.model.shifts.last().map_or(0, |shift| shift.since);
                let is_stale = self.rng.below(4) == 3;
                let seen = if is_stale { last_shift + 1 } else { last_shift };
                ModelCommand::Shift { seen, ms: self.rng.below(6000) as i64 - 3000 }
            }
            26 => {
                let staleness = if self.rng.below(3) == 0 { 1 } else { 0 };
                let present = self.model.online_users.iter();
                ModelCommand::Offline(present.map(|(user, attached)| (*user, attached - staleness)).collect())
            }
            27..30 if self.model.level >= level::MID_EXPIRY => {
                ModelCommand::ForgetMids((0..USER_COUNT).filter(|_| self.rng.below(3) > 0).collect())
            }
            _ => {
                let mid = self.rng.below(24);
                let has_mid = mid < 6;
                ModelCommand::Publish { by, room, mid: has_mid.then_some(mid) }
            }
        }
    }

    fn to_real_command(&self, model_command: &ModelCommand) -> Command {
        let epoch = |by: &ModelEpoch| SessionEpoch { sid: nth_sid(by.sid), generation: by.generation };
        let pid = |n: u64| [n as u8; 32];
        let owner = |n: &u64| nth_user(self.model.sessions.get(n).map_or(0, |model_session| model_session.user));
        match model_command {
            ModelCommand::Open(n, user) => Command::Open {
                sid: nth_sid(*n),
                ns: test_ns(),
                user: nth_user(*user),
                guest: is_guest(*user),
                pid: pid(*n),
            },
            ModelCommand::Resume(by) => {
                Command::Resume { read: epoch(by), ns: test_ns(), user: owner(&by.sid), pid: pid(by.sid) }
            }
            ModelCommand::Lost(epochs) => Command::Lost(epochs.iter().map(epoch).collect()),
            ModelCommand::Expire(epochs) => Command::Expire(epochs.iter().map(epoch).collect()),
            ModelCommand::Close(by) => Command::Close(epoch(by)),
            ModelCommand::Join(by, r) => Command::Join { by: epoch(by), room: nth_room(*r) },
            ModelCommand::Leave(by, r) => Command::Leave { by: epoch(by), room: nth_room(*r) },
            ModelCommand::Enter(by, r) => Command::Enter { by: epoch(by), room: nth_room(*r) },
            ModelCommand::Exit(by, r) => Command::Exit { by: epoch(by), room: nth_room(*r) },
            ModelCommand::Publish { by, room: r, mid } => {
                let mid = mid.map(|mid| format!("mid {mid}"));
                Command::Publish { by: epoch(by), room: nth_room(*r), text: "hello".to_owned(), mid }
            }
            ModelCommand::ForgetMids(users) => Command::ForgetMids(users.iter().map(|n| nth_user(*n)).collect()),
            ModelCommand::Down(node) => {
                let incarnation = self.counters_by_node.get(node).map_or(0, |counters| counters.incarnation);
                Command::Down { node: *node, incarnation }
            }
            ModelCommand::Level(level) => Command::SetLevel(*level),
            ModelCommand::Shift { seen, ms } => Command::Shift { seen: *seen, ms: *ms },
            ModelCommand::Offline(users) => {
                let away = |(user, at): &(u64, u64)| AwayUser {
                    ns: test_ns(),
                    user: nth_user(*user),
                    attached: Position(*at),
                };
                Command::Offline(users.iter().map(away).collect())
            }
        }
    }

    fn apply_to_both_states(&mut self, batch: &Batch) -> BatchOutcome {
        let outcome = self.state.apply(batch);
        self.disk.apply(batch, &outcome);
        self.maybe_disturb_disk();
        outcome
    }

    fn maybe_disturb_disk(&mut self) {
        match self.rng.below(60) {
            0..6 => self.disk.begin_checkpoint(),
            6..9 => self.disk.discard_written_changes(),
            9 => _ = self.disk.write_snapshot(),
            10 => self.disk.install_snapshot(),
            11 => self.disk.restart(),
            12 => self.disk.lose_unsaved_changes(),
            _ => {}
        }
    }

    fn start_node(&mut self, node: u64) {
        let counters = self.counters_by_node.entry(node).or_default();
        counters.incarnation += 1;
        counters.last_sequence = 1;
        let incarnation = counters.incarnation;
        let commands = vec![Command::Started(NodeInfo::default())];
        let batch = Batch { node, incarnation, sequence: 1, stamp: 0, commands };
        self.model.live_incarnations.insert(node, incarnation);
        self.model.position += 1;
        assert!(matches!(self.apply_to_both_states(&batch), BatchOutcome::Applied(_)));
    }

    /// Each command of the batch is chosen after the model has applied the one before.
    fn apply_random_batch(&mut self) {
        let node = 1 + self.rng.below(NODE_COUNT);
        if self.rng.below(60) == 0 {
            self.start_node(node);
        }
        let BatchCounters { incarnation, last_sequence } = self.counters_by_node[&node];
        let sequence = last_sequence + 1;
        let is_declared_down = !self.model.live_incarnations.contains_key(&node);
        if is_declared_down {
            let batch = Batch { node, incarnation, sequence, stamp: 0, commands: vec![] };
            assert!(matches!(self.apply_to_both_states(&batch), BatchOutcome::Skipped(_)));
            return self.start_node(node);
        }
        // The stamp mostly grows a little. Sometimes it jumps, forward or back.
        let stamp = match self.rng.below(4) {
            0 => self.rng.below(1_000_000),
            _ => self.model.clock + self.rng.below(1000),
        };
        self.model.advance_clock(stamp);
        let mut commands = Vec::new();
        let mut expected = Vec::new();
        for _ in 0..=self.rng.below(4) {
            let model_command = self.random_command();
            commands.push(self.to_real_command(&model_command));
            let is_accepted = self.model.apply(node, incarnation, model_command);
            expected.push(ExpectedResult { is_accepted, position: self.model.position });
        }
        self.counters_by_node.insert(node, BatchCounters { incarnation, last_sequence: sequence });
        let batch = Batch { node, incarnation, sequence, stamp, commands };
        let BatchOutcome::Applied(applied) = self.apply_to_both_states(&batch) else {
            panic!("a live node's next batch was skipped")
        };
        for (i, result) in applied.iter().enumerate() {
            let command = &batch.commands[i];
            let is_accepted = !matches!(result.reply, Reply::Refused(_));
            assert_eq!(is_accepted, expected[i].is_accepted, "{command:?}: {:?}", result.reply);
            assert_eq!(result.position.0, expected[i].position, "{command:?}");
        }
    }

    fn compare_with_model(&mut self) {
        assert_eq!(self.state.position().0, self.model.position);
        self.compare_rooms();
        self.compare_sessions();
        self.compare_presence();
        self.compare_rows_per_table();
        self.compare_replays();
    }

    fn compare_rooms(&self) {
        let Self { model, state, .. } = self;
        for r in 0..ROOM_COUNT {
            let members: BTreeSet<User> =
                state.members(&test_ns(), &nth_room(r), None, usize::MAX).into_iter().collect();
            let expected =
                model.members.iter().filter(|(room, _)| *room == r).map(|(_, user)| nth_user(*user)).collect();
            assert_eq!(members, expected);
            let sids: Vec<Sid> = state.sids_in_room(&test_ns(), &nth_room(r));
            let inside =
                model.sessions.iter().filter(|(_, model_session)| model.session_rooms(model_session).contains(&r));
            assert_eq!(sids, inside.map(|(n, _)| nth_sid(*n)).collect::<Vec<_>>());
            let (history, _) = state.history(&test_ns(), &nth_room(r), None, None, usize::MAX, EntryKind::Any);
            assert_eq!(summarize_entries(&history), model.kept_entries(r));
            if let Some(record) = state.room(&test_ns(), &nth_room(r)) {
                let entries = state.count_entries(&test_ns(), &nth_room(r), &record);
                assert_eq!((record.members, entries), (members.len() as u64, history.len() as u64));
            }
        }
    }

    fn compare_sessions(&self) {
        let Self { model, state, .. } = self;
        assert_eq!(state.sessions_after(None).count(), model.sessions.len());
        for (n, model_session) in &model.sessions {
            let session = state.session(&nth_sid(*n)).expect("the model has it");
            assert_eq!(
                (session.generation, state.is_attached(&session)),
                (model_session.generation, model.is_attached(model_session))
            );
            let rooms: Vec<Room> = model.session_rooms(model_session).into_iter().map(nth_room).collect();
            assert_eq!(state.rooms_of_session(&session), rooms);
        }
        let lost: BTreeSet<Sid> = state.lost_sessions().into_iter().map(|epoch| epoch.sid).collect();
        let expected = model
            .sessions
            .iter()
            .filter(|(_, model_session)| !model.is_attached(model_session))
            .map(|(n, _)| nth_sid(*n))
            .collect();
        assert_eq!(lost, expected);
    }

    fn compare_presence(&self) {
        let Self { model, state, .. } = self;
        for n in 0..USER_COUNT {
            assert_eq!(state.is_online(&test_ns(), &nth_user(n)), model.online_users.contains_key(&n), "{n}");
        }
        let away: BTreeSet<User> = state.away_users(&state.lost_sessions()).into_iter().map(|away| away.user).collect();
        assert_eq!(away, (0..USER_COUNT).filter(|n| model.is_user_away(*n)).map(nth_user).collect());
    }

    /// Finds orphaned rows. A key's first byte is its table.
    fn compare_rows_per_table(&self) {
        let mut tables = BTreeMap::<u8, BTreeSet<Vec<u8>>>::new();
        for (key, _) in self.state.pairs() {
            // Count member events as history, since the state moves them out of an old room's history only lazily.
            let byte = if key[0] == table::MEMBER_EVENTS { table::HISTORY } else { key[0] };
            tables.entry(byte).or_default().insert(key[1..].to_vec());
        }
        let keys_in = |byte: u8| tables.get(&byte).cloned().unwrap_or_default();
        let mut modelled_tables = BTreeSet::from([table::META]);
        for (byte, expected) in self.model.row_counts() {
            assert_eq!(keys_in(byte).len(), expected, "rows of table {byte:#x}");
            modelled_tables.insert(byte);
        }
        for (byte, parent) in naive::TABLE_DEPENDENCIES {
            assert!(keys_in(byte).is_subset(&keys_in(parent)), "table {byte:#x} has orphaned rows");
            modelled_tables.insert(byte);
        }
        assert!(tables.keys().all(|byte| modelled_tables.contains(byte)), "a table that the model does not know");
    }

    fn compare_replays(&mut self) {
        const NO_REPLAY_LIMIT: ReplayLimit = ReplayLimit { entries: usize::MAX, bytes: usize::MAX };
        let model = &self.model;
        let state = &self.state;
        for n in model.sessions.keys() {
            let session = state.session(&nth_sid(*n)).unwrap();
            let offset = self.rng.below(model.position + 1);
            let replay_in =
                |state: &State| state.replay(&session, Position(offset), Position(model.position), NO_REPLAY_LIMIT);
            // The state on disk takes a shortcut: it skips its database if that has nothing after the offset.
            assert_eq!(replay_in(&self.disk.state), replay_in(state), "{n} from {offset}");
            match replay_in(state) {
                Ok(replay) => {
                    self.coverage.replays += 1;
                    self.coverage.omitted_rooms += replay.untold.len();
                    self.assert_replay_is_complete(*n, offset, replay);
                }
                Err(why) => {
                    assert_eq!(why, ReplayRefusalReason::Trimmed);
                    self.coverage.refusals += 1;
                    self.assert_refusal_has_a_reason(*n, offset);
                }
            }
        }
    }

    /// A replay must have every due message. It may omit a room's member events only if some of them may be gone.
    fn assert_replay_is_complete(&self, sid: u64, offset: u64, replay: Replay) {
        let model = &self.model;
        let session = &model.sessions[&sid];
        let since = offset.max(session.first_position);
        let is_omitted = |room| replay.untold.contains(&nth_room(room));
        for room in (0..ROOM_COUNT).filter(|room| is_omitted(*room)) {
            let may_be_missing =
                model.member_events_floor(room) > since || model.leaves_since(session.user, room, since) > 0;
            assert!(may_be_missing, "{sid} from {offset} lacks events of room {room} without a reason");
        }
        // The state also omits a room's member events, without saying so, if it has no record of the session there.
        let has_entered =
            |room| session.entered.contains_key(&room) || session.exited.iter().any(|exit| exit.room == room);
        let has_membership_record =
            |room| self.state.membership_spans(&test_ns(), &nth_user(session.user), &nth_room(room)).is_some();
        let is_known = |room| has_membership_record(room) || has_entered(room);
        let is_forgotten = |room| model.keeps_member_events_apart() && !is_known(room);
        let lacks_member_events = |room| is_omitted(room) || is_forgotten(room);
        let expected: Vec<_> = model
            .entries_to_replay(session, offset, model.position)
            .into_iter()
            .filter(|entry| entry.is_message || !lacks_member_events(entry.room))
            .map(|entry| (entry.position, entry.summary.clone()))
            .collect();
        let entries: Vec<RoomEntry> = replay.entries.into_iter().map(|(_, entry)| entry).collect();
        assert_eq!(summarize_entries(&entries), expected, "{sid} from {offset}");
    }

    /// A replay may be refused only if a due entry is gone, or if the state can no longer tell which entries are due.
    fn assert_refusal_has_a_reason(&self, sid: u64, offset: u64) {
        let model = &self.model;
        let session = &model.sessions[&sid];
        let since = offset.max(session.first_position);
        let leaves = |room| model.leaves_since(session.user, room, since);

        // Once member events are stored apart from messages, only a missing message refuses a replay.
        let only_messages_matter = model.keeps_member_events_apart() && since >= model.member_events_apart_since;
        let mut required = model.entries_to_replay(session, offset, model.position);
        required.retain(|entry| entry.is_message || !only_messages_matter);
        let kept: BTreeSet<u64> =
            (0..ROOM_COUNT).flat_map(|room| model.kept_entries(room)).map(|(position, _)| position).collect();
        let is_entry_trimmed = required.iter().any(|entry| !kept.contains(&entry.position));

        // The state keeps only a user's last *spans* from join to leave, and a session's last exits.
        let leaves_to_drop_a_span = if only_messages_matter { 1 } else { 2 };
        let may_have_dropped_span = (0..ROOM_COUNT).any(|room| leaves(room) >= leaves_to_drop_a_span);
        let has_dropped_exit = session.exited.iter().filter(|exit| exit.upto > since).count() > ROOM_EXITS_MAX;
        let is_subscription_forgotten = (may_have_dropped_span || has_dropped_exit) && !required.is_empty();

        // If the history is trimmed past the offset, a due message may have preceded an exit or a leave.
        let is_exit_uncertain = session
            .exited
            .iter()
            .any(|exit| exit.upto > since && model.history_floor(exit.room) > since.max(exit.after));
        let is_leave_uncertain = model.keeps_member_events_apart()
            && (0..ROOM_COUNT).any(|room| leaves(room) > 0 && model.history_floor(room) > since);

        assert!(
            is_entry_trimmed || is_subscription_forgotten || is_exit_uncertain || is_leave_uncertain,
            "{sid} from {offset} was refused without a reason"
        );
    }
}

fn summarize_entries(entries: &[RoomEntry]) -> Vec<(u64, String)> {
    let user = |entry: &RoomEntry| entry.user.as_str().trim_start_matches("user ").to_owned();
    let short = |entry: &RoomEntry| match &entry.what {
        RoomEntryBody::Message { text, .. } => format!("{}: {text}", user(entry)),
        RoomEntryBody::Joined => format!("+{}", user(entry)),
        RoomEntryBody::Left => format!("-{}", user(entry)),
        RoomEntryBody::Object { .. } | RoomEntryBody::Deleted { .. } | RoomEntryBody::Changed { .. } => {
            unreachable!("none is written here")
        }
    };
    entries.iter().map(|entry| (entry.position.0, short(entry))).collect()
}

fn start_model_comparison(seed: u64) -> ModelComparisonRun {
    let mut run = ModelComparisonRun {
        rng: ModelTestRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        model: NaiveModel::default(),
        state: State::default(),
        disk: DiskStateFixture::new(),
        counters_by_node: BTreeMap::new(),
        last_sid: 0,
        high_churn: seed.is_multiple_of(2),
        coverage: Coverage::default(),
    };
    (1..=NODE_COUNT).for_each(|node| run.start_node(node));
    let limits = Limits {
        history_size: ROOM_HISTORY_SIZE as u64,
        sessions_per_user: 1000,
        mid_window_ms: MID_WINDOW_MS,
        mids_per_user: MIDS_PER_USER as u64,
        presence_limit: PRESENCE_MEMBERS_MAX,
        ..Limits::default()
    };
    let node = 1;
    let sequence = 2;
    // Some histories begin at a level, and others reach it along the way.
    let level = 1 + (seed % 4) as u16;
    let setup = vec![Command::SetLimits(limits), Command::SetLevel(level)];
    let command_count = setup.len() as u64;
    run.apply_to_both_states(&Batch { node, incarnation: 1, sequence, stamp: 0, commands: setup });
    run.counters_by_node.insert(node, BatchCounters { incarnation: 1, last_sequence: sequence });
    run.model.position += command_count;
    run.model.set_level(level);
    run
}

fn run_model_comparison(seed: u64, commands: u64) -> Coverage {
    let mut run = start_model_comparison(seed);
    let mut compared_at = 0;
    while run.model.position < commands {
        run.apply_random_batch();
        if run.model.position >= compared_at + 10 {
            compared_at = run.model.position;
            run.compare_with_model();
        }
    }
    run.compare_with_model();
    run.disk.assert_equals(&run.state);
    // A restart takes longer than a short history, so only some end with one.
    if seed.is_multiple_of(4) {
        run.disk.restart();
        run.disk.assert_equals(&run.state);
    }
    Coverage { forgotten_mids: run.model.forgotten_mids, ..run.coverage }
}

#[test]
fn random_histories_agree_with_a_naive_model_whatever_happens_to_the_disk() {
    let times = test_size(1, 10);
    let run_share = |thread: u64| {
        let mut coverage = Coverage::default();
        for HistorySize { histories, commands } in HISTORY_SIZES {
            for seed in (1..=histories * times).filter(|seed| seed % THREAD_COUNT == thread) {
                let _reporter = FailedSeedReporter { seed, commands };
                let unique_seed = seed + commands * 1_000_000;
                coverage.add(&run_model_comparison(unique_seed, commands));
            }
        }
        coverage
    };
    let mut coverage = Coverage::default();
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREAD_COUNT).map(|thread| scope.spawn(move || run_share(thread))).collect();
        for thread in threads {
            coverage.add(&thread.join().expect("a history disagrees with the model"));
        }
    });
    let Coverage { replays, refusals, forgotten_mids, omitted_rooms } = coverage;
    println!("{replays} replays, {refusals} refused; {forgotten_mids} `mid`s forgotten; {omitted_rooms} rooms omitted");
    assert!(
        replays > 0 && refusals > 0 && forgotten_mids > 0 && omitted_rooms > 0,
        "these seeds do not reach every case: {coverage:?}"
    );
}

struct FailedSeedReporter {
    seed: u64,
    commands: u64,
}

impl Drop for FailedSeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {} of the histories of {} commands", self.seed, self.commands);
        }
    }
}
