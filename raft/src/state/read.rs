//! Reads the state: the stored records, and the views derived from them.
//!
//! `rooms_of_session` and `sids_in_room` are the two sides of one relation. A session is subscribed to its user's
//! rooms, except those that it has silenced, and to the rooms that it has entered individually.

use std::{collections::BTreeSet, ops::Bound};

use super::{
    DrainToken, State,
    cluster::node_incarnations::Node,
    decode_state_value_or_panic,
    name_set::NameSet,
    room::room_membership::{MembershipSpans, RoomRecord},
    session::Session,
};
use crate::{
    command::{Namespace, NodeId, PidHash, Position, Room, RoomEntry, SessionEpoch, Sid, User},
    disk::kv::{KeyBytes, KvBytes},
    keys::{self, Table, TableKeyBuilder},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    Message,
    /// Messages, joins, leaves and deletions.
    Any,
}

impl State {
    pub fn node(&self, id: NodeId) -> Option<Node> {
        self.get_row(&keys::node_row_key(id))
    }

    /// All nodes that were not removed, by id. This reads the record of every node that was ever a member.
    pub fn nodes(&self) -> Vec<Node> {
        self.node_records().filter(|node| !node.removed).collect()
    }

    pub fn removed_nodes(&self) -> BTreeSet<NodeId> {
        self.node_records().filter(|node| node.removed).map(|node| node.id).collect()
    }

    pub(super) fn node_records(&self) -> impl Iterator<Item = Node> {
        self.kv.scan(&[Table::Nodes as u8]).map(|(_, value)| decode_state_value_or_panic(&value))
    }

    pub fn is_removed(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.removed)
    }

    /// Number of voters that the cluster was formed with; `None` until its first leader has stored it.
    pub fn expected_voters(&self) -> Option<u64> {
        self.get_row(&keys::meta_row_key("expected"))
    }

    pub fn drain_token(&self) -> Option<DrainToken> {
        self.get_row(&keys::meta_row_key("drain"))
    }

    pub fn session(&self, sid: &Sid) -> Option<Session> {
        self.session_cache.get(sid, || self.get_row(&keys::session_row_key(sid)))
    }

    /// The session with this hash of its `pid` (the client's secret for resuming), in any namespace.
    pub fn session_of_pid(&self, pid: &PidHash) -> Option<Session> {
        self.get_row::<Sid>(&keys::pid_row_key(pid)).and_then(|sid| self.session(&sid))
    }

    /// The sessions of all namespaces after a sid, in sid order.
    pub fn sessions_after(&self, after: Option<&Sid>) -> impl Iterator<Item = Session> {
        const TABLE_PREFIX: &[u8] = &[Table::Sessions as u8];
        let from = after.map(keys::session_row_key);
        let from = from.as_deref().map_or(Bound::Included(TABLE_PREFIX), Bound::Excluded);
        self.kv.scan_from(TABLE_PREFIX, from).map(|(_, value)| decode_state_value_or_panic(&value))
    }

    pub fn sessions_of(&self, ns: &Namespace, user: &User) -> Vec<Session> {
        self.sids_of_user(ns, user).iter().filter_map(|sid| self.session(sid)).collect()
    }

    pub(super) fn has_sessions(&self, ns: &Namespace, user: &User) -> bool {
        self.kv.has(&keys::user_sessions_key(ns, user))
    }

    pub(super) fn user_sid_set(&self, ns: &Namespace, user: &User) -> NameSet {
        self.get_row(&keys::user_sessions_key(ns, user)).unwrap_or_default()
    }

    /// Sessions without a transport, as far as the log knows, in sid order. They expire if nobody resumes them. The
    /// leader polls this twice a second, so it reads only short rows and no session records.
    pub fn lost_sessions(&self) -> Vec<SessionEpoch> {
        let mut lost: Vec<SessionEpoch> = self.scan_session_epochs(&[Table::LostSessions as u8]).collect();
        for (node, incarnation) in self.incarnations_with_sessions() {
            if !self.is_live(node, incarnation) {
                lost.extend(self.scan_session_epochs(&keys::node_sessions_key_prefix(node, incarnation)));
            }
        }
        // A session that was lost before its node went down is in both tables.
        lost.sort_unstable();
        lost.dedup();
        lost
    }

    /// Session epochs from a table whose keys end with a sid and whose values are generations.
    fn scan_session_epochs<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = SessionEpoch> + 'a {
        let parse_epoch = |key: &[u8], value: &[u8]| {
            let sid = Sid::parse(keys::last_text_in_key(prefix, key)?)?;
            Some(SessionEpoch { sid, generation: decode_state_value_or_panic(value) })
        };
        self.kv.scan(prefix).filter_map(move |(key, value)| parse_epoch(&key, &value))
    }

    /// Incarnations that have sessions. The scan jumps from one to the next, without reading their sessions.
    fn incarnations_with_sessions(&self) -> Vec<(NodeId, u64)> {
        const TABLE_PREFIX: &[u8] = &[Table::NodeSessions as u8];
        let mut incarnations = Vec::new();
        let mut from = KeyBytes::from_slice(TABLE_PREFIX);
        loop {
            let next = self.kv.scan_from(TABLE_PREFIX, Bound::Included(&from)).next();
            let Some((node, incarnation)) = next.and_then(|(key, _)| parse_node_and_incarnation(&key)) else { break };
            incarnations.push((node, incarnation));
            let Some(after) = incarnation.checked_add(1) else { break };
            from = keys::node_sessions_key_prefix(node, after);
        }
        incarnations
    }

    pub fn is_member(&self, ns: &Namespace, user: &User, room: &Room) -> bool {
        self.kv.has(&keys::room_member_key(ns, room, user))
    }

    /// The periods from join to leave of a current or former member.
    pub fn membership_spans(&self, ns: &Namespace, user: &User, room: &Room) -> Option<MembershipSpans> {
        self.get_row(&keys::room_member_key(ns, room, user))
            .or_else(|| self.get_row(&keys::former_member_key(ns, user, room)))
    }

    /// Rooms that the user is a member of, including its direct conversations, in name order.
    pub fn rooms_of_user(&self, ns: &Namespace, user: &User) -> Vec<Room> {
        let mut rooms: Vec<Room> = self.joined_rooms(ns, user).names().filter_map(Room::new).collect();
        rooms.extend(self.conversations_of(ns, user));
        rooms.sort();
        rooms
    }

    pub(super) fn joined_rooms(&self, ns: &Namespace, user: &User) -> NameSet {
        self.get_row(&keys::joined_rooms_key(ns, user)).unwrap_or_default()
    }

    /// Rooms that the session is subscribed to, in name order.
    pub fn rooms_of_session(&self, session: &Session) -> Vec<Room> {
        let mut rooms = self.rooms_of_user(&session.ns, &session.user);
        let silenced = self.silenced_rooms(&session.sid);
        rooms.retain(|room| !silenced.contains(room));
        rooms.extend(session.entered.iter().map(|(room, _)| room.clone()));
        rooms.sort_unstable();
        rooms.dedup();
        rooms
    }

    /// Sessions that are subscribed to the room, in sid order.
    pub fn sids_in_room(&self, ns: &Namespace, room: &Room) -> Vec<Sid> {
        let members = self.members(ns, room, None, usize::MAX);
        let mut sids: Vec<Sid> = members
            .iter()
            .flat_map(|user| self.sids_of_user(ns, user))
            .filter(|sid| !self.is_room_silenced(ns, room, sid))
            .collect();
        let prefix = keys::entered_sessions_key_prefix(ns, room);
        sids.extend(self.last_texts_of_keys(&prefix).filter_map(|sid| Sid::parse(&sid)));
        sids.sort_unstable();
        sids.dedup();
        sids
    }

    /// The next `limit` members, in name order.
    pub fn members(&self, ns: &Namespace, room: &Room, after: Option<&User>, limit: usize) -> Vec<User> {
        self.member_rows(ns, room, after).map(|(user, _)| user).take(limit).collect()
    }

    /// The members after a name, in name order, each with its encoded [`MembershipSpans`].
    pub(super) fn member_rows(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Option<&User>,
    ) -> impl Iterator<Item = (User, KvBytes<'_>)> {
        let prefix = keys::room_members_key_prefix(ns, room);
        let from = after.map(|user| keys::room_member_key(ns, room, user));
        let from = from.as_deref().map_or(Bound::Included(prefix.as_slice()), Bound::Excluded);
        let rows = self.kv.scan_from(&prefix, from);
        rows.filter_map(move |(key, spans)| Some((User::new(keys::last_text_in_key(&prefix, &key)?)?, spans)))
    }

    pub fn room(&self, ns: &Namespace, room: &Room) -> Option<RoomRecord> {
        self.get_row(&keys::room_row_key(ns, room))
    }

    /// True if the room's history can take one more message of this size without evicting older ones.
    pub fn has_history_capacity(&self, ns: &Namespace, room: &Room, bytes: usize) -> bool {
        let limits = self.limits();
        let record = self.room(ns, room).unwrap_or_default();
        record.entries < limits.history_size && record.bytes + bytes as u64 <= limits.history_bytes
    }

    /// Up to `limit` of the room's entries strictly between two positions, oldest first, and whether there are more.
    /// Takes the oldest entries if `after` is given, and otherwise the newest.
    pub fn history(
        &self,
        ns: &Namespace,
        room: &Room,
        after: Option<Position>,
        before: Option<Position>,
        limit: usize,
        kind: EntryKind,
    ) -> (Vec<RoomEntry>, bool) {
        // Read one entry beyond the limit from each table, to learn whether there are more.
        let read_limit = limit.saturating_add(1);
        let is_wanted = |entry: &RoomEntry| kind == EntryKind::Any || entry.what.message().is_some();
        let read_table = |table| -> Vec<RoomEntry> {
            let prefix = keys::room_entries_key_prefix(table, ns, room);
            let end = keys::room_entry_key(table, ns, room, before.unwrap_or(Position(u64::MAX)));
            if let Some(after) = after {
                let start = keys::room_entry_key(table, ns, room, after);
                let rows = self.kv.scan_from(&prefix, Bound::Excluded(&start)).take_while(|(key, _)| **key < *end);
                let oldest_first = rows.map(|(_, value)| decode_state_value_or_panic::<RoomEntry>(&value));
                oldest_first.filter(is_wanted).take(read_limit).collect()
            } else {
                let rows = self.kv.scan_back(&prefix, &end);
                let newest_first = rows.map(|(_, value)| decode_state_value_or_panic::<RoomEntry>(&value));
                newest_first.filter(is_wanted).take(read_limit).collect()
            }
        };

        let mut entries = read_table(Table::History);
        if kind == EntryKind::Any {
            entries.extend([Table::MemberEvents, Table::Deletions].into_iter().flat_map(read_table));
        }
        entries.sort_unstable_by_key(|entry| entry.position);
        let more = entries.len() > limit;
        if after.is_some() {
            entries.truncate(limit);
        } else {
            let excess = entries.len().saturating_sub(limit);
            entries.drain(..excess);
        }
        (entries, more)
    }

    /// The message with this id; `None` if there is none, or the id belongs to another kind of entry.
    pub fn message(&self, ns: &Namespace, room: &Room, id: Position) -> Option<RoomEntry> {
        let entry: Option<RoomEntry> = self.get_row(&keys::room_entry_key(Table::History, ns, room, id));
        entry.filter(|entry| entry.what.message().is_some())
    }

    pub(super) fn room_entries_in_range(
        &self,
        table: Table,
        ns: &Namespace,
        room: &Room,
        after: Position,
        upto: Position,
    ) -> impl Iterator<Item = RoomEntry> {
        self.room_rows_after(table, ns, room, after).take_while(move |entry: &RoomEntry| entry.position <= upto)
    }

    pub(super) fn former_memberships(
        &self,
        ns: &Namespace,
        user: &User,
    ) -> impl Iterator<Item = (Room, MembershipSpans)> {
        let prefix = keys::former_member_key_prefix(ns, user);
        self.kv.scan(&prefix).filter_map(move |(key, spans)| {
            Some((Room::new(keys::last_text_in_key(&prefix, &key)?)?, decode_state_value_or_panic(&spans)))
        })
    }

    /// End of the user's latest membership whose record was dropped, in any room. A replay from before then is refused.
    pub(super) fn last_dropped_membership_end(&self, ns: &Namespace, user: &User) -> Position {
        self.get_row(&keys::dropped_spans_key(ns, user)).unwrap_or_default()
    }

    /// Namespaces that have a room or a session.
    pub fn namespaces(&self) -> Vec<Namespace> {
        self.namespaces_after(None).collect()
    }

    /// Like [`State::namespaces`], but lazy and starting after a name.
    pub fn namespaces_after(&self, after: Option<&Namespace>) -> impl Iterator<Item = Namespace> {
        self.namespaces_in_tables(&[Table::Rooms, Table::UserSessions], after)
    }

    pub fn has_namespace(&self, ns: &Namespace) -> bool {
        let has_row = |table| self.kv.scan(&keys::namespace_key_prefix(table, ns)).next().is_some();
        has_row(Table::Rooms) || has_row(Table::UserSessions)
    }

    pub(super) fn namespaces_in_tables(
        &self,
        tables: &[Table],
        after: Option<&Namespace>,
    ) -> impl Iterator<Item = Namespace> {
        let tables = tables.iter().map(|table| TableKeyBuilder::new(*table).finish());
        let any_name_prefix = "";
        self.distinct_names(tables, any_name_prefix, after.map(Namespace::as_str)).filter_map(Namespace::new)
    }

    pub(super) fn last_texts_of_keys<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = String> + 'a {
        self.kv.scan(prefix).filter_map(|(key, _)| keys::last_text_in_key(prefix, &key).map(str::to_owned))
    }
}

fn parse_node_and_incarnation(key: &[u8]) -> Option<(NodeId, u64)> {
    let (_table, rest) = key.split_first()?;
    let (node, rest) = rest.split_first_chunk::<8>()?;
    let incarnation = rest.first_chunk::<8>()?;
    Some((u64::from_be_bytes(*node), u64::from_be_bytes(*incarnation)))
}
