//! The tables of the state as keys of one ordered space.
//!
//! A key is the table's byte, followed by its parts. A text ends with a zero byte, which no name contains. So key
//! order is name order, and no name is the beginning of another. Positions and ids are big-endian, so that key order
//! is number order. The bytes of tables are stored, so new ones may be added, but none changed. Zero is no table; a
//! checkpoint keeps its point there.
//!
//! | table | key | value |
//! | --- | --- | --- |
//! | meta | name | position, clock, [`crate::state::Shifts`] of the time of day, limits, level, drain token, last deploy ([`crate::state::Deploy`]), last trimmed entry of all emptied rooms, last deletion of a room, size of all broadcasts |
//! | nodes | node | [`crate::state::Node`] |
//! | sessions | sid | [`crate::state::Session`] |
//! | pids | pid hash | sid |
//! | of user | ns, user | [`crate::state::NameSet`]: the sids of the user's sessions |
//! | of node | node, incarnation, sid | generation |
//! | lost | sid | generation |
//! | taken | sid | times at which it was taken over while it was attached |
//! | silences | sid | [`crate::state::Silence`]s: the rooms of its user that the session left for itself |
//! | notes | sid | the server's note on the session; the store does not read it |
//! | awaited | sid | marks a session whose end is to be kept |
//! | ends | sid | [`crate::state::End`]: a session that has ended, until a node has handled that |
//! | members | ns, room, user | [`crate::state::Spans`] of a member |
//! | joined | ns, user | [`crate::state::NameSet`]: the rooms that the user is a member of |
//! | dropped | ns, user | end of the last span whose row is gone, while the user has a session |
//! | left | ns, user, room | [`crate::state::Spans`] of a former member, as long as the room's history reaches back to it |
//! | past | ns, room, position of leaving | user: finds the spans to delete when the history is trimmed |
//! | silenced | ns, room, sid | |
//! | rooms | ns, room | [`crate::state::RoomRecord`] |
//! | entered | ns, room, sid | |
//! | history | ns, room, position | [`crate::command::RoomEntry`]: a message, or below level 6 that one was deleted; in rooms that have not changed since level 2 also a join or leave |
//! | member events | ns, room, position | [`crate::command::RoomEntry`]: a join or leave |
//! | member events of | ns, room | [`crate::state::MemberEvents`]: their counts |
//! | changed | ns, room, message | [`crate::state::MessageChanges`]: the last edit and the reactions |
//! | changes | ns, room, position | the position, and the message that was edited or reacted to there |
//! | deletions | ns, room, position | [`crate::command::RoomEntry`]: that a message was deleted |
//! | changes of | ns, room | [`crate::state::RoomChanges`]: counts of deletions and reactions |
//! | marks | ns, user, room | [`crate::state::KeptMark`] |
//! | conversations | ns, room | [`crate::state::Conversation`]: the two users |
//! | pairs | ns, user, other user | the room of their conversation |
//! | conversations of | ns, user | the conversations that the user is a member of, in the order of joining |
//! | blocks | ns, user | [`crate::state::NameSet`]: the users that it has blocked |
//! | profiles | ns, user | [`crate::state::Profile`] |
//! | returns | ns, room, sid | marks a session that may join a granted room again |
//! | returns of | sid | [`crate::state::NameSet`]: these rooms |
//! | mids | user, mid | [`crate::state::Mid`] |
//! | mid order | user, position | mid |
//! | mids of | user | [`crate::state::MidsOf`] |
//! | granted | ns, user | [`crate::state::NameSet`]: the rooms that an operator made the user a member of |
//! | bans | user | [`crate::state::Ban`] |
//! | ban ends | stamp, user | finds the bans that are over |
//! | present | ns, user | position at which one of its sessions was last attached |
//! | sockets | sid | the socket's data as JSON; every session that has socket rooms has this row |
//! | socket rooms | sid, digest of the room | the room's name, and the position at which the session joined it |
//! | audiences | ns, digest of the audience | [`crate::state::AudienceRecord`] |
//! | broadcasts | position | [`crate::state::KeptBroadcast`] |
//! | broadcasts to | ns, digest of the audience, position | position |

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

/// A key that is being written.
pub struct TableKey(KeyBytes);

impl TableKey {
    pub fn new(table: Table) -> Self {
        Self(KeyBytes::from_slice(&[table as u8]))
    }

    fn text(mut self, text: &str) -> Self {
        // Names, sids and the store's own words contain no zero byte.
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
