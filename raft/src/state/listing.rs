//! Listings for operators: sorted names, Socket.IO's maps of sids and rooms, and counts.
//!
//! Apply waits while the state is read, so nothing here reads all of it: lists are lazy, and long ones are paginated.
//!
//! A session is *subscribed* to a room if its user is a member and it has not *silenced* the room, or if it has
//! *entered* the room on its own.

use std::{collections::HashMap, ops::Bound};

use super::{
    State, decode_state_value_or_panic, name_set::NameSet, room::room_membership::RoomRecord, session::Session,
};
use crate::{
    command::{Namespace, Room, Sid, User},
    disk::kv::{KeyBytes, Scan},
    keys::{self, Table},
};

/// One page of a list, and a cursor (the name to continue after) if there may be more.
pub type ListPage<T, Name> = (Vec<T>, Option<Name>);

/// Only a full page, with `limit` names, has a cursor.
pub fn page_of_names<Name: Clone>(names: Vec<Name>, limit: usize) -> ListPage<Name, Name> {
    let next = if names.len() == limit { names.last().cloned() } else { None };
    (names, next)
}

const ANY_NAME_PREFIX: &str = "";

impl State {
    /// Rooms of a namespace whose names begin with `name_prefix` and sort after `after`, in name order.
    pub fn rooms_after(
        &self,
        ns: &Namespace,
        name_prefix: &str,
        after: Option<&Room>,
    ) -> impl Iterator<Item = (Room, RoomRecord)> {
        let key_prefix = keys::rooms_key_prefix(ns);
        let rows = self.rows_after_name(&key_prefix, name_prefix, after.map(Room::as_str));
        rows.filter_map(move |(key, value)| {
            Some((Room::new(keys::last_text_in_key(&key_prefix, &key)?)?, decode_state_value_or_panic(&value)))
        })
    }

    /// Users that have a session in the namespace, or are still known as current or former members of one of its rooms.
    /// Filtered and sorted like [`State::rooms_after`].
    pub fn users_after(&self, ns: &Namespace, name_prefix: &str, after: Option<&User>) -> impl Iterator<Item = User> {
        let key_prefixes = [Table::UserSessions, Table::JoinedRooms, Table::UserConversations, Table::FormerMembers]
            .map(|table| keys::namespace_key_prefix(table, ns));
        self.distinct_names(key_prefixes, name_prefix, after.map(User::as_str)).filter_map(User::new)
    }

    /// Merges the names that follow any of the `key_prefixes` in a key, in order and without duplicates. Each name
    /// costs one lookup per key prefix that has it.
    pub(super) fn distinct_names(
        &self,
        key_prefixes: impl IntoIterator<Item = KeyBytes>,
        name_prefix: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = String> {
        let next_name = move |key_prefix: &[u8], after: Option<&str>| {
            let (key, _) = self.rows_after_name(key_prefix, name_prefix, after).next()?;
            keys::first_text_in_key(key_prefix, &key).map(str::to_owned)
        };
        // A key prefix's head is its smallest name that has not been returned yet.
        let mut heads: Vec<_> =
            key_prefixes.into_iter().map(|key_prefix| (next_name(&key_prefix, after), key_prefix)).collect();
        std::iter::from_fn(move || {
            let name = heads.iter().filter_map(|(head, _)| head.as_ref()).min()?.clone();
            for (head, key_prefix) in heads.iter_mut().filter(|(head, _)| head.as_ref() == Some(&name)) {
                *head = next_name(key_prefix, Some(&name));
            }
            Some(name)
        })
    }

    /// Rows whose key is `key_prefix` followed by a name that begins with `name_prefix` and sorts after `after`.
    fn rows_after_name(&self, key_prefix: &[u8], name_prefix: &str, after: Option<&str>) -> Scan<'_> {
        let mut scan_prefix = KeyBytes::from_slice(key_prefix);
        scan_prefix.extend_from_slice(name_prefix.as_bytes());
        let past_cursor = after.map(|name| keys::key_upper_bound_for_text(key_prefix, name));
        let start: &[u8] = match &past_cursor {
            Some(past_cursor) => std::cmp::max(past_cursor.as_slice(), scan_prefix.as_slice()),
            None => scan_prefix.as_slice(),
        };
        self.kv.scan_from(&scan_prefix, Bound::Included(start))
    }

    /// True if the namespace has no more than `max` users, rooms and memberships together.
    pub fn is_namespace_small(&self, ns: &Namespace, max: usize) -> bool {
        let tables = [Table::UserSessions, Table::Rooms, Table::Members, Table::EnteredSessions].into_iter();
        let rows = tables.flat_map(|table| self.kv.scan(&keys::namespace_key_prefix(table, ns)));
        rows.take(max.saturating_add(1)).count() <= max
    }

    /// Sessions of the next `limit` users, in sid order, each with the rooms that it is subscribed to.
    pub fn rooms_of_sids(
        &self,
        ns: &Namespace,
        after: Option<&User>,
        limit: usize,
    ) -> ListPage<(Sid, Vec<Room>), User> {
        let key_prefix = keys::namespace_key_prefix(Table::UserSessions, ns);
        let rows = self.rows_after_name(&key_prefix, ANY_NAME_PREFIX, after.map(User::as_str)).take(limit);
        let mut sessions = Vec::new();
        let mut next = None;
        for (nth, (key, sids)) in (1..).zip(rows) {
            for sid in decode_state_value_or_panic::<NameSet>(&sids).names().filter_map(Sid::parse) {
                // Bypass the session cache, because these sessions are not needed again.
                let session = self.get_row::<Session>(&keys::session_row_key(&sid));
                sessions.extend(session.map(|session| (sid, self.rooms_of_session(&session))));
            }
            if nth == limit {
                next = keys::last_text_in_key(&key_prefix, &key).and_then(User::new);
            }
        }
        sessions.sort_unstable();
        (sessions, next)
    }

    /// The subscribed sessions of the room's next `limit` members.
    pub fn sids_of_members(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Option<&User>,
        limit: usize,
    ) -> ListPage<Sid, User> {
        let (members, next) = page_of_names(self.members(ns, room, after, limit), limit);
        let sids = members.iter().flat_map(|user| self.sids_of_user(ns, user));
        (sids.filter(|sid| !self.is_room_silenced(ns, room, sid)).collect(), next)
    }

    /// Sessions of a user, in sid order.
    pub fn sids_of_user(&self, ns: &Namespace, user: &User) -> Vec<Sid> {
        self.user_sid_set(ns, user).names().filter_map(Sid::parse).collect()
    }

    /// The next `limit` sessions that entered the room, in sid order.
    pub fn sids_entered(&self, ns: &Namespace, room: &Room, after: Option<&Sid>, limit: usize) -> Vec<Sid> {
        let key_prefix = keys::entered_sessions_key_prefix(ns, room);
        let rows = self.rows_after_name(&key_prefix, ANY_NAME_PREFIX, after.map(Sid::as_str));
        rows.filter_map(|(key, _)| Sid::parse(keys::last_text_in_key(&key_prefix, &key)?)).take(limit).collect()
    }

    /// Like every count here, covers the next `limit` rows, and also returns a cursor if there may be more.
    pub fn count_rooms(&self, ns: &Namespace, after: Option<&str>, limit: usize) -> (usize, Option<String>) {
        self.sum_over_row_page(&keys::rooms_key_prefix(ns), after, limit, |_, _| 1)
    }

    /// Counts users that have a session, and calls `on_user` with each one's number of sessions.
    pub fn count_users(
        &self,
        ns: &Namespace,
        after: Option<&str>,
        limit: usize,
        mut on_user: impl FnMut(usize),
    ) -> (usize, Option<String>) {
        self.sum_over_row_page(&keys::namespace_key_prefix(Table::UserSessions, ns), after, limit, |_, sids| {
            on_user(decode_state_value_or_panic::<NameSet>(sids).len() as usize);
            1
        })
    }

    /// Counts the sessions of the room's members. `cache` keeps each member's number of sessions for the next room.
    pub fn count_members_sids(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Option<&str>,
        limit: usize,
        cache: &mut SessionCounts,
    ) -> (usize, Option<String>) {
        self.sum_over_row_page(&keys::room_members_key_prefix(ns, room), after, limit, |name, _| {
            if let Some(sessions) = cache.0.get(name) {
                return *sessions;
            }
            let sessions = User::new(name).map_or(0, |user| self.user_sid_set(ns, &user).len() as usize);
            if cache.0.len() < SESSION_COUNT_CACHE_MAX {
                cache.0.insert(name.to_owned(), sessions);
            }
            sessions
        })
    }

    /// Adds up to the same total as [`State::count_members_sids`], but scans the users that have a session. Choose it
    /// when there are fewer of those than members.
    pub fn count_members_sids_by_session(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Option<String>) {
        self.sum_over_row_page(&keys::namespace_key_prefix(Table::UserSessions, ns), after, limit, |name, sids| {
            let is_member = User::new(name).is_some_and(|user| self.is_member(ns, &user, room));
            if is_member { decode_state_value_or_panic::<NameSet>(sids).len() as usize } else { 0 }
        })
    }

    /// Counts the members' sessions that have silenced the room.
    pub fn count_silenced_sids(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Option<String>) {
        let is_counted = |session: &Session| self.is_member(ns, &session.user, room);
        self.count_matching_sessions(&keys::silenced_sessions_key_prefix(ns, room), after, limit, is_counted)
    }

    /// Counts sessions that are subscribed to the room only because they entered it. These plus the members' sessions,
    /// minus the silenced ones, add up to the length of [`State::sids_in_room`].
    pub fn count_entered_sids(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Option<&str>,
        limit: usize,
    ) -> (usize, Option<String>) {
        let is_counted = |session: &Session| !self.is_member(ns, &session.user, room);
        self.count_matching_sessions(&keys::entered_sessions_key_prefix(ns, room), after, limit, is_counted)
    }

    fn count_matching_sessions(
        &self,
        key_prefix: &[u8],
        after: Option<&str>,
        limit: usize,
        is_counted: impl Fn(&Session) -> bool,
    ) -> (usize, Option<String>) {
        self.sum_over_row_page(key_prefix, after, limit, |sid, _| {
            let session = Sid::parse(sid).and_then(|sid| self.session(&sid));
            usize::from(session.as_ref().is_some_and(&is_counted))
        })
    }

    /// Sums `count_row(name, value)` over the next `limit` rows, whose keys consist of `key_prefix` and a name.
    pub(super) fn sum_over_row_page(
        &self,
        key_prefix: &[u8],
        after: Option<&str>,
        limit: usize,
        mut count_row: impl FnMut(&str, &[u8]) -> usize,
    ) -> (usize, Option<String>) {
        let mut count = 0;
        let mut next = None;
        for (nth, (key, value)) in (1..).zip(self.rows_after_name(key_prefix, ANY_NAME_PREFIX, after).take(limit)) {
            let name = keys::last_text_in_key(key_prefix, &key).unwrap_or_default();
            count += count_row(name, &value);
            next = (nth == limit).then(|| name.to_owned());
        }
        (count, next)
    }
}

/// Caches each user's number of sessions between counts in one namespace. It takes a few megabytes when full.
#[derive(Default)]
pub struct SessionCounts(HashMap<String, usize>);

const SESSION_COUNT_CACHE_MAX: usize = 50_000;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::command::{Batch, Command, NodeInfo, SessionEpoch};

    fn root_namespace() -> Namespace {
        Namespace::new("/").expect("a name")
    }

    fn room_named(name: &str) -> Room {
        Room::new(name).expect("a name")
    }

    fn numbered_sid(n: u8) -> Sid {
        Sid::from_random([n; 16])
    }

    fn open_session_command(n: u8, ns: Namespace, user: &str) -> Command {
        let user = User::new(user).expect("a name");
        Command::Open { sid: numbered_sid(n), ns, user, guest: false, pid: [n; 32] }
    }

    fn first_session_epoch(n: u8) -> SessionEpoch {
        SessionEpoch { sid: numbered_sid(n), generation: 1 }
    }

    fn sum_paged_counts(mut page: impl FnMut(Option<&str>) -> (usize, Option<String>)) -> usize {
        let (mut count, mut next) = page(None);
        while let Some(after) = next {
            let (page_count, cursor) = page(Some(&after));
            count += page_count;
            next = cursor;
        }
        count
    }

    /// Sessions 1 and 2 are ann's, 3 is bo's, and 4 is in another namespace.
    fn sample_state_with_sessions() -> State {
        let other = Namespace::new("/other").expect("a name");
        let commands = vec![
            Command::Started(NodeInfo::default()),
            open_session_command(1, root_namespace(), "ann"),
            open_session_command(2, root_namespace(), "ann"),
            open_session_command(3, root_namespace(), "bo"),
            open_session_command(4, other, "ann"),
            Command::Join { by: first_session_epoch(1), room: room_named("both") },
            Command::Join { by: first_session_epoch(3), room: room_named("both") },
            Command::Join { by: first_session_epoch(3), room: room_named("left") },
            Command::Leave { by: first_session_epoch(3), room: room_named("left") },
            Command::Enter { by: first_session_epoch(2), room: room_named("alone") },
            Command::Enter { by: first_session_epoch(2), room: room_named("both") },
            Command::Join { by: first_session_epoch(4), room: room_named("elsewhere") },
        ];
        let mut state = State::default();
        state.apply(&Batch { node: 1, incarnation: 1, sequence: 1, stamp: 1000, commands });
        state
    }

    fn collect_pages<T, Name>(mut page: impl FnMut(Option<&Name>) -> ListPage<T, Name>) -> Vec<T> {
        let (mut items, mut next) = page(None);
        while let Some(after) = next {
            let (page_items, cursor) = page(Some(&after));
            items.extend(page_items);
            next = cursor;
        }
        items
    }

    #[test]
    fn sid_and_room_maps_are_inverses_and_match_single_reads() {
        let state = sample_state_with_sessions();
        for limit in [1, 2, usize::MAX] {
            let rooms_by_sid: BTreeMap<Sid, Vec<Room>> =
                collect_pages(|after| state.rooms_of_sids(&root_namespace(), after, limit)).into_iter().collect();
            assert_eq!(rooms_by_sid.len(), 3, "only sessions of this namespace");
            assert_eq!(rooms_by_sid[&numbered_sid(2)], [room_named("alone"), room_named("both")]);
            for room in ["alone", "both", "left"].map(room_named) {
                let mut sids_in_room =
                    collect_pages(|after| state.sids_of_members(&root_namespace(), &room, after, limit));
                sids_in_room.extend(collect_pages(|after| {
                    page_of_names(state.sids_entered(&root_namespace(), &room, after, limit), limit)
                }));
                sids_in_room.sort();
                sids_in_room.dedup();
                assert_eq!(sids_in_room, state.sids_in_room(&root_namespace(), &room));
                assert!(rooms_by_sid.iter().all(|(sid, rooms)| rooms.contains(&room) == sids_in_room.contains(sid)));
            }
        }
    }

    #[test]
    fn a_namespace_is_small_up_to_its_number_of_rows() {
        let state = sample_state_with_sessions();
        // The namespace has 9 rows: 2 users with sessions, 3 rooms, 2 memberships and 2 entered rooms.
        assert!(state.is_namespace_small(&root_namespace(), 9) && !state.is_namespace_small(&root_namespace(), 8));
    }

    #[test]
    fn room_list_continues_after_a_cursor_and_stays_in_its_namespace() {
        let state = sample_state_with_sessions();
        let rooms = |prefix, after: Option<&str>| -> Vec<String> {
            state
                .rooms_after(&root_namespace(), prefix, after.map(room_named).as_ref())
                .map(|(room, _)| room.to_string())
                .collect()
        };
        assert_eq!(rooms("", None), ["alone", "both", "left"]);
        assert_eq!(rooms("", Some("both")), ["left"]);
        assert_eq!(rooms("", Some("gone")), ["left"], "the name to continue after need not exist");
        assert_eq!(rooms("b", None), ["both"]);
        assert_eq!(rooms("b", Some("alone")), ["both"]);
        assert!(rooms("b", Some("both")).is_empty() && rooms("b", Some("left")).is_empty());
    }

    #[test]
    fn user_list_continues_after_a_cursor() {
        let state = sample_state_with_sessions();
        let users = |prefix, after: Option<&str>| -> Vec<String> {
            let after = after.and_then(User::new);
            state.users_after(&root_namespace(), prefix, after.as_ref()).map(|user| user.to_string()).collect()
        };
        assert_eq!(users("", None), ["ann", "bo"]);
        assert_eq!(users("", Some("ann")), ["bo"]);
        assert_eq!(users("b", None), ["bo"]);
    }

    #[test]
    fn counts_do_not_depend_on_the_page_size() {
        let state = sample_state_with_sessions();
        for limit in 1..5 {
            let mut sessions = 0;
            let users = sum_paged_counts(|after| {
                state.count_users(&root_namespace(), after, limit, |of_user| sessions += of_user)
            });
            let rooms = sum_paged_counts(|after| state.count_rooms(&root_namespace(), after, limit));
            assert_eq!((sessions, users, rooms), (3, 2, 3), "{limit} at a time");
            let mut cache = SessionCounts::default();
            for room in ["both", "alone", "left"].map(room_named) {
                let members = sum_paged_counts(|after| {
                    state.count_members_sids(&root_namespace(), &room, after, limit, &mut cache)
                });
                let by_session = sum_paged_counts(|after| {
                    state.count_members_sids_by_session(&root_namespace(), &room, after, limit)
                });
                assert_eq!(by_session, members);
                let entered =
                    sum_paged_counts(|after| state.count_entered_sids(&root_namespace(), &room, after, limit));
                assert_eq!(members + entered, state.sids_in_room(&root_namespace(), &room).len(), "{limit} at a time");
            }
        }
    }
}
