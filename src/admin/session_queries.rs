//! Queries for sessions and users: lists and details.

use moim_raft::{
    command::{Namespace, Room, Sid, Stamp, User},
    state::{Session, State},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    peer,
    request_response::{NameInPath, ReadRequest, scan_page},
    room_queries::{Place, ReadResult},
    user_actions::Banned,
};
use crate::peer::{PeerRequest, PeerResponse, QUERY_TIMEOUT};

#[derive(Serialize, JsonSchema)]
pub struct Sids {
    sids: Vec<SidRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Sid>,
}

#[derive(Serialize, JsonSchema)]
struct SidRow {
    #[serde(flatten)]
    place: Place,
    ns: Namespace,
    generation: u64,
    /// Time at which the session lost its transport, in milliseconds since the Unix epoch. `null` while it is attached.
    lost_at: Option<Stamp>,
}

impl SidRow {
    fn of(state: &State, session: &Session) -> Self {
        let lost_at = state.lost_since(session).map(|at| state.time_of_day_at(at));
        Self { place: Place::of(state, session), ns: session.ns.clone(), generation: session.generation, lost_at }
    }
}

/// `GET /v1/sids?ns=&node=&user=&limit=&after=`
pub async fn list_sessions(read: ReadRequest) -> ReadResult<Sids> {
    let (ns, limit) = (read.ns()?, read.params.limit()?);
    let user = read.params.name("user", |text| User::new(text))?.map(|user| read.node.chat.resolve_user(user));
    let after = read.params.parsed("after", "the id of a session", Sid::parse)?;
    let node = read.params.get("node");
    let found = read.read_page(after, limit, |state, after, limit| {
        let node = node.map(|name| state.nodes().into_iter().find(|node| node.info.name == name).map(|node| node.id));
        let wanted = |session: &Session| {
            let here = node.is_none_or(|node| node == Some(session.node));
            (session.ns == ns && here).then(|| SidRow::of(state, session))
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
    Ok(found.await.map(|(sids, next)| Sids { sids, next }))
}

#[derive(Serialize, JsonSchema)]
pub struct OneSid {
    #[serde(flatten)]
    row: SidRow,
    rooms: Vec<Room>,
    /// `websocket` or `polling`, as reported by the session's node. `null` if that node does not respond.
    transport: Option<String>,
}

/// `GET /v1/sids/{sid}`
pub async fn get_session(NameInPath(text): NameInPath, read: ReadRequest) -> ReadResult<OneSid> {
    let found = read.read_or_not_found("sid", |state| {
        let session = state.session(&Sid::parse(&text)?)?;
        Some((SidRow::of(state, &session), state.rooms_of_session(&session), session))
    })?;
    let session = &found.data.2;
    let transport = match found.data.0.place.attached {
        true => {
            peer::send_request(&read.node, session.node, PeerRequest::Transport(session.epoch()), QUERY_TIMEOUT).await
        }
        false => None,
    };
    let transport = match transport {
        Some(PeerResponse::Transport(transport)) => transport,
        _ => None,
    };
    Ok(found.map(|(row, rooms, _)| OneSid { row, rooms, transport }))
}

#[derive(Serialize, JsonSchema)]
pub struct Users {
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
pub async fn list_users(read: ReadRequest) -> ReadResult<Users> {
    let (ns, limit) = (read.ns()?, read.params.limit()?);
    let prefix = read.params.get("prefix").unwrap_or_default();
    let after = read.params.name("after", |text| User::new(text))?;
    let found = read.read_page(after, limit, |state, after, limit| {
        let row = |user: &User| {
            let (rooms, sids) = (state.rooms_of_user(&ns, user).len(), state.sids_of_user(&ns, user).len());
            let online = state.is_online(&ns, user);
            (rooms + sids > 0).then(|| UserRow { user: user.clone(), online, rooms, sids })
        };
        scan_page(state.users_after(&ns, prefix, after), limit, row)
    });
    Ok(found.await.map(|(users, next)| Users { users, next }))
}

#[derive(Serialize, JsonSchema)]
pub struct OneUser {
    user: User,
    /// True if the user is online in at least one namespace.
    online: bool,
    /// The user's ban, if one is in force now.
    banned: Option<Banned>,
    namespaces: Vec<UserIn>,
}

/// A user in one namespace.
#[derive(Serialize, JsonSchema)]
struct UserIn {
    ns: Namespace,
    /// Online status as other users see it: for the time `presence.grace`, a user without a transport still counts as
    /// online.
    online: bool,
    rooms: Vec<Room>,
    sids: Vec<Place>,
}

/// `GET /v1/users/{user}`
pub async fn get_user(NameInPath(name): NameInPath, read: ReadRequest) -> ReadResult<OneUser> {
    let now = read.node.store.time();
    read.read_or_not_found("user", |state| {
        let user = state.resolve_user(User::new(name)?);
        let within = |ns: Namespace| {
            let (rooms, sessions) = (state.rooms_of_user(&ns, &user), state.sessions_of(&ns, &user));
            let sids: Vec<Place> = sessions.iter().map(|session| Place::of(state, session)).collect();
            let known = !rooms.is_empty() || !sids.is_empty();
            known.then(|| UserIn { online: state.is_online(&ns, &user), ns, rooms, sids })
        };
        let namespaces: Vec<UserIn> = state.namespaces().into_iter().filter_map(within).collect();
        let online = namespaces.iter().any(|ns| ns.online);
        let banned: Option<Banned> = state.active_ban(&user).and_then(|ban| Banned::active_at(now, ban, state));
        (!namespaces.is_empty() || banned.is_some()).then_some(OneUser { user, online, banned, namespaces })
    })
}
