//! The replay: everything that a reconnecting client missed, or the reason why that is no longer available.
//!
//! A replay covers `(offset, seam]`, from the client's last position to the command that resumed its session. For each
//! room, it contains the entries from while the user was a member (a *span*) or the session had entered the room, minus
//! the ranges where the session had silenced it. The rooms are merged by position. A replay is all or nothing: it is
//! refused if it exceeds a limit, if a span was dropped, or if it starts below a *floor* (the last trimmed position).
//!
//! Optional parts never refuse a replay. If some of a room's member events (joins and leaves) are missing or would
//! exceed a limit, the replay omits them all and names the room (since level 3). The same goes for edits and reactions,
//! which are replayed only for rooms that the session is still subscribed to. Deletions are not optional, because a
//! client must not keep showing the deleted text.
//!
//! A replay reads current rows, but must show nothing from after the session lost access to a room (`access_ends`).
//! From that room it takes only entries, and omits any message that was edited after the loss, as if it were deleted.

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
    message::{message_changes::RoomChanges, read_marks::StoredReadMark},
    room::{
        room_data::RoomData,
        room_membership::{MembershipSpan, MembershipSpans},
        silenced_rooms::SilencedRange,
    },
    session::Session,
};
use crate::{
    command::{Broadcast, Emit, MessageChange, Namespace, Position, Room, RoomEntry, UserChange, UserEvent},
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
    /// Emits that may be for the session, which also depends on its rights. Their targets list only the rooms that the
    /// session was subscribed to at the time.
    pub emits: Vec<(Position, Emit)>,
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
        let access_ends = access_ends(session, &spans, &user_events);
        let subscriptions = self.subscribed_ranges(session, spans, &user_events, offset, seam)?;
        let budget = ReplayBudget { limit, entries: 0, bytes: 0 };
        let builder = ReplayBuilder { state: self, session, offset, seam, budget, replay: Replay::default() };
        let replay = builder.build(&subscriptions, &access_ends)?;

        user_events.retain(|event| event.position <= seam);
        let still_subscribed = subscriptions
            .iter()
            .filter(|(room, _)| !access_ends.contains_key(room))
            .filter_map(|(room, ranges)| Some((room, subscribed_since(ranges, seam)?)));
        let data_if_changed = |(room, since): (&Room, Position)| {
            let data = self.room_data(&session.ns, room);
            let is_missed = PositionRange { after: since, upto: seam }.contains(data.changed);
            is_missed.then(|| (room.clone(), data))
        };
        let room_data = still_subscribed.clone().filter_map(data_if_changed).collect();
        let members = self.member_notices(session, still_subscribed, seam, with_receipts);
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

    /// Where the session was subscribed: its user's memberships, minus its silences, plus the rooms that it entered.
    fn subscribed_ranges(
        &self,
        session: &Session,
        spans: Vec<(Room, MembershipSpans)>,
        user_events: &[UserEvent],
        offset: Position,
        seam: Position,
    ) -> Result<Subscriptions, ReplayRefusalReason> {
        let mut subscriptions = self.membership_ranges(&session.ns, spans, user_events, offset, seam)?;
        // A silence applies only to a membership, so it is subtracted before the entered rooms are added.
        for silence in self.silenced_ranges(&session.sid) {
            if let Some(ranges) = subscriptions.get_mut(&silence.room) {
                *ranges = ranges.iter().flat_map(|range| subtract_silenced_range(*range, &silence)).collect();
            }
        }
        for (room, entered) in &session.entered {
            subscriptions.entry(room.clone()).or_default().push(PositionRange { after: *entered, upto: seam });
        }
        for (room, entered, exited) in &session.exited {
            subscriptions.entry(room.clone()).or_default().push(PositionRange { after: *entered, upto: *exited });
        }
        for ranges in subscriptions.values_mut() {
            let clamped =
                ranges.iter().map(|range| PositionRange { after: range.after.max(offset), upto: range.upto.min(seam) });
            *ranges = merge_ranges(clamped.collect());
        }
        subscriptions.retain(|_, ranges| !ranges.is_empty());
        Ok(subscriptions)
    }

    fn membership_ranges(
        &self,
        ns: &Namespace,
        spans: Vec<(Room, MembershipSpans)>,
        user_events: &[UserEvent],
        offset: Position,
        seam: Position,
    ) -> Result<Subscriptions, ReplayRefusalReason> {
        // A range includes the join itself, which tells the user's other sessions about the room.
        let just_before = |joined: Position| Position(joined.0.saturating_sub(1));
        let mut ranges = Subscriptions::new();
        for (room, membership) in spans {
            if membership.dropped > offset {
                return Err(ReplayRefusalReason::Trimmed);
            }
            let range_of_span = |span: &MembershipSpan| PositionRange {
                after: just_before(span.joined),
                upto: span.left.unwrap_or(seam),
            };
            ranges.entry(room).or_default().extend(membership.spans.iter().map(range_of_span));
        }
        // Large rooms and conversations keep no ended spans, so those come from the user's leave events.
        for UserEvent { position: left, change } in user_events {
            let UserChange::Left { room, joined, last_message, is_room_deleted: false } = change else { continue };
            let room = room.name();
            let after = just_before(*joined).max(offset);
            let has_missed_entries = *last_message > offset
                || self.room_entries_in_range(Table::Deletions, ns, room, after, *left).next().is_some();
            if has_missed_entries {
                ranges.entry(room.clone()).or_default().push(PositionRange { after, upto: *left });
            }
        }
        Ok(ranges)
    }
}

/// For each room, the ascending ranges between the offset and the seam where a session was subscribed to it.
type Subscriptions = BTreeMap<Room, Vec<PositionRange>>;

struct ReplayBuilder<'a> {
    state: &'a State,
    session: &'a Session,
    offset: Position,
    seam: Position,
    budget: ReplayBudget,
    replay: Replay,
}

impl ReplayBuilder<'_> {
    fn build(mut self, subscriptions: &Subscriptions, access_ends: &AccessEnds) -> Result<Replay, ReplayRefusalReason> {
        let Self { state, session, offset, seam, .. } = self;
        let Session { ns, user, .. } = session;

        // Messages, deletions and broadcasts must be complete, so they get the budget first.
        let mut changed_rooms = Vec::new();
        for (room, ranges) in subscriptions {
            let changes = state.room_change_counts(ns, room);
            let access_end = access_ends.get(room).copied();
            self.add_messages_and_deletions(room, ranges, changes.as_ref(), access_end)?;
            let is_still_subscribed = access_end.is_none() && subscribed_since(ranges, seam).is_some();
            if is_still_subscribed && let Some(changes) = changes {
                let since_first_subscribed = PositionRange { after: ranges[0].after, upto: seam };
                changed_rooms.push((room, changes, since_first_subscribed));
            }
        }
        self.add_broadcasts(subscriptions)?;

        // Edits, reactions and member events use what is left, and are omitted room by room.
        for (room, changes, range) in changed_rooms {
            match state.replay_edits_and_reactions(ns, room, &changes, range, user, &mut self.budget) {
                Some(edits_and_reactions) => {
                    let with_room = edits_and_reactions.into_iter().map(|(at, change)| (room.clone(), at, change));
                    self.replay.changes.extend(with_room);
                }
                None => self.replay.missed.push(room.clone()),
            }
        }
        for (room, ranges) in subscriptions {
            if let Some(events) = self.member_events_if_complete(room, ranges)
                && self.budget.try_spend(events.len())
            {
                self.replay.entries.extend(events.into_iter().map(|entry| (room.clone(), entry)));
            } else {
                self.replay.untold.push(room.clone());
            }
        }

        self.replay.marks = state.read_marks_set_in_range(ns, user, offset, seam);
        self.replay.entries.sort_unstable_by_key(|(_, entry)| entry.position);
        Ok(self.replay)
    }

    fn add_messages_and_deletions(
        &mut self,
        room: &Room,
        ranges: &[PositionRange],
        changes: Option<&RoomChanges>,
        access_end: Option<Position>,
    ) -> Result<(), ReplayRefusalReason> {
        let Self { state, session, .. } = *self;
        let ns = &session.ns;
        let may_have_deletions = changes.is_some();
        let deletions_floor = changes.map_or(Position(0), |changes| changes.floor);
        let floor = state.last_trimmed_position(ns, room).max(deletions_floor);
        for &PositionRange { after, upto } in ranges {
            if floor > after {
                return Err(ReplayRefusalReason::Trimmed);
            }
            let not_imported = state.live_ranges(ns, room, after, upto).into_iter();
            let messages = not_imported
                .flat_map(|(after, upto)| state.room_entries_in_range(Table::History, ns, room, after, upto));
            let deletions =
                may_have_deletions.then(|| state.room_entries_in_range(Table::Deletions, ns, room, after, upto));
            for entry in messages.chain(deletions.into_iter().flatten()) {
                if access_end.is_some_and(|end| state.is_edited_after(ns, room, &entry, end)) {
                    continue;
                }
                self.budget.spend(1, entry.what.message().map_or(0, |content| content.bytes()))?;
                self.replay.entries.push((room.clone(), entry));
            }
        }
        Ok(())
    }

    fn member_events_if_complete(&self, room: &Room, ranges: &[PositionRange]) -> Option<Vec<RoomEntry>> {
        let Self { state, session, offset, .. } = *self;
        let Session { ns, user, .. } = session;
        let Some(floor) = state.member_events_floor(ns, room) else { return Some(Vec::new()) };
        if floor > offset {
            return None;
        }
        let end = ranges.last().map_or(offset, |range| range.upto);
        let (in_ranges, outside_ranges): (Vec<RoomEntry>, Vec<RoomEntry>) = state
            .room_entries_in_range(Table::MemberEvents, ns, room, offset, end)
            .partition(|entry| ranges.iter().any(|range| range.contains(entry.position)));
        // If the user's own join or leave lies in none of its known spans, a span was dropped. Lying outside `ranges`
        // does not prove that, because they also exclude the periods when the session had silenced the room.
        let is_in_known_span = |at| state.membership_spans(ns, user, room).is_some_and(|spans| spans.contains(at));
        let was_span_dropped =
            outside_ranges.iter().any(|entry| entry.user == *user && !is_in_known_span(entry.position));
        (!was_span_dropped).then_some(in_ranges)
    }
}

/// The positions in `(after, upto]`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PositionRange {
    after: Position,
    upto: Position,
}

impl PositionRange {
    fn contains(self, position: Position) -> bool {
        self.after < position && position <= self.upto
    }
}

/// The start of the range that reaches the seam; `None` if the session is no longer subscribed there.
fn subscribed_since(ranges: &[PositionRange], seam: Position) -> Option<Position> {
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
