//! A naive model of the state machine: sets and vectors, and the plainest possible code for each command.
//!
//! A user *joins* and *leaves* a room with all its sessions. A single session *enters* and *exits* it, and an exit
//! while its user is a member *silences* the room for that session.
//!
//! The *clock* follows the timestamps of batches, and measures durations. The *time of day* is the clock plus an
//! offset. A *shift* sets a new offset, after a wall clock has jumped (see `moim_raft::state::clock_shifts`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use moim_raft::level;

use crate::table;

type UserNumber = u64;
type RoomNumber = u64;
type SessionNumber = u64;
type NodeNumber = u64;
type Position = u64;
type ClockMs = u64;
type TimeOfDayMs = u64;

pub const ROOM_HISTORY_SIZE: usize = 8;
pub const USER_COUNT: u64 = 5;
pub const ROOM_COUNT: u64 = 4;
pub const NODE_COUNT: u64 = 3;
/// How long a `mid`, the sender's id for a message, is recognised.
pub const MID_WINDOW_MS: u64 = 2000;
pub const MIDS_PER_USER: usize = 3;
/// A room with more members is not notified of joins, leaves and presence.
pub const PRESENCE_MEMBERS_MAX: u64 = 4;
/// At the level `CLOCK_RESET` only, a batch's timestamp this far below the clock sets the clock back.
const CLOCK_RESET_THRESHOLD_MS: u64 = 15_000;
/// Pairs of tables: every key in the first must also be in the second.
pub const TABLE_DEPENDENCIES: [(u8, u8); 4] = [
    (table::TAKEOVERS, table::SESSIONS),
    (table::SESSION_SILENCES, table::SESSIONS),
    (table::DROPPED_SPANS, table::USER_SESSIONS),
    (table::MEMBER_EVENT_COUNTS, table::ROOMS),
];

const GUEST_COUNT: u64 = 2;
/// The end of a range that has not ended yet.
const OPEN_END: Position = u64::MAX;

pub fn is_guest(user: UserNumber) -> bool {
    user >= USER_COUNT - GUEST_COUNT
}

/// The positions `(after, upto]` in a room.
#[derive(Clone)]
pub struct ModelRange {
    pub room: RoomNumber,
    pub after: Position,
    pub upto: Position,
}

impl ModelRange {
    fn is_open(&self) -> bool {
        self.upto == OPEN_END
    }

    fn contains(&self, entry: &ModelRoomEntry) -> bool {
        self.room == entry.room && self.after < entry.position && entry.position <= self.upto
    }
}

pub struct ModelLeave {
    user: UserNumber,
    room: RoomNumber,
    position: Position,
}

pub struct ModelShift {
    pub since: ClockMs,
    time_of_day_ahead_ms: i64,
}

#[derive(Clone)]
pub struct ModelSession {
    pub user: UserNumber,
    pub generation: u64,
    /// Each entered room, with the position of the `Enter`.
    pub entered: BTreeMap<RoomNumber, Position>,
    pub exited: Vec<ModelRange>,
    pub silences: Vec<ModelRange>,
    pub node: NodeNumber,
    pub incarnation: u64,
    pub lost: bool,
    pub first_position: Position,
    pub takeover_times: Vec<ClockMs>,
}

impl ModelSession {
    pub fn is_room_silenced(&self, room: RoomNumber) -> bool {
        self.silences.iter().any(|silence| silence.room == room && silence.is_open())
    }

    fn end_silence(&mut self, room: RoomNumber, position: Position) {
        for silence in self.silences.iter_mut().filter(|silence| silence.room == room && silence.is_open()) {
            silence.upto = position;
        }
    }

    fn exit_if_entered(&mut self, room: RoomNumber, position: Position) -> bool {
        let Some(entered) = self.entered.remove(&room) else { return false };
        self.exited.push(ModelRange { room, after: entered, upto: position });
        true
    }
}

/// A message, join or leave in a room, and the users that were members when it was written.
pub struct ModelRoomEntry {
    pub position: Position,
    pub room: RoomNumber,
    pub summary: String,
    pub is_message: bool,
    pub members: BTreeSet<UserNumber>,
}

/// Positions of a list's kept entries, and its *floor*: the position of the last trimmed one.
#[derive(Clone, Default)]
struct ModelKeptPositions {
    kept: VecDeque<Position>,
    floor: Position,
}

impl ModelKeptPositions {
    fn push(&mut self, position: Position) {
        self.kept.push_back(position);
        if self.kept.len() > ROOM_HISTORY_SIZE {
            self.floor = self.kept.pop_front().unwrap();
        }
    }
}

/// Joins and leaves are in `member_events` from the level `MEMBER_EVENTS` on, and in `history` below it.
#[derive(Clone, Default)]
struct ModelRoomEntryLists {
    history: ModelKeptPositions,
    member_events: ModelKeptPositions,
}

pub struct ModelSentMid {
    pub user: UserNumber,
    pub mid: u64,
    pub room: RoomNumber,
    pub at: TimeOfDayMs,
}

#[derive(Default)]
pub struct NaiveModel {
    pub position: Position,
    pub clock: ClockMs,
    pub shifts: Vec<ModelShift>,
    pub level: u16,
    pub live_incarnations: BTreeMap<NodeNumber, u64>,
    pub sessions: BTreeMap<SessionNumber, ModelSession>,
    pub members: BTreeSet<(RoomNumber, UserNumber)>,
    /// Online users, each with the position of its last session attach.
    pub online_users: BTreeMap<UserNumber, Position>,
    /// Every entry ever written, including trimmed ones.
    pub room_entries: Vec<ModelRoomEntry>,
    /// The entries that each room still keeps.
    lists: BTreeMap<RoomNumber, ModelRoomEntryLists>,
    /// The position at which the level reached `MEMBER_EVENTS`. Meaningless below that level.
    pub member_events_apart_since: Position,
    pub leaves: Vec<ModelLeave>,
    /// Remembered `mid`s, in arrival order.
    pub mids: Vec<ModelSentMid>,
    /// Number of `mid`s that `ForgetMids` has removed.
    pub forgotten_mids: usize,
}

impl NaiveModel {
    fn append_entry(&mut self, room: RoomNumber, summary: String, is_message: bool) {
        let members = self.members_of(room).collect();
        let position = self.position;
        let is_kept_apart = !is_message && self.keeps_member_events_apart();
        let lists = self.lists.entry(room).or_default();
        let list = if is_kept_apart { &mut lists.member_events } else { &mut lists.history };
        list.push(position);
        self.room_entries.push(ModelRoomEntry { position, room, summary, is_message, members });
    }

    fn append_member_event(&mut self, room: RoomNumber, summary: String) {
        let is_too_large =
            self.keeps_member_events_apart() && self.members_of(room).count() as u64 > PRESENCE_MEMBERS_MAX;
        if !is_too_large {
            let is_message = false;
            self.append_entry(room, summary, is_message);
        }
    }

    /// Raises the level. Reaching `MEMBER_EVENTS` moves each room's joins and leaves out of its history.
    pub fn set_level(&mut self, level: u16) {
        if level >= level::MEMBER_EVENTS && !self.keeps_member_events_apart() {
            self.member_events_apart_since = self.position;
            let event_positions: BTreeSet<Position> =
                self.room_entries.iter().filter(|entry| !entry.is_message).map(|entry| entry.position).collect();
            let is_event = |position: &Position| event_positions.contains(position);
            for ModelRoomEntryLists { history, member_events } in self.lists.values_mut() {
                member_events.kept = history.kept.iter().copied().filter(is_event).collect();
                member_events.floor = history.floor;
                history.kept.retain(|position| !is_event(position));
            }
        }
        self.level = self.level.max(level);
    }

    pub fn keeps_member_events_apart(&self) -> bool {
        self.level >= level::MEMBER_EVENTS
    }

    pub fn advance_clock(&mut self, stamp: ClockMs) {
        let is_reset = self.level == level::CLOCK_RESET && stamp > 0 && stamp + CLOCK_RESET_THRESHOLD_MS < self.clock;
        self.clock = if is_reset { stamp } else { self.clock.max(stamp) };
    }

    fn time_of_day(&self) -> TimeOfDayMs {
        self.clock.saturating_add_signed(self.shifts.last().map_or(0, |shift| shift.time_of_day_ahead_ms))
    }

    fn members_of(&self, room: RoomNumber) -> impl Iterator<Item = UserNumber> {
        self.members.iter().filter(move |(joined_room, _)| *joined_room == room).map(|(_, user)| *user)
    }

    pub fn session_mut(&mut self, by: &ModelEpoch) -> Option<&mut ModelSession> {
        self.sessions.get_mut(&by.sid).filter(|session| session.generation == by.generation)
    }

    /// Records a *takeover*, a resume of an attached session. Returns false instead if there were too many recently.
    fn try_record_takeover(&mut self, by: &ModelEpoch) -> bool {
        let now = self.clock;
        let (max, window_ms) = if self.level >= level::MORE_TAKEOVERS { (10, 20_000) } else { (3, 10_000) };
        let session = self.session_mut(by).unwrap();
        let mut takeovers = session.takeover_times.clone();
        takeovers.retain(|at| now.saturating_sub(*at) < window_ms);
        if takeovers.len() >= max {
            return false;
        }
        takeovers.push(now);
        session.takeover_times = takeovers;
        true
    }

    pub fn is_mid_expired(&self, mid: &ModelSentMid) -> bool {
        // The `mid` may have been stored under any shift that was in effect within the window, so the lowest counts.
        mid.at + MID_WINDOW_MS < self.clock.saturating_add_signed(self.lowest_shift_in_mid_window())
    }

    fn lowest_shift_in_mid_window(&self) -> i64 {
        // Before the first shift, the offset is zero.
        let mut lowest = 0;
        for shift in &self.shifts {
            let began_before_window = shift.since + MID_WINDOW_MS < self.clock;
            if began_before_window {
                // This shift replaced all earlier ones before the window began.
                lowest = shift.time_of_day_ahead_ms;
            } else {
                lowest = i64::min(lowest, shift.time_of_day_ahead_ms);
            }
        }
        lowest
    }

    /// Forgets a user's `mid`s in arrival order, while the oldest has expired or there are more than `max_count`. If
    /// the clock was set back, an expired `mid` can thus remain behind an unexpired one.
    pub fn forget_old_mids(&mut self, user: UserNumber, max_count: usize) {
        while let Some(oldest) = self.mids.iter().position(|mid| mid.user == user) {
            let count = self.mids.iter().filter(|mid| mid.user == user).count();
            if count <= max_count && !self.is_mid_expired(&self.mids[oldest]) {
                break;
            }
            self.mids.remove(oldest);
        }
    }

    pub fn remember_mid(&mut self, mid: ModelSentMid) {
        self.forget_old_mids(mid.user, MIDS_PER_USER - 1);
        self.mids.retain(|sent| (sent.user, sent.mid) != (mid.user, mid.mid));
        self.mids.push(mid);
    }

    /// Writes a message, unless it is a retry with the same `mid`. Returns false if it is refused.
    pub fn publish(&mut self, by: ModelEpoch, room: RoomNumber, mid: Option<u64>) -> bool {
        let Some(session) = self.session_mut(&by).cloned() else { return false };
        let sent = self.mids.iter().find(|sent| sent.user == session.user && Some(sent.mid) == mid);
        if let Some(sent) = sent.filter(|sent| !self.is_mid_expired(sent)) {
            // A `mid` may be reused only for the same message. The model's messages differ only in their room.
            return sent.room == room;
        }
        if !self.session_rooms(&session).contains(&room) {
            return false;
        }
        if let Some(mid) = mid {
            self.remember_mid(ModelSentMid { user: session.user, mid, room, at: self.time_of_day() });
        }
        let is_message = true;
        self.append_entry(room, format!("{}: hello", session.user), is_message);
        true
    }

    fn end_membership(&mut self, room: RoomNumber, user: UserNumber) {
        self.append_member_event(room, format!("-{user}"));
        self.members.remove(&(room, user));
        self.leaves.push(ModelLeave { user, room, position: self.position });
    }

    pub fn leaves_since(&self, user: UserNumber, room: RoomNumber, since: Position) -> usize {
        self.leaves.iter().filter(|leave| leave.user == user && leave.room == room && leave.position > since).count()
    }

    /// The end of a guest's last session also ends the guest's memberships, each at a position of its own.
    pub fn end_session(&mut self, sid: SessionNumber) {
        let user = self.sessions.remove(&sid).unwrap().user;
        if self.sessions.values().any(|session| session.user == user) {
            return;
        }
        self.online_users.remove(&user);
        if is_guest(user) {
            for room in (0..ROOM_COUNT).filter(|room| self.members.contains(&(*room, user))).collect::<Vec<_>>() {
                self.position += 1;
                self.end_membership(room, user);
            }
        }
    }

    pub fn is_attached(&self, session: &ModelSession) -> bool {
        !session.lost && self.live_incarnations.get(&session.node) == Some(&session.incarnation)
    }

    pub fn is_user_away(&self, user: UserNumber) -> bool {
        self.online_users.contains_key(&user)
            && !self.sessions.values().any(|session| session.user == user && self.is_attached(session))
    }

    pub fn session_rooms(&self, session: &ModelSession) -> BTreeSet<RoomNumber> {
        let joined = self.members.iter().filter(|(_, user)| *user == session.user).map(|(room, _)| *room);
        joined.filter(|room| !session.is_room_silenced(*room)).chain(session.entered.keys().copied()).collect()
    }

    pub fn kept_entries(&self, room: RoomNumber) -> Vec<(Position, String)> {
        let is_kept = |entry: &&ModelRoomEntry| entry.room == room && self.is_entry_kept(room, entry.position);
        self.room_entries.iter().filter(is_kept).map(|entry| (entry.position, entry.summary.clone())).collect()
    }

    fn is_entry_kept(&self, room: RoomNumber, position: Position) -> bool {
        let lists = self.lists.get(&room);
        lists
            .is_some_and(|lists| lists.history.kept.contains(&position) || lists.member_events.kept.contains(&position))
    }

    pub fn history_floor(&self, room: RoomNumber) -> Position {
        self.lists.get(&room).map_or(0, |lists| lists.history.floor)
    }

    pub fn member_events_floor(&self, room: RoomNumber) -> Position {
        self.lists.get(&room).map_or(0, |lists| lists.member_events.floor)
    }

    /// Number of rows that the state must have in each table, by the table's byte.
    pub fn row_counts(&self) -> [(u8, usize); 18] {
        let sessions = || self.sessions.values();
        let is_kept = |leave: &&ModelLeave| self.is_entry_kept(leave.room, leave.position);
        let has_not_rejoined = |leave: &&ModelLeave| !self.members.contains(&(leave.room, leave.user));
        let former_members: BTreeSet<_> =
            self.leaves.iter().filter(is_kept).filter(has_not_rejoined).map(|leave| (leave.user, leave.room)).collect();
        let entered_rooms = sessions().flat_map(|session| session.entered.keys());
        let joined_rooms = self.members.iter().map(|(room, _)| room);
        let rooms: BTreeSet<_> =
            self.room_entries.iter().map(|entry| &entry.room).chain(entered_rooms).chain(joined_rooms).collect();
        [
            (table::NODES, NODE_COUNT as usize),
            (table::SESSIONS, self.sessions.len()),
            (table::PIDS, self.sessions.len()),
            (table::USER_SESSIONS, sessions().map(|session| session.user).collect::<BTreeSet<_>>().len()),
            (table::NODE_SESSIONS, self.sessions.len()),
            (table::LOST_SESSIONS, sessions().filter(|session| session.lost).count()),
            (table::MEMBERS, self.members.len()),
            (table::FORMER_MEMBERS, former_members.len()),
            (table::LEAVE_INDEX, self.leaves.iter().filter(is_kept).count()),
            (table::ROOMS, rooms.len()),
            (table::ENTERED_SESSIONS, sessions().map(|session| session.entered.len()).sum()),
            (
                table::SILENCED_SESSIONS,
                sessions().flat_map(|session| &session.silences).filter(|silence| silence.is_open()).count(),
            ),
            (table::JOINED_ROOMS, self.members.iter().map(|(_, user)| user).collect::<BTreeSet<_>>().len()),
            (table::HISTORY, (0..ROOM_COUNT).map(|room| self.kept_entries(room).len()).sum()),
            (table::MIDS, self.mids.len()),
            (table::MID_ORDER, self.mids.len()),
            (table::MID_SUMMARIES, self.mids.iter().map(|mid| mid.user).collect::<BTreeSet<_>>().len()),
            (table::PRESENCE, self.online_users.len()),
        ]
    }

    pub fn entries_to_replay(&self, session: &ModelSession, offset: Position, seam: Position) -> Vec<&ModelRoomEntry> {
        let offset = offset.max(session.first_position);
        let is_for_session = |entry: &&ModelRoomEntry| {
            let was_member = entry.members.contains(&session.user);
            let was_silenced = session.silences.iter().any(|silence| silence.contains(entry));
            let is_in_current_visit = session.entered.get(&entry.room).is_some_and(|entered| *entered < entry.position);
            let is_in_past_visit = session.exited.iter().any(|visit| visit.contains(entry));
            (was_member && !was_silenced) || is_in_current_visit || is_in_past_visit
        };
        let missed = self.room_entries.iter().filter(|entry| entry.position > offset && entry.position <= seam);
        missed.filter(is_for_session).collect()
    }

    /// Applies a command to the model. Returns false if it is refused.
    pub fn apply(&mut self, node: NodeNumber, incarnation: u64, command: ModelCommand) -> bool {
        self.position += 1;
        let position = self.position;
        match command {
            ModelCommand::Open(sid, user) => {
                let session = ModelSession {
                    user,
                    generation: 1,
                    entered: BTreeMap::new(),
                    exited: Vec::new(),
                    silences: Vec::new(),
                    node,
                    incarnation,
                    lost: false,
                    first_position: position,
                    takeover_times: Vec::new(),
                };
                self.sessions.insert(sid, session);
                self.online_users.insert(user, position);
            }
            ModelCommand::Resume(by) => {
                let is_takeover = self.session_mut(&by).cloned().is_some_and(|session| self.is_attached(&session));
                if is_takeover && !self.try_record_takeover(&by) {
                    return false;
                }
                let Some(session) = self.session_mut(&by) else { return false };
                *session =
                    ModelSession { generation: by.generation + 1, node, incarnation, lost: false, ..session.clone() };
                let user = session.user;
                self.online_users.insert(user, position);
            }
            ModelCommand::Lost(epochs) => {
                for by in epochs {
                    if let Some(session) = self.session_mut(&by) {
                        session.lost = true;
                    }
                }
            }
            ModelCommand::Expire(epochs) => {
                for by in epochs {
                    if self.session_mut(&by).cloned().is_some_and(|session| !self.is_attached(&session)) {
                        self.end_session(by.sid);
                    }
                }
            }
            ModelCommand::Close(by) => {
                if self.session_mut(&by).is_none() {
                    return false;
                }
                self.end_session(by.sid);
            }
            ModelCommand::Join(by, room) => {
                let Some(session) = self.session_mut(&by) else { return false };
                session.end_silence(room, position);
                let user = session.user;
                let is_new = self.members.insert((room, user));
                if is_new {
                    self.append_member_event(room, format!("+{user}"));
                }
            }
            ModelCommand::Leave(by, room) => {
                let also_exits = self.level >= level::SESSION_ONLY;
                let Some(session) = self.session_mut(&by) else { return false };
                let exited = also_exits && session.exit_if_entered(room, position);
                let user = session.user;
                if !self.members.contains(&(room, user)) {
                    // A non-member's leave is refused, unless it has worked as an exit.
                    return exited;
                }
                self.end_membership(room, user);
            }
            ModelCommand::Enter(by, room) => {
                let Some(session) = self.session_mut(&by) else { return false };
                session.end_silence(room, position);
                session.entered.entry(room).or_insert(position);
            }
            ModelCommand::Exit(by, room) => {
                let Some(user) = self.session_mut(&by).map(|session| session.user) else { return false };
                let can_silence = self.level >= level::SESSION_ONLY && self.members.contains(&(room, user));
                let Some(session) = self.session_mut(&by) else { return false };
                let exited = session.exit_if_entered(room, position);
                let falls_silent = can_silence && !session.is_room_silenced(room);
                if falls_silent {
                    session.silences.push(ModelRange { room, after: position, upto: OPEN_END });
                }
                return exited || falls_silent;
            }
            ModelCommand::Publish { by, room, mid } => return self.publish(by, room, mid),
            ModelCommand::ForgetMids(users) => {
                let before = self.mids.len();
                for user in users {
                    self.forget_old_mids(user, usize::MAX);
                }
                self.forgotten_mids += before - self.mids.len();
            }
            ModelCommand::Level(level) => self.set_level(level),
            ModelCommand::Shift { seen, ms } => {
                let is_leader_up_to_date = self.shifts.last().map_or(0, |shift| shift.since) == seen;
                if is_leader_up_to_date {
                    self.shifts.push(ModelShift { since: self.clock, time_of_day_ahead_ms: ms });
                }
            }
            ModelCommand::Down(node) => _ = self.live_incarnations.remove(&node),
            ModelCommand::Offline(users) => {
                for (user, last_attach) in users {
                    if self.is_user_away(user) && self.online_users[&user] == last_attach {
                        self.online_users.remove(&user);
                    }
                }
            }
        }
        true
    }
}

#[derive(Clone, Copy)]
pub struct ModelEpoch {
    pub sid: SessionNumber,
    pub generation: u64,
}

pub enum ModelCommand {
    Open(SessionNumber, UserNumber),
    Resume(ModelEpoch),
    Lost(Vec<ModelEpoch>),
    Expire(Vec<ModelEpoch>),
    Close(ModelEpoch),
    Join(ModelEpoch, RoomNumber),
    Leave(ModelEpoch, RoomNumber),
    Enter(ModelEpoch, RoomNumber),
    Exit(ModelEpoch, RoomNumber),
    Publish {
        by: ModelEpoch,
        room: RoomNumber,
        mid: Option<u64>,
    },
    ForgetMids(Vec<UserNumber>),
    Down(NodeNumber),
    Level(u16),
    /// `seen` is the time of the last shift that the leader knew of.
    Shift {
        seen: ClockMs,
        ms: i64,
    },
    /// Users, each with the position of its last attach. A user who has attached since stays online.
    Offline(Vec<(UserNumber, Position)>),
}
