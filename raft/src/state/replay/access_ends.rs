//! Finds where a session lost access to each room, so that its replay shows nothing from after that.
//!
//! Access lasts while the user is a member, or the session has entered the room. Silencing a room does not end it. The
//! end may lie above the seam, because the state can be ahead of it.

use std::collections::BTreeMap;

use crate::{
    command::{Position, Room, UserChange, UserEvent},
    state::{room::room_membership::MembershipSpans, session::Session},
};

/// For each room that a session no longer has access to, the position of its last leave or exit.
pub(super) type AccessEnds = BTreeMap<Room, Position>;

/// Finds the ends. Large rooms and conversations keep no ended membership spans, so theirs come from the user's events.
pub(super) fn access_ends(session: &Session, spans: &[(Room, MembershipSpans)], events: &[UserEvent]) -> AccessEnds {
    let from_spans = spans.iter().filter_map(|(room, spans)| Some((room, spans.spans.last()?.left?)));
    let from_events = events.iter().filter_map(|event| match &event.change {
        UserChange::Left { room, .. } => Some((room.name(), event.position)),
        _ => None,
    });
    let from_exits = session.exited.iter().map(|(room, _, exited)| (room, *exited));
    let mut ends = AccessEnds::new();
    for (room, end) in from_spans.chain(from_events).chain(from_exits) {
        let last = ends.entry(room.clone()).or_default();
        *last = end.max(*last);
    }
    let joined = spans.iter().filter(|(_, spans)| spans.is_member()).map(|(room, _)| room);
    for room in joined.chain(session.entered.iter().map(|(room, _)| room)) {
        ends.remove(room);
    }
    ends
}
