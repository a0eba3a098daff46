//! Stored broadcasts: events of applications and backends, kept for disconnected clients.
//!
//! A broadcast is stored once, and indexed under each of its [audiences](Audience). An [`Emit`] is stored in the same
//! way, with its targets in a row of their own.
//!
//! Invariants:
//! - Each audience's index is complete above that audience's *floor*, its newest broadcast that is not stored. A
//!   busy room therefore does not prevent the clients of a quiet one from recovering.
//! - An audience has a record only while it has a session. A chat room keeps it as long as the room exists.
//! - Every broadcast and every session end removes the oldest broadcasts that have expired or exceed
//!   [`STORED_BROADCAST_BYTES_MAX`].

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::Session;
use crate::{
    command::{Broadcast, Effect, Emit, EmitRecipients, EmitTargets, Namespace, Position, Refusal, Reply, Sid, Stamp},
    keys::{self, Audience, Table},
    level,
    state::{State, decode_state_value_or_panic},
};

const STORED_BROADCAST_BYTES_MAX: u64 = 64 << 20;
/// Rough size of a broadcast's rows, without its contents.
const BROADCAST_ROW_OVERHEAD_BYTES: u64 = 64;
/// Maximum number of expired broadcasts that one command removes.
const BROADCAST_EXPIRY_BATCH: usize = 1000;
const TOTALS_ROW: &str = "broadcasts";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AudienceRecord {
    /// Number of sessions that have joined it as a socket room.
    pub sockets: u64,
    /// Position of its newest broadcast.
    pub last: Position,
    /// Position of its newest broadcast that was removed, or never stored.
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

/// `targets` are those of an emit.
fn audiences<'a>(broadcast: &'a Broadcast, targets: Option<&'a EmitTargets>) -> Vec<Audience<'a>> {
    match targets.and_then(|targets| targets.to.as_ref()) {
        Some(EmitRecipients { rooms, users, sids }) => {
            let sids = sids.iter().map(|sid| Audience::SocketRoom(sid.as_str()));
            rooms.iter().map(Audience::ChatRoom).chain(users.iter().map(Audience::User)).chain(sids).collect()
        }
        None if broadcast.rooms.is_empty() => vec![Audience::Namespace],
        None => broadcast.rooms.iter().map(|room| Audience::SocketRoom(room)).collect(),
    }
}

fn stored_bytes(broadcast: &Broadcast, targets: Option<&EmitTargets>) -> u64 {
    BROADCAST_ROW_OVERHEAD_BYTES + (broadcast.bytes() + targets.map_or(0, EmitTargets::bytes)) as u64
}

impl State {
    pub(in crate::state) fn store_broadcast(
        &mut self,
        ns: &Namespace,
        broadcast: &Broadcast,
        keep_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.store_for_audiences(ns, broadcast.clone(), None, keep_ms);
        // Even a broadcast that is stored for nobody may reach sockets that have no session, or have just joined.
        effects.push(Effect::Broadcast { ns: ns.clone(), broadcast: Box::new(broadcast.clone()) });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn store_emit(
        &mut self,
        ns: &Namespace,
        emit: &Emit,
        keep_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let event =
            Broadcast { rooms: Vec::new(), except: Vec::new(), json: emit.json.clone(), attachments: Vec::new() };
        self.store_for_audiences(ns, event, Some(&emit.targets), keep_ms);
        effects.push(Effect::Emit { ns: ns.clone(), emit: Box::new(emit.clone()) });
        Ok(Reply::Done)
    }

    /// Stores nothing if no audience has a session. If `keep_ms` is 0, it only raises the audiences' floors.
    fn store_for_audiences(
        &mut self,
        ns: &Namespace,
        broadcast: Broadcast,
        targets: Option<&EmitTargets>,
        keep_ms: u64,
    ) {
        let position = self.position;
        let is_kept = keep_ms > 0 || !self.cluster_supports(level::UNSTORED_BROADCASTS);
        let mut has_recipients = false;
        for audience in audiences(&broadcast, targets) {
            let record = self.audience_record(ns, audience).unwrap_or_default();
            let is_named_twice = record.last == position;
            if is_named_twice {
                continue;
            }
            let floor = if is_kept { record.floor } else { position };
            let has_sessions =
                self.put_or_delete_audience(ns, audience, &AudienceRecord { last: position, floor, ..record });
            if has_sessions && is_kept {
                self.put_new_row(keys::audience_index_key(ns, audience, position), &position);
            }
            has_recipients |= has_sessions;
        }
        if !has_recipients {
            return;
        }

        let mut totals = self.broadcast_totals().unwrap_or_default();
        if is_kept {
            totals.bytes += stored_bytes(&broadcast, targets);
            let until = self.clock.saturating_add(keep_ms);
            let stored = StoredBroadcast { position, until, ns: ns.clone(), broadcast };
            self.put_new_row(keys::broadcast_row_key(position), &stored);
            if let Some(targets) = targets {
                self.put_new_row(keys::emit_targets_key(position), targets);
            }
        }
        self.trim_broadcasts(totals);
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
            totals.bytes -= self.remove_broadcast(&oldest);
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

    /// The targets of the broadcast at this position, if it is an emit.
    pub(in crate::state) fn emit_targets(&self, position: Position) -> Option<EmitTargets> {
        self.get_row(&keys::emit_targets_key(position))
    }

    /// Returns the number of bytes that this frees.
    fn remove_broadcast(&mut self, StoredBroadcast { position, ns, broadcast, .. }: &StoredBroadcast) -> u64 {
        let targets = self.emit_targets(*position);
        self.kv.delete(&keys::broadcast_row_key(*position));
        if targets.is_some() {
            self.kv.delete(&keys::emit_targets_key(*position));
        }
        for audience in audiences(broadcast, targets.as_ref()) {
            self.kv.delete(&keys::audience_index_key(ns, audience, *position));
            if let Some(record) = self.audience_record(ns, audience) {
                let floor = record.floor.max(*position);
                self.put_row(keys::audience_row_key(ns, audience), &AudienceRecord { floor, ..record });
            }
        }
        stored_bytes(broadcast, targets.as_ref())
    }

    /// Deletes the records of audiences whose last session was this one, and trims the broadcasts.
    pub(super) fn delete_empty_audiences(&mut self, session: &Session) {
        let totals = self.broadcast_totals();
        self.delete_audience_if_empty(&session.ns, Audience::SocketRoom(session.sid.as_str()));
        if let Some(totals) = totals {
            // Only a broadcast creates the record of a namespace or a user, so without totals there is none.
            self.delete_audience_if_empty(&session.ns, Audience::Namespace);
            self.delete_audience_if_empty(&session.ns, Audience::User(&session.user));
            self.trim_broadcasts(totals);
        }
    }

    fn delete_audience_if_empty(&mut self, ns: &Namespace, audience: Audience) {
        if let Some(record) = self.audience_record(ns, audience) {
            self.put_or_delete_audience(ns, audience, &record);
        }
    }

    pub(in crate::state) fn broadcast_totals(&self) -> Option<BroadcastTotals> {
        self.get_row(&keys::meta_row_key(TOTALS_ROW))
    }

    pub(in crate::state) fn audience_record(&self, ns: &Namespace, audience: Audience) -> Option<AudienceRecord> {
        self.get_row(&keys::audience_row_key(ns, audience))
    }

    /// Stores the record of an audience, or deletes it if the audience has no session. Returns true if it was stored.
    pub(super) fn put_or_delete_audience(
        &mut self,
        ns: &Namespace,
        audience: Audience,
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

    pub(super) fn audience_has_sessions(&self, ns: &Namespace, audience: Audience, record: &AudienceRecord) -> bool {
        let is_session = |sid: Sid| self.session(&sid).is_some_and(|session| session.ns == *ns);
        let has_row = |prefix: &[u8]| self.kv.scan(prefix).next().is_some();
        match audience {
            Audience::Namespace => has_row(&keys::namespace_key_prefix(Table::UserSessions, ns)),
            Audience::SocketRoom(name) => record.sockets > 0 || Sid::parse(name).is_some_and(is_session),
            Audience::ChatRoom(room) => self.room(ns, room).is_some(),
            Audience::User(user) => has_row(&keys::per_user_key(Table::UserSessions, ns, user)),
        }
    }
}
