//! Tests of state machine invariants that need arithmetic or many sessions; `golden_scripts.rs` covers the others. This
//! file holds the shared test driver, which derives a session's `sid` and `pid` from its `name`.

mod access;
mod access_ends;
mod app_sockets;
mod backend;
mod batch_fencing;
mod cost;
mod direct_messages;
mod idempotent_publish;
mod import;
mod import_ids;
mod lowered_limits;
mod message_changes;
mod random_histories;
mod record_import;
mod replay;
mod room_summary;
mod sessions;
mod totals;
mod trimming;
mod user_index;
mod workers;

use moim_raft::{
    command::{
        Batch, Command, Effect, Generation, Limits, Namespace, NodeInfo, Position, ReadMark, Refusal, Reply, Room,
        RoomEntry, RoomEntryBody, SessionEpoch, Sid, UnseatReason, User,
    },
    state::{
        AppliedCommand, BatchOutcome, BatchSkipReason, State,
        read::EntryKind,
        replay::{ReplayLimit, ReplayRefusalReason},
    },
};

use crate::{session_status::SessionStatus, table};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const TEST_START_TIME_MS: u64 = 1_700_000_000_000;
const LARGE_REPLAY_LIMIT: ReplayLimit = ReplayLimit { entries: 10_000, bytes: 8 << 20 };

/// History limits that tests can reach.
fn test_limits() -> Limits {
    Limits { history_size: 1000, history_ttl_ms: 7 * DAY_MS, history_bytes: 4 << 20, ..Limits::default() }
}

fn test_ns() -> Namespace {
    Namespace::new("/").unwrap()
}

fn test_room(name: &str) -> Room {
    Room::new(name).unwrap()
}

fn test_user(name: &str) -> User {
    User::new(name).unwrap()
}

fn test_sid(name: &str) -> Sid {
    Sid::parse(&format!("{name:_>20}")).unwrap()
}

fn test_pid(name: &str) -> [u8; 32] {
    let mut private_id = [0; 32];
    private_id[..name.len()].copy_from_slice(name.as_bytes());
    private_id
}

#[derive(Clone, Copy, Default)]
struct BatchCounters {
    incarnation: u64,
    last_sequence: u64,
}

/// A state, and simulated nodes that propose commands to it.
struct StateTestDriver {
    state: State,
    /// The leader's timestamp for the next batch, in milliseconds.
    stamp: u64,
    /// Indexed by node id, from 1 to 3.
    counters_by_node: [BatchCounters; 4],
    /// The node that proposes the next commands.
    proposer: u64,
}

impl StateTestDriver {
    fn new() -> Self {
        let mut driver = Self {
            state: State::default(),
            stamp: TEST_START_TIME_MS,
            counters_by_node: Default::default(),
            proposer: 1,
        };
        // Node 1 starts last, which makes it the proposer.
        for node in [3, 2, 1] {
            driver.start_node(node);
        }
        driver.apply(Command::SetLimits(test_limits()));
        driver
    }

    fn with_limits(change: impl FnOnce(&mut Limits)) -> Self {
        let mut driver = Self::new();
        let mut limits = test_limits();
        change(&mut limits);
        driver.apply(Command::SetLimits(limits));
        driver
    }

    fn at_newest_level(change: impl FnOnce(&mut Limits)) -> Self {
        let mut driver = Self::with_limits(change);
        driver.apply(Command::SetLevel(moim_raft::level::KNOWN.max));
        driver
    }

    fn at_level_2() -> Self {
        let mut driver = Self::new();
        driver.apply(Command::SetLevel(2));
        driver
    }

    /// Starts a new incarnation of a node, which also proposes the next commands.
    fn start_node(&mut self, node: u64) {
        self.proposer = node;
        let counters = &mut self.counters_by_node[node as usize];
        counters.incarnation += 1;
        counters.last_sequence = 0;
        self.apply(Command::Started(NodeInfo::default()));
    }

    fn next_batch(&mut self, node: u64, commands: Vec<Command>) -> Batch {
        let counters = &mut self.counters_by_node[node as usize];
        counters.last_sequence += 1;
        Batch { node, incarnation: counters.incarnation, sequence: counters.last_sequence, stamp: self.stamp, commands }
    }

    fn apply_all(&mut self, commands: Vec<Command>) -> Vec<AppliedCommand> {
        let batch = self.next_batch(self.proposer, commands);
        match self.state.apply(&batch) {
            BatchOutcome::Applied(applied) => applied,
            BatchOutcome::Skipped(why) => panic!("skipped: {why:?}"),
        }
    }

    fn apply(&mut self, command: Command) -> AppliedCommand {
        self.apply_all(vec![command]).remove(0)
    }

    fn apply_for_reply(&mut self, command: Command) -> Reply {
        self.apply(command).reply
    }

    fn open_session(&mut self, name: &str, user: &str) -> SessionEpoch {
        let guest = false;
        self.try_open_session(name, user, guest).expect("opened")
    }

    fn try_open_session(&mut self, name: &str, user: &str, guest: bool) -> Result<SessionEpoch, Refusal> {
        let open =
            Command::Open { sid: test_sid(name), ns: test_ns(), user: test_user(user), guest, pid: test_pid(name) };
        match self.apply_for_reply(open) {
            Reply::Seated { generation, .. } => Ok(SessionEpoch { sid: test_sid(name), generation }),
            Reply::Refused(why) => Err(why),
            other => panic!("{other:?}"),
        }
    }

    fn resume_session(&mut self, epoch: &SessionEpoch, name: &str, user: &str) -> Reply {
        self.apply_for_reply(Command::Resume {
            read: epoch.clone(),
            ns: test_ns(),
            user: test_user(user),
            pid: test_pid(name),
        })
    }

    fn join(&mut self, by: &SessionEpoch, room: &str) -> AppliedCommand {
        self.apply(Command::Join { by: by.clone(), room: test_room(room) })
    }

    fn leave(&mut self, by: &SessionEpoch, room: &str) -> AppliedCommand {
        self.apply(Command::Leave { by: by.clone(), room: test_room(room) })
    }

    /// Unlike `join` and `leave`, `enter` and `exit` affect only this session, not its user's membership.
    fn enter(&mut self, by: &SessionEpoch, room: &str) -> AppliedCommand {
        self.apply(Command::Enter { by: by.clone(), room: test_room(room) })
    }

    fn exit(&mut self, by: &SessionEpoch, room: &str) -> AppliedCommand {
        self.apply(Command::Exit { by: by.clone(), room: test_room(room) })
    }

    fn publish(&mut self, by: &SessionEpoch, room: &str, text: &str) -> AppliedCommand {
        self.publish_with_mid(by, room, text, None)
    }

    fn publish_with_mid(&mut self, by: &SessionEpoch, room: &str, text: &str, mid: Option<&str>) -> AppliedCommand {
        let text = text.to_owned();
        let mid = mid.map(str::to_owned);
        self.apply(Command::Publish { by: by.clone(), room: test_room(room), text, mid })
    }

    fn history_texts(&self, room: &str) -> Vec<String> {
        let (entries, _has_more) =
            self.state.history(&test_ns(), &test_room(room), None, None, usize::MAX, EntryKind::Any);
        entries.iter().map(summarize_entry).collect()
    }

    fn replay_session(&self, name: &str, offset: Position) -> Result<Vec<String>, ReplayRefusalReason> {
        self.replay_up_to_seam(name, offset, self.state.position(), LARGE_REPLAY_LIMIT)
    }

    fn replay_up_to_seam(
        &self,
        name: &str,
        from: Position,
        seam: Position,
        max: ReplayLimit,
    ) -> Result<Vec<String>, ReplayRefusalReason> {
        let session = self.state.session(&test_sid(name)).expect("a session with this sid");
        let entries = self.state.replay(&session, from, seam, max)?.entries;
        assert!(entries.is_sorted_by(|(_, a), (_, b)| a.position < b.position), "each position once, in order");
        Ok(entries.iter().map(|(room, entry)| format!("{room}:{}", summarize_entry(entry))).collect())
    }

    fn session_status(&self, name: &str) -> SessionStatus {
        SessionStatus::of(&self.state, &test_sid(name))
    }

    fn rows_in_tables(&self, tables: &[u8]) -> usize {
        // A key's first byte is its table.
        self.state.pairs().filter(|(key, _)| tables.contains(&key[0])).count()
    }

    fn stale_rooms(&self) -> Vec<(Namespace, Room)> {
        let (rooms, _cursor) = self.state.stale_rooms(None, 100);
        rooms
    }
}

/// Rebuilds a state from its rows, as a restart would, so that its caches are empty.
fn reloaded(state: &State) -> State {
    State::load(state.pairs().map(|(key, value)| (key.to_vec(), value.to_vec())))
}

/// Returns a message's text, `+user` for a join, `-user` for a leave, or `x<position>` for a deletion.
fn summarize_entry(entry: &RoomEntry) -> String {
    match &entry.what {
        RoomEntryBody::Message { text, .. } | RoomEntryBody::Changed { text, .. } => text.clone(),
        RoomEntryBody::Joined => format!("+{}", entry.user),
        RoomEntryBody::Left => format!("-{}", entry.user),
        RoomEntryBody::Object { text, fields, .. } => format!("{text} {fields}"),
        RoomEntryBody::Deleted { message } => format!("x{}", message.0),
    }
}

fn epoch_at_generation(epoch: &SessionEpoch, generation: Generation) -> SessionEpoch {
    SessionEpoch { generation, ..epoch.clone() }
}
