//! The state machine: the replicated state, and what each command does to it.
//!
//! [`State::apply`] depends only on the state and the batch. It uses no clock, randomness, I/O or hash map order, so
//! the same batches produce the same bytes on every node, no matter when snapshots were taken.
//!
//! Invariants:
//! - Each command advances the *position* by one, even if it is refused. No two room entries (messages, joins, leaves)
//!   share a position, so a command that writes several takes one for each. A skipped batch takes none, and a restart
//!   of the whole cluster jumps ahead (`skipped_positions`). Only entries imported from an export have positions that
//!   another cluster assigned (`record_import`).
//! - A batch takes effect only in its node's live *incarnation* (one life of the node) and only in sequence. Each batch
//!   is therefore applied exactly once and in the order proposed, whatever happened to it in transit.
//! - A session is *attached* if its incarnation is live and no loss of its transport is recorded. Starting a node or
//!   declaring it down thus takes one write, however many sessions it has.
//! - A user's memberships and a session's entered rooms are each stored once. The maps `sids → rooms` and
//!   `rooms → sids` are views of them ([`read`]), so each is always the inverse of the other.
//! - The caches (`*_cache.rs`) always agree with the stored rows, and only save lookups.
//! - The *clock* is the largest batch timestamp so far, and never measures a session's lifetime. Only at cluster
//!   [level](mod@level) 3 can a much lower timestamp set it back. Since level 4, the time of day is stored separately
//!   ([`clock_shifts`]).
//!
//! Two decisions are made elsewhere. The server checks a token's rights before it proposes a command. The leader
//! decides by its monotonic clock when a lost session expires and a disconnected user goes offline
//! (`crate::cluster::timers`).
//!
//! # Modules
//!
//! The modules are listed from the lowest layer up. Each imports types, constants and functions only from those listed
//! before it, which `tests/program/layers.rs` checks.
//!
//! | module | subject |
//! | --- | --- |
//! | `name_set` | a set of names in one row |
//! | `running_count` | a count that each change adjusts |
//! | `cluster` | nodes, time, positions, and other facts of the whole cluster |
//! | `session` | sessions, with the rooms, data and broadcasts of their sockets |
//! | `room` | rooms and conversations, and who is subscribed to them |
//! | [`read`], [`listing`] | lookups and listings of the stored records |
//! | `namespace_counts` | the number of rooms, users and sessions in a namespace |
//! | `message` | the history of a room, and each change to it |
//! | `user` | presence, profiles, blocks and bans |
//! | `record_import` | importing an export |
//! | [`replay`] | what a reconnecting client has missed |
//! | `dispatch`, `command_cost`, `command_events` | each command's handler, cost and events |
//! | `full_disk` | which commands a full disk refuses |
//!
//! The methods of [`State`] are exempt from this order, because one command can span several subjects: ending a
//! session, for example, makes a guest leave its rooms. Inside a directory, a method is `pub(super)` unless another
//! subject calls it.

pub(crate) mod cluster;
mod command_cost;
mod command_events;
mod dispatch;
mod full_disk;
pub mod listing;
mod message;
mod name_set;
pub(crate) mod namespace_counts;
pub mod read;
pub(crate) mod record_import;
pub mod replay;
pub(crate) mod room;
mod running_count;
pub(crate) mod session;
pub(crate) mod user;

use std::{cell::OnceCell, ops::Range};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use cluster::{
    clock_shifts::{self, Shifts},
    node_incarnations::Node,
    outbox::Outbox,
    predecessor_clusters::Predecessor,
};
use cluster::{node_index::NodeIndex, totals};
pub use command_cost::Growth;
pub(crate) use command_cost::is_quick_to_apply;
use command_events::EventFacts;
pub use message::{
    deduplication::{MidRecord, MidSummary},
    import::ImportRecord,
    message_changes::{MessageChanges, RoomChanges},
    message_changes_since::RoomChangesPage,
    operator_deletions::UserEntryScanCursor,
    page_size::PageStart,
    reactions::EmojiTally,
    read_marks::{StoredReadMark, UNREAD_MAX},
    trimmed_messages::AuthorDigests,
};
#[doc(hidden)]
pub use message::{import::FUTURE_LEEWAY_MS, oldest_entry_cache::HISTORY_ENTRY_OVERHEAD_BYTES};
use message::{
    newest_message_cache::{self, NewestMessageCache},
    oldest_entry_cache::OldestEntryCache,
};
pub use name_set::NameSet;
use namespace_counts::NamespaceCounts;
pub use replay::member_notices::MemberNotice;
use room::{conversation_activity_cache::ActivityCache, former_member_negative_cache::NeverLeftCache};
pub use room::{
    conversation_visibility::ConversationUser,
    direct_messages::Conversation,
    member_events::MemberEventCounts,
    room_data::RoomData,
    room_membership::{MembershipSpan, MembershipSpans, RoomName, RoomRecord},
    silenced_rooms::SilencedRange,
};
use session::session_cache::SessionCache;
pub use session::{
    Session,
    deploy_stats::{Deploy, DeployMark, DrainedNode},
    ended_session_records::EndedSession,
    stored_broadcasts::{AudienceRecord, BroadcastTotals, StoredBroadcast},
};
use user::online_counts::OnlineCounts;
use user::user_index;
pub use user::{moderation::Ban, profile::Profile, user_events::UserEventLog};

pub use crate::disk::kv::Cost;
use crate::{
    codec,
    command::{
        Batch, ClusterEvent, Command, Effect, Incarnation, Limits, NodeId, Position, Refusal, Reply, Stamp, User,
    },
    disk::kv::{KeyBytes, Kv, Scan, ValueBytes},
    error::Error,
    keys,
    level::{self, Level},
};

#[doc(hidden)]
pub use crate::aliases::state::*;

/// At level 3, a timestamp this far below the clock sets the clock back. Correct clocks differ by less, so an earlier
/// leader's clock must have been ahead.
const CLOCK_RESET_THRESHOLD_MS: Stamp = 15_000;

/// `kv` reports the keys that are created or deleted in these tables, for the user index, the counts and a cache.
const WATCHED_TABLES: [&[u8]; 4] =
    [&user_index::INDEXED_TABLES, totals::ROOM_TABLES, totals::USER_TABLES, newest_message_cache::CACHED_TABLES];

/// The replicated state. All of it lives in `kv`; the other fields are decoded copies of rows, caches and buffers.
#[derive(Debug)]
pub struct State {
    kv: Kv,
    position: Position,
    clock: Stamp,
    shifts: Shifts,
    limits: Limits,
    level: Option<Level>,
    predecessors: Vec<Predecessor>,
    skipped: Vec<Range<Position>>,
    outbox: Outbox,
    event_facts: EventFacts,
    session_cache: SessionCache,
    never_left_cache: NeverLeftCache,
    oldest_cache: OldestEntryCache,
    newest_cache: NewestMessageCache,
    activity_cache: ActivityCache,
    online_counts: OnlineCounts,
    namespace_counts: NamespaceCounts,
    node_index: OnceCell<NodeIndex>,
    /// Reusable buffer for encoding values, whose length is not known in advance.
    scratch: Vec<u8>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            kv: Kv::default(),
            position: Position(0),
            clock: 0,
            shifts: Shifts::default(),
            limits: Limits::UNBOUNDED,
            level: None,
            predecessors: Vec::new(),
            skipped: Vec::new(),
            outbox: Outbox::default(),
            event_facts: EventFacts::default(),
            session_cache: SessionCache::default(),
            never_left_cache: NeverLeftCache::default(),
            oldest_cache: OldestEntryCache::default(),
            newest_cache: NewestMessageCache::default(),
            activity_cache: ActivityCache::default(),
            online_counts: OnlineCounts::default(),
            namespace_counts: NamespaceCounts::default(),
            node_index: OnceCell::new(),
            scratch: Vec::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// One result for each command, in order.
    Applied(Vec<AppliedCommand>),
    Skipped(BatchSkipReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchSkipReason {
    /// The batch is a duplicate: it has already been applied.
    Repeated,
    /// An earlier batch from the same node is still missing, so the node will resend both.
    TooEarly,
    /// The batch's incarnation is no longer, or not yet, live.
    NotLive,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedCommand {
    pub position: Position,
    pub at: Stamp,
    pub reply: Reply,
    /// Changes that sockets must be notified of, in order.
    pub effects: Vec<Effect>,
}

impl AppliedCommand {
    /// True if the command added a message. False for a retry with the same `mid`.
    pub fn is_new_message(&self) -> bool {
        matches!(self.reply, Reply::Published { position, .. } | Reply::Direct { position, .. } if position == self.position)
    }
}

/// The node and incarnation that proposed the command being applied.
#[derive(Clone, Copy)]
struct Proposer {
    node: NodeId,
    incarnation: Incarnation,
}

/// The cluster's single drain token, which a node must hold to drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainToken {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl State {
    pub fn load(pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Self {
        Self::from_kv(Kv::load(pairs))
    }

    pub fn from_kv(kv: Kv) -> Self {
        let mut state = Self { kv, ..Self::default() };
        state.position = state.get_row(&keys::meta_row_key("position")).unwrap_or_default();
        state.clock = state.get_row(&keys::meta_row_key("clock")).unwrap_or_default();
        state.shifts = state.get_row(&keys::meta_row_key("shifts")).unwrap_or_default();
        state.limits = state.get_row(&keys::meta_row_key("limits")).unwrap_or(Limits::UNBOUNDED);
        state.level = state.get_row(&keys::meta_row_key("level"));
        state.predecessors = state.get_row(&keys::meta_row_key("predecessors")).unwrap_or_default();
        state.skipped = state.get_row(&keys::meta_row_key("skipped")).unwrap_or_default();
        state.outbox = state.get_row(&keys::meta_row_key("outbox")).unwrap_or_default();
        state
    }

    pub fn apply(&mut self, batch: &Batch) -> BatchOutcome {
        self.apply_and_charge(batch, |_, _| {})
    }

    /// Like [`State::apply`], and calls `charge` with the user and cost of each command that a client requested.
    pub fn apply_and_charge(&mut self, batch: &Batch, charge: impl FnMut(User, Cost)) -> BatchOutcome {
        self.apply_with_events(batch, charge, &mut Vec::new())
    }

    /// Like [`State::apply_and_charge`], and appends the commands' events to `events`.
    pub fn apply_with_events(
        &mut self,
        batch: &Batch,
        mut charge: impl FnMut(User, Cost),
        events: &mut Vec<ClusterEvent>,
    ) -> BatchOutcome {
        if let Err(skipped) = self.admit_batch(batch) {
            return BatchOutcome::Skipped(skipped);
        }
        self.clock = self.clock_after_stamp(batch.stamp);
        let proposer = Proposer { node: batch.node, incarnation: batch.incarnation };
        self.kv.watch_tables(&WATCHED_TABLES);
        let mut changed_by_batch = Vec::new();
        let mut applied = Vec::with_capacity(batch.commands.len());
        for command in &batch.commands {
            let payers = self.payers(command);
            let cost_before = self.kv.cost();
            let result = self.apply_command(proposer, command);
            let mut changed_by_command = self.kv.take_watched_keys();
            self.update_user_index(&changed_by_command);
            self.newest_cache.invalidate(&changed_by_command);
            changed_by_batch.append(&mut changed_by_command);
            payers.split(self.kv.cost() - cost_before, &mut charge);

            let first_event = events.len();
            self.derive_events(command, &result, events);
            self.append_to_outbox(&events[first_event..]);
            applied.push(result);
        }
        self.backfill_user_index();
        self.update_totals(&changed_by_batch);
        self.update_namespace_counts(&changed_by_batch);
        self.put_row(keys::meta_row_key("position"), &self.position.clone());
        self.put_row(keys::meta_row_key("clock"), &self.clock.clone());
        BatchOutcome::Applied(applied)
    }

    /// True if the user index or the totals still miss rows that predate them. Each batch adds some (a *backfill*).
    pub(crate) fn is_backfill_due(&self) -> bool {
        self.is_user_index_backfill_due() || self.is_totals_backfill_due()
    }

    fn clock_after_stamp(&self, stamp: Stamp) -> Stamp {
        let may_reset = self.cluster_supports(level::CLOCK_RESET) && !self.cluster_supports(level::CLOCK_SHIFTS);
        let is_stamped = stamp > 0;
        let was_clock_ahead = is_stamped && stamp.saturating_add(CLOCK_RESET_THRESHOLD_MS) < self.clock;
        if may_reset && was_clock_ahead { stamp } else { self.clock.max(stamp) }
    }

    /// Gives the current command a further position, because each entry or event that it writes needs its own.
    fn advance_to_unused_position(&mut self) {
        self.position.0 += 1;
    }

    fn advance_position_if_used_by(&mut self, earlier_effects: &[Effect]) {
        if !earlier_effects.is_empty() {
            self.advance_to_unused_position();
        }
    }

    fn apply_command(&mut self, proposer: Proposer, command: &Command) -> AppliedCommand {
        self.position.0 += 1;
        // Most commands have at most two effects. `Vec`'s default of four would be apply's largest allocation.
        let mut effects = Vec::with_capacity(2);
        let reply = self.dispatch_command(proposer, command, &mut effects).unwrap_or_else(Reply::Refused);
        if let Some(kind) = command.deletion_kind()
            && !matches!(reply, Reply::Refused(_))
        {
            self.record_uncompacted(kind);
            self.record_deletion_in_outbox();
        }
        AppliedCommand { position: self.position, at: self.time(), reply, effects }
    }

    fn set_limits(&mut self, limits: &Limits) -> Result<Reply, Refusal> {
        self.limits = limits.clone();
        self.put_row(keys::meta_row_key("limits"), limits);
        Ok(Reply::Done)
    }

    /// A lower level is ignored, because it may come from a leader's delayed command.
    fn raise_cluster_level(&mut self, level: Level) -> Result<Reply, Refusal> {
        if self.level.is_none_or(|current| current < level) {
            self.record_start_of_user_events(level);
            let is_first_level = self.level.is_none();
            self.level = Some(level);
            if is_first_level && self.cluster_supports(level::NEW_CLUSTER_POSITIONS) {
                self.skip_positions_of_earlier_clusters();
            }
            self.put_row(keys::meta_row_key("level"), &level);
        }
        Ok(Reply::Done)
    }

    pub fn position(&self) -> Position {
        self.position
    }

    /// Clock for measuring durations. [`State::time`] is the time of day.
    pub fn clock(&self) -> Stamp {
        self.clock
    }

    /// The limits that a leader last stored, or [`Limits::UNBOUNDED`] if none has yet.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The level that every node understands; `None` until a leader has stored one.
    pub fn level(&self) -> Option<Level> {
        self.level
    }

    /// True if the cluster's level includes this [feature](level). All nodes see the level rise at the same command.
    pub fn cluster_supports(&self, feature: Level) -> bool {
        self.level.unwrap_or(level::BASE) >= feature
    }

    /// Hash of all rows. It is equal on all nodes at the same applied index.
    pub fn hash(&self) -> u128 {
        self.kv.sum().hash
    }

    /// All rows as key-value pairs, in key order.
    pub fn pairs(&self) -> Scan<'_> {
        self.kv.iter()
    }

    pub fn kv(&self) -> &Kv {
        &self.kv
    }

    /// For a checkpoint, which moves rows between memory and disk. No row may be changed through it.
    pub fn kv_mut(&mut self) -> &mut Kv {
        &mut self.kv
    }

    /// Reads the value under a key, and panics if it does not decode, because continuing would fork the state. Only a
    /// bug can cause that: [`State::put_row`] writes all values, and checksums protect those from a disk or a peer.
    fn get_row<T: DeserializeOwned>(&self, key: &[u8]) -> Option<T> {
        self.kv.get(key).map(|value| decode_state_value_or_panic(&value))
    }

    fn put_row<T: Serialize>(&mut self, key: KeyBytes, value: &T) {
        let value = self.encode_reusing_scratch(value);
        self.kv.put(key, value);
    }

    /// Like [`State::put_row`], for a key that is known to be absent.
    fn put_new_row<T: Serialize>(&mut self, key: KeyBytes, value: &T) {
        let value = self.encode_reusing_scratch(value);
        self.kv.put_new(key, value);
    }

    /// Changes the value under a key, starting from `absent` if there is none. If `change` fails, nothing is stored.
    /// For a recently changed row this takes one lookup, whereas `get_row` and `put_row` take two.
    fn update_row<T: Serialize + DeserializeOwned, R, E>(
        &mut self,
        key: KeyBytes,
        absent: impl FnOnce(&Self) -> T,
        change: impl FnOnce(&mut T) -> Result<R, E>,
    ) -> Result<R, E> {
        let Some(row) = self.kv.value_in_overlays(&key) else {
            let mut value = self.get_row(&key).unwrap_or_else(|| absent(self));
            let output = change(&mut value)?;
            self.put_row(key, &value);
            return Ok(output);
        };
        let mut value = decode_state_value_or_panic(row.value());
        let output = change(&mut value)?;
        encode_into_scratch(&mut self.scratch, &value);
        row.replace(&self.scratch);
        Ok(output)
    }

    fn put_set_or_delete_empty(&mut self, key: KeyBytes, set: &NameSet) {
        if set.is_empty() {
            _ = self.kv.delete(&key);
        } else {
            self.put_row(key, set);
        }
    }

    fn put_empty_row(&mut self, key: KeyBytes) {
        self.kv.put(key, ValueBytes::default());
    }

    fn encode_reusing_scratch<T: Serialize>(&mut self, value: &T) -> ValueBytes {
        encode_into_scratch(&mut self.scratch, value);
        self.scratch.as_slice().into()
    }
}

fn encode_into_scratch<T: Serialize>(scratch: &mut Vec<u8>, value: &T) {
    let mut bytes = std::mem::take(scratch);
    bytes.clear();
    bytes.push(codec::ENVELOPE_FORMAT_VERSION);
    *scratch = codec::append_bincode_body(bytes, value).expect("state values are plain data");
}

fn decode_state_value_or_panic<T: DeserializeOwned>(value: &[u8]) -> T {
    decode_state_value(value).expect("a state value decodes as it was encoded")
}

pub(crate) fn encode_state_value<T: Serialize>(value: &T) -> ValueBytes {
    let mut bytes = Vec::new();
    encode_into_scratch(&mut bytes, value);
    bytes.into()
}

/// Decodes a value that may come from another version.
pub(crate) fn decode_state_value<T: DeserializeOwned>(value: &[u8]) -> crate::Result<T> {
    match value.split_first() {
        Some((&codec::ENVELOPE_FORMAT_VERSION, body)) => codec::from_body(body),
        _ => Err(Error::refused("a state value of an unknown format")),
    }
}
