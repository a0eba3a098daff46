//! The replay: everything that a reconnecting client missed, or the reason why that is no longer available.
//!
//! A replay covers `(offset, seam]`, from the client's last position to the command that resumed its session. For each
//! room, it contains the entries from while the user was a member (a *span*) or the session had entered the room, minus
//! the ranges where the session had silenced it. The rooms are merged by position. A replay is all or nothing: it is
//! refused if it exceeds a limit, if a span was dropped, or if it starts below a *floor* (the last trimmed position).
//!
//! Since level 3, missing member events (joins and leaves) do not refuse a replay. If some of a room's are missing or
//! would exceed a limit, the replay omits them all and names the room. The same goes for edits and reactions, which are
//! replayed only for rooms that the session is still subscribed to. A deletion counts as a message, because a client
//! must not keep showing the deleted text.
//!
//! A replay reads current rows, but must show nothing from after the session lost access to a room (`access_ends`). For
//! such a room it contains only entries, and omits any message that was edited later, as if it were deleted.

mod access_ends;
mod left_rooms;
pub(super) mod member_notices;
mod missed_broadcasts;
mod missed_changes;

use std::collections::BTreeMap;

use self::{
    access_ends::{AccessEnds, access_ends},
    member_notices::MemberNotice,
};
use super::{
    State,
    message::read_marks::StoredReadMark,
    room::{
        room_data::RoomData,
        room_membership::{MembershipSpan, MembershipSpans},
        silenced_rooms::SilencedRange,
    },
    session::Session,
};
use crate::{
    command::{Broadcast, MessageChange, Namespace, Position, Room, RoomEntry, UserChange, UserEvent},
    keys::Table,
};

#[doc(hidden)]
pub use crate::aliases::state_replay::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayLimit {
    pub entries: usize,
    pub bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// Entries in order of position.
    pub entries: Vec<(Room, RoomEntry)>,
    /// Rooms whose member events are omitted. The client has to request their members.
    pub untold: Vec<Room>,
    /// The last edit of each message, and the last change of its reactions.
    pub changes: Vec<(Room, Position, MessageChange)>,
    /// Rooms whose edits and reactions are omitted. The client has to reload their history.
    pub missed: Vec<Room>,
    /// The user's read marks that have moved.
    pub marks: Vec<(Room, StoredReadMark)>,
    /// Application handlers' events, in order of position.
    pub broadcasts: Vec<(Position, Broadcast)>,
    /// Position of the last broadcast that went to one of the session's rooms, but excluded the session.
    pub skipped: Option<Position>,
}

/// The part of a replay that does not come from room entries. It is empty below level 8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplayNotices {
    /// Events of the session's user. [`Replay::entries`] may contain the same joins and leaves.
    pub user_events: Vec<UserEvent>,
    pub members: Vec<(Position, Room, MemberNotice)>,
    /// Changed data of the rooms that the session is still subscribed to.
    pub room_data: Vec<(Room, RoomData)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayRefusalReason {
    /// The offset is above the seam or was skipped, so it comes from another history.
    Future,
    /// Some of the entries were trimmed.
    Trimmed,
    TooLong,
}

impl ReplayRefusalReason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Future => "future",
            Self::Trimmed => "trimmed",
            Self::TooLong => "too_long",
        }
    }
}

impl State {
    /// The entries in `(offset, seam]` that the session should receive. An offset before the session's first position
    /// counts as that position. The state must have applied the seam, and may be ahead of it.
    pub fn replay(
        &self,
        session: &Session,
        offset: Position,
        seam: Position,
        limit: ReplayLimit,
    ) -> Result<Replay, ReplayRefusalReason> {
        let with_receipts = false;
        self.replay_with_notices(session, (offset, seam), limit, with_receipts).map(|(replay, _)| replay)
    }

    /// Like [`State::replay`], and also returns the missed notices. `with_receipts` adds other members' read marks.
    pub fn replay_with_notices(
        &self,
        session: &Session,
        (offset, seam): (Position, Position),
        limit: ReplayLimit,
        with_receipts: bool,
    ) -> Result<(Replay, ReplayNotices), ReplayRefusalReason> {
        if offset > seam || self.is_skipped_position(offset) {
            return Err(ReplayRefusalReason::Future);
        }
        let offset = offset.max(session.first);
        let subscriptions_known_since =
            self.last_dropped_membership_end(&session.ns, &session.user).max(session.forgotten);
        if offset < subscriptions_known_since {
            return Err(ReplayRefusalReason::Trimmed);
        }
        let spans = self.membership_spans_since(session, offset).ok_or(ReplayRefusalReason::Trimmed)?;
        let mut user_events = self.user_events_after(session, offset, &spans).ok_or(ReplayRefusalReason::Trimmed)?;
        let ends = access_ends(session, &spans, &user_events);
        let received = self.session_receiving_ranges(session, spans, &user_events, offset, seam)?;
        let replay = self.replay_ranges(session, &received, &ends, offset, seam, limit)?;

        user_events.retain(|event| event.position <= seam);
        let accessible = received.iter().filter(|(room, _)| !ends.contains_key(room));
        let still_received = accessible.filter_map(|(room, ranges)| Some((room, receives_since(ranges, seam)?)));
        let room_data = still_received.clone().filter_map(|(room, since)| {
            let data = self.room_data(&session.ns, room);
            (since < data.changed && data.changed <= seam).then(|| (room.clone(), data))
        });
        let room_data = room_data.collect();
        let members = self.member_notices(session, still_received, seam, with_receipts);
        Ok((replay, ReplayNotices { user_events, members, room_data }))
    }

    /// Lowest offset that a room's member events can be replayed from; `None` if it has no list of them.
    pub fn member_events_floor(&self, ns: &Namespace, room: &Room) -> Option<Position> {
        Some(self.member_event_counts(ns, room)?.floor.max(self.last_deleted_member_event(ns, room)))
    }

    /// Lowest offset that a room's edits and reactions can be replayed from; `None` if no message has changed.
    pub fn changes_floor(&self, ns: &Namespace, room: &Room) -> Option<Position> {
        Some(self.room_change_counts(ns, room)?.trimmed_edit)
    }

    fn replay_ranges(
        &self,
        session: &Session,
        received: &BTreeMap<Room, Vec<PositionRange>>,
        ends: &AccessEnds,
        offset: Position,
        seam: Position,
        limit: ReplayLimit,
    ) -> Result<Replay, ReplayRefusalReason> {
        let mut budget = ReplayBudget { limit, entries: 0, bytes: 0 };
        let mut replay = Replay::default();
        let ns = &session.ns;
        let mut changed_rooms = Vec::new();

        // Messages, deletions and broadcasts must be complete, so they get the budget first.
        for (room, ranges) in received {
            let changes = self.room_change_counts(ns, room);
            let access_end = ends.get(room);
            let deletions_floor = changes.as_ref().map_or(Position(0), |changes| changes.floor);
            let floor = self.last_trimmed_position(ns, room).max(deletions_floor);
            for &PositionRange { after, upto } in ranges {
                if floor > after {
                    return Err(ReplayRefusalReason::Trimmed);
                }
                let not_imported = self.live_ranges(ns, room, after, upto).into_iter();
                let messages = not_imported
                    .flat_map(|(after, upto)| self.room_entries_in_range(Table::History, ns, room, after, upto));
                let deletions =
                    changes.is_some().then(|| self.room_entries_in_range(Table::Deletions, ns, room, after, upto));
                for entry in messages.chain(deletions.into_iter().flatten()) {
                    if access_end.is_some_and(|end| self.is_edited_after(ns, room, &entry, *end)) {
                        continue;
                    }
                    budget.spend(1, entry.what.message().map_or(0, |content| content.bytes()))?;
                    replay.entries.push((room.clone(), entry));
                }
            }
            let still_receives = access_end.is_none() && receives_since(ranges, seam).is_some();
            if still_receives && let Some(changes) = changes {
                changed_rooms.push((room, ranges[0].after, changes));
            }
        }
        self.replay_broadcasts(session, offset, seam, &mut budget, &mut replay)?;

        // Edits, reactions and member events use what is left, and are omitted room by room.
        for (room, after, record) in changed_rooms {
            let range = PositionRange { after, upto: seam };
            match self.replay_edits_and_reactions(ns, room, &record, range, &session.user, &mut budget) {
                Some(changes) => {
                    replay.changes.extend(changes.into_iter().map(|(at, change)| (room.clone(), at, change)))
                }
                None => replay.missed.push(room.clone()),
            }
        }
        for (room, ranges) in received {
            match self.member_events_in(session, room, offset, ranges, &mut budget) {
                Some(events) => replay.entries.extend(events.into_iter().map(|entry| (room.clone(), entry))),
                None => replay.untold.push(room.clone()),
            }
        }
        replay.marks = self.read_marks_set_in_range(ns, &session.user, offset, seam);
        replay.entries.sort_unstable_by_key(|(_, entry)| entry.position);
        Ok(replay)
    }

    /// For each room, the position ranges where the session was subscribed.
    fn session_receiving_ranges(
        &self,
        session: &Session,
        spans: Vec<(Room, MembershipSpans)>,
        user_events: &[UserEvent],
        offset: Position,
        seam: Position,
    ) -> Result<BTreeMap<Room, Vec<PositionRange>>, ReplayRefusalReason> {
        let mut received: BTreeMap<Room, Vec<PositionRange>> = BTreeMap::new();
        for (room, spans) in spans {
            if spans.dropped > offset {
                return Err(ReplayRefusalReason::Trimmed);
            }
            // The join itself is included, because it tells the user's other sessions about the room.
            let range = |span: &MembershipSpan| PositionRange {
                after: Position(span.joined.0.saturating_sub(1)),
                upto: span.left.unwrap_or(seam),
            };
            received.entry(room).or_default().extend(spans.spans.iter().map(range));
        }
        // Large rooms and conversations keep no ended spans, so those come from the user's leave events.
        for UserEvent { position: left, change } in user_events {
            let UserChange::Left { room, joined, last_message, is_room_deleted: false } = change else { continue };
            let room = room.name();
            let from = Position(joined.0.saturating_sub(1)).max(offset);
            let deletions = || self.room_entries_in_range(Table::Deletions, &session.ns, room, from, *left);
            let has_missed_entries = *last_message > offset || deletions().next().is_some();
            if has_missed_entries {
                received.entry(room.clone()).or_default().push(PositionRange { after: from, upto: *left });
            }
        }
        for silence in self.silenced_ranges(&session.sid) {
            if let Some(ranges) = received.get_mut(&silence.room) {
                *ranges = ranges.iter().flat_map(|range| subtract_silenced_range(*range, &silence)).collect();
            }
        }
        for (room, entered) in &session.entered {
            received.entry(room.clone()).or_default().push(PositionRange { after: *entered, upto: seam });
        }
        for (room, entered, exited) in &session.exited {
            received.entry(room.clone()).or_default().push(PositionRange { after: *entered, upto: *exited });
        }
        for ranges in received.values_mut() {
            let clamped =
                ranges.iter().map(|range| PositionRange { after: range.after.max(offset), upto: range.upto.min(seam) });
            *ranges = merge_ranges(clamped.collect());
        }
        received.retain(|_, ranges| !ranges.is_empty());
        Ok(received)
    }

    /// The member events of a room that the session should receive in these ranges; `None` if some may be missing or
    /// there are too many to replay.
    fn member_events_in(
        &self,
        session: &Session,
        room: &Room,
        offset: Position,
        ranges: &[PositionRange],
        budget: &mut ReplayBudget,
    ) -> Option<Vec<RoomEntry>> {
        let Some(floor) = self.member_events_floor(&session.ns, room) else { return Some(Vec::new()) };
        if floor > offset {
            return None;
        }
        let end = ranges.last().map_or(offset, |range| range.upto);
        let is_due = |at: Position| ranges.iter().any(|range| range.after < at && at <= range.upto);
        let events = self.room_entries_in_range(Table::MemberEvents, &session.ns, room, offset, end);
        let (due, others): (Vec<RoomEntry>, Vec<RoomEntry>) = events.partition(|entry| is_due(entry.position));
        // An event of this user outside its known membership spans shows that a span was dropped. The ranges alone
        // cannot show that, because they also exclude the periods when the session had silenced the room.
        let is_known =
            |at| self.membership_spans(&session.ns, &session.user, room).is_some_and(|spans| spans.contains(at));
        let is_forgotten = others.iter().any(|entry| entry.user == session.user && !is_known(entry.position));
        if is_forgotten {
            return None;
        }
        budget.try_spend(due.len()).then_some(due)
    }
}

/// A range of positions that excludes its start and includes its end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PositionRange {
    after: Position,
    upto: Position,
}

/// The start of the range that reaches the seam; `None` if the session no longer receives the room there.
fn receives_since(ranges: &[PositionRange], seam: Position) -> Option<Position> {
    ranges.last().filter(|range| range.upto == seam).map(|range| range.after)
}

/// Merges overlapping ranges, which arise because a session can enter a room that its user has joined.
fn merge_ranges(mut ranges: Vec<PositionRange>) -> Vec<PositionRange> {
    ranges.retain(|range| range.after < range.upto);
    ranges.sort_unstable();
    // Merge in place: `dedup_by` removes `next` if the closure returns true.
    ranges.dedup_by(|next, last| {
        let overlaps = next.after <= last.upto;
        if overlaps {
            last.upto = last.upto.max(next.upto);
        }
        overlaps
    });
    ranges
}

fn subtract_silenced_range(
    PositionRange { after, upto }: PositionRange,
    silence: &SilencedRange,
) -> impl Iterator<Item = PositionRange> {
    let before_silence = PositionRange { after, upto: upto.min(silence.since) };
    let after_silence = silence.until.map(|until| PositionRange { after: after.max(until), upto });
    [Some(before_silence), after_silence].into_iter().flatten().filter(|range| range.after < range.upto)
}

#[derive(Clone, Copy)]
struct ReplayBudget {
    limit: ReplayLimit,
    entries: usize,
    bytes: usize,
}

impl ReplayBudget {
    fn spend_entry(&mut self) -> Result<(), ReplayRefusalReason> {
        self.spend(1, 0)
    }

    fn spend_bytes(&mut self, bytes: usize) -> Result<(), ReplayRefusalReason> {
        self.spend(0, bytes)
    }

    fn spend(&mut self, entries: usize, bytes: usize) -> Result<(), ReplayRefusalReason> {
        self.entries += entries;
        self.bytes += bytes;
        if self.entries > self.limit.entries || self.bytes > self.limit.bytes {
            Err(ReplayRefusalReason::TooLong)
        } else {
            Ok(())
        }
    }

    /// Counts this many entries without text if they fit, and returns whether they did.
    fn try_spend(&mut self, entries: usize) -> bool {
        let fits = self.entries + entries <= self.limit.entries;
        if fits {
            self.entries += entries;
        }
        fits
    }
}
