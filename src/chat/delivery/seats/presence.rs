//! Plays changes of presence and profiles, within the [budget](crate::chat::delivery::presence_budget).
//!
//! Invariant: offsets are [marked](crate::session::offsets) from the first deferred change until the last room has been
//! announced. A message may move a client's offset past a deferred change, and the replay would then omit it.

use std::time::Instant;

use moim_raft::{
    command::{Namespace, Position, Room, Stamp, User},
    state::{RoomName, State},
};

use super::{FanoutWriter, Seats, fanout::write_cost};
use crate::{chat::wire::server_events, socketio::EncodedEvent};

/// A profile costs as much as one presence event, plus another for each part of this size.
const PRESENCE_EVENT_BYTES: usize = 128;

impl Seats {
    pub(super) fn play_presence(
        &self,
        ns: &Namespace,
        rooms: Vec<Room>,
        user: &User,
        online: bool,
        seen: Option<Stamp>,
        fanout: &mut FanoutWriter,
    ) {
        let weight = 1;
        self.write_within_budget(ns, rooms, weight, |room| server_events::presence(room, user, online, seen), fanout);
    }

    pub(super) fn play_profile(
        &self,
        ns: &Namespace,
        rooms: Vec<Room>,
        user: &User,
        info: Option<&str>,
        fanout: &mut FanoutWriter,
    ) {
        let weight = 1 + (info.map_or(0, str::len) / PRESENCE_EVENT_BYTES) as u64;
        self.write_within_budget(ns, rooms, weight, |room| server_events::profile_event(room, user, info), fanout);
    }

    fn write_within_budget(
        &self,
        ns: &Namespace,
        rooms: Vec<Room>,
        weight: u64,
        encode: impl Fn(&Room) -> EncodedEvent,
        fanout: &mut FanoutWriter,
    ) {
        let costs = rooms.into_iter().map(|room| {
            let cost = weight * write_cost(self.count_in_room(ns, &room));
            ((ns.clone(), room), cost)
        });
        let local_rooms = costs.filter(|(_, cost)| *cost > 0).collect();
        let admitted = self.presence.lock().admit(local_rooms, Instant::now());
        if self.deferred_presence_due().is_some() {
            self.encoder.set_presence_deferred(true);
        }
        for (_, room) in admitted {
            fanout.write_without_offset(self.in_room(ns, &room), &encode(&room));
        }
    }

    pub(crate) fn deferred_presence_due(&self) -> Option<Instant> {
        self.presence.lock().next_due()
    }

    pub(crate) fn announce_due_presence(&self, played: Position, fanout: &mut FanoutWriter) {
        let cost_of = |(ns, room): &RoomName| write_cost(self.count_in_room(ns, room));
        let rooms = self.presence.lock().take_due(Instant::now(), cost_of);
        self.announce_presence(rooms, played, fanout);
    }

    pub(crate) fn announce_all_presence(&self, played: Position, fanout: &mut FanoutWriter) {
        let rooms = self.presence.lock().take_all();
        if !rooms.is_empty() {
            self.announce_presence(rooms, played, fanout);
        }
    }

    fn announce_presence(&self, rooms: Vec<RoomName>, played: Position, fanout: &mut FanoutWriter) {
        let count_members = |state: &State| {
            rooms.iter().map(|(ns, room)| state.room(ns, room).map_or(0, |record| record.members)).collect()
        };
        let member_counts: Vec<u64> = self.store.as_ref().map(|store| store.read(count_members)).unwrap_or_default();
        for ((ns, room), members) in rooms.iter().zip(member_counts) {
            fanout.write_without_offset(self.in_room(ns, room), &server_events::member_count_event(room, members));
        }

        // Any seat may have received a marked offset. Replace it, or an idle client would keep it for hours.
        if self.deferred_presence_due().is_none() {
            self.encoder.set_presence_deferred(false);
            fanout.request_offsets(&self.all());
        }
        fanout.write_offsets(|| self.encoder.encode_offset_only(played));
    }
}
