//! Replays the [stored broadcasts](crate::state::StoredBroadcast) that a session has missed.
//!
//! They are indexed by *audience*: a socket room, a session's sid or the whole namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use super::{Replay, ReplayBudget, ReplayRefusalReason};
use crate::{
    command::Position,
    keys,
    state::{
        State, decode_state_value_or_panic,
        session::{Session, stored_broadcasts::StoredBroadcast},
    },
};

impl State {
    pub(super) fn replay_broadcasts(
        &self,
        session: &Session,
        offset: Position,
        seam: Position,
        budget: &mut ReplayBudget,
        replay: &mut Replay,
    ) -> Result<(), ReplayRefusalReason> {
        if self.broadcast_totals().is_none() {
            return Ok(());
        }
        let mut rooms_joined_at: BTreeMap<String, Position> = self.socket_rooms(&session.sid);
        rooms_joined_at.insert(session.sid.to_string(), session.first);

        // Collect the positions first, because one broadcast may have several of the session's audiences.
        let mut positions = BTreeSet::new();
        let room_audiences = rooms_joined_at.iter().map(|(room, since)| (Some(room.as_str()), *since));
        let whole_namespace = (None, offset);
        for (audience, since) in room_audiences.chain([whole_namespace]) {
            let Some(record) = self.audience_record(&session.ns, audience) else { continue };
            let after = offset.max(since);
            if record.floor > after {
                return Err(ReplayRefusalReason::Trimmed);
            }
            let prefix = keys::audience_index_key_prefix(&session.ns, audience);
            let start = keys::audience_index_key(&session.ns, audience, after);
            let listed = self
                .kv
                .scan_from(&prefix, Bound::Excluded(&start))
                .map(|(_, value)| decode_state_value_or_panic::<Position>(&value));
            for position in listed.take_while(|position| *position <= seam) {
                if positions.insert(position) {
                    budget.spend_entry()?;
                }
            }
        }

        for position in positions {
            let StoredBroadcast { broadcast, .. } =
                self.get_row(&keys::broadcast_row_key(position)).ok_or(ReplayRefusalReason::Trimmed)?;
            budget.spend_bytes(broadcast.bytes())?;
            let is_excluded =
                broadcast.except.iter().any(|room| rooms_joined_at.get(room).is_some_and(|since| *since < position));
            if is_excluded {
                replay.skipped = Some(position);
            } else {
                replay.broadcasts.push((position, broadcast));
            }
        }
        Ok(())
    }
}
