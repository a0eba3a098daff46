//! Plays read marks, deletions and expiries. Their events carry a *summary*: the room's last message and unread count.

use std::{collections::BTreeMap, iter, sync::Arc, time::Duration};

use moim_raft::{
    command::{Namespace, Position, ReadMark, Room, User},
    state::RoomName,
};

use super::{CROWDED_ROOM_SEATS_MIN, FanoutWriter, SEATS_PER_READ, Seats};
use crate::{
    chat::wire::server_events::room_summary::{HistoryAccess, LastMessage, RoomSummary, SummaryEvent},
    session::seat::Seat,
};

impl Seats {
    /// Plays a read mark to the user's seats, including sessions that left the room individually and may still list it.
    pub(super) fn play_read_mark(&self, position: Position, mark: ReadMark, fanout: &mut FanoutWriter) {
        let ReadMark { ns, user, room, message } = &mark;
        let seats = self.of_user(ns, user, |record| record.rooms.lists(room));
        let event = SummaryEvent::read(room, *message, position);
        self.write_with_summaries(ns, event, seats, fanout);
    }

    /// Plays one of the deletions made by the command at `command_position`. Summaries cost a read per seat, so they
    /// are omitted if a later deletion follows in the same command or, in a crowded room, has already been applied.
    pub(super) fn play_deletion(
        &self,
        ns: &Namespace,
        event: SummaryEvent,
        command_position: Position,
        fanout: &mut FanoutWriter,
    ) {
        let seats = self.readers_of(ns, event.room, event.message);
        let has_later_deletion = || {
            self.store
                .as_ref()
                .is_some_and(|store| store.read(|state| state.has_deletion_after(ns, event.room, event.position)))
        };
        let has_later_one_in_command = event.position < command_position;
        let is_crowded = seats.len() >= CROWDED_ROOM_SEATS_MIN;
        if has_later_one_in_command || (is_crowded && has_later_deletion()) {
            fanout.write_non_message(seats, &self.encoder.encode_summary_event(event, None));
        } else {
            self.write_with_summaries(ns, event, seats, fanout);
        }
    }

    /// Queues `moim:expired` for a room's seats. The player picks it up by the next command at the latest.
    pub(crate) fn queue_expiry(&self, ns: Namespace, room: Room, floor: Position) {
        if self.count_in_room(&ns, &room) > 0 {
            self.expiries.lock().push((ns, room), floor);
        }
    }

    pub(crate) fn has_expiries(&self) -> bool {
        !self.expiries.lock().is_empty()
    }

    /// Drains the queue, to hand it to the next process in an upgrade in place.
    pub(crate) fn take_expiries(&self) -> Vec<(RoomName, Position)> {
        let mut expiries = self.expiries.lock();
        iter::from_fn(|| expiries.pop()).collect()
    }

    /// Sends `moim:expired` to the next queued room. Returns how long to pause afterwards.
    pub(crate) fn announce_next_expiry(&self, played: Position, fanout: &mut FanoutWriter) -> Duration {
        let Some(((ns, room), floor)) = self.expiries.lock().pop() else { return Duration::ZERO };
        let seats = self.readers_of(&ns, &room, floor);
        let pause = self.expiries.lock().pause_after(seats.len());
        self.write_with_summaries(&ns, SummaryEvent::expired(&room, floor, played), seats, fanout);
        pause
    }

    /// Writes an event to each seat with its user's summary. Seats with the same summary share one encoding.
    fn write_with_summaries(
        &self,
        ns: &Namespace,
        event: SummaryEvent,
        seats: Vec<Arc<Seat>>,
        fanout: &mut FanoutWriter,
    ) {
        let SummaryEvent { room, position, .. } = event;
        let Some(store) = &self.store else {
            return fanout.write_non_message(seats, &self.encoder.encode_summary_event(event, None));
        };

        let mut by_summary: BTreeMap<(Option<usize>, bool), Vec<Arc<Seat>>> = BTreeMap::new();
        let mut last_message = None;
        for batch in seats.chunks(SEATS_PER_READ) {
            let users: Vec<&User> = batch.iter().map(|seat| &seat.user).collect();
            store.read(|state| {
                last_message = LastMessage::read(state, ns, room, position);
                let is_hiding = HistoryAccess::if_limited(state, ns, room).is_some();
                for (seat, unread) in batch.iter().zip(state.unread_counts_at(ns, room, position, &users)) {
                    let is_visible = |last: &LastMessage| !is_hiding || last.is_above(seat.history_floor(state, room));
                    let sees_last = last_message.as_ref().is_some_and(is_visible);
                    by_summary.entry((unread, sees_last)).or_default().push(seat.clone());
                }
            });
        }

        for ((unread, sees_last), seats) in by_summary {
            let summary = unread.map(|unread| RoomSummary { unread, last: last_message.clone().filter(|_| sees_last) });
            fanout.write_non_message(seats, &self.encoder.encode_summary_event(event, summary));
        }
    }
}
