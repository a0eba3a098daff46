//! Queries for sessions and users: lists and details.

use moim_raft::{
    command::{Namespace, Room, Sid, Stamp, User},
    state::{Session, State},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::user_actions::BanDetails;
use crate::{
    admin::{
        common::request_response::{AdminFailure, AdminReadRequest, AdminReadResult, PathNameExtractor, scan_page},
        peers::{peer_requests, worker_sockets::Routers},
        rooms::room_queries::SessionLocation,
    },
    peer::{PEER_QUERY_TIMEOUT, PeerRequest, PeerResponse},
    session::owner::Owner,
    workers::operator_request::{Page, SocketFilter, SocketReport, listed_rooms},
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Sids")]
pub struct SessionList {
    sids: Vec<SessionRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Sid>,
    /// Nodes whose sockets are missing. Only in a namespace of workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreachable: Option<Vec<String>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SidRow")]
struct SessionRow {
    #[serde(flatten)]
    place: SessionLocation,
    ns: Namespace,
    /// 1 for a new session; increases each time the session resumes.
    generation: u64,
    /// Time at which the session lost its transport, in milliseconds since the Unix epoch. `null` while it is attached.
    lost_at: Option<Stamp>,
}

impl SessionRow {
    fn of(state: &State, session: &Session) -> Self {
        let lost_at = state.lost_since(session).map(|at| state.time_of_day_at(at));
        Self {
            place: SessionLocation::of(state, session),
            ns: session.ns.clone(),
            generation: session.generation,
            lost_at,
        }
    }

    /// `None` if the sid is invalid.
    fn of_worker_socket(sid: &str, socket: SocketReport) -> Option<Self> {
        let ns = socket.ns.clone();
        let generation = socket.generation.unwrap_or(1);
        Some(Self { place: SessionLocation::of_worker_socket(sid, socket)?, ns, generation, lost_at: None })
    }
}

/// `GET /v1/sids?ns=&node=&user=&limit=&after=`
pub async fn list_sessions(read: AdminReadRequest) -> AdminReadResult<SessionList> {
    let ns = read.ns()?;
    let limit = read.params.page_limit()?;
    let user =
        read.params.parse_name("user", |text| User::new(text))?.map(|user| read.node.chat.canonical_user_in(&ns, user));
    let after = read.params.parse_value("after", "a session id", Sid::parse)?;
    let node = read.params.get("node");
    let members = moim_raft::internal::member_nodes(&read.node.store);
    let found = read.read_page(after.clone(), limit, |state, after, limit| {
        // A stopped learner may have the name of the node that has replaced it.
        let node = node.map(|name| {
            members.iter().filter(|node| node.info.name == name).max_by_key(|node| node.live).map(|node| node.id)
        });
        let wanted = |session: &Session| {
            let here = node.is_none_or(|node| node == Some(session.node));
            (session.ns == ns && here).then(|| SessionRow::of(state, session))
        };
        let (sids, next) = match &user {
            Some(user) => {
                let mut sessions = state.sessions_of(&ns, user);
                sessions.retain(|session| after.is_none_or(|after| session.sid > *after));
                scan_page(sessions.into_iter(), limit, wanted)
            }
            None => scan_page(state.sessions_after(after), limit, wanted),
        };
        (sids, next.map(|session| session.sid))
    });
    let found = found.await;
    let Some(mut routers) = Routers::of_namespace(&read.node, &ns) else {
        return Ok(found.map(|(sids, next)| SessionList { sids, next, unreachable: None }));
    };

    if let Some(node) = node {
        routers.retain_node(node);
    }
    let filter = SocketFilter { ns: Some(ns), room: None, sid: user.as_ref().map(User::to_string) };
    let live = routers.sockets(filter, false, after.as_ref().map(Sid::to_string), limit).await;
    let live = live.map(|sid, socket| SessionRow::of_worker_socket(sid, socket));
    // The log adds the sessions of clients that are away, or on a node that has not responded.
    Ok(found.map(|(rows, next)| {
        let rows = rows.into_iter().map(|row| (row.place.sid.to_string(), Some(row))).collect();
        let stored = Page { rows, next: next.as_ref().map(Sid::to_string), total: 0 };
        let Page { rows, next, .. } = Page::merge(vec![live, stored], limit, |_, _| {});
        let sids = rows.into_iter().filter_map(|(_, row)| row).collect();
        SessionList { sids, next: next.as_deref().and_then(Sid::parse), unreachable: Some(routers.unreachable()) }
    }))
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
    PathNameExtractor(text): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<SessionDetails> {
    let workers = &read.node.workers;
    let found = read.read_or_not_found("sid", |state| {
        let session = state.session(&Sid::parse(&text)?)?;
        let rooms = if workers.serves(session.ns.as_str()) {
            listed_rooms(&state.socket_rooms(&session.sid).into_keys().collect(), &text).map(str::to_owned).collect()
        } else {
            state.rooms_of_session(&session).iter().map(Room::to_string).collect()
        };
        Some((SessionRow::of(state, &session), rooms, session))
    });
    if found.as_ref().map_or(workers.is_enabled(), |found| workers.serves(found.data.2.ns.as_str())) {
        let mut routers = Routers::all(&read.node);
        if let Some(details) = find_worker_socket(&mut routers, &text).await {
            return Ok(read.read_state(|_| details));
        }
        let unreachable = routers.unreachable().join(", ");
        if found.is_err() && !unreachable.is_empty() {
            return Err(AdminFailure::not_found(format!(
                "there is no such sid, unless it is on a node that did not respond: {unreachable}"
            )));
        }
    }
    let found = found?;
    let session = &found.data.2;
    let transport = if found.data.0.place.attached {
        peer_requests::send_request_to_node(
            &read.node,
            session.node,
            PeerRequest::Transport(session.epoch()),
            PEER_QUERY_TIMEOUT,
        )
        .await
    } else {
        None
    };
    let transport = match transport {
        Some(PeerResponse::Transport(transport)) => transport,
        _ => None,
    };
    Ok(found.map(|(row, rooms, _)| SessionDetails { row, rooms, transport }))
}

async fn find_worker_socket(routers: &mut Routers, sid: &str) -> Option<SessionDetails> {
    let filter = SocketFilter { sid: Some(sid.to_owned()), ..SocketFilter::default() };
    let (_, mut socket) = routers.sockets(filter, true, None, 1).await.rows.pop()?;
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
    let found = read.read_page(after, limit, |state, after, limit| {
        let row = |user: &User| {
            let rooms = state.rooms_of_user(&ns, user).len();
            let sids = state.sids_of_user(&ns, user).len();
            let online = state.is_online(&ns, user);
            (rooms + sids > 0).then(|| UserRow { user: user.clone(), online, rooms, sids })
        };
        scan_page(state.users_after(&ns, prefix, after), limit, row)
    });
    Ok(found.await.map(|(users, next)| UserList { users, next }))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OneUser")]
pub struct UserDetails {
    user: User,
    /// True if the user is online in at least one namespace.
    online: bool,
    /// The user's ban, if one is in force now.
    banned: Option<BanDetails>,
    namespaces: Vec<UserInNamespace>,
}

/// A user in one namespace.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "UserIn")]
struct UserInNamespace {
    ns: Namespace,
    /// Online status as other users see it: for the time `presence.grace`, a user without a transport still counts as
    /// online.
    online: bool,
    rooms: Vec<Room>,
    sids: Vec<SessionLocation>,
}

/// `GET /v1/users/{user}`
pub async fn get_user(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<UserDetails> {
    let now = read.node.store.time();
    read.read_or_not_found("user", |state| {
        let user = state.canonical_user(User::new(name)?);
        let within = |ns: Namespace| {
            let rooms = state.rooms_of_user(&ns, &user);
            let sessions = state.sessions_of(&ns, &user);
            let sids: Vec<SessionLocation> =
                sessions.iter().map(|session| SessionLocation::of(state, session)).collect();
            let known = !rooms.is_empty() || !sids.is_empty();
            known.then(|| UserInNamespace { online: state.is_online(&ns, &user), ns, rooms, sids })
        };
        let namespaces: Vec<UserInNamespace> = state.namespaces_of_user(&user).into_iter().filter_map(within).collect();
        let online = namespaces.iter().any(|ns| ns.online);
        let banned: Option<BanDetails> = state.active_ban(&user).and_then(|ban| BanDetails::active_at(now, ban, state));
        (!namespaces.is_empty() || banned.is_some()).then_some(UserDetails { user, online, banned, namespaces })
    })
}
