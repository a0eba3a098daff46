//! The part of a replay that is about other members: their presence, profiles, visibility and read marks. Added in
//! level 8.
//!
//! Invariants:
//! - Only the last change of each kind is replayed, and only for rooms that the session is still subscribed to. A
//!   change above the seam is delivered live instead.
//! - The number of rows read is bounded. A room that would exceed the bound gets [`MemberNotice::Outdated`] instead.

use std::collections::BTreeMap;

use crate::{
    command::{Position, Room, Stamp, User, UserInfo},
    level,
    state::{State, room::conversation_visibility::DELETED_USER, session::Session},
};

/// Maximum number of member rows that one replay reads: once for presence, and once for receipts.
const MEMBER_SCAN_ROWS: u64 = 10_000;
/// A user's change is replayed once for each shared room. A session that has missed more than this, as in a wave of
/// logins, fetches the members instead.
const SHARED_ROOM_NOTICES_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberNotice {
    Presence {
        user: User,
        online: bool,
        seen: Option<Stamp>,
    },
    /// The user has read up to this message.
    Receipt {
        user: User,
        message: Position,
    },
    /// The client must request the room's members again. `members` is their number.
    Outdated {
        members: u64,
    },
    /// The user's `info` has changed to this.
    Profile {
        user: User,
        info: UserInfo,
    },
}

/// A room where the session has missed everything after `since`.
#[derive(Clone, Copy)]
struct MissedRoom<'a> {
    name: &'a Room,
    since: Position,
    members: u64,
}

struct NoticeCollector<'a> {
    state: &'a State,
    session: &'a Session,
    seam: Position,
    notices: Vec<(Position, Room, MemberNotice)>,
}

impl State {
    /// The notices that a session has missed in these rooms, between each room's given position and the seam.
    pub(super) fn member_notices<'a>(
        &self,
        session: &Session,
        rooms: impl Iterator<Item = (&'a Room, Position)>,
        seam: Position,
        with_receipts: bool,
    ) -> Vec<(Position, Room, MemberNotice)> {
        if !self.cluster_supports(level::PRESENCE_REPLAY) {
            return Vec::new();
        }
        let rooms = rooms.filter_map(|(name, since)| {
            Some(MissedRoom { name, since, members: self.room(&session.ns, name)?.members })
        });
        let mut rooms: Vec<MissedRoom> = rooms.collect();
        let mut collector = NoticeCollector { state: self, session, seam, notices: Vec::new() };
        for room in &mut rooms {
            collector.add_visibility_change(room);
        }
        let rooms_with_presence = rooms.iter().filter(|room| room.members <= self.limits.presence_limit);
        let by_name: BTreeMap<&str, MissedRoom> = rooms_with_presence.map(|room| (room.name.as_str(), *room)).collect();
        collector.add_presence_changes(&by_name);
        let own_profile_changed = self.profile_version(&session.ns, &session.user).changed;
        for room in by_name.values() {
            collector.add_profile(*room, &session.user, own_profile_changed);
        }
        if with_receipts {
            let rooms_with_receipts = rooms.into_iter().filter(|room| self.has_receipts(&session.ns, room.name));
            collector.scan_members(rooms_with_receipts, NoticeCollector::add_receipt);
        }
        collector.notices
    }
}

impl NoticeCollector<'_> {
    /// Marks a conversation as outdated if its other user became visible or hidden. The client then reloads the
    /// members, so `room.since` moves up to that change.
    fn add_visibility_change(&mut self, room: &mut MissedRoom) {
        let Session { ns, user, .. } = self.session;
        let Some(conversation) = self.state.conversation(ns, room.name) else { return };
        let other_user = conversation.other_user(user).cloned().unwrap_or(DELETED_USER);
        let Some(other) = self.state.conversation_user(ns, room.name, &other_user) else { return };
        self.add_if_missed(*room, other.visibility_changed, MemberNotice::Outdated { members: room.members });
        room.since = room.since.max(other.visibility_changed);
    }

    /// Scans the shorter list: the namespace's presence changes (few after a short gap), or the rooms' members.
    fn add_presence_changes(&mut self, rooms: &BTreeMap<&str, MissedRoom>) {
        let state = self.state;
        let ns = &self.session.ns;
        let Some(since) = rooms.values().map(|room| room.since).min() else { return };
        let member_scan_rows = rooms.values().map(|room| room.members).sum::<u64>().min(MEMBER_SCAN_ROWS) as usize;
        let changes: Vec<(Position, User)> =
            state.presence_changes_after(ns, since).take(member_scan_rows + 1).collect();
        let has_all_changes = changes.len() <= member_scan_rows;
        if has_all_changes {
            self.add_presence_in_shared_rooms(&changes, rooms);
        } else {
            self.scan_members(rooms.values().copied(), |collector, room, user| {
                if let Some(at) = state.last_presence_change(ns, user) {
                    collector.add_presence(room, user, at);
                }
            });
        }
    }

    fn add_presence_in_shared_rooms(&mut self, changes: &[(Position, User)], rooms: &BTreeMap<&str, MissedRoom>) {
        let state = self.state;
        let Session { ns, user: own_user, .. } = self.session;
        let mut missed = Vec::new();
        for (at, user) in changes.iter().filter(|(_, user)| user != own_user) {
            let joined = state.joined_rooms(ns, user);
            let conversation = state.conversation_of(ns, own_user, user);
            let names = joined.names().chain(conversation.as_ref().map(Room::as_str));
            missed.extend(names.filter_map(|name| rooms.get(name)).map(|room| (*room, user, *at)));
            if missed.len() > SHARED_ROOM_NOTICES_MAX {
                return rooms.values().for_each(|room| self.add_outdated(*room));
            }
        }
        for (room, user, at) in missed {
            self.add_presence(room, user, at);
        }
    }

    /// `last_change` is that of the user's presence or profile, whichever came later.
    fn add_presence(&mut self, room: MissedRoom, user: &User, last_change: Position) {
        let state = self.state;
        let ns = &self.session.ns;
        if last_change <= room.since {
            return;
        }
        let profile_changed = state.profile_version(ns, user).changed;
        self.add_profile(room, user, profile_changed);
        let at = if profile_changed == last_change {
            state.presence_since(ns, user).unwrap_or_default()
        } else {
            last_change
        };
        if self.was_announced(room, user, at) {
            let online = state.is_online(ns, user);
            let last_seen = state.profile(ns, user).and_then(|profile| profile.seen);
            let seen = if online { None } else { last_seen };
            self.add_if_missed(room, at, MemberNotice::Presence { user: user.clone(), online, seen });
        }
    }

    fn add_profile(&mut self, room: MissedRoom, user: &User, at: Position) {
        if self.was_announced(room, user, at) {
            let info = self.state.user_info(&self.session.ns, user);
            self.add_if_missed(room, at, MemberNotice::Profile { user: user.clone(), info });
        }
    }

    /// True if the room was notified of the user's change at this position, and the session may have missed that.
    fn was_announced(&self, room: MissedRoom, user: &User, at: Position) -> bool {
        let ns = &self.session.ns;
        at > room.since
            && self.state.joined_at(ns, user, room.name).is_some_and(|joined| joined < at)
            && self.state.is_visible_in(ns, room.name, user)
    }

    fn add_receipt(&mut self, room: MissedRoom, user: &User) {
        if let Some(mark) = self.state.visible_read_mark(&self.session.ns, room.name, user) {
            self.add_if_missed(
                room,
                mark.position,
                MemberNotice::Receipt { user: user.clone(), message: mark.message },
            );
        }
    }

    /// Visits the other members of these rooms. A room beyond [`MEMBER_SCAN_ROWS`] is marked as outdated instead.
    fn scan_members<'a>(
        &mut self,
        rooms: impl Iterator<Item = MissedRoom<'a>>,
        visit: impl Fn(&mut Self, MissedRoom, &User),
    ) {
        let Session { ns, user: own_user, .. } = self.session;
        let mut remaining = MEMBER_SCAN_ROWS;
        for room in rooms {
            if room.members > remaining {
                self.add_outdated(room);
                continue;
            }
            remaining -= room.members;
            let members = self.state.members(ns, room.name, None, usize::MAX);
            for user in members.iter().filter(|user| *user != own_user) {
                visit(self, room, user);
            }
        }
    }

    fn add_outdated(&mut self, room: MissedRoom) {
        // The notice has no position of its own, so it takes the first position that the session missed.
        let first_missed = Position(room.since.0 + 1);
        self.add_if_missed(room, first_missed, MemberNotice::Outdated { members: room.members });
    }

    fn add_if_missed(&mut self, room: MissedRoom, at: Position, notice: MemberNotice) {
        if room.since < at && at <= self.seam {
            self.notices.push((at, room.name.clone(), notice));
        }
    }
}
