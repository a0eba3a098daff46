//! Selects the rows that a backup keeps: everything except nodes, sessions and the data that ends with them. Guests'
//! memberships are thus left out, as are rooms that only sessions and guests occupy.
//!
//! The snapshot is read twice in key order, so that memory does not grow with the state. [`DurableRows::scan_snapshot`]
//! selects the rows and computes their checksum, and [`DurableRows::copy_to`] copies them. A key is a table's byte
//! followed by names, each ending in `\0`.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    command::{DeletionKind, Position, RoomEntry, Stamp},
    disk::{
        kv::{KeyBytes, KvChecksum, ValueBytes},
        snapshot::{KeyValueSink, SnapshotReader},
    },
    error::{Error, Result},
    keys::{self, Table},
    level::Level,
    state::{
        MemberEventCounts, Outbox, Predecessor, RoomChanges, RoomData, RoomRecord, Session, Shifts,
        cluster::{
            availability::AVAILABILITY_ROW,
            limit_schedule::{DECLARED_GRACE_ROW, PENDING_FALL_ROW},
            totals::TOTALS_ROW,
        },
        decode_state_value, encode_state_value,
        user::user_index::USER_INDEX_BACKFILL_ROW,
    },
};

/// Node and session tables, an index that depends on them, and the outbox. Any table not listed here is backed up.
const BACKUP_EXCLUDED_TABLES: [Table; 35] = [
    Table::Nodes,
    Table::DeclaredLimits,
    Table::Sessions,
    Table::Pids,
    Table::UserSessions,
    Table::NodeSessions,
    Table::LostSessions,
    Table::Takeovers,
    Table::DeployMarks,
    Table::SessionSilences,
    Table::SessionNotes,
    Table::AwaitedEnds,
    Table::EndedSessions,
    Table::EnteredSessions,
    Table::DroppedSpans,
    Table::SilencedSessions,
    Table::RejoinRights,
    Table::SessionRejoins,
    Table::DeletedMemberEvents,
    Table::UserEvents,
    Table::UserEventLogs,
    Table::Presence,
    Table::PresenceChanges,
    Table::PresenceIndex,
    Table::PresenceSince,
    Table::UserNamespaces,
    Table::Sockets,
    Table::SocketRooms,
    Table::Audiences,
    Table::Broadcasts,
    Table::AudienceIndex,
    Table::Workers,
    Table::WorkerResumes,
    Table::EmitTargets,
    Table::Outbox,
];
/// Tables keyed by user. A guest's rows in them end with its session.
const PER_USER_TABLES: [Table; 5] =
    [Table::JoinedRooms, Table::GrantedRooms, Table::ReadMarks, Table::UserConversations, Table::Blocks];
/// Tables that can have rows for a room without members or entries.
const PER_ROOM_TABLES: [Table; 10] = [
    Table::Rooms,
    Table::MemberEventCounts,
    Table::RoomChanges,
    Table::TrimmedAuthors,
    Table::RoomData,
    Table::Mutes,
    Table::HiddenHistories,
    Table::RoomOrigins,
    Table::Imports,
    Table::ImportKeys,
];
/// The `meta` rows that describe nodes and their sessions.
const NODE_META_KEYS: [&str; 12] = [
    "drain",
    "expected",
    "broadcasts",
    "compaction",
    DeletionKind::Erasure.row_name(),
    DeletionKind::Routine.row_name(),
    "outbox",
    USER_INDEX_BACKFILL_ROW,
    TOTALS_ROW,
    DECLARED_GRACE_ROW,
    PENDING_FALL_ROW,
    AVAILABILITY_ROW,
];

/// What a backup contains, and how many sessions it omits. This is stored, so changing it needs a new file format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCounts {
    pub rooms: u64,
    /// Memberships: a user counts once in each room.
    pub members: u64,
    pub messages: u64,
    pub bans: u64,
    pub sessions: u64,
}

/// The result of the first pass: the small `meta` table, and what is needed to filter the others.
#[derive(Debug, Default)]
pub struct DurableRows {
    meta: BTreeMap<KeyBytes, ValueBytes>,
    /// Guests, as `ns\0user\0`.
    guests: BTreeSet<Vec<u8>>,
    /// Number of guests in each room, by `ns\0room\0`.
    guests_per_room: BTreeMap<Vec<u8>, u64>,
    /// Filled in at the end of the first pass, so that only the second pass skips these rooms.
    empty_rooms: EmptyRooms,
    checksum_without_meta: KvChecksum,
    pub counts: BackupCounts,
}

/// Rooms by `ns\0room\0`.
type EmptyRooms = BTreeMap<Vec<u8>, EmptyRoomRows>;

#[derive(Debug)]
struct EmptyRoomRows {
    last_trimmed: Position,
    checksum: KvChecksum,
}

impl DurableRows {
    /// The first pass: scans a whole snapshot.
    ///
    /// # Errors
    /// `Refused` if it is damaged.
    pub fn scan_snapshot(snapshot: SnapshotReader) -> Result<Self> {
        let mut rows = Self::default();
        let mut maybe_empty = BTreeMap::new();
        snapshot.for_each(|key, value| rows.scan_row(key, value, &mut maybe_empty))?;
        rows.exclude_empty_rooms(maybe_empty)?;
        Ok(rows)
    }

    /// The second pass: copies the durable rows of the same snapshot, in key order.
    pub fn copy_to(&self, snapshot: SnapshotReader, to: &mut dyn KeyValueSink) -> Result<()> {
        self.meta.iter().try_for_each(|(key, value)| to.push(key, value))?;
        snapshot.for_each(|key, value| match self.kept_value(key, value)? {
            Some(value) => to.push(key, &value),
            None => Ok(()),
        })
    }

    /// Checksum of the rows that [`DurableRows::copy_to`] copies.
    pub fn checksum(&self) -> KvChecksum {
        let mut sum = self.checksum_without_meta;
        self.meta.iter().for_each(|(key, value)| sum.add(key, value));
        sum
    }

    pub fn last_command_position(&self) -> Result<Position> {
        Ok(self.read_meta("position")?.unwrap_or_default())
    }

    /// Time of day of the last command.
    pub fn last_command_time(&self) -> Result<Stamp> {
        let clock: Option<Stamp> = self.read_meta("clock")?;
        let shifts: Option<Shifts> = self.read_meta("shifts")?;
        Ok(clock.unwrap_or_default().saturating_add_signed(shifts.unwrap_or_default().last().ms))
    }

    pub fn cluster_level(&self) -> Result<Option<Level>> {
        self.read_meta("level")
    }

    /// Makes this the first state of a new cluster. Its positions and webhook events start after `predecessor.skipped`,
    /// beyond any that the old cluster may have used.
    pub fn add_predecessor(&mut self, predecessor: Predecessor) -> Result<()> {
        self.put_meta("position", &predecessor.skipped);
        self.put_meta("outbox", &Outbox::with_gap_at(predecessor.skipped));
        let mut predecessors: Vec<Predecessor> = self.read_meta("predecessors")?.unwrap_or_default();
        predecessors.push(predecessor);
        self.put_meta("predecessors", &predecessors);
        Ok(())
    }

    fn read_meta<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        self.meta.get(&keys::meta_row_key(name)).map(|value| decode_state_value(value)).transpose()
    }

    fn put_meta<T: Serialize>(&mut self, name: &str, value: &T) {
        self.meta.insert(keys::meta_row_key(name), encode_state_value(value));
    }

    /// Processes a row in the first pass. This relies on the order of the tables: `Sessions` reveals the guests,
    /// `Members` then counts them per room, and `Rooms` finally subtracts those counts.
    fn scan_row(&mut self, key: &[u8], value: &[u8], maybe_empty: &mut EmptyRooms) -> Result<()> {
        if is_key_in_table(key, Table::Meta) {
            if !NODE_META_KEYS.iter().any(|name| *keys::meta_row_key(name) == *key) {
                self.meta.insert(key.into(), value.into());
            }
            return Ok(());
        }
        if is_key_in_table(key, Table::Sessions) {
            let session: Session = decode_state_value(value)?;
            self.counts.sessions += 1;
            if session.guest {
                self.guests.insert(names_as_key([session.ns.as_str(), session.user.as_str()]));
            }
        }
        let Some(kept) = self.kept_value(key, value)? else {
            // The only memberships that are left out are those of guests.
            if is_key_in_table(key, Table::Members) {
                *self.guests_per_room.entry(room_or_user_prefix(key)).or_default() += 1;
            }
            return Ok(());
        };
        self.checksum_without_meta.add(key, &kept);
        self.count_row(key, &kept)?;
        track_empty_rooms(key, &kept, maybe_empty)
    }

    fn count_row(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let counts = &mut self.counts;
        if is_key_in_table(key, Table::Members) {
            counts.members += 1;
        } else if is_key_in_table(key, Table::Bans) {
            counts.bans += 1;
        } else if is_key_in_table(key, Table::History) {
            if decode_state_value::<RoomEntry>(value)?.what.message().is_some() {
                counts.messages += 1;
            }
        } else if is_key_in_table(key, Table::Rooms) {
            counts.rooms += 1;
        }
        Ok(())
    }

    /// Drops empty rooms, as the state would, and subtracts their rows, which the first pass has already counted.
    fn exclude_empty_rooms(&mut self, empty_rooms: EmptyRooms) -> Result<()> {
        // The `swept` row holds the last trimmed position of any deleted room.
        let mut swept: Position = self.read_meta("swept")?.unwrap_or_default();
        for room in empty_rooms.values() {
            let sum = &mut self.checksum_without_meta;
            sum.pairs = sum.pairs.wrapping_sub(room.checksum.pairs);
            sum.hash = sum.hash.wrapping_sub(room.checksum.hash);
            self.counts.rooms -= 1;
            swept = swept.max(room.last_trimmed);
        }
        if swept > Position(0) {
            self.put_meta("swept", &swept);
        }
        self.empty_rooms = empty_rooms;
        Ok(())
    }

    /// Returns the value to back up for a row, or `None` if it is excluded. `meta` rows are copied separately.
    fn kept_value<'a>(&self, key: &[u8], value: &'a [u8]) -> Result<Option<Cow<'a, [u8]>>> {
        let is_empty_room_row =
            || is_key_in_any_table(key, &PER_ROOM_TABLES) && self.empty_rooms.contains_key(&room_or_user_prefix(key));
        let is_excluded = is_key_in_table(key, Table::Meta)
            || is_key_in_any_table(key, &BACKUP_EXCLUDED_TABLES)
            || self.is_guest_row(key)
            || is_empty_room_row();
        if is_excluded {
            return Ok(None);
        }
        if !is_key_in_table(key, Table::Rooms) {
            return Ok(Some(value.into()));
        }
        // A room's counters must not include guests, or sessions that entered it without a membership.
        let mut record: RoomRecord = decode_state_value(value)?;
        let guests = self.guests_per_room.get(&room_or_user_prefix(key)).copied().unwrap_or(0);
        if record.entered == 0 && guests == 0 {
            return Ok(Some(value.into()));
        }
        record.entered = 0;
        record.members =
            record.members.checked_sub(guests).ok_or_else(|| Error::refused("a room with too few members"))?;
        Ok(Some(encode_state_value(&record).into_vec().into()))
    }

    fn is_guest_row(&self, key: &[u8]) -> bool {
        if is_key_in_any_table(key, &PER_USER_TABLES) {
            self.guests.contains(&room_or_user_prefix(key))
        } else {
            is_key_in_table(key, Table::Members) && self.guests.contains(&user_of_member_key(key))
        }
    }
}

/// Adds a room without members or entries to `maybe_empty`, and removes it again if a later table has content for it.
fn track_empty_rooms(key: &[u8], value: &[u8], maybe_empty: &mut EmptyRooms) -> Result<()> {
    if is_key_in_table(key, Table::Rooms) {
        let record: RoomRecord = decode_state_value(value)?;
        if record.members == 0 && record.entries == 0 {
            let mut empty = EmptyRoomRows { last_trimmed: record.floor, checksum: KvChecksum::default() };
            // Sum the room's rows, so that `exclude_empty_rooms` can subtract them.
            empty.checksum.add(key, value);
            maybe_empty.insert(room_or_user_prefix(key), empty);
        }
    } else if is_key_in_table(key, Table::Conversations) {
        // Keep an empty conversation: a sweep deletes it later, together with the rows that refer to it.
        maybe_empty.remove(&room_or_user_prefix(key));
    } else if is_key_in_any_table(key, &PER_ROOM_TABLES)
        && let Some(empty) = maybe_empty.get_mut(&room_or_user_prefix(key))
    {
        if is_room_content(key, value)? {
            maybe_empty.remove(&room_or_user_prefix(key));
        } else {
            empty.checksum.add(key, value);
        }
    }
    Ok(())
}

fn is_room_content(key: &[u8], value: &[u8]) -> Result<bool> {
    if is_key_in_table(key, Table::RoomChanges) {
        Ok(decode_state_value::<RoomChanges>(value)?.deletions != 0)
    } else if is_key_in_table(key, Table::MemberEventCounts) {
        Ok(decode_state_value::<MemberEventCounts>(value)?.entries != 0)
    } else if is_key_in_table(key, Table::RoomData) {
        Ok(decode_state_value::<RoomData>(value)?.json.is_some())
    } else {
        Ok(is_key_in_any_table(key, &[Table::Mutes, Table::HiddenHistories]))
    }
}

fn is_key_in_any_table(key: &[u8], tables: &[Table]) -> bool {
    tables.iter().any(|table| is_key_in_table(key, *table))
}

fn is_key_in_table(key: &[u8], table: Table) -> bool {
    key.first() == Some(&(table as u8))
}

/// The first two names of a key: a room or a user, with its namespace.
fn room_or_user_prefix(key: &[u8]) -> Vec<u8> {
    names_in_key(key).take(2).flatten().copied().collect()
}

fn user_of_member_key(key: &[u8]) -> Vec<u8> {
    let mut names = names_in_key(key);
    let ns = names.next().unwrap_or_default();
    let _room = names.next();
    let user = names.next().unwrap_or_default();
    [ns, user].concat()
}

fn names_in_key(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.get(1..).unwrap_or_default().split_inclusive(|byte| *byte == 0)
}

fn names_as_key(names: [&str; 2]) -> Vec<u8> {
    names.iter().flat_map(|name| [name.as_bytes(), &[0]]).collect::<Vec<_>>().concat()
}
