//! Answers `rooms`, with either the names alone, or each room's last message and unread count as well.

use std::time::Instant;

use moim_raft::{
    access::Action,
    command::{Mute, Position, Room, Stamp, User},
    internal,
    state::State,
};
use serde::Serialize;
use serde_json::{json, value::RawValue};
use tokio::task::yield_now;

use super::{
    Query, QueryResult,
    room_order::{Activity, RoomCursor, page_of_rooms},
    users::UserView,
};
use crate::chat::{
    budget::YIELD_INTERVAL_BYTES,
    read_queue::{FEW_ROOMS_MAX, QuerySize},
    request::EventWorker,
    wire::{
        payload::PAGE_SIZE_MAX,
        refusal::ChatRefusal,
        server_events::{
            self,
            room_summary::{HistoryAccess, LastMessage},
        },
    },
};

/// Charged to the user's read budget for each room name. Names come from the seats, so the store does not meter them.
const LISTED_ROOM_BYTES: u64 = 256;

#[derive(Serialize)]
struct RoomsPage {
    rooms: Vec<RoomListEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    #[serde(flatten)]
    session: Option<SessionFacts>,
}

#[derive(Serialize)]
struct RoomListEntry {
    room: Room,
    #[serde(flatten)]
    direct: Option<ConversationPartner>,
    last: Option<LastMessage>,
    /// The id of the last message that the user has read.
    read: Option<String>,
    unread: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<HistoryAccess>,
    #[serde(skip_serializing_if = "Option::is_none")]
    muted: Option<Mute>,
    #[serde(flatten)]
    join: Option<RoomJoin>,
}

/// Repeats the `ready` event, for client code that started listening too late. Like [`RoomJoin`], it is sent only for
/// `session: true`, because strict decoders reject unknown fields.
#[derive(Serialize)]
struct SessionFacts {
    user: User,
    #[serde(skip_serializing_if = "Option::is_none")]
    can: Option<Vec<&'static str>>,
    /// [`RoomJoin::at`] for each room in the page, so that the client can keep the list sorted.
    #[serde(rename = "joinTimes")]
    join_times: Vec<Option<Stamp>>,
}

/// How and when the session joined a room.
#[derive(Serialize)]
struct RoomJoin {
    /// The position of the join.
    joined: Option<String>,
    /// The time of the join, if the room has stored it. It is sent in [`SessionFacts::join_times`].
    #[serde(skip)]
    at: Option<Stamp>,
    /// `session` if the user is not a member, in which case no message counts as unread.
    #[serde(skip_serializing_if = "Option::is_none")]
    only: Option<&'static str>,
}

/// The other user of a direct conversation.
#[derive(Serialize)]
struct ConversationPartner {
    /// `null` if an operator has deleted the user.
    with: Option<User>,
    #[serde(flatten)]
    view: UserView,
}

impl Query<'_> {
    /// Commits the user's pending read marks if unread counts are requested, so that those include them.
    pub(super) async fn prepare_rooms(&self) -> Result<QuerySize, ChatRefusal> {
        if !self.payload.is_field_true("details") {
            return Ok(QuerySize::Short);
        }
        let EventWorker { chat, seat, .. } = self.worker;
        chat.marks.flush_user(&chat.store, &seat.ns, &seat.user).await;
        let count =
            self.payload.room_names()?.map_or_else(|| chat.seats.count_rooms(&seat.holder), |names| names.len());
        Ok(if count > FEW_ROOMS_MAX { QuerySize::Long } else { QuerySize::Short })
    }

    pub(super) async fn rooms(&mut self) -> QueryResult {
        let requested = self.payload.room_names()?;
        let is_requested = |room: &Room| requested.as_ref().is_none_or(|requested| requested.contains(room));
        if self.payload.is_field_true("details") {
            return self.room_details(is_requested).await;
        }
        let EventWorker { chat, seat, budget, .. } = self.worker;
        self.pause_seat().await;
        let mut rooms: Vec<Room> = chat.seats.rooms(&seat.holder).into_iter().collect();
        rooms.sort_unstable();
        budget.charge_read(rooms.len() as u64 * LISTED_ROOM_BYTES, Instant::now());
        rooms.retain(is_requested);
        Ok(server_events::ok_ack(&json!({ "rooms": chat.non_direct_room_names(&seat.ns, &rooms) })))
    }

    /// Waits until the seat has received its events up to the state's position, and defers later ones until the ack.
    /// The list is built from the seats and several reads, so it may be newer than the deferred events, but never older
    /// than those already sent.
    async fn pause_seat(&mut self) {
        // A query's first read marks the position at which to pause (see `read_barriers`).
        self.read(|_| {});
        self.reach_barrier().await;
    }

    async fn room_details(&mut self, is_requested: impl Fn(&Room) -> bool) -> QueryResult {
        let before = self.payload.cursor("before")?;
        let limit = self.payload.page_size_or(PAGE_SIZE_MAX)?;
        let worker @ EventWorker { chat, seat, .. } = self.worker;
        self.pause_seat().await;

        let mut names = chat.seats.readable_rooms(&seat.holder);
        let readable_count = names.len();
        names.retain(is_requested);
        let skipped_count = readable_count - names.len();
        worker.budget.charge_read(skipped_count as u64 * LISTED_ROOM_BYTES, Instant::now());

        let sort_key = |state: &State, room: &Room| Some((worker.room_activity(state, room)?, room.clone()));
        let unsorted = self.read_in_batches(&names, sort_key).await;
        let (page, next) = page_of_rooms(unsorted, before.unwrap_or(RoomCursor::START), limit);

        let with_session = self.payload.is_field_true("session");
        let describe = |state: &State, room: &Room| worker.describe_room(state, room, with_session);
        let rooms = self.read_in_batches(&page, describe).await;
        let session = with_session.then(|| SessionFacts {
            user: seat.user.clone(),
            can: chat.ability_names(),
            join_times: rooms.iter().map(|room| room.join.as_ref().and_then(|join| join.at)).collect(),
        });
        Ok(server_events::ok_ack(&RoomsPage { rooms, next: next.map(|next| next.to_string()), session }))
    }

    /// Reads the rooms in batches of similar cost, because no command can be applied during a read.
    async fn read_in_batches<T>(&mut self, rooms: &[Room], read: impl Fn(&State, &Room) -> Option<T>) -> Vec<T> {
        let mut results = Vec::with_capacity(rooms.len());
        let mut rooms = rooms.iter();
        loop {
            self.read(|state| {
                let mut batch_bytes = 0;
                while batch_bytes < YIELD_INTERVAL_BYTES
                    && let Some(room) = rooms.next()
                {
                    let (result, bytes) = state.metered(|state| read(state, room));
                    results.extend(result);
                    batch_bytes += bytes;
                }
            });
            if rooms.len() == 0 {
                return results;
            }
            yield_now().await;
        }
    }
}

impl EventWorker {
    /// A room's sort key. `None` for a conversation that only this session has joined, which is not listed.
    fn room_activity(&self, state: &State, room: &Room) -> Option<Activity> {
        let ns = &self.seat.ns;
        let joined = self.join_position(state, room)?;
        let newest = internal::cached_newest_message(state, ns, room);
        // No floor is above the join, so most rooms need no lookup.
        Some(
            match newest.filter(|last| last.position > joined || last.position > self.seat.history_floor(state, room)) {
                Some(last) => Activity::Message { at: last.at, position: last.position },
                None => Activity::Join { position: joined, at: state.member_event_time(ns, room, joined) },
            },
        )
    }

    fn join_position(&self, state: &State, room: &Room) -> Option<Position> {
        let ns = &self.seat.ns;
        let user = &self.seat.user;
        let session_only_join = || {
            let session = state.session(&self.seat.holder.sid)?;
            if state.conversation(ns, room).is_some() {
                return None;
            }
            session.entered.into_iter().find(|(entered, _)| entered == room).map(|(_, position)| position)
        };
        state.joined_at(ns, user, room).or_else(session_only_join)
    }

    /// `None` if the client has lost access to the room since the list was sorted.
    fn describe_room(&self, state: &State, room: &Room, with_join: bool) -> Option<RoomListEntry> {
        let ns = &self.seat.ns;
        let user = &self.seat.user;
        let facts = self.access_facts_in(state, room).ok()?;
        facts.check(Action::List).ok()?;
        let direct = state.conversation(ns, room).map(|conversation| {
            let other = conversation.other_user(user);
            let wants_nodes = false;
            let view = other.map(|other| self.view_user(state, room, other, wants_nodes)).unwrap_or_default();
            ConversationPartner { with: other.cloned(), view }
        });
        let history = HistoryAccess::if_limited(state, ns, room);
        let floor = history.map_or(Position(0), |_| self.seat.history_floor(state, room));
        Some(RoomListEntry {
            room: room.clone(),
            direct,
            last: LastMessage::read_newest(state, ns, room).filter(|last| last.is_above(floor)),
            read: state.read_mark(ns, user, room).map(|id| id.to_string()),
            unread: internal::cached_unread_count(state, ns, user, room),
            data: server_events::room_data_json(state, ns, room),
            history,
            muted: internal::mute(state, ns, room, user),
            join: with_join.then(|| {
                let joined = self.join_position(state, room);
                RoomJoin {
                    joined: joined.as_ref().map(Position::to_string),
                    at: joined.and_then(|joined| state.member_event_time(ns, room, joined)),
                    only: (!facts.membership.is_member).then_some("session"),
                }
            }),
        })
    }
}
