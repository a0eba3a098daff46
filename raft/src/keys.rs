//! Key layout: the tables of the state in one ordered key space.
//!
//! A key is the table's byte, followed by its parts. A text ends with a zero byte, which no name contains. So key order
//! is name order, and no encoded name is a prefix of another. Positions and ids are big-endian, so that key order is
//! number order. The table bytes are stored, so new ones may be added, but none changed. Zero is not a table; a
//! checkpoint keeps its point there.
//!
//! | table | key | value |
//! | --- | --- | --- |
//! | meta | name | position, clock, [`crate::state::Shifts`] of the time of day, limits, level, drain token, last deploy ([`crate::state::Deploy`]), last trimmed entry of all emptied rooms, last deletion of a room, size of all broadcasts |
//! | nodes | node | [`crate::state::Node`] |
//! | sessions | sid | [`crate::state::Session`] |
//! | pids | pid hash | sid |
//! | user sessions | ns, user | [`crate::state::NameSet`]: the sids of the user's sessions |
//! | node sessions | node, incarnation, sid | generation |
//! | lost sessions | sid | generation |
//! | takeovers | sid | times at which the session was taken over while it was attached |
//! | session silences | sid | [`crate::state::SilencedRange`]s: the rooms of its user that only this session has exited |
//! | session notes | sid | the server's note on the session; opaque to the store |
//! | awaited ends | sid | marks a session whose end is to be stored |
//! | ended sessions | sid | [`crate::state::EndedSession`], until a node has handled the end |
//! | members | ns, room, user | [`crate::state::MembershipSpans`] of a member |
//! | joined rooms | ns, user | [`crate::state::NameSet`]: the rooms that the user is a member of |
//! | dropped spans | ns, user | end of the last span whose row is gone, while the user has a session |
//! | former members | ns, user, room | [`crate::state::MembershipSpans`] of a former member, as long as the room's history reaches back to it |
//! | leave index | ns, room, position of the leave | user: finds the spans to delete when the history is trimmed |
//! | silenced sessions | ns, room, sid | |
//! | rooms | ns, room | [`crate::state::RoomRecord`] |
//! | entered sessions | ns, room, sid | |
//! | history | ns, room, position | [`crate::command::RoomEntry`]: a message, or below level 6 a tombstone; in rooms that have not changed since level 2 also a join or leave |
//! | member events | ns, room, position | [`crate::command::RoomEntry`]: a join or leave |
//! | member event counts | ns, room | [`crate::state::MemberEventCounts`] |
//! | message changes | ns, room, message | [`crate::state::MessageChanges`]: the last edit and the reactions |
//! | change index | ns, room, position | the position, and the message that was edited or reacted to there |
//! | deletions | ns, room, position | [`crate::command::RoomEntry`]: the tombstone of a deleted message |
//! | room changes | ns, room | [`crate::state::RoomChanges`]: counts of deletions and reactions |
//! | read marks | ns, user, room | [`crate::state::StoredReadMark`] |
//! | conversations | ns, room | [`crate::state::Conversation`]: the two users |
//! | user pairs | ns, user, other user | the room of their conversation |
//! | user conversations | ns, user | the conversations that the user is a member of, in the order of joining |
//! | blocks | ns, user | [`crate::state::NameSet`]: the users that it has blocked |
//! | profiles | ns, user | [`crate::state::Profile`] |
//! | rejoin rights | ns, room, sid | marks a session that may rejoin a granted room |
//! | session rejoins | sid | [`crate::state::NameSet`]: the rooms that the session may rejoin |
//! | mids | user, mid | [`crate::state::MidRecord`] |
//! | mid order | user, position | mid |
//! | mid summaries | user | [`crate::state::MidSummary`] |
//! | granted rooms | ns, user | [`crate::state::NameSet`]: the rooms that an operator made the user a member of |
//! | bans | user | [`crate::state::Ban`] |
//! | ban expiries | stamp, user | finds the bans that have expired |
//! | presence | ns, user | position at which one of the user's sessions was last attached |
//! | sockets | sid | the socket's data as JSON; every session that has socket rooms has this row |
//! | socket rooms | sid, digest of the room | the room's name, and the position at which the session joined it |
//! | audiences | ns, digest of the audience | [`crate::state::AudienceRecord`] |
//! | broadcasts | position | [`crate::state::StoredBroadcast`] |
//! | audience index | ns, digest of the audience, position | position of a broadcast to this audience |

mod parts;

use sha2::{Digest, Sha256};

pub use self::parts::*;
use crate::{
    command::{Incarnation, Namespace, NodeId, PidHash, Position, Room, Sid, Stamp, User},
    disk::kv::KeyBytes,
};

/// Byte that ends a text.
const END: u8 = 0;

/// The tables, by the first byte of their keys.
#[derive(Clone, Copy)]
#[repr(u8)]
pub enum Table {
    Meta = 0x01,
    Nodes = 0x02,
    Sessions = 0x10,
    Pids = 0x11,
    OfUser = 0x12,
    OfNode = 0x13,
    Lost = 0x14,
    Taken = 0x15,
    Silences = 0x16,
    Notes = 0x17,
    Awaited = 0x18,
    Ends = 0x19,
    ReturnsOf = 0x1a,
    Members = 0x20,
    Left = 0x21,
    Past = 0x22,
    Rooms = 0x23,
    Entered = 0x24,
    Dropped = 0x25,
    Joined = 0x26,
    Silenced = 0x27,
    Granted = 0x28,
    Marks = 0x29,
    Pairs = 0x2a,
    Conversations = 0x2b,
    ConversationsOf = 0x2c,
    Blocks = 0x2d,
    Returns = 0x2e,
    History = 0x30,
    MemberEvents = 0x31,
    MemberEventsOf = 0x32,
    Changed = 0x33,
    Changes = 0x34,
    ChangesOf = 0x35,
    Deletions = 0x36,
    Mids = 0x40,
    MidOrder = 0x41,
    MidsOf = 0x42,
    Present = 0x50,
    Profiles = 0x51,
    Bans = 0x60,
    BanEnds = 0x61,
    Sockets = 0x70,
    SocketRooms = 0x71,
    Audiences = 0x72,
    Broadcasts = 0x73,
    BroadcastsTo = 0x74,
}

/// Builder of a key.
pub struct TableKey(KeyBytes);

impl TableKey {
    pub fn new(table: Table) -> Self {
        Self(KeyBytes::from_slice(&[table as u8]))
    }

    fn text(mut self, text: &str) -> Self {
        // Names, sids and the names of meta rows contain no zero byte.
        debug_assert!(!text.as_bytes().contains(&END));
        self.0.extend_from_slice(text.as_bytes());
        self.0.push(END);
        self
    }

    fn number(mut self, number: u64) -> Self {
        self.0.extend_from_slice(&number.to_be_bytes());
        self
    }

    /// Adds 16 bytes that stand for a socket room, whose name may be long and contain any byte. `None` stands for all sockets.
    fn digest(mut self, room: Option<&str>) -> Self {
        self.0.extend_from_slice(&room.map(Sha256::digest).unwrap_or_default()[..16]);
        self
    }

    pub fn done(self) -> KeyBytes {
        self.0
    }
}

pub fn meta(name: &str) -> KeyBytes {
    TableKey::new(Table::Meta).text(name).done()
}

pub fn node(node: NodeId) -> KeyBytes {
    TableKey::new(Table::Nodes).number(node).done()
}

pub fn session(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::Sessions).text(sid.as_str()).done()
}

pub fn pid(hash: &PidHash) -> KeyBytes {
    let mut key = TableKey::new(Table::Pids);
    key.0.extend_from_slice(hash);
    key.done()
}

/// Prefix of all rows of a namespace, for tables whose keys begin with the namespace.
pub fn in_namespace(table: Table, ns: &Namespace) -> KeyBytes {
    TableKey::new(table).text(ns.as_str()).done()
}

pub fn of_user(ns: &Namespace, user: &User) -> KeyBytes {
    per_user(Table::OfUser, ns, user)
}

pub fn of_incarnation_prefix(node: NodeId, incarnation: Incarnation) -> KeyBytes {
    TableKey::new(Table::OfNode).number(node).number(incarnation).done()
}

pub fn of_incarnation(node: NodeId, incarnation: Incarnation, sid: &Sid) -> KeyBytes {
    TableKey(of_incarnation_prefix(node, incarnation)).text(sid.as_str()).done()
}

pub fn lost(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::Lost).text(sid.as_str()).done()
}

pub fn taken(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::Taken).text(sid.as_str()).done()
}

pub fn note(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::Notes).text(sid.as_str()).done()
}

pub fn awaited(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::Awaited).text(sid.as_str()).done()
}

pub fn end(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::Ends).text(sid.as_str()).done()
}

pub fn members_prefix(ns: &Namespace, room: &Room) -> KeyBytes {
    in_room(Table::Members, ns, room)
}

pub fn member(ns: &Namespace, room: &Room, user: &User) -> KeyBytes {
    TableKey(members_prefix(ns, room)).text(user.as_str()).done()
}

pub fn joined(ns: &Namespace, user: &User) -> KeyBytes {
    per_user(Table::Joined, ns, user)
}

pub fn left_prefix(ns: &Namespace, user: &User) -> KeyBytes {
    per_user(Table::Left, ns, user)
}

pub fn left(ns: &Namespace, user: &User, room: &Room) -> KeyBytes {
    TableKey(left_prefix(ns, user)).text(room.as_str()).done()
}

pub fn past(ns: &Namespace, room: &Room, left: Position) -> KeyBytes {
    TableKey(in_room(Table::Past, ns, room)).number(left.0).done()
}

pub fn rooms_prefix(ns: &Namespace) -> KeyBytes {
    TableKey::new(Table::Rooms).text(ns.as_str()).done()
}

pub fn room(ns: &Namespace, room: &Room) -> KeyBytes {
    in_room(Table::Rooms, ns, room)
}

pub fn entered_prefix(ns: &Namespace, room: &Room) -> KeyBytes {
    in_room(Table::Entered, ns, room)
}

pub fn entered(ns: &Namespace, room: &Room, sid: &Sid) -> KeyBytes {
    sid_in_room(Table::Entered, ns, room, sid)
}

pub fn silences(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::Silences).text(sid.as_str()).done()
}

pub fn silenced_prefix(ns: &Namespace, room: &Room) -> KeyBytes {
    in_room(Table::Silenced, ns, room)
}

pub fn silenced(ns: &Namespace, room: &Room, sid: &Sid) -> KeyBytes {
    sid_in_room(Table::Silenced, ns, room, sid)
}

pub fn dropped(ns: &Namespace, user: &User) -> KeyBytes {
    per_user(Table::Dropped, ns, user)
}

/// Prefix of all rows of a room, for tables whose keys continue with a position.
pub fn entries(table: Table, ns: &Namespace, room: &Room) -> KeyBytes {
    in_room(table, ns, room)
}

pub fn entry(table: Table, ns: &Namespace, room: &Room, position: Position) -> KeyBytes {
    TableKey(in_room(table, ns, room)).number(position.0).done()
}

pub fn member_events_of(ns: &Namespace, room: &Room) -> KeyBytes {
    in_room(Table::MemberEventsOf, ns, room)
}

/// The `mid` comes last and unchanged, because a client may use any characters in it.
pub fn mid(user: &User, mid: &str) -> KeyBytes {
    let mut key = TableKey::new(Table::Mids).text(user.as_str());
    key.0.extend_from_slice(mid.as_bytes());
    key.done()
}

pub fn mid_order_prefix(user: &User) -> KeyBytes {
    TableKey::new(Table::MidOrder).text(user.as_str()).done()
}

pub fn mid_order(user: &User, position: Position) -> KeyBytes {
    TableKey(mid_order_prefix(user)).number(position.0).done()
}

pub fn mids_of(user: &User) -> KeyBytes {
    TableKey::new(Table::MidsOf).text(user.as_str()).done()
}

pub fn present(ns: &Namespace, user: &User) -> KeyBytes {
    per_user(Table::Present, ns, user)
}

pub fn granted(ns: &Namespace, user: &User) -> KeyBytes {
    per_user(Table::Granted, ns, user)
}

pub fn ban(user: &User) -> KeyBytes {
    TableKey::new(Table::Bans).text(user.as_str()).done()
}

pub fn ban_end(until: Stamp, user: &User) -> KeyBytes {
    TableKey::new(Table::BanEnds).number(until).text(user.as_str()).done()
}

pub fn socket(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::Sockets).text(sid.as_str()).done()
}

pub fn socket_rooms_prefix(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::SocketRooms).text(sid.as_str()).done()
}

pub fn socket_room(sid: &Sid, room: &str) -> KeyBytes {
    TableKey(socket_rooms_prefix(sid)).digest(Some(room)).done()
}

pub fn audience(ns: &Namespace, audience: Option<&str>) -> KeyBytes {
    TableKey::new(Table::Audiences).text(ns.as_str()).digest(audience).done()
}

pub fn broadcast(position: Position) -> KeyBytes {
    TableKey::new(Table::Broadcasts).number(position.0).done()
}

pub fn broadcasts_to_prefix(ns: &Namespace, audience: Option<&str>) -> KeyBytes {
    TableKey::new(Table::BroadcastsTo).text(ns.as_str()).digest(audience).done()
}

pub fn broadcast_to(ns: &Namespace, audience: Option<&str>, position: Position) -> KeyBytes {
    TableKey(broadcasts_to_prefix(ns, audience)).number(position.0).done()
}

/// Key of a room's row, or prefix of its rows.
pub fn in_room(table: Table, ns: &Namespace, room: &Room) -> KeyBytes {
    TableKey::new(table).text(ns.as_str()).text(room.as_str()).done()
}

/// Key of a user's row, or prefix of its rows.
pub fn per_user(table: Table, ns: &Namespace, user: &User) -> KeyBytes {
    TableKey::new(table).text(ns.as_str()).text(user.as_str()).done()
}

pub fn sid_in_room(table: Table, ns: &Namespace, room: &Room, sid: &Sid) -> KeyBytes {
    TableKey(in_room(table, ns, room)).text(sid.as_str()).done()
}

pub fn mark(ns: &Namespace, user: &User, room: &Room) -> KeyBytes {
    TableKey(per_user(Table::Marks, ns, user)).text(room.as_str()).done()
}

pub fn pair(ns: &Namespace, user: &User, other: &User) -> KeyBytes {
    TableKey(per_user(Table::Pairs, ns, user)).text(other.as_str()).done()
}

pub fn returns_of(sid: &Sid) -> KeyBytes {
    TableKey::new(Table::ReturnsOf).text(sid.as_str()).done()
}
