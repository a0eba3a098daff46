//! Plays each effect of the log to this node's seats: updates their rooms, and writes events to them.
//!
//! [`SeatRooms`] explains a seat's room sets: `member_of`, `entered`, `silenced` and `granted`.

use std::{collections::HashSet, sync::Arc, time::Duration};

use moim_raft::command::{
    AttachedSession, Effect, Namespace, Position, Room, RoomEntry, RoomEntryBody, SessionEpoch, Sid, UnseatReason, User,
};

use super::{
    FanoutWriter, Seats,
    tables::{SeatRooms, SeatWithRooms},
};
use crate::{
    chat::{
        delivery::message_trace,
        wire::server_events::{
            self,
            room_summary::{HistoryAccess, SummaryEvent},
        },
    },
    session::seat::{Seat, SeatBounds},
};

impl Seats {
    /// Plays one effect. Seats that became half full or now hold events are recorded in `fanout`.
    pub fn play(&self, position: Position, effect: Effect, fanout: &mut FanoutWriter) {
        match effect {
            Effect::Entry { ns, room, entry: entry @ RoomEntry { what: RoomEntryBody::Deleted { message }, .. } } => {
                self.play_deletion(&ns, SummaryEvent::deleted(&room, message, entry.position), position, fanout)
            }
            Effect::Entry { ns, room, entry } => self.play_room_entry(&ns, &room, &entry, fanout),
            Effect::Expired { ns, room, floor } => self.queue_expiry(ns, room, floor),
            Effect::Presence { ns, user, rooms, online, seen } => {
                self.play_presence(&ns, rooms, &user, online, self.profiles.last_seen(seen), fanout)
            }
            Effect::Profile { ns, user, rooms, info } => {
                self.play_profile(&ns, rooms, &user, self.profiles.info(&info), fanout)
            }
            Effect::Changed { ns, room, position: changed_at, change } => {
                self.play_message_change(&ns, &room, changed_at, &change, fanout)
            }
            Effect::Marked { position: marked_at, mark } => self.play_read_mark(marked_at, mark, fanout),
            Effect::Receipt { position: marked_at, mark } => self.play_receipt(marked_at, mark, fanout),
            Effect::ReactionsRemoved { ns, room, change, remaining } => {
                self.play_reaction_removal(&ns, &room, position, *change, &remaining, fanout)
            }
            Effect::User { ns, user, event } => {
                let seats =
                    self.of_user(&ns, &user, |record| record.seat.gets_user_event(&record.rooms.rights, &event.change));
                if !seats.is_empty() {
                    fanout.write_non_message(seats, &self.encoder.encode_user_event(&user, &event));
                }
            }
            Effect::ReceiptsSwitched { .. } if !self.has_receipts => {}
            Effect::VisibilityChanged { ns, room, user, members }
            | Effect::ReceiptsSwitched { ns, room, user, members } => {
                let event = server_events::member_count_event(&room, members);
                fanout.write_without_offset(self.in_room_except(&ns, &room, &user), &event);
            }
            Effect::RoomData { ns, room, data } => {
                let history = self
                    .store
                    .as_ref()
                    .and_then(|store| store.read(|state| HistoryAccess::if_limited(state, &ns, &room)));
                let event = self.encoder.encode_room_change(&room, position, data.as_deref(), history);
                fanout.write_non_message(self.in_room(&ns, &room), &event);
            }
            Effect::Seated(attached) if attached.node == self.node => self.add_seat(position, attached),
            Effect::Seated(_) | Effect::WorkerSequence { .. } => {}
            Effect::Unseated { holder: epoch, why, .. } => self.remove_seat(&epoch, why),
            Effect::Member { ns, user, room, joined } => self.update_membership(&ns, &user, &room, joined),
            Effect::Granted { ns, user, room } => self.grant_room(&ns, &user, &room),
            Effect::RoomDeleted { ns, room, entry } => self.play_room_deletion(&ns, &room, &entry, fanout),
            Effect::Entered { sid, ns, room, entered } => {
                self.add_or_remove_seat_room(&sid, &ns, &room, entered, |record| &mut record.rooms.entered);
            }
            Effect::Silenced { sid, ns, room, silenced } => {
                self.add_or_remove_seat_room(&sid, &ns, &room, silenced, |record| &mut record.rooms.silenced);
            }
            Effect::SocketRooms { sid, rooms, joined } => self.update_socket_rooms(&sid, &rooms, joined),
            Effect::Broadcast { ns, broadcast } => self.play_broadcast(position, &ns, &broadcast, fanout),
            Effect::Emit { ns, emit } => self.play_emit(&ns, &emit, fanout),
            // Other nodes do not affect these seats, and the player handles changes to this node.
            Effect::Down { .. } | Effect::Up { .. } | Effect::Draining { .. } => {}
        }
    }

    /// Called after a command's last effect. Sends the offsets that are due, and pauses the seats that must first be
    /// sent the result of a read (see `read_barriers`).
    pub fn finish_command(&self, position: Position, fanout: &mut FanoutWriter) {
        fanout.write_offsets(|| self.encoder.encode_offset_only(position));
        self.read_barriers.advance(position);
    }

    /// `seam` is where the session's replay ends and its live events begin.
    fn add_seat(&self, seam: Position, attached: AttachedSession) {
        let AttachedSession { holder: epoch, ns, user, rooms, entered, silenced, granted, gap_ms, .. } = attached;
        let sid = epoch.sid.clone();
        // If no client of this node opened the session, there is no pending attach and the default rights apply.
        let rights =
            self.tables.lock().pending_attaches.get(&sid).map(|pending| pending.rights.clone()).unwrap_or_default();

        let [member_of, entered, silenced, granted] =
            [rooms, entered, silenced, granted].map(HashSet::<Room>::from_iter);
        let rooms = SeatRooms { member_of, entered, silenced, granted, rights, user_patterns: self.user_patterns };
        let mut received_rooms: Vec<Room> = rooms.received_rooms().cloned().collect();
        received_rooms.sort_unstable();

        let bounds = SeatBounds { queue_bytes_max: self.queue_bytes_max, slow: self.slow_consumers.clone() };
        let mut seat = Seat::new(epoch, ns.clone(), user.clone(), seam, received_rooms.clone(), bounds);
        seat.gap = gap_ms.map(Duration::from_millis);
        let seat = Arc::new(seat);

        let mut tables = self.tables.lock();
        for room in received_rooms {
            tables.by_room.entry((ns.clone(), room)).or_default().insert(sid.clone(), seat.clone());
        }
        tables.socket_rooms.subscribe(ns.as_str(), sid.clone());
        tables.by_user.entry((ns, user)).or_default().insert(sid.clone());
        tables.seats.insert(sid, Box::new(SeatWithRooms { seat, rooms, socket_rooms: Default::default() }));
    }

    fn remove_seat(&self, epoch: &SessionEpoch, why: UnseatReason) {
        let mut tables = self.tables.lock();
        if tables.seats.get(&epoch.sid).is_none_or(|record| record.seat.holder != *epoch) {
            return;
        }
        let Some(record) = tables.remove(&epoch.sid) else { return };
        // If the client is still connecting, keep the seat where it will look, so that it learns of the disconnect.
        if why == UnseatReason::Disconnected
            && let Some(pending) = tables.pending_attaches.get_mut(&epoch.sid)
        {
            pending.disconnected = Some(record.seat.clone());
        }
        drop(tables);
        match why {
            // The client left only this namespace. Its other namespaces on the same transport continue.
            UnseatReason::Closed => record.seat.vacate(),
            UnseatReason::Disconnected => record.seat.disconnect(),
            _ => record.seat.evict(),
        }
        self.clients.remove(&record.seat);
    }

    fn update_membership(&self, ns: &Namespace, user: &User, room: &Room, joined: bool) {
        let mut tables = self.tables.lock();
        let sids = tables.by_user.get(&(ns.clone(), user.clone())).cloned().unwrap_or_default();
        for sid in sids {
            let Some(record) = tables.seats.get_mut(&sid) else { continue };
            if joined {
                record.rooms.member_of.insert(room.clone());
            } else {
                record.rooms.granted.remove(room);
                record.rooms.member_of.remove(room);
            }
            tables.update_room_index(&sid, ns, room);
        }
    }

    fn grant_room(&self, ns: &Namespace, user: &User, room: &Room) {
        let mut tables = self.tables.lock();
        let sids = tables.by_user.get(&(ns.clone(), user.clone())).cloned().unwrap_or_default();
        for sid in sids {
            let Some(record) = tables.seats.get_mut(&sid) else { continue };
            record.rooms.granted.insert(room.clone());
            tables.update_room_index(&sid, ns, room);
        }
    }

    /// Removes a user from a deleted room. Only that user's seats receive the entry.
    fn play_room_deletion(&self, ns: &Namespace, room: &Room, entry: &RoomEntry, fanout: &mut FanoutWriter) {
        let mut receivers = Vec::new();
        let mut tables = self.tables.lock();
        let sids = tables.by_user.get(&(ns.clone(), entry.user.clone())).cloned().unwrap_or_default();
        for sid in sids {
            let Some(record) = tables.seats.get_mut(&sid) else { continue };
            if record.rooms.lists(room) {
                receivers.push(record.seat.clone());
            }
            for rooms in [
                &mut record.rooms.member_of,
                &mut record.rooms.entered,
                &mut record.rooms.silenced,
                &mut record.rooms.granted,
            ] {
                rooms.remove(room);
            }
            tables.update_room_index(&sid, ns, room);
        }
        drop(tables);
        let event = self.encoder.encode_room_entry(room, entry);
        fanout.write_to_seats(receivers, |seat| seat.write_event(&event));
    }

    fn add_or_remove_seat_room(
        &self,
        sid: &Sid,
        ns: &Namespace,
        room: &Room,
        add: bool,
        select_set: impl FnOnce(&mut SeatWithRooms) -> &mut HashSet<Room>,
    ) {
        let mut tables = self.tables.lock();
        let Some(record) = tables.seats.get_mut(sid) else { return };
        let set = select_set(record);
        if add {
            set.insert(room.clone());
        } else {
            set.remove(room);
        }
        tables.update_room_index(sid, ns, room);
    }

    fn play_room_entry(&self, ns: &Namespace, room: &Room, entry: &RoomEntry, fanout: &mut FanoutWriter) {
        let mut seats = self.in_room(ns, room);
        if entry.what.is_member_event() {
            // The user's own sessions are notified even if they have silenced the room.
            let has_silenced =
                |record: &SeatWithRooms| record.rooms.silenced.contains(room) && record.rooms.lists(room);
            seats.extend(self.of_user(ns, &entry.user, has_silenced));
        }
        message_trace::trace_message_delivered(entry, seats.len());
        if seats.is_empty() {
            return;
        }

        let is_message = entry.what.message().is_some();
        if is_message {
            self.delivered.inc_by(seats.len() as u64);
        }
        let event = self.encoder.encode_room_entry(room, entry);
        if is_message {
            let bytes = event.with_offset.wire_bytes(ns.as_str());
            fanout.write_message(seats, &event, bytes, self.queue_bytes_max);
        } else {
            fanout.write_non_message(seats, &event);
        }
    }
}
