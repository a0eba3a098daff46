//! Stored broadcasts: application handlers' events, kept for disconnected clients. Added in level 5.
//!
//! An *audience* is a socket room, a single sid, or all sessions of a namespace. A broadcast is stored once, and
//! indexed under each of its audiences.
//!
//! Invariants:
//! - Each audience's index is complete above that audience's *floor*, its newest removed broadcast. A busy room
//!   therefore does not prevent the clients of a quiet one from recovering.
//! - An audience has a record only while it has a session.
//! - Every broadcast and every session end removes the oldest broadcasts that have expired or exceed
//!   [`STORED_BROADCAST_BYTES_MAX`].

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::Session;
use crate::{
    command::{Broadcast, Effect, Namespace, Position, Refusal, Reply, Sid, Stamp},
    keys::{self, Table},
    state::{State, decode_state_value_or_panic},
};

const STORED_BROADCAST_BYTES_MAX: u64 = 64 << 20;
/// Rough size of a broadcast's rows, without its contents.
const BROADCAST_ROW_OVERHEAD_BYTES: u64 = 64;
/// Maximum number of expired broadcasts that one command removes.
const BROADCAST_EXPIRY_BATCH: usize = 1000;
const TOTALS_ROW: &str = "broadcasts";

/// The name of a socket room or a sid, or [`WHOLE_NAMESPACE`].
type BroadcastAudience<'a> = Option<&'a str>;
const WHOLE_NAMESPACE: BroadcastAudience<'static> = None;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AudienceRecord {
    /// Number of sessions that have joined it as a socket room.
    pub sockets: u64,
    /// Position of its newest broadcast.
    pub last: Position,
    /// Position of its newest broadcast that was removed.
    pub floor: Position,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredBroadcast {
    pub position: Position,
    /// When it expires, on the state's clock.
    pub until: Stamp,
    pub ns: Namespace,
    pub broadcast: Broadcast,
}

/// Totals of all stored broadcasts. The row is created by the cluster's first stored broadcast.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BroadcastTotals {
    pub bytes: u64,
    /// Position of the newest broadcast that was removed.
    pub floor: Position,
    /// No later than the oldest broadcast's expiry. Until then, trimming need not read that broadcast.
    pub due: Stamp,
}

impl BroadcastTotals {
    fn needs_trim(&self, now: Stamp, removed_so_far: usize) -> bool {
        let is_too_large = self.bytes > STORED_BROADCAST_BYTES_MAX;
        let may_have_expired = self.due < now;
        is_too_large || (may_have_expired && removed_so_far < BROADCAST_EXPIRY_BATCH)
    }
}

fn broadcast_audiences(broadcast: &Broadcast) -> impl Iterator<Item = BroadcastAudience<'_>> {
    let whole_namespace: Option<BroadcastAudience> = broadcast.rooms.is_empty().then_some(WHOLE_NAMESPACE);
    broadcast.rooms.iter().map(|room| Some(room.as_str())).chain(whole_namespace)
}

fn stored_broadcast_bytes(broadcast: &Broadcast) -> u64 {
    BROADCAST_ROW_OVERHEAD_BYTES + broadcast.bytes() as u64
}

impl State {
    pub(in crate::state) fn store_broadcast(
        &mut self,
        ns: &Namespace,
        broadcast: &Broadcast,
        keep_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let position = self.position;
        let mut has_recipients = false;
        for audience in broadcast_audiences(broadcast) {
            let record = self.audience_record(ns, audience).unwrap_or_default();
            let is_named_twice = record.last == position;
            if is_named_twice {
                continue;
            }
            let has_sessions = self.put_or_delete_audience(ns, audience, &AudienceRecord { last: position, ..record });
            if has_sessions {
                self.put_new_row(keys::audience_index_key(ns, audience, position), &position);
                has_recipients = true;
            }
        }
        if has_recipients {
            let until = self.clock.saturating_add(keep_ms);
            let stored = StoredBroadcast { position, until, ns: ns.clone(), broadcast: broadcast.clone() };
            self.put_new_row(keys::broadcast_row_key(position), &stored);
            let mut totals = self.broadcast_totals().unwrap_or_default();
            totals.bytes += stored_broadcast_bytes(broadcast);
            self.trim_broadcasts(totals);
            effects.push(Effect::Broadcast { ns: stored.ns, broadcast: Box::new(stored.broadcast) });
        }
        Ok(Reply::Done)
    }

    /// Removes the oldest broadcasts while they are expired or exceed the size limit, and stores the totals.
    fn trim_broadcasts(&mut self, mut totals: BroadcastTotals) {
        let mut removed = 0;
        while totals.bytes > 0 && totals.needs_trim(self.clock, removed) {
            let Some(oldest) = self.stored_broadcast_after(totals.floor) else { break };
            // `due` may have been too early, so check again with the actual expiry.
            totals.due = oldest.until;
            if !totals.needs_trim(self.clock, removed) {
                break;
            }
            self.remove_broadcast(&oldest);
            totals.bytes -= stored_broadcast_bytes(&oldest.broadcast);
            totals.floor = oldest.position;
            removed += 1;
        }
        self.put_row(keys::meta_row_key(TOTALS_ROW), &totals);
    }

    fn stored_broadcast_after(&self, position: Position) -> Option<StoredBroadcast> {
        let mut later =
            self.kv.scan_from(&[Table::Broadcasts as u8], Bound::Excluded(&keys::broadcast_row_key(position)));
        later.next().map(|(_, value)| decode_state_value_or_panic(&value))
    }

    fn remove_broadcast(&mut self, StoredBroadcast { position, ns, broadcast, .. }: &StoredBroadcast) {
        self.kv.delete(&keys::broadcast_row_key(*position));
        for audience in broadcast_audiences(broadcast) {
            self.kv.delete(&keys::audience_index_key(ns, audience, *position));
            if let Some(record) = self.audience_record(ns, audience) {
                self.put_row(keys::audience_row_key(ns, audience), &AudienceRecord { floor: *position, ..record });
            }
        }
    }

    /// Deletes the records of audiences whose last session was this one, and trims the broadcasts.
    pub(super) fn delete_empty_audiences(&mut self, session: &Session) {
        let totals = self.broadcast_totals();
        self.delete_audience_if_empty(&session.ns, Some(session.sid.as_str()));
        if let Some(totals) = totals {
            // Only a broadcast creates the record of a whole namespace, so without totals there is none.
            self.delete_audience_if_empty(&session.ns, WHOLE_NAMESPACE);
            self.trim_broadcasts(totals);
        }
    }

    fn delete_audience_if_empty(&mut self, ns: &Namespace, audience: BroadcastAudience) {
        if let Some(record) = self.audience_record(ns, audience) {
            self.put_or_delete_audience(ns, audience, &record);
        }
    }

    pub(in crate::state) fn broadcast_totals(&self) -> Option<BroadcastTotals> {
        self.get_row(&keys::meta_row_key(TOTALS_ROW))
    }

    pub(in crate::state) fn audience_record(
        &self,
        ns: &Namespace,
        audience: BroadcastAudience,
    ) -> Option<AudienceRecord> {
        self.get_row(&keys::audience_row_key(ns, audience))
    }

    /// Stores the record of an audience, or deletes it if the audience has no session. Returns true if it was stored.
    pub(super) fn put_or_delete_audience(
        &mut self,
        ns: &Namespace,
        audience: BroadcastAudience,
        record: &AudienceRecord,
    ) -> bool {
        let has_sessions = self.audience_has_sessions(ns, audience, record);
        if has_sessions {
            self.put_row(keys::audience_row_key(ns, audience), record);
        } else {
            self.kv.delete(&keys::audience_row_key(ns, audience));
        }
        has_sessions
    }

    pub(super) fn audience_has_sessions(
        &self,
        ns: &Namespace,
        audience: BroadcastAudience,
        record: &AudienceRecord,
    ) -> bool {
        let is_session = |sid: Sid| self.session(&sid).is_some_and(|session| session.ns == *ns);
        match audience {
            Some(room_or_sid) => record.sockets > 0 || Sid::parse(room_or_sid).is_some_and(is_session),
            None => self.kv.scan(&keys::namespace_key_prefix(Table::UserSessions, ns)).next().is_some(),
        }
    }
}
