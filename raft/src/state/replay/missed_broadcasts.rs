//! Replays the [stored broadcasts](crate::state::StoredBroadcast) that a session has missed, from the indexes of its
//! [audiences](Audience).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use super::{PositionRange, ReplayBuilder, ReplayRefusalReason, Subscriptions};
use crate::{
    command::{Emit, Position, Room},
    keys::{self, Audience},
    state::{decode_state_value_or_panic, session::stored_broadcasts::StoredBroadcast},
};

impl ReplayBuilder<'_> {
    pub(super) fn add_broadcasts(&mut self, subscriptions: &Subscriptions) -> Result<(), ReplayRefusalReason> {
        let Self { state, session, offset, seam, .. } = *self;
        if state.broadcast_totals().is_none() {
            return Ok(());
        }
        let mut rooms_joined_at: BTreeMap<String, Position> = state.socket_rooms(&session.sid);
        rooms_joined_at.insert(session.sid.to_string(), session.first);

        // Collect the positions first, because one broadcast may have several of the session's audiences.
        let mut positions = BTreeSet::new();
        let since = |joined: Position| PositionRange { after: offset.max(joined), upto: seam };
        for audience in [Audience::Namespace, Audience::User(&session.user)] {
            self.find_broadcasts(audience, since(session.first), &mut positions)?;
        }
        for (room, joined) in &rooms_joined_at {
            self.find_broadcasts(Audience::SocketRoom(room), since(*joined), &mut positions)?;
        }
        for (room, ranges) in subscriptions {
            for range in ranges {
                self.find_broadcasts(Audience::ChatRoom(room), *range, &mut positions)?;
            }
        }

        for position in positions {
            let StoredBroadcast { broadcast, .. } =
                state.get_row(&keys::broadcast_row_key(position)).ok_or(ReplayRefusalReason::Trimmed)?;
            self.budget.spend_bytes(broadcast.bytes())?;
            let had_joined = |room: &String| rooms_joined_at.get(room).is_some_and(|joined| *joined < position);
            if let Some(mut targets) = state.emit_targets(position) {
                let was_subscribed = |room: &Room| {
                    subscriptions.get(room).is_some_and(|ranges| ranges.iter().any(|range| range.contains(position)))
                };
                for recipients in targets.to.iter_mut().chain([&mut targets.except]) {
                    recipients.rooms.retain(was_subscribed);
                }
                self.replay.emits.push((position, Emit { targets, json: broadcast.json }));
            } else if broadcast.except.iter().any(had_joined) {
                self.replay.skipped = Some(position);
            } else {
                self.replay.broadcasts.push((position, broadcast));
            }
        }
        Ok(())
    }

    /// Adds the positions of an audience's broadcasts within `range`.
    fn find_broadcasts(
        &mut self,
        audience: Audience,
        range: PositionRange,
        positions: &mut BTreeSet<Position>,
    ) -> Result<(), ReplayRefusalReason> {
        let Self { state, session, .. } = *self;
        let Some(record) = state.audience_record(&session.ns, audience) else { return Ok(()) };
        if record.floor > range.after {
            return Err(ReplayRefusalReason::Trimmed);
        }
        let prefix = keys::audience_index_key_prefix(&session.ns, audience);
        let start = keys::audience_index_key(&session.ns, audience, range.after);
        let listed = state
            .kv
            .scan_from(&prefix, Bound::Excluded(&start))
            .map(|(_, value)| decode_state_value_or_panic::<Position>(&value));
        for position in listed.take_while(|position| *position <= range.upto) {
            if positions.insert(position) {
                self.budget.spend_entry()?;
            }
        }
        Ok(())
    }
}
