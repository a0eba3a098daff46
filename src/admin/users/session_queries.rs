//! The admin routes that list sessions and users, or describe a single one.
//! *Stored* sessions come from the replicated state, and worker sockets from the nodes' routers.

use std::sync::Arc;

use moim_raft::{
    NodeId,
    command::{Namespace, Room, Sid, Stamp, User},
    internal,
    state::{Session, State},
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::value::RawValue;

use super::user_actions::BanDetails;
use crate::{
    admin::{
        common::request_response::{AdminFailure, AdminReadRequest, AdminReadResult, PathNameExtractor, scan_page},
        peers::{peer_requests, worker_sockets::Routers},
        rooms::room_queries::SessionLocation,
    },
    json::readable_json,
    node::Node,
    peer::{PEER_QUERY_TIMEOUT, PeerRequest, PeerResponse},
    session::owner::Owner,
    workers::operator_request::{Page, SocketFilter, SocketReport, listed_rooms},
};

const LISTED_MUTES_MAX: usize = 1000;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Sids")]
pub struct SessionList {
    sids: Vec<SessionRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Sid>,
    /// The nodes that did not respond, so their sockets are missing. Present only in a namespace that workers serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreachable: Option<Vec<String>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SidRow")]
struct SessionRow {
    #[serde(flatten)]
    location: SessionLocation,
    ns: Namespace,
    /// 1 for a new session; increases each time the session resumes.
    generation: u64,
    /// When the session lost its transport, in milliseconds since the Unix epoch. `null` while it is attached.
    lost_at: Option<Stamp>,
}

impl SessionRow {
    fn of(state: &State, session: &Session) -> Self {
        let lost_at = state.lost_since(session).map(|at| state.time_of_day_at(at));
        Self {
            location: SessionLocation::of(state, session),
            ns: session.ns.clone(),
            generation: session.generation,
            lost_at,
        }
    }

    /// `None` if the sid is invalid.
    fn of_worker_socket(sid: &str, socket: SocketReport) -> Option<Self> {
        let ns = socket.ns.clone();
        let generation = socket.generation.unwrap_or(1);
        Some(Self { location: SessionLocation::of_worker_socket(sid, socket)?, ns, generation, lost_at: None })
    }
}

/// `GET /v1/sids?ns=&node=&user=&limit=&after=`
pub async fn list_sessions(read: AdminReadRequest) -> AdminReadResult<SessionList> {
    let ns = read.ns()?;
    let limit = read.params.page_limit()?;
    let user =
        read.params.parse_name("user", |text| User::new(text))?.map(|user| read.node.chat.canonical_user_in(&ns, user));
    let after = read.params.parse_value("after", "a session id", Sid::parse)?;
    let node_name = read.params.get("node");
    let node_id = node_name.and_then(|name| find_node_id(&read.node, name));

    let read_stored_page = read.read_page(after.clone(), limit, |state, cursor, batch_limit| {
        let matching_row = |session: &Session| {
            let is_on_node = node_name.is_none() || node_id == Some(session.node);
            (session.ns == ns && is_on_node).then(|| SessionRow::of(state, session))
        };
        let (rows, next) = match &user {
            Some(user) => {
                let mut sessions = state.sessions_of(&ns, user);
                sessions.retain(|session| cursor.is_none_or(|cursor| session.sid > *cursor));
                scan_page(sessions.into_iter(), batch_limit, matching_row)
            }
            None => scan_page(state.sessions_after(cursor), batch_limit, matching_row),
        };
        (rows, next.map(|session| session.sid))
    });
    let response = read_stored_page.await.map(|(sids, next)| SessionList { sids, next, unreachable: None });
    let Some(mut routers) = Routers::of_namespace(&read.node, &ns) else { return Ok(response) };

    if let Some(name) = node_name {
        routers.retain_node(name);
    }
    // A worker socket's user is its sid.
    let filter = SocketFilter { ns: Some(ns), room: None, sid: user.as_ref().map(User::to_string) };
    let with_rooms = false;
    let sockets = routers.sockets(filter, with_rooms, after.as_ref().map(Sid::to_string), limit).await;
    Ok(response.map(|stored| merge_with_sockets(stored, sockets, limit, routers.unreachable())))
}

/// Prefers a live node, because a stopped learner may have the same name as the node that replaced it.
fn find_node_id(node: &Node, name: &str) -> Option<NodeId> {
    let members = moim_raft::internal::member_nodes(&node.store);
    let named_members = members.iter().filter(|member| member.info.name == name);
    named_members.max_by_key(|member| member.live).map(|member| member.id)
}

/// Merges two pages by sid. If both list a sid, the socket's row wins, because only the router knows its worker. The
/// stored sessions thus add only the clients that are away, or whose node did not respond.
fn merge_with_sockets(
    stored: SessionList,
    sockets: Page<String, SocketReport>,
    limit: usize,
    unreachable: Vec<String>,
) -> SessionList {
    // A socket with an invalid sid has no row, so both pages hold optional rows.
    let socket_page = sockets.map(|sid, socket| SessionRow::of_worker_socket(sid, socket));
    let stored_page = Page {
        rows: stored.sids.into_iter().map(|row| (row.location.sid.to_string(), Some(row))).collect(),
        next: stored.next.as_ref().map(Sid::to_string),
        total: 0, // The response has no total.
    };
    let keep_row_of_first_page = |_first: &mut Option<SessionRow>, _duplicate: Option<SessionRow>| {};
    let merged = Page::merge(vec![socket_page, stored_page], limit, keep_row_of_first_page);
    SessionList {
        sids: merged.rows.into_iter().filter_map(|(_, row)| row).collect(),
        next: merged.next.as_deref().and_then(Sid::parse),
        unreachable: Some(unreachable),
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OneSid")]
pub struct SessionDetails {
    #[serde(flatten)]
    row: SessionRow,
    #[schemars(with = "Vec<Room>")]
    rooms: Vec<String>,
    /// `websocket` or `polling`, as reported by the session's node. `null` if that node does not respond.
    transport: Option<String>,
}

/// `GET /v1/sids/{sid}`
pub async fn get_session(
    PathNameExtractor(sid): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<SessionDetails> {
    let workers = &read.node.workers;
    let stored_or_not_found = read.read_or_not_found("sid", |state| {
        let session = state.session(&Sid::parse(&sid)?)?;
        let rooms = if workers.serves(session.ns.as_str()) {
            listed_rooms(&state.socket_rooms(&session.sid).into_keys().collect(), &sid).map(str::to_owned).collect()
        } else {
            state.rooms_of_session(&session).iter().map(Room::to_string).collect()
        };
        Some(StoredSession { row: SessionRow::of(state, &session), rooms, session })
    });

    // A socket that a router reports takes precedence over the stored session. It has a stored session only if the
    // application uses recovery, so a "not found" error is deferred until the routers have been asked.
    let may_be_worker_socket = match &stored_or_not_found {
        Ok(stored) => workers.serves(stored.data.session.ns.as_str()),
        Err(_) => workers.is_enabled(),
    };
    if may_be_worker_socket {
        let mut routers = Routers::all(&read.node);
        if let Some(details) = find_worker_socket(&mut routers, &sid).await {
            return Ok(read.response_at_current_index(details));
        }
        let unreachable = routers.unreachable().join(", ");
        if stored_or_not_found.is_err() && !unreachable.is_empty() {
            return Err(AdminFailure::not_found(format!(
                "there is no such sid, unless it is on a node that did not respond: {unreachable}"
            )));
        }
    }

    let stored = stored_or_not_found?;
    let StoredSession { session, row, .. } = &stored.data;
    let transport = if row.location.attached { fetch_transport(&read.node, session).await } else { None };
    Ok(stored.map(|StoredSession { row, rooms, .. }| SessionDetails { row, rooms, transport }))
}

struct StoredSession {
    session: Session,
    row: SessionRow,
    rooms: Vec<String>,
}

async fn fetch_transport(node: &Arc<Node>, session: &Session) -> Option<String> {
    let request = PeerRequest::Transport(session.epoch());
    match peer_requests::send_request_to_node(node, session.node, request, PEER_QUERY_TIMEOUT).await? {
        PeerResponse::Transport(transport) => transport,
        _ => None,
    }
}

async fn find_worker_socket(routers: &mut Routers, sid: &str) -> Option<SessionDetails> {
    let filter = SocketFilter { sid: Some(sid.to_owned()), ..SocketFilter::default() };
    let with_rooms = true;
    let limit = 1;
    let (_, mut socket) = routers.sockets(filter, with_rooms, None, limit).await.rows.pop()?;
    let rooms = std::mem::take(&mut socket.rooms);
    let transport =
        socket.is_websocket.map(|is_websocket| if is_websocket { "websocket" } else { "polling" }.to_owned());
    Some(SessionDetails { row: SessionRow::of_worker_socket(sid, socket)?, rooms, transport })
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Users")]
pub struct UserList {
    users: Vec<UserRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
}

#[derive(Serialize, JsonSchema)]
struct UserRow {
    user: User,
    online: bool,
    rooms: usize,
    sids: usize,
}

/// `GET /v1/users?ns=&prefix=&limit=&after=`: users that have a session or a room, ordered by name.
pub async fn list_users(read: AdminReadRequest) -> AdminReadResult<UserList> {
    let ns = read.ns()?;
    let limit = read.params.page_limit()?;
    let prefix = read.params.get("prefix").unwrap_or_default();
    let after = read.params.parse_name("after", |text| User::new(text))?;
    let page = read.read_page(after, limit, |state, cursor, batch_limit| {
        let row = |user: &User| {
            let rooms = state.rooms_of_user(&ns, user).len();
            let sids = state.sids_of_user(&ns, user).len();
            let online = state.is_online(&ns, user);
            (rooms + sids > 0).then(|| UserRow { user: user.clone(), online, rooms, sids })
        };
        scan_page(state.users_after(&ns, prefix, cursor), batch_limit, row)
    });
    Ok(page.await.map(|(users, next)| UserList { users, next }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OneUser")]
pub struct UserDetails {
    user: User,
    /// True if the user is online in at least one namespace.
    online: bool,
    /// The user's ban, if one is in force.
    banned: Option<BanDetails>,
    namespaces: Vec<UserInNamespace>,
}

/// A user in one namespace.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UserIn")]
struct UserInNamespace {
    ns: Namespace,
    /// The status that other users see. A user stays online for `presence.grace` after losing the last transport.
    online: bool,
    rooms: Vec<Room>,
    sids: Vec<SessionLocation>,
    /// The rooms where the user is muted, up to 1,000. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    muted: Vec<Room>,
    /// The profile that the backend has set, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    info: Option<Box<RawValue>>,
}

/// `GET /v1/users/{user}`
pub async fn get_user(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<UserDetails> {
    let now = read.node.store.time();
    read.read_or_not_found("user", |state| {
        let user = state.canonical_user(User::new(name)?);
        let details_in = |ns: Namespace| {
            let rooms = state.rooms_of_user(&ns, &user);
            let sessions = state.sessions_of(&ns, &user);
            let sids: Vec<SessionLocation> =
                sessions.iter().map(|session| SessionLocation::of(state, session)).collect();
            let muted = internal::muted_rooms(state, &ns, &user, LISTED_MUTES_MAX);
            let info = internal::operator_profile(state, &ns, &user).as_deref().and_then(readable_json);
            let is_present = !rooms.is_empty() || !sids.is_empty() || !muted.is_empty() || info.is_some();
            is_present.then(|| UserInNamespace { online: state.is_online(&ns, &user), ns, rooms, sids, muted, info })
        };
        let namespaces: Vec<UserInNamespace> =
            state.namespaces_of_user(&user).into_iter().filter_map(details_in).collect();
        let online = namespaces.iter().any(|ns| ns.online);
        let banned: Option<BanDetails> = state.active_ban(&user).and_then(|ban| BanDetails::active_at(now, ban, state));
        (!namespaces.is_empty() || banned.is_some()).then_some(UserDetails { user, online, banned, namespaces })
    })
}
