//! Finds the rooms that a user has left since an offset, for a replay.
//!
//! A user may have left any number of rooms, so only the recent ones are read. The user's
//! [events](crate::state::UserEventLog) name them.

use std::collections::BTreeSet;

use crate::{
    command::{Position, Room, UserChange},
    keys::{self, Table},
    level::{self, Level},
    state::{State, room::room_membership::MembershipSpans, session::Session},
};

/// The row with the position where user events began. Leaves up to it may be missing from them.
const UNLOGGED_LEAVES_ROW: &str = "unlogged leaves";

impl State {
    /// Records where user events begin, if the cluster is rising from a level without them and has earlier leaves.
    pub(in crate::state) fn record_start_of_user_events(&mut self, raised_to: Level) {
        let user_events_begin =
            !self.cluster_supports(level::USER_EVENTS) && level::supports(raised_to, level::BOUNDED_WORK);
        let has_former_members = || self.kv.scan(&[Table::FormerMembers as u8]).next().is_some();
        if user_events_begin && has_former_members() {
            self.put_row(keys::meta_row_key(UNLOGGED_LEAVES_ROW), &self.position.clone());
        }
    }

    /// The user's membership spans, in at least every room that it belonged to after the offset. `None` if the user's
    /// events do not reach back that far.
    pub(super) fn membership_spans_since(
        &self,
        Session { ns, user, .. }: &Session,
        offset: Position,
    ) -> Option<Vec<(Room, MembershipSpans)>> {
        let mut rooms = BTreeSet::from_iter(self.rooms_of_user(ns, user));
        let unlogged: Position = self.get_row(&keys::meta_row_key(UNLOGGED_LEAVES_ROW)).unwrap_or_default();
        let events_name_all_leaves = self.cluster_supports(level::BOUNDED_WORK) && offset >= unlogged;
        if events_name_all_leaves {
            for event in self.stored_user_events_after(ns, user, offset)? {
                if let UserChange::Left { room, .. } = event.change {
                    rooms.insert(room.name().clone());
                }
            }
        } else {
            rooms.extend(self.former_memberships(ns, user).map(|(room, _)| room));
        }
        let with_spans = |room| self.membership_spans(ns, user, &room).map(|spans| (room, spans));
        Some(rooms.into_iter().filter_map(with_spans).collect())
    }
}
