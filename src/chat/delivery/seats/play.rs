//! Effects of the log, played to the seats of this node.

use std::{collections::HashSet, sync::Arc, time::Duration};

use moim_raft::command::{Attached, Effect, Holder, Namespace, Position, Room, RoomEntry, Sid, Stamp, Unseated, User};

use super::{Seats, Touched, tables::SeatRooms};
use crate::chat::{
    delivery::{
        seat::{Seat, SeatBounds},
        trace,
    },
    wire::server_events,
};

impl Seats {
    /// Plays one effect. Seats whose queue became half full, or that hold events now, are recorded in `fanout`.
    pub fn play(&self, position: Position, effect: Effect, touched: &mut Touched) {
        match effect {
            Effect::Entry { ns, room, entry } => self.entry(&ns, &room, &entry, touched),
            Effect::Presence { ns, user, rooms, online, seen } => {
                rooms.iter().for_each(|room| self.presence(&ns, room, &user, online, seen, touched));
            }
            Effect::Changed { ns, room, position, change } => self.changed(&ns, &room, position, &change, touched),
            Effect::Marked { position, mark } => self.marked(position, mark, touched),
            Effect::Seated(attached) if attached.node == self.node => self.seat(position, attached),
            Effect::Seated(_) => {}
            Effect::Unseated { holder, why, .. } => self.unseat(&holder, why),
            Effect::Member { ns, user, room, joined } => self.member(&ns, &user, &room, joined),
            Effect::Granted { ns, user, room } => self.grant(&ns, &user, &room),
            Effect::RoomDeleted { ns, room, entry } => self.room_deleted(&ns, &room, &entry, touched),
            Effect::Entered { sid, ns, room, entered } => {
                self.change(&sid, &ns, &room, entered, |place| &mut place.entered);
            }
            Effect::Silenced { sid, ns, room, silenced } => {
                self.change(&sid, &ns, &room, silenced, |place| &mut place.silenced);
            }
            Effect::SocketRooms { sid, rooms, joined } => self.socket_rooms(&sid, rooms, joined),
            Effect::Broadcast { ns, broadcast } => self.broadcast(position, &ns, &broadcast, touched),
            // A change of another node does not concern these seats. The player handles changes of this node.
            Effect::Down { .. } | Effect::Up { .. } | Effect::Draining { .. } => {}
        }
    }

    fn seat(&self, seam: Position, attached: Attached) {
        let Attached { holder, ns, user, rooms, entered, silenced, granted, gap_ms, .. } = attached;
        let sid = holder.sid.clone();
        // There is no pending attach if the session was not opened by a client of this node. Then the default rights
        // apply.
        let rights = self.tables.lock().expected.get(&sid).map(|expected| expected.rights.clone()).unwrap_or_default();
        let [member_of, entered, silenced, granted] =
            [rooms, entered, silenced, granted].map(HashSet::<Room>::from_iter);
        let received = member_of.difference(&silenced).chain(&entered);
        let mut all: Vec<Room> =
            received.filter(|room| granted.contains(room) || rights.may_read(room.as_str())).cloned().collect();
        all.sort_unstable();
        all.dedup();
        let bounds = SeatBounds { queue_bytes_max: self.queue_bytes_max, slow: self.slow.clone() };
        let mut seat = Seat::new(holder, ns.clone(), user.clone(), seam, all.clone(), bounds);
        seat.gap = gap_ms.map(Duration::from_millis);
        let seat = Arc::new(seat);
        let mut tables = self.tables.lock();
        for room in all {
            tables.by_room.entry((ns.clone(), room)).or_default().insert(sid.clone(), seat.clone());
        }
        tables.by_user.entry((ns, user)).or_default().insert(sid.clone());
        let place = SeatRooms { seat, member_of, entered, silenced, granted, rights };
        tables.seats.insert(sid, place);
    }

    fn unseat(&self, holder: &Holder, why: Unseated) {
        let mut tables = self.tables.lock();
        if tables.seats.get(&holder.sid).is_none_or(|place| place.seat.holder != *holder) {
            return;
        }
        let Some(place) = tables.remove(&holder.sid) else { return };
        if let Some(expected) = tables.expected.get_mut(&holder.sid).filter(|_| why == Unseated::Disconnected) {
            expected.disconnected = Some(place.seat.clone());
        }
        drop(tables);
        match why {
            // The client ended only this namespace. Others on the same transport continue.
            Unseated::Closed => place.seat.vacate(),
            Unseated::Disconnected => place.seat.disconnect(),
            _ => place.seat.let_go(),
        }
    }

    fn member(&self, ns: &Namespace, user: &User, room: &Room, joined: bool) {
        let mut tables = self.tables.lock();
        let sids = tables.by_user.get(&(ns.clone(), user.clone())).cloned().unwrap_or_default();
        for sid in sids {
            let Some(place) = tables.seats.get_mut(&sid) else { continue };
            if joined {
                place.member_of.insert(room.clone())
            } else {
                place.granted.remove(room);
                place.member_of.remove(room)
            };
            tables.settle(&sid, ns, room);
        }
    }

    fn grant(&self, ns: &Namespace, user: &User, room: &Room) {
        let mut tables = self.tables.lock();
        let sids = tables.by_user.get(&(ns.clone(), user.clone())).cloned().unwrap_or_default();
        for sid in sids {
            let Some(place) = tables.seats.get_mut(&sid) else { continue };
            place.granted.insert(room.clone());
            tables.settle(&sid, ns, room);
        }
    }

    /// Removes a user from a room that was deleted. Only the user's own seats get the entry.
    fn room_deleted(&self, ns: &Namespace, room: &Room, entry: &RoomEntry, touched: &mut Touched) {
        let mut receivers = Vec::new();
        let mut tables = self.tables.lock();
        let sids = tables.by_user.get(&(ns.clone(), entry.user.clone())).cloned().unwrap_or_default();
        for sid in sids {
            let Some(place) = tables.seats.get_mut(&sid) else { continue };
            if place.receives_in(room) {
                receivers.push(place.seat.clone());
            }
            for rooms in [&mut place.member_of, &mut place.entered, &mut place.silenced, &mut place.granted] {
                rooms.remove(room);
            }
            tables.settle(&sid, ns, room);
        }
        drop(tables);
        let event = self.encoder.played(room, entry);
        touched.write(receivers, |seat| seat.event(&event));
    }

    /// Adds a room to one of a seat's sets, or removes it.
    fn change(
        &self,
        sid: &Sid,
        ns: &Namespace,
        room: &Room,
        add: bool,
        set: impl FnOnce(&mut SeatRooms) -> &mut HashSet<Room>,
    ) {
        let mut tables = self.tables.lock();
        let Some(place) = tables.seats.get_mut(sid) else { return };
        let set = set(place);
        if add {
            set.insert(room.clone())
        } else {
            set.remove(room)
        };
        tables.settle(sid, ns, room);
    }

    fn entry(&self, ns: &Namespace, room: &Room, entry: &RoomEntry, touched: &mut Touched) {
        let seats = self.in_room(ns, room);
        trace::sent(entry, seats.len());
        if seats.is_empty() {
            return;
        }
        if entry.what.message().is_some() {
            self.delivered.inc_by(seats.len() as u64);
        }
        // The event is encoded once for all seats.
        let event = self.encoder.played(room, entry);
        match entry.what.message() {
            Some(_) => touched.write_message(seats, &event, event.with_offset.bytes(ns.as_str()), self.queue_bytes_max),
            None => touched.write_minor(seats, &event),
        }
    }

    fn presence(
        &self,
        ns: &Namespace,
        room: &Room,
        user: &User,
        online: bool,
        seen: Option<Stamp>,
        touched: &mut Touched,
    ) {
        let seats = self.in_room(ns, room);
        if seats.is_empty() {
            return;
        }
        touched.write_live(seats, &server_events::presence(room, user, online, seen));
    }
}
