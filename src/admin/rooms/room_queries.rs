//! Queries for rooms and their users. In a namespace that workers serve, the *live* rooms that each node's router
//! reports are merged with any *stored* ones that remain from the chat.
//!
//! A room's messages reach its members' sessions, except those that have *silenced* it, and any session that has
//! *entered* it individually.

use moim_raft::{
    NodeId, Store,
    command::{Namespace, Room, Sid, User},
    internal::{self, Counted},
    state::{RoomRecord, Session, State, listing::SessionCounts},
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::task::yield_now;

use crate::{
    admin::{
        common::request_response::{
            AdminReadRequest, AdminReadResponse, AdminReadResult, PathNameExtractor, STATE_SCAN_BATCH_ROWS, scan_page,
        },
        peers::worker_sockets::Routers,
    },
    chat::wire::server_events::{room_data_json, room_summary::HistoryAccess},
    workers::operator_request::{OperatorRequest, Page, SocketFilter, SocketReport},
};

/// Counts in batches, so that commands can be applied in between. Each batch returns its count and the next cursor.
async fn count_in_batches(
    store: &Store,
    mut count_batch: impl FnMut(&State, Option<&str>) -> (usize, Option<String>),
) -> usize {
    let (mut count, mut next) = store.read(|state| count_batch(state, None));
    while let Some(after) = next {
        yield_now().await;
        let (batch_count, cursor) = store.read(|state| count_batch(state, Some(&after)));
        count += batch_count;
        next = cursor;
    }
    count
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Rooms")]
pub struct RoomList {
    rooms: Vec<RoomRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Room>")]
    next: Option<String>,
    /// Nodes whose sockets are missing. Only in a worker namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreachable: Option<Vec<String>>,
}

#[derive(Serialize, JsonSchema)]
struct RoomRow {
    #[serde(flatten)]
    summary: RoomSummary,
    /// Sessions that receive the room's messages.
    sids: usize,
}

#[derive(Default, Serialize, JsonSchema)]
struct RoomSummary {
    #[schemars(with = "Room")]
    room: String,
    members: u64,
    /// Number of members who are online.
    online: usize,
    /// Number of entries in its history.
    entries: u64,
    /// The users of a direct conversation. Omitted for other rooms.
    #[serde(skip_serializing_if = "Option::is_none")]
    direct: Option<Vec<User>>,
    /// The data that the room stores for its members. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    /// Omitted unless the room hides earlier messages from new members.
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<HistoryAccess>,
}

impl RoomSummary {
    fn of_live_room(room: &str) -> Self {
        Self { room: room.to_owned(), ..Self::default() }
    }

    async fn of(store: &Store, ns: &Namespace, room: Room, record: &RoomRecord) -> Self {
        internal::prepare_online_count(store, ns, &room).await;
        store.read(|state| Self {
            members: record.members,
            online: internal::count_online_members(state, ns, &room),
            entries: state.count_entries(ns, &room, record),
            direct: state.conversation(ns, &room).map(|conversation| conversation.users),
            data: room_data_json(state, ns, &room),
            history: HistoryAccess::if_limited(state, ns, &room),
            room: room.to_string(),
        })
    }
}

/// Counts the sessions of a room's members, by scanning either the members or the users with a session, whichever are
/// fewer.
#[derive(Default)]
struct MemberSessionCounter {
    sessions_per_user: SessionCounts,
}

impl MemberSessionCounter {
    async fn count(&mut self, store: &Store, ns: &Namespace, room: &Room, members: usize) -> usize {
        let are_users_fewer =
            members > STATE_SCAN_BATCH_ROWS && internal::count_in_namespace(store, ns, Counted::Users).await < members;
        let sids = count_in_batches(store, |state, after| {
            if are_users_fewer {
                state.count_members_sids_by_session(ns, room, after, STATE_SCAN_BATCH_ROWS)
            } else {
                state.count_members_sids(ns, room, after, STATE_SCAN_BATCH_ROWS, &mut self.sessions_per_user)
            }
        });
        sids.await
    }
}

impl RoomRow {
    async fn of(
        store: &Store,
        ns: &Namespace,
        room: Room,
        record: &RoomRecord,
        counter: &mut MemberSessionCounter,
    ) -> Self {
        let member_sids = counter.count(store, ns, &room, record.members as usize).await;
        let entered =
            count_in_batches(store, |state, after| state.count_entered_sids(ns, &room, after, STATE_SCAN_BATCH_ROWS));
        let silenced =
            count_in_batches(store, |state, after| state.count_silenced_sids(ns, &room, after, STATE_SCAN_BATCH_ROWS));
        // Sessions may come and go between these counts, so the subtraction must not underflow.
        let sids = (member_sids + entered.await).saturating_sub(silenced.await);
        Self { summary: RoomSummary::of(store, ns, room, record).await, sids }
    }
}

/// `GET /v1/rooms?ns=&prefix=&limit=&after=`: rooms by name. The sessions of a room are counted in batches, so some
/// counts may be slightly newer than `applied`.
pub async fn list_rooms(read: AdminReadRequest) -> AdminReadResult<RoomList> {
    let ns = read.ns()?;
    let limit = read.params.page_limit()?;
    let prefix = read.params.get("prefix").unwrap_or_default();
    let Some(mut routers) = Routers::of_namespace(&read.node, &ns) else {
        let after = read.params.parse_name("after", |text| Room::new(text))?;
        return Ok(list_stored_rooms(&read, &ns, prefix, after, limit).await);
    };

    // The cursor may be the name of a live room, which need not be a valid `Room`. The scan of stored rooms thus starts
    // earlier, at the valid part of that name, and the rows up to the cursor are dropped.
    let after = read.params.get("after");
    let mut stored = list_stored_rooms(&read, &ns, prefix, after.and_then(longest_valid_prefix), limit).await;
    stored.data.rooms.retain(|row| after.is_none_or(|after| row.summary.room.as_str() > after));

    let request = OperatorRequest::Rooms { ns, prefix: prefix.to_owned(), after: after.map(str::to_owned), limit };
    let live = routers.counts::<String>(&request, limit).await;
    Ok(stored.map(|stored| merge_with_live_rooms(stored, live, limit, routers.unreachable())))
}

async fn list_stored_rooms(
    read: &AdminReadRequest,
    ns: &Namespace,
    prefix: &str,
    after: Option<Room>,
    limit: usize,
) -> AdminReadResponse<RoomList> {
    let page = read.read_page(after, limit, |state, after, limit| {
        let (rooms, next) = scan_page(state.rooms_after(ns, prefix, after), limit, |row| Some(row.clone()));
        (rooms, next.map(|(room, _)| room))
    });
    let page = page.await;
    let (records, last_room) = &page.data;
    let mut rooms = Vec::new();
    let mut counter = MemberSessionCounter::default();
    for (room, record) in records {
        rooms.push(RoomRow::of(&read.node.store, ns, room.clone(), record, &mut counter).await);
        yield_now().await;
    }
    let next = last_room.as_ref().map(Room::to_string);
    read.response_at_index(page.applied, RoomList { rooms, next, unreachable: None })
}

/// Merges two pages by name. A room that is in both keeps its stored summary, but takes the live count of sockets.
fn merge_with_live_rooms(
    stored: RoomList,
    live: Page<String, usize>,
    limit: usize,
    unreachable: Vec<String>,
) -> RoomList {
    let stored_rows = stored.rooms.into_iter().map(|row| (row.summary.room.clone(), row)).collect();
    let stored = Page { rows: stored_rows, next: stored.next, total: 0 };
    let live = live.map(|room, sids| RoomRow { summary: RoomSummary::of_live_room(room), sids });
    let Page { rows, next, .. } = Page::merge(vec![stored, live], limit, |stored, live| stored.sids = live.sids);
    RoomList { rooms: rows.into_iter().map(|(_, row)| row).collect(), next, unreachable: Some(unreachable) }
}

fn longest_valid_prefix(name: &str) -> Option<Room> {
    let ends = name.char_indices().map(|(index, char)| index + char.len_utf8());
    ends.map_while(|end| Room::new(&name[..end])).last()
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OneRoom")]
pub struct RoomDetailsResponse {
    #[serde(flatten)]
    summary: RoomSummary,
    ns: Namespace,
    users: Vec<MemberPresence>,
    /// These users' sessions. The first page also lists the sessions that entered the room individually.
    sids: Vec<SessionLocation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
    /// Total number of sockets across all pages. Only in a worker namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    sockets: Option<usize>,
    /// Nodes whose sockets are missing. Only in a worker namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreachable: Option<Vec<String>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Present")]
struct MemberPresence {
    user: User,
    online: bool,
}

/// A session, its user and its node.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Place")]
pub struct SessionLocation {
    pub sid: Sid,
    /// For a worker's socket, this repeats the sid.
    user: User,
    node: String,
    /// The worker that serves the socket. Omitted for the chat, and while the socket has no worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<String>,
    /// True while the session has a connection, false while it waits for its client to return.
    pub attached: bool,
}

impl SessionLocation {
    pub fn of(state: &State, session: &Session) -> Self {
        let sid = session.sid.clone();
        let user = session.user.clone();
        Self {
            sid,
            user,
            node: node_name_or_id(state, session.node),
            worker: None,
            attached: state.is_attached(session),
        }
    }

    /// `None` if the sid is invalid.
    pub(in crate::admin) fn of_worker_socket(
        sid: &str,
        SocketReport { node, worker, .. }: SocketReport,
    ) -> Option<Self> {
        Some(Self { sid: Sid::parse(sid)?, user: User::new(sid)?, node, worker, attached: true })
    }
}

fn node_name_or_id(state: &State, id: NodeId) -> String {
    state.node(id).map_or_else(|| id.to_string(), |node| node.info.name)
}

/// `GET /v1/rooms/{room}?ns=&limit=&after=`: a room with one page of its users. Only that page is read.
pub async fn get_room(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<RoomDetailsResponse> {
    let ns = read.ns()?;
    let limit = read.params.page_limit()?;
    let after = read.params.parse_name("after", |text| User::new(text))?;
    let stored = read_stored_room(&read, &ns, &name, after.clone(), limit).await;
    let Some(mut routers) = Routers::of_namespace(&read.node, &ns) else { return stored };

    let filter = SocketFilter { ns: Some(ns.clone()), room: Some(name.clone()), sid: None };
    let with_rooms = false;
    let live = routers.sockets(filter, with_rooms, after.as_ref().map(User::to_string), limit).await;
    let unreachable = routers.unreachable();
    let may_have_sockets = live.total > 0 || !unreachable.is_empty();
    let mut response = match stored {
        Ok(response) => response,
        Err(_) if may_have_sockets => read.read_state(|_| RoomDetailsResponse {
            summary: RoomSummary::of_live_room(&name),
            ns,
            users: Vec::new(),
            sids: Vec::new(),
            next: None,
            sockets: None,
            unreachable: None,
        }),
        Err(not_found) => return Err(not_found),
    };
    add_live_sockets(&mut response.data, live, unreachable);
    Ok(response)
}

fn add_live_sockets(room: &mut RoomDetailsResponse, live: Page<String, SocketReport>, unreachable: Vec<String>) {
    room.sids.extend(live.rows.into_iter().filter_map(|(sid, socket)| SessionLocation::of_worker_socket(&sid, socket)));
    // A worker socket's user is its sid, so one cursor serves both lists. The page ends at the lower of their cursors,
    // because rows beyond it would appear again on the next page.
    let cursors = [room.next.take(), live.next.and_then(User::new)];
    room.next = cursors.into_iter().flatten().min();
    if let Some(last) = &room.next {
        room.users.retain(|member| member.user <= *last);
        room.sids.retain(|session| session.user <= *last);
    }
    room.sockets = Some(live.total);
    room.unreachable = Some(unreachable);
}

async fn read_stored_room(
    read: &AdminReadRequest,
    ns: &Namespace,
    name: &str,
    after: Option<User>,
    limit: usize,
) -> AdminReadResult<RoomDetailsResponse> {
    let response = read.read_or_not_found("room", |state| {
        let room = state.canonical_room(ns, Room::new(name)?);
        let record = state.room(ns, &room)?;
        let is_first_page = after.is_none();
        let entered = if is_first_page { state.sids_entered(ns, &room, None, limit) } else { Vec::new() };
        Some((room, record, entered))
    })?;
    let (room, record, entered) = &response.data;
    let store = &read.node.store;

    let mut sids = Vec::new();
    for batch in entered.chunks(STATE_SCAN_BATCH_ROWS) {
        let location_of = |state: &State, sid| Some(SessionLocation::of(state, &state.session(sid)?));
        store.read(|state| sids.extend(batch.iter().filter_map(|sid| location_of(state, sid))));
        yield_now().await;
    }

    let members = read.read_page(after, limit, |state, after, limit| {
        // The one extra member tells `scan_page` whether more follow.
        let members = state.members(ns, room, after, limit.min(STATE_SCAN_BATCH_ROWS) + 1).into_iter();
        scan_page(members, limit, |user| Some(member_with_sessions(state, ns, room, user)))
    });
    let (members, next) = members.await.data;
    let (users, sessions): (Vec<_>, Vec<_>) = members.into_iter().unzip();
    sids.extend(sessions.into_iter().flatten());
    sids.sort_by(|a, b| a.sid.cmp(&b.sid));
    sids.dedup_by(|a, b| a.sid == b.sid);

    let summary = RoomSummary::of(store, ns, room.clone(), record).await;
    Ok(response.map(|_| RoomDetailsResponse {
        summary,
        ns: ns.clone(),
        users,
        sids,
        next,
        sockets: None,
        unreachable: None,
    }))
}

fn member_with_sessions(
    state: &State,
    ns: &Namespace,
    room: &Room,
    user: &User,
) -> (MemberPresence, Vec<SessionLocation>) {
    let mut sessions = state.sessions_of(ns, user);
    sessions.retain(|session| !state.is_room_silenced(ns, room, &session.sid));
    let locations = sessions.iter().map(|session| SessionLocation::of(state, session)).collect();
    (MemberPresence { online: state.is_online(ns, user), user: user.clone() }, locations)
}
