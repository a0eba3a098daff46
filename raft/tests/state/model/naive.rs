//! The model: sets and vectors, and the plainest possible code for each command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub const ROOM_HISTORY_SIZE: usize = 8;
pub const USER_COUNT: u64 = 5;
pub const ROOM_COUNT: u64 = 4;
pub const NODE_COUNT: u64 = 3;
/// Time for which `mid`s are recognised, and their largest number for one user.
pub const MID_WINDOW_MS: u64 = 2000;
pub const MIDS_PER_USER: usize = 3;
/// Largest number of members with which a room is notified of joins, leaves and presence.
pub const PRESENCE_MEMBERS_MAX: u64 = 4;
/// Milliseconds by which a stamp must lie below the clock to set it back at level 3.
const CLOCK_AHEAD_MAX_MS: u64 = 15_000;
/// The table of rooms' histories. Member events are counted with it, because the state moves those of an old room
/// only when it has to.
pub const HISTORY_TABLE: u8 = 0x30;
pub const MEMBER_EVENT_TABLE: u8 = 0x31;
/// The table of single values.
pub const META_TABLE: u8 = 0x01;
/// Tables whose rows need a row of another table, each with that table. They hold a session's takeovers and silences,
/// the end of a dropped span of a user with sessions, and a room's member events.
pub const TABLE_DEPENDENCIES: [(u8, u8); 4] = [(0x15, 0x10), (0x16, 0x10), (0x25, 0x12), (0x32, 0x23)];
/// Largest number of takeovers and their period, at level 1 and from level 2 on.
const TAKEOVER_RATE_LIMITS: [(usize, u64); 2] = [(3, 10_000), (10, 20_000)];

/// The last users are guests.
pub fn is_guest(n: u64) -> bool {
    n >= USER_COUNT - 2
}

#[derive(Clone)]
pub struct ModelSession {
    pub user: u64,
    pub generation: u64,
    /// Rooms that the session entered, with the position.
    pub entered: BTreeMap<u64, u64>,
    /// Rooms that the session exited, with the positions of enter and exit.
    pub exited: Vec<(u64, u64, u64)>,
    /// Rooms of its user that the session left for itself, with the positions of begin and end.
    pub silences: Vec<(u64, u64, u64)>,
    pub node: u64,
    pub incarnation: u64,
    pub lost: bool,
    pub first_position: u64,
    /// Times at which it was taken over while it was attached.
    pub takeover_times: Vec<u64>,
}

impl ModelSession {
    pub fn is_room_silenced(&self, room: u64) -> bool {
        self.silences.iter().any(|silence| silence.0 == room && silence.2 == u64::MAX)
    }

    fn end_silence(&mut self, room: u64, position: u64) {
        self.silences.iter_mut().filter(|s| s.0 == room && s.2 == u64::MAX).for_each(|s| s.2 = position);
    }

    /// Exits a room. Returns true if the session had entered it.
    fn exit_room(&mut self, room: u64, position: u64) -> bool {
        let since = self.entered.remove(&room);
        self.exited.extend(since.map(|since| (room, since, position)));
        since.is_some()
    }
}

/// An entry, and the users that were members when it was written.
pub struct ModelRoomEntry {
    pub position: u64,
    pub room: u64,
    pub summary: String,
    pub is_message: bool,
    pub members: BTreeSet<u64>,
}

/// Positions of a room's entries that are kept, and the last one that was trimmed.
#[derive(Clone, Default)]
struct ModelKeptPositions {
    kept: VecDeque<u64>,
    floor: u64,
}

impl ModelKeptPositions {
    fn push(&mut self, position: u64) {
        self.kept.push_back(position);
        if self.kept.len() > ROOM_HISTORY_SIZE {
            self.floor = self.kept.pop_front().unwrap();
        }
    }
}

/// Lists of a room's entries. All of them are in the first one below level 3.
#[derive(Clone, Default)]
struct ModelRoomEntryLists {
    history: ModelKeptPositions,
    events: ModelKeptPositions,
}

/// A message that was sent with a `mid`.
pub struct ModelSentMid {
    pub user: u64,
    pub mid: u64,
    pub room: u64,
    pub at: u64,
}

#[derive(Default)]
pub struct NaiveModel {
    pub position: u64,
    pub clock: u64,
    /// Shifts of the time of day, each with the clock at which it was made.
    pub shifts: Vec<(u64, i64)>,
    pub level: u16,
    pub live_incarnations: BTreeMap<u64, u64>,
    pub sessions: BTreeMap<u64, ModelSession>,
    pub members: BTreeSet<(u64, u64)>,
    /// Users that are present, with the position at which one of their sessions was last attached.
    pub present: BTreeMap<u64, u64>,
    pub log: Vec<ModelRoomEntry>,
    lists: BTreeMap<u64, ModelRoomEntryLists>,
    /// Position at which level 3 was set.
    pub split_since: u64,
    /// Leaves, as user, room and position.
    pub leaves: Vec<(u64, u64, u64)>,
    /// Remembered `mid`s, in the order in which they came.
    pub mids: Vec<ModelSentMid>,
    /// Number of `mid`s that the leader found too old and forgot.
    pub forgotten_mids: usize,
}

impl NaiveModel {
    fn append_entry(&mut self, room: u64, what: String, is_message: bool) {
        let members = self.members.iter().filter(|(r, _)| *r == room).map(|(_, user)| *user).collect();
        let position = self.position;
        let lists = self.lists.entry(room).or_default();
        let list = if is_message || self.level < 3 { &mut lists.history } else { &mut lists.events };
        list.push(position);
        self.log.push(ModelRoomEntry { position, room, summary: what, is_message, members });
    }

    /// Sets the level. Joins and leaves are kept apart from messages since level 3.
    pub fn set_level(&mut self, level: u16) {
        if level >= 3 && self.level < 3 {
            self.split_since = self.position;
            let events: BTreeSet<u64> = self.log.iter().filter(|e| !e.is_message).map(|e| e.position).collect();
            for ModelRoomEntryLists { history, events: apart } in self.lists.values_mut() {
                let is_event = |position: &u64| events.contains(position);
                apart.kept = history.kept.iter().copied().filter(is_event).collect();
                apart.floor = history.floor;
                history.kept.retain(|position| !is_event(position));
            }
        }
        self.level = self.level.max(level);
    }

    /// True if joins and leaves are kept apart from messages.
    pub fn keeps_member_events_apart(&self) -> bool {
        self.level >= 3
    }

    pub fn advance_clock(&mut self, stamp: u64) {
        let was_ahead = self.level == 3 && stamp > 0 && stamp + CLOCK_AHEAD_MAX_MS < self.clock;
        self.clock = if was_ahead { stamp } else { self.clock.max(stamp) };
    }

    /// The time of day.
    fn time_of_day(&self) -> u64 {
        self.clock.saturating_add_signed(self.shifts.last().map_or(0, |shift| shift.1))
    }

    fn member_count(&self, room: u64) -> u64 {
        self.members.iter().filter(|(r, _)| *r == room).count() as u64
    }

    pub fn session_mut(&mut self, by: &ModelEpoch) -> Option<&mut ModelSession> {
        self.sessions.get_mut(&by.sid).filter(|seat| seat.generation == by.generation)
    }

    /// Returns true if the session was taken over too often. Otherwise records one more takeover.
    pub fn refuse_takeover(&mut self, by: &ModelEpoch) -> bool {
        let Some(seat) = self.session_mut(by).cloned().filter(|seat| self.is_attached(seat)) else { return false };
        let now = self.clock;
        let (max, within) = TAKEOVER_RATE_LIMITS[usize::from(self.level >= 2)];
        let mut taken = seat.takeover_times;
        taken.retain(|at| now.saturating_sub(*at) < within);
        if taken.len() >= max {
            return true;
        }
        taken.push(now);
        self.session_mut(by).unwrap().takeover_times = taken;
        false
    }

    pub fn is_mid_expired(&self, mid: &ModelSentMid) -> bool {
        // The `mid` may have been stored under any shift that was in force within the window.
        let first = self.shifts.iter().rposition(|(since, _)| since + MID_WINDOW_MS < self.clock);
        let before = if first.is_none() { Some(0) } else { None };
        let held = self.shifts.iter().skip(first.unwrap_or(0)).map(|shift| shift.1).chain(before);
        mid.at + MID_WINDOW_MS < self.clock.saturating_add_signed(held.min().unwrap_or(0))
    }

    /// Forgets a user's `mid`s in order, as long as the oldest is too old or there are too many. (If the clock was
    /// set back, old ones can stand behind others.)
    pub fn forget_old_mids(&mut self, user: u64, most: usize) {
        while let Some(oldest) = self.mids.iter().position(|mid| mid.user == user) {
            let count = self.mids.iter().filter(|mid| mid.user == user).count();
            if count <= most && !self.is_mid_expired(&self.mids[oldest]) {
                break;
            }
            self.mids.remove(oldest);
        }
    }

    pub fn remember_mid(&mut self, mid: ModelSentMid) {
        self.forget_old_mids(mid.user, MIDS_PER_USER - 1);
        self.mids.retain(|known| (known.user, known.mid) != (mid.user, mid.mid));
        self.mids.push(mid);
    }

    /// Writes a message, unless it is a retry with the same `mid`.
    pub fn publish(&mut self, by: ModelEpoch, room: u64, mid: Option<u64>) -> bool {
        let Some(seat) = self.session_mut(&by).cloned() else { return false };
        let known = self.mids.iter().find(|known| known.user == seat.user && Some(known.mid) == mid);
        if let Some(known) = known.filter(|known| !self.is_mid_expired(known)) {
            return known.room == room;
        }
        if !self.session_rooms(&seat).contains(&room) {
            return false;
        }
        if let Some(mid) = mid {
            self.remember_mid(ModelSentMid { user: seat.user, mid, room, at: self.time_of_day() });
        }
        self.append_entry(room, format!("{}: hello", seat.user), true);
        true
    }

    pub fn leave(&mut self, room: u64, user: u64) {
        if self.level < 3 || self.member_count(room) <= PRESENCE_MEMBERS_MAX {
            self.append_entry(room, format!("-{user}"), false);
        }
        self.members.remove(&(room, user));
        self.leaves.push((user, room, self.position));
    }

    pub fn end_session(&mut self, sid: u64) {
        let user = self.sessions.remove(&sid).unwrap().user;
        if self.sessions.values().any(|seat| seat.user == user) {
            return;
        }
        self.present.remove(&user);
        if is_guest(user) {
            for room in (0..ROOM_COUNT).filter(|room| self.members.contains(&(*room, user))).collect::<Vec<_>>() {
                self.position += 1;
                self.leave(room, user);
            }
        }
    }

    pub fn is_attached(&self, seat: &ModelSession) -> bool {
        !seat.lost && self.live_incarnations.get(&seat.node) == Some(&seat.incarnation)
    }

    pub fn is_user_away(&self, user: u64) -> bool {
        self.present.contains_key(&user)
            && !self.sessions.values().any(|seat| seat.user == user && self.is_attached(seat))
    }

    pub fn session_rooms(&self, seat: &ModelSession) -> BTreeSet<u64> {
        let joined = self.members.iter().filter(|(_, user)| *user == seat.user).map(|(room, _)| *room);
        joined.filter(|room| !seat.is_room_silenced(*room)).chain(seat.entered.keys().copied()).collect()
    }

    pub fn kept_entries(&self, room: u64) -> Vec<(u64, String)> {
        let is_kept = |e: &&ModelRoomEntry| e.room == room && self.is_entry_kept(room, e.position);
        self.log.iter().filter(is_kept).map(|e| (e.position, e.summary.clone())).collect()
    }

    fn is_entry_kept(&self, room: u64, position: u64) -> bool {
        let lists = self.lists.get(&room);
        lists.is_some_and(|lists| lists.history.kept.contains(&position) || lists.events.kept.contains(&position))
    }

    /// Last entry of a room's history that was trimmed.
    pub fn history_floor(&self, room: u64) -> u64 {
        self.lists.get(&room).map_or(0, |lists| lists.history.floor)
    }

    /// Last join or leave of a room that was trimmed.
    pub fn member_events_floor(&self, room: u64) -> u64 {
        self.lists.get(&room).map_or(0, |lists| lists.events.floor)
    }

    /// Number of rows in each table, by the table's byte.
    pub fn row_counts(&self) -> [(u8, usize); 18] {
        let seats = || self.sessions.values();
        let is_kept = |(_, room, left): &&(u64, u64, u64)| self.is_entry_kept(*room, *left);
        let gone = |(user, room, _): &&(u64, u64, u64)| !self.members.contains(&(*room, *user));
        let left: BTreeSet<_> =
            self.leaves.iter().filter(is_kept).filter(gone).map(|(user, room, _)| (user, room)).collect();
        let entered = seats().flat_map(|seat| seat.entered.keys());
        let members = self.members.iter().map(|(room, _)| room);
        let rooms: BTreeSet<_> = self.log.iter().map(|entry| &entry.room).chain(entered).chain(members).collect();
        [
            (0x02, NODE_COUNT as usize),
            (0x10, self.sessions.len()),
            (0x11, self.sessions.len()),
            (0x12, seats().map(|seat| seat.user).collect::<BTreeSet<_>>().len()),
            (0x13, self.sessions.len()),
            (0x14, seats().filter(|seat| seat.lost).count()),
            (0x20, self.members.len()),
            (0x21, left.len()),
            (0x22, self.leaves.iter().filter(is_kept).count()),
            (0x23, rooms.len()),
            (0x24, seats().map(|seat| seat.entered.len()).sum()),
            (0x27, seats().flat_map(|seat| &seat.silences).filter(|silence| silence.2 == u64::MAX).count()),
            (0x26, self.members.iter().map(|(_, user)| user).collect::<BTreeSet<_>>().len()),
            (HISTORY_TABLE, (0..ROOM_COUNT).map(|room| self.kept_entries(room).len()).sum()),
            (0x40, self.mids.len()),
            (0x41, self.mids.len()),
            (0x42, self.mids.iter().map(|mid| mid.user).collect::<BTreeSet<_>>().len()),
            (0x50, self.present.len()),
        ]
    }

    pub fn entries_to_replay(&self, seat: &ModelSession, offset: u64, seam: u64) -> Vec<&ModelRoomEntry> {
        let offset = offset.max(seat.first_position);
        let is_due = |e: &&ModelRoomEntry| {
            let was_in =
                |(room, from, to): &(u64, u64, u64)| *room == e.room && *from < e.position && e.position <= *to;
            let is_silent = seat.silences.iter().any(was_in);
            e.members.contains(&seat.user) && !is_silent
                || seat.entered.get(&e.room).is_some_and(|entered| *entered < e.position)
                || seat.exited.iter().any(was_in)
        };
        self.log.iter().filter(|e| e.position > offset && e.position <= seam).filter(is_due).collect()
    }

    /// Applies a command to the model. Returns true if it took effect.
    pub fn apply(&mut self, node: u64, incarnation: u64, command: ModelCommand) -> bool {
        self.position += 1;
        let position = self.position;
        match command {
            ModelCommand::Open(n, user) => {
                let generation = 1;
                let entered = BTreeMap::new();
                let exited = Vec::new();
                let silences = Vec::new();
                let lost = false;
                let first = position;
                let taken = Vec::new();
                let seat = ModelSession {
                    user,
                    generation,
                    entered,
                    exited,
                    silences,
                    node,
                    incarnation,
                    lost,
                    first_position: first,
                    takeover_times: taken,
                };
                self.sessions.insert(n, seat);
                self.present.insert(user, position);
            }
            ModelCommand::Resume(by) => {
                if self.refuse_takeover(&by) {
                    return false;
                }
                let Some(seat) = self.session_mut(&by) else { return false };
                *seat = ModelSession { generation: by.generation + 1, node, incarnation, lost: false, ..seat.clone() };
                let user = seat.user;
                self.present.insert(user, position);
            }
            ModelCommand::Lost(all) => {
                for by in all {
                    if let Some(seat) = self.session_mut(&by) {
                        seat.lost = true;
                    }
                }
            }
            ModelCommand::Expire(all) => {
                for by in all {
                    if self.session_mut(&by).cloned().is_some_and(|seat| !self.is_attached(&seat)) {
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
                let Some(seat) = self.session_mut(&by) else { return false };
                seat.end_silence(room, position);
                let user = seat.user;
                if self.members.insert((room, user))
                    && (self.level < 3 || self.member_count(room) <= PRESENCE_MEMBERS_MAX)
                {
                    self.append_entry(room, format!("+{user}"), false);
                }
            }
            ModelCommand::Leave(by, room) => {
                let level = self.level;
                let Some(seat) = self.session_mut(&by) else { return false };
                let exited = level >= 3 && seat.exit_room(room, position);
                let user = seat.user;
                if !self.members.contains(&(room, user)) {
                    return exited;
                }
                self.leave(room, user);
            }
            ModelCommand::Enter(by, room) => {
                let Some(seat) = self.session_mut(&by) else { return false };
                seat.end_silence(room, position);
                seat.entered.entry(room).or_insert(position);
            }
            ModelCommand::Exit(by, room) => {
                let Some(user) = self.session_mut(&by).map(|seat| seat.user) else { return false };
                let is_member = self.level >= 3 && self.members.contains(&(room, user));
                let Some(seat) = self.session_mut(&by) else { return false };
                let exited = seat.exit_room(room, position);
                let falls_silent = is_member && !seat.is_room_silenced(room);
                seat.silences.extend(falls_silent.then_some((room, position, u64::MAX)));
                return exited || falls_silent;
            }
            ModelCommand::Publish(by, room, mid) => return self.publish(by, room, mid),
            ModelCommand::ForgetMids(users) => {
                let before = self.mids.len();
                users.into_iter().for_each(|user| self.forget_old_mids(user, usize::MAX));
                self.forgotten_mids += before - self.mids.len();
            }
            ModelCommand::Level(level) => self.set_level(level),
            ModelCommand::Shift(seen, ms) => {
                if self.shifts.last().map_or(0, |shift| shift.0) == seen {
                    self.shifts.push((self.clock, ms));
                }
            }
            ModelCommand::Down(node) => _ = self.live_incarnations.remove(&node),
            ModelCommand::Offline(users) => {
                for (user, attached) in users {
                    if self.is_user_away(user) && self.present[&user] == attached {
                        self.present.remove(&user);
                    }
                }
            }
        }
        true
    }
}

#[derive(Clone, Copy)]
pub struct ModelEpoch {
    pub sid: u64,
    pub generation: u64,
}

/// A command in the model's terms.
pub enum ModelCommand {
    Open(u64, u64),
    Resume(ModelEpoch),
    Lost(Vec<ModelEpoch>),
    Expire(Vec<ModelEpoch>),
    Close(ModelEpoch),
    Join(ModelEpoch, u64),
    Leave(ModelEpoch, u64),
    Enter(ModelEpoch, u64),
    Exit(ModelEpoch, u64),
    /// A message, perhaps with a `mid`.
    Publish(ModelEpoch, u64, Option<u64>),
    ForgetMids(Vec<u64>),
    Down(u64),
    Level(u16),
    /// A shift of the time of day, with the clock at the last one that its leader knew.
    Shift(u64, i64),
    /// Users, with the position at which each was last attached.
    Offline(Vec<(u64, u64)>),
}
