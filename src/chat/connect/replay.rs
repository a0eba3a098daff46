//! Encodes everything that a returning client missed.

use moim_raft::{
    command::{Position, Room},
    state::replay::Replay,
};

use super::identity::IdentifiedClient;
use crate::chat::{
    Chat,
    delivery::seat::Seat,
    wire::{server_events, server_events::EventEncodings},
};

impl Chat {
    /// The events of a replay that the client may read, in order of position.
    pub(super) fn encode_replay_events(
        &self,
        seat: &Seat,
        client: &IdentifiedClient,
        missed: &Replay,
    ) -> Vec<EventEncodings> {
        let Replay { entries, changes, marks, broadcasts, skipped, .. } = missed;
        let may_read = |room: &Room| client.rights.may_read(room.as_str()) || self.seats.is_granted(&seat.holder, room);
        let mut events: Vec<(Position, EventEncodings)> = Vec::new();
        for (room, entry) in entries.iter().filter(|(room, _)| may_read(room)) {
            events.push((entry.position, self.encoder.encode_room_entry(room, entry)));
        }
        for (room, at, change) in changes.iter().filter(|(room, ..)| may_read(room)) {
            events.push((*at, self.encoder.encode_message_change(room, *at, change, true)));
        }
        for (room, mark) in marks.iter().filter(|(room, _)| may_read(room)) {
            events.push((mark.position, self.encoder.encode_read_mark(room, mark.position, mark.message)));
        }
        events.extend(broadcasts.iter().map(|(at, event)| (*at, self.encoder.encode_broadcast(*at, event))));
        events.extend(skipped.filter(|_| client.recovery).map(|at| (at, self.encoder.encode_offset_only(at))));
        events.sort_by_key(|(position, _)| *position);
        events.into_iter().map(|(_, event)| event).collect()
    }

    /// One event for each room whose replay omits member events or changes.
    pub(super) fn replay_gap_notices(&self, seat: &Seat, missed: &Replay) -> Vec<EventEncodings> {
        let is_in = |room: &&Room| seat.rooms.binary_search(room).is_ok();
        let count = |room| self.store.read(|state| state.room(&seat.ns, room).map_or(0, |record| record.members));
        let members =
            missed.untold.iter().filter(is_in).map(|room| server_events::member_count_event(room, count(room)));
        let changes = missed.missed.iter().filter(is_in).map(server_events::missed_changes_event);
        members.chain(changes).map(|event| EventEncodings { with_offset: event.clone(), plain: event }).collect()
    }
}
