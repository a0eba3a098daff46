//! Encodes everything that a returning client missed, in log order.
//!
//! A *member notice* reports presence, a profile, a read receipt or a member count. A *gap notice* says that the replay
//! omits some of a room's events. A *user event* is addressed to the user rather than to a room.

use std::collections::HashMap;

use moim_raft::{
    access::Action,
    command::{Position, Room, RoomEntry, RoomEntryBody},
    internal::{self, WHOLE_HISTORY},
    state::{
        MemberNotice,
        replay::{Replay, ReplayNotices},
    },
};

use super::identity::IdentifiedClient;
use crate::{
    auth::Rights,
    chat::{
        Chat,
        wire::server_events::{
            self,
            room_summary::{HistoryAccess, RoomSummary, SummaryEvent},
        },
    },
    session::{offsets::EventEncodings, seat::Seat},
    socketio::EncodedEvent,
};

impl Chat {
    /// The events of a replay that the client may read, in order of position.
    pub(super) fn encode_replay_events(
        &self,
        seat: &Seat,
        client: &IdentifiedClient,
        replay: &Replay,
        notices: &ReplayNotices,
    ) -> Vec<EventEncodings> {
        let Replay { entries, changes, marks, broadcasts, emits, skipped: last_skipped_broadcast, .. } = replay;
        let mut readable_cache: HashMap<Room, bool> = HashMap::new();
        let mut may_read = |room: &Room| {
            let is_allowed = || self.access_facts(seat, room).is_some_and(|facts| facts.has_right(Action::Read));
            *readable_cache.entry(room.clone()).or_insert_with(is_allowed)
        };

        let mut floor_cache: HashMap<Room, Position> = HashMap::new();
        let mut history_floor = |room: &Room| {
            *floor_cache.entry(room.clone()).or_insert_with(|| self.store.read(|state| seat.history_floor(state, room)))
        };

        // Notices go first, because some of them carry no offset. The stable sort below keeps each one ahead of an
        // event at the same position, whose offset would otherwise move the client past a notice it has not received.
        let mut events: Vec<(Position, EventEncodings)> = Vec::new();
        for (at, room, notice) in notices.members.iter().filter(|(_, room, _)| may_read(room)) {
            if !matches!(notice, MemberNotice::Receipt { message, .. } if *message <= history_floor(room)) {
                events.push((*at, self.encode_member_notice(room, *at, notice)));
            }
        }
        let last_member_notice = events.iter().map(|(at, _)| *at).max();
        events.extend(self.replay_gap_notices(seat, &client.rights, replay));

        // A join or leave that is both a room entry and a user event is sent as the user's event.
        let user_events = self.encode_user_events(seat, &client.rights, notices);
        let has_user_event =
            |entry: &RoomEntry| entry.what.is_member_event() && user_events.contains_key(&entry.position);
        let last_deletions = last_deletion_by_room(replay);
        for (room, entry) in entries.iter().filter(|(room, entry)| !has_user_event(entry) && may_read(room)) {
            let floor = history_floor(room);
            let event = match entry.what {
                RoomEntryBody::Deleted { message } if message <= floor => continue,
                // If the client has left the room, its messages are all from the time when it was there.
                _ if entry.what.message().is_some() && entry.position <= floor && floor != WHOLE_HISTORY => continue,
                // Only a room's last deletion carries a summary, which costs a read of the state.
                RoomEntryBody::Deleted { message } if last_deletions.get(room) == Some(&entry.position) => {
                    self.encode_with_summary(seat, SummaryEvent::deleted(room, message, entry.position))
                }
                _ => self.encoder.encode_room_entry(room, entry),
            };
            events.push((entry.position, event));
        }
        events.extend(user_events);

        for (room, at, change) in changes.iter().filter(|(room, ..)| may_read(room)) {
            if internal::changed_message(change) <= history_floor(room) {
                continue;
            }
            let with_own_reactions = true;
            events.push((*at, self.encoder.encode_message_change(room, *at, change, with_own_reactions)));
        }
        for (room, mark) in marks.iter().filter(|(room, _)| may_read(room)) {
            let event = self.encode_with_summary(seat, SummaryEvent::read(room, mark.message, mark.position));
            events.push((mark.position, event));
        }
        for (room, data) in notices.room_data.iter().filter(|(room, _)| may_read(room)) {
            let history = self.store.read(|state| HistoryAccess::if_limited(state, &seat.ns, room));
            events.push((
                data.changed,
                self.encoder.encode_room_change(room, data.changed, data.json.as_deref(), history),
            ));
        }
        let offset_event = |at: Position| client.recovery.then(|| (at, self.encoder.encode_offset_only(at)));
        let has_offset_argument = !broadcasts.is_empty() && self.hub.has_offset_argument(seat.ns.as_str());
        for (at, broadcast) in broadcasts {
            if has_offset_argument {
                events.push((*at, self.encoder.encode_broadcast(*at, broadcast)));
            } else {
                events.push((*at, EncodedEvent::broadcast(&broadcast.json, &broadcast.attachments, None).into()));
                events.extend(offset_event(*at));
            }
        }
        for (at, emit) in emits {
            if emit.targets.include(&seat.holder.sid, &seat.user, &mut may_read) {
                events.push((*at, EventEncodings::of_emit(&emit.json)));
            }
            events.extend(offset_event(*at));
        }

        // Move the client's offset past the member notices, and past the broadcasts that excluded it.
        events.extend(last_member_notice.max(*last_skipped_broadcast).and_then(offset_event));

        events.sort_by_key(|(position, _)| *position);
        events.into_iter().map(|(_, event)| event).collect()
    }

    fn encode_user_events(
        &self,
        seat: &Seat,
        rights: &Rights,
        notices: &ReplayNotices,
    ) -> HashMap<Position, EventEncodings> {
        let received = notices.user_events.iter().filter(|event| seat.gets_user_event(rights, &event.change));
        received.map(|event| (event.position, self.encoder.encode_user_event(&seat.user, event))).collect()
    }

    fn encode_with_summary(&self, seat: &Seat, event: SummaryEvent) -> EventEncodings {
        let summary = self.store.read(|state| {
            let RoomSummary { unread, last } =
                RoomSummary::read(state, &seat.ns, event.room, &seat.user, event.position)?;
            Some(RoomSummary { unread, last: last.filter(|last| last.is_above(seat.history_floor(state, event.room))) })
        });
        self.encoder.encode_summary_event(event, summary)
    }

    fn encode_member_notice(&self, room: &Room, at: Position, notice: &MemberNotice) -> EventEncodings {
        let profiles = self.seats.profiles;
        match notice {
            MemberNotice::Presence { user, online, seen } => {
                server_events::presence(room, user, *online, profiles.last_seen(*seen)).into()
            }
            MemberNotice::Receipt { user, message } => self.encoder.encode_receipt(room, at, user, *message),
            MemberNotice::Profile { user, info } => {
                server_events::profile_event(room, user, profiles.info(info)).into()
            }
            MemberNotice::Outdated { members } => server_events::member_count_event(room, *members).into(),
        }
    }

    /// One notice for each room whose replay omits member events or message changes. Its position is the *floor*, where
    /// the room's retained events of that kind begin.
    ///
    /// A client that is cut off before the notice returns with an offset below the floor, so it is sent the notice
    /// again. A replay may also omit events that are still retained. The floor then precedes the whole replay, so the
    /// notice comes first.
    fn replay_gap_notices(&self, seat: &Seat, rights: &Rights, replay: &Replay) -> Vec<(Position, EventEncodings)> {
        let Replay { untold: rooms_omitting_member_events, missed: rooms_omitting_changes, .. } = replay;
        let is_in_room = |room: &&Room| seat.rooms.binary_search(room).is_ok();
        let member_gaps = rooms_omitting_member_events.iter().filter(is_in_room).filter_map(|room| {
            let (floor, room_record) = self.store.read(|state| {
                // The count is current, and the client may have lost access to the room since it resumed.
                self.access_facts_in(state, seat, rights, room)?.check(Action::List).ok()?;
                Some((state.member_events_floor(&seat.ns, room), state.room(&seat.ns, room)))
            })?;
            let member_count = room_record.map_or(0, |record| record.members);
            Some((floor, server_events::member_count_event(room, member_count)))
        });
        let change_gaps = rooms_omitting_changes.iter().filter(is_in_room).map(|room| {
            let floor = self.store.read(|state| state.changes_floor(&seat.ns, room));
            (floor, server_events::missed_changes_event(room))
        });
        member_gaps.chain(change_gaps).map(|(floor, event)| (floor.unwrap_or_default(), event.into())).collect()
    }
}

fn last_deletion_by_room(replay: &Replay) -> HashMap<&Room, Position> {
    let deletions = replay.entries.iter().filter(|(_, entry)| matches!(entry.what, RoomEntryBody::Deleted { .. }));
    deletions.map(|(room, entry)| (room, entry.position)).collect()
}
