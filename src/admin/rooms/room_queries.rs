//! Queries for namespaces, and for rooms with their users.

use std::collections::HashMap;

use moim_raft::{
    NodeId, Store,
    command::{Namespace, Room, Sid, User},
    internal,
    state::{RoomRecord, Session, State, listing::SessionCounts},
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::task::yield_now;

use crate::{
    admin::common::request_response::{
        AdminReadRequest, AdminReadResponse, AdminReadResult, PathNameExtractor, STATE_SCAN_BATCH_ROWS, scan_page,
    },
    chat::wire::server_events::room_data_json,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Namespaces")]
pub struct NamespaceList {
    namespaces: Vec<NamespaceRow>,
}

#[derive(Serialize, JsonSchema)]
struct NamespaceRow {
    ns: Namespace,
    rooms: usize,
    /// Users that have a session.
    users: usize,
    /// All sessions: attached ones, and those that are waiting for their client to return.
    sids: usize,
    /// Attached sessions.
    sockets: usize,
}

/// `GET /v1/namespaces`. Counting is done in batches, so some counts may be slightly newer than `applied`.
pub async fn list_namespaces(read: AdminReadRequest) -> AdminReadResponse<NamespaceList> {
    let store = &read.node.store;
    let found = read.read_state(State::lost_sessions);
    let mut detached: HashMap<Namespace, usize> = HashMap::new();
    for part in found.data.chunks(STATE_SCAN_BATCH_ROWS) {
        store.read(|state| {
            let sessions = part.iter().filter_map(|epoch| state.session(&epoch.sid));
            sessions.for_each(|session| *detached.entry(session.ns).or_default() += 1);
        });
        yield_now().await;
    }
    let mut namespaces = Vec::<NamespaceRow>::new();
    while let Some(ns) = &store.read(|state| state.namespaces_after(namespaces.last().map(|row| &row.ns)).next()) {
        let rooms = count_in_batches(store, |state, after| state.count_rooms(ns, after, STATE_SCAN_BATCH_ROWS)).await;
        let mut sids = 0;
        let users = count_in_batches(store, |state, after| {
            state.count_users(ns, after, STATE_SCAN_BATCH_ROWS, |of_user| sids += of_user)
        });
        let users = users.await;
        let sockets = sids.saturating_sub(detached.get(ns).copied().unwrap_or(0));
        namespaces.push(NamespaceRow { ns: ns.clone(), rooms, users, sids, sockets });
        yield_now().await;
    }
    found.map(|_| NamespaceList { namespaces })
}

/// Counts in batches, so that apply can continue between them. Each batch returns the name after which the next one
/// begins.
async fn count_in_batches(
    store: &Store,
    mut part: impl FnMut(&State, Option<&str>) -> (usize, Option<String>),
) -> usize {
    let (mut count, mut next) = store.read(|state| part(state, None));
    while let Some(after) = next {
        yield_now().await;
        let (more, then) = store.read(|state| part(state, Some(&after)));
        (count, next) = (count + more, then);
    }
    count
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Rooms")]
pub struct RoomList {
    rooms: Vec<RoomRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Room>,
}

#[derive(Serialize, JsonSchema)]
struct RoomRow {
    #[serde(flatten)]
    summary: RoomSummary,
    /// Sessions that receive the room's messages.
    sids: usize,
}

#[derive(Serialize, JsonSchema)]
struct RoomSummary {
    room: Room,
    members: u64,
    /// Number of members who are online.
    online: usize,
    /// Number of entries in its history.
    entries: u64,
    /// The users of a direct conversation. Left out for any other room.
    #[serde(skip_serializing_if = "Option::is_none")]
    direct: Option<Vec<User>>,
    /// The data that the room stores for its members. Left out if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
}

impl RoomSummary {
    async fn of(store: &Store, ns: &Namespace, room: Room, record: &RoomRecord) -> Self {
        internal::prepare_online_count(store, ns, &room).await;
        store.read(|state| Self {
            members: record.members,
            online: internal::count_online_members(state, ns, &room),
            entries: state.count_entries(ns, &room, record),
            direct: state.conversation(ns, &room).map(|conversation| conversation.users),
            data: room_data_json(state, ns, &room),
            room,
        })
    }
}

/// Counts the sessions of a room's members. It reads the members or the users that have a session, whichever are fewer.
#[derive(Default)]
struct MemberSessionCounter {
    cache: SessionCounts,
    /// Number of users that have a session. They are counted for the first large room.
    users: Option<usize>,
}

impl MemberSessionCounter {
    async fn count(&mut self, store: &Store, ns: &Namespace, room: &Room, members: usize) -> usize {
        if members > STATE_SCAN_BATCH_ROWS && self.users.is_none() {
            let users =
                count_in_batches(store, |state, after| state.count_users(ns, after, STATE_SCAN_BATCH_ROWS, drop));
            self.users = Some(users.await);
        }
        let sids = count_in_batches(store, |state, after| match self.users.is_some_and(|users| users < members) {
            true => state.count_members_sids_by_session(ns, room, after, STATE_SCAN_BATCH_ROWS),
            false => state.count_members_sids(ns, room, after, STATE_SCAN_BATCH_ROWS, &mut self.cache),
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
        let sids = counter.count(store, ns, &room, record.members as usize).await;
        let entered =
            count_in_batches(store, |state, after| state.count_entered_sids(ns, &room, after, STATE_SCAN_BATCH_ROWS));
        let silent =
            count_in_batches(store, |state, after| state.count_silenced_sids(ns, &room, after, STATE_SCAN_BATCH_ROWS));
        // Sessions may come and go between these counts, so the subtraction must not underflow.
        let sids = (sids + entered.await).saturating_sub(silent.await);
        Self { summary: RoomSummary::of(store, ns, room, record).await, sids }
    }
}

/// `GET /v1/rooms?ns=&prefix=&limit=&after=`: rooms by name. The sessions of a room are counted in batches, so some
/// counts may be slightly newer than `applied`.
pub async fn list_rooms(read: AdminReadRequest) -> AdminReadResult<RoomList> {
    let (ns, limit) = (read.ns()?, read.params.page_limit()?);
    let prefix = read.params.get("prefix").unwrap_or_default();
    let after = read.params.parse_name("after", |text| Room::new(text))?;
    let named = read.read_page(after, limit, |state, after, limit| {
        let (rooms, next) = scan_page(state.rooms_after(&ns, prefix, after), limit, |row| Some(row.clone()));
        (rooms, next.map(|(room, _)| room))
    });
    let named = named.await;
    let (mut rooms, mut counter) = (Vec::new(), MemberSessionCounter::default());
    for (room, record) in &named.data.0 {
        rooms.push(RoomRow::of(&read.node.store, &ns, room.clone(), record, &mut counter).await);
        yield_now().await;
    }
    Ok(named.map(|(_, next)| RoomList { rooms, next }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OneRoom")]
pub struct RoomDetailsResponse {
    #[serde(flatten)]
    summary: RoomSummary,
    ns: Namespace,
    users: Vec<MemberPresence>,
    /// Sessions of these users. The first page also has the sessions that entered the room individually.
    sids: Vec<SessionLocation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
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
    sid: Sid,
    user: User,
    node: String,
    /// True while the session has a connection, false while it waits for its client to return.
    pub attached: bool,
}

impl SessionLocation {
    pub fn of(state: &State, session: &Session) -> Self {
        let (sid, user) = (session.sid.clone(), session.user.clone());
        Self { sid, user, node: node_name(state, session.node), attached: state.is_attached(session) }
    }
}

/// Name of a node, or its id if the node was removed.
fn node_name(state: &State, id: NodeId) -> String {
    state.node(id).map_or_else(|| id.to_string(), |node| node.info.name)
}

/// `GET /v1/rooms/{room}?ns=&limit=&after=`: a room, with its users in pages. A page reads only its own users.
pub async fn get_room(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<RoomDetailsResponse> {
    let (ns, limit) = (read.ns()?, read.params.page_limit()?);
    let after = read.params.parse_name("after", |text| User::new(text))?;
    let found = read.read_or_not_found("room", |state| {
        let room = state.canonical_room(&ns, Room::new(name)?);
        let record = state.room(&ns, &room)?;
        // Only the first page lists the sessions that entered individually.
        let entered = if after.is_none() { state.sids_entered(&ns, &room, None, limit) } else { Vec::new() };
        Some((room, record, entered))
    })?;
    let (room, record, entered) = &found.data;
    let store = &read.node.store;
    let mut sids = Vec::new();
    for part in entered.chunks(STATE_SCAN_BATCH_ROWS) {
        let session_row = |state: &State, sid| Some(SessionLocation::of(state, &state.session(sid)?));
        store.read(|state| sids.extend(part.iter().filter_map(|sid| session_row(state, sid))));
        yield_now().await;
    }
    let members = read.read_page(after, limit, |state, after, limit| {
        let members = state.members(&ns, room, after, limit.min(STATE_SCAN_BATCH_ROWS) + 1).into_iter();
        scan_page(members, limit, |user| {
            let mut sessions = state.sessions_of(&ns, user);
            sessions.retain(|session| !state.is_room_silenced(&ns, room, &session.sid));
            let sessions: Vec<_> = sessions.iter().map(|session| SessionLocation::of(state, session)).collect();
            Some((MemberPresence { online: state.is_online(&ns, user), user: user.clone() }, sessions))
        })
    });
    let (members, next) = members.await.data;
    let (users, sessions): (Vec<_>, Vec<_>) = members.into_iter().unzip();
    sids.extend(sessions.into_iter().flatten());
    sids.sort_by(|a, b| a.sid.cmp(&b.sid));
    sids.dedup_by(|a, b| a.sid == b.sid);
    let summary = RoomSummary::of(store, &ns, room.clone(), record).await;
    Ok(found.map(|_| RoomDetailsResponse { summary, ns, users, sids, next }))
}
