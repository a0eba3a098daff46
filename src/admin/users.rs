//! Operators' changes to a user: connections, bans and room memberships. Each change is a command in the log, so it
//! applies on all nodes and survives a restart.

use std::sync::Arc;

use axum::extract::State;
use moim_raft::command::{Command, Holder, Namespace, Reply, Room, Stamp, User};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    answer::{AdminFailure, NameInPath, Params, ReadRequest, page},
    change::{Body, Done, Nothing, RequestBody, carry_out},
    inspect::FoundAnswer,
};
use crate::{
    chat::wire::names::SentName,
    config::{Auth, value},
    node::Node,
    socketio::name_rule,
};

/// Largest size of a ban's reason, in bytes. It is limited because every node stores it.
const REASON_BYTES_MAX: usize = 1024;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Disconnect {
    /// If true, the clients reconnect by themselves and resume their sessions.
    #[serde(default)]
    reconnect: bool,
}

impl RequestBody for Disconnect {
    const EXAMPLE: &'static str = r#"{ "reconnect": true }"#;
}

#[derive(Serialize, JsonSchema)]
pub struct Disconnected {
    /// Number of sessions that the user had.
    sessions: usize,
}

/// `POST /v1/users/{user}/disconnect`, with `{ reconnect? }`: ends the user's sessions, or only cuts their connections
/// if `reconnect` is true.
pub async fn disconnect(
    State(node): State<Arc<Node>>,
    NameInPath(name): NameInPath,
    Body(asked): Body<Disconnect>,
) -> Result<Done<Disconnected>, AdminFailure> {
    let user = user(&node, &name)?;
    let holders = sessions(&node, &user).await?;
    let sessions = holders.len();
    match asked.reconnect {
        // The clients reconnect by themselves and resume their sessions.
        true => carry_out(&node, Command::Lost(holders)).await?,
        false => carry_out(&node, Command::Disconnect { user }).await?,
    };
    Ok(Done::new(Disconnected { sessions }).detail(format!("reconnect: {}", asked.reconnect)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Ban {
    /// Length of the ban, such as `10m` or `7d`. The ban has no end if this is missing.
    #[serde(rename = "for")]
    time: Option<String>,
    /// Text for the user.
    #[serde(default)]
    reason: String,
}

impl RequestBody for Ban {
    const EXAMPLE: &'static str = r#"{ "for": "1h", "reason": "spam" }"#;
}

#[derive(Serialize, JsonSchema)]
pub struct BanMade {
    /// Number of sessions that the user had.
    sessions: usize,
    /// End of the ban in milliseconds since the Unix epoch. `null` if it has no end.
    until: Option<Stamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

/// `POST /v1/users/{user}/ban`, with `{ for?, reason? }`: bans the user from all namespaces until the time is over or
/// `unban` is called.
pub async fn ban(
    State(node): State<Arc<Node>>,
    NameInPath(name): NameInPath,
    Body(asked): Body<Ban>,
) -> Result<Done<BanMade>, AdminFailure> {
    let user = user(&node, &name)?;
    let time = asked.time.as_deref().map(value::duration::parse).transpose();
    let time = time.map_err(|why| AdminFailure::bad_request(format!("for: {why}")))?;
    if time.is_some_and(|time| time.is_zero()) {
        return Err(AdminFailure::bad_request("for must be longer than 0s; without it a ban has no end"));
    }
    if asked.reason.len() > REASON_BYTES_MAX {
        return Err(AdminFailure::bad_request(format!("a reason has at most {REASON_BYTES_MAX} bytes")));
    }
    let sessions = sessions(&node, &user).await?.len();
    let is_known = node.store.read(|state| state.knows(&user));
    let for_ms = time.map(|time| time.as_millis().try_into().unwrap_or(u64::MAX));
    carry_out(&node, Command::Ban { user: user.clone(), for_ms, reason: asked.reason }).await?;
    let until = node.store.read(|state| state.ban_of(&user)?.until);
    let warning = match node.config.auth {
        _ if !is_known => Some("nobody with this name is here: see that it is written as in the list of users"),
        Some(Auth::Open) => Some("auth is open, so this user can come back under another name"),
        _ => None,
    };
    let made = BanMade { sessions, until, warning };
    Ok(Done::new(made).detail(format!("for: {}", asked.time.as_deref().unwrap_or("ever"))))
}

/// `POST /v1/users/{user}/unban`
pub async fn unban(State(node): State<Arc<Node>>, NameInPath(name): NameInPath) -> Result<Done, AdminFailure> {
    carry_out(&node, Command::Unban { user: user(&node, &name)? }).await?;
    Ok(Done::new(Nothing {}))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InRoom {
    room: SentName,
}

impl RequestBody for InRoom {
    const EXAMPLE: &'static str = r#"{ "room": "lobby" }"#;
}

#[derive(Serialize, JsonSchema)]
pub struct Joined {
    room: Room,
    /// Number of the room's members.
    count: u64,
}

/// `POST /v1/users/{user}/join?ns=`, with `{ room }`: makes the user a member of the room. The user may be offline, and
/// their sessions need no right for the room.
pub async fn join(
    State(node): State<Arc<Node>>,
    NameInPath(name): NameInPath,
    params: Params,
    Body(asked): Body<InRoom>,
) -> Result<Done<Joined>, AdminFailure> {
    let (ns, user, room) = in_room(&node, &name, &params, &asked)?;
    let reply = carry_out(&node, Command::Grant { ns, user, room: room.clone() }).await?.reply;
    let count = if let Reply::Joined { count } = reply { count } else { 0 };
    let detail = format!("room: {room:?}");
    Ok(Done::new(Joined { room, count }).detail(detail))
}

#[derive(Serialize, JsonSchema)]
pub struct Left {
    room: Room,
}

/// `POST /v1/users/{user}/leave?ns=`, with `{ room }`: takes the user out of the room, with all their sessions.
pub async fn leave(
    State(node): State<Arc<Node>>,
    NameInPath(name): NameInPath,
    params: Params,
    Body(asked): Body<InRoom>,
) -> Result<Done<Left>, AdminFailure> {
    let (ns, user, room) = in_room(&node, &name, &params, &asked)?;
    carry_out(&node, Command::Revoke { ns, user, room: room.clone() }).await?;
    let detail = format!("room: {room:?}");
    Ok(Done::new(Left { room }).detail(detail))
}

#[derive(Serialize, JsonSchema)]
pub struct Bans {
    bans: Vec<BanRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
}

#[derive(Serialize, JsonSchema)]
struct BanRow {
    user: User,
    #[serde(flatten)]
    ban: Banned,
}

/// A ban, as it appears in responses.
#[derive(Serialize, JsonSchema)]
pub struct Banned {
    /// End of the ban in milliseconds since the Unix epoch. `null` if it has no end.
    until: Option<Stamp>,
    reason: String,
}

impl Banned {
    /// Returns `None` for a ban that has expired at `now`. The state notices the expiry only with the next command,
    /// which may take long in a quiet cluster.
    pub fn at(now: Stamp, ban: moim_raft::state::Ban, state: &moim_raft::state::State) -> Option<Self> {
        state.holds(&ban, now).then_some(Self { until: ban.until, reason: ban.reason })
    }
}

/// `GET /v1/bans?limit=&after=`: the bans that are in force now, ordered by user.
pub async fn bans(read: ReadRequest) -> FoundAnswer<Bans> {
    let limit = read.params.limit()?;
    let after = read.params.name("after", |text| User::new(text))?;
    let now = read.node.store.time();
    let found = read.page(after, limit, |state, after, limit| {
        let (bans, next) = page(state.bans_after(after), limit, |(user, ban)| {
            Some(BanRow { user: user.clone(), ban: Banned::at(now, ban.clone(), state)? })
        });
        (bans, next.map(|(user, _)| user))
    });
    Ok(found.await.map(|(bans, next)| Bans { bans, next }))
}

/// The user that an operator means with this name.
pub(super) fn user(node: &Node, name: &str) -> Result<User, AdminFailure> {
    let user = User::new(name).ok_or_else(|| AdminFailure::bad_request(name_rule("a user's name", name)))?;
    Ok(node.chat.user_meant(user))
}

/// The room that an operator means with this name.
pub(super) fn room(node: &Node, ns: &Namespace, name: &str) -> Result<Room, AdminFailure> {
    let room = Room::new(name).ok_or_else(|| AdminFailure::bad_request(name_rule("a room's name", name)))?;
    Ok(node.chat.room_meant(ns, room))
}

fn in_room(node: &Node, name: &str, params: &Params, asked: &InRoom) -> Result<(Namespace, User, Room), AdminFailure> {
    let ns = params.served_ns(node)?;
    let room = room(node, &ns, &asked.room.0)?;
    Ok((ns, user(node, name)?, room))
}

/// Returns the user's sessions in all namespaces, at least as new as this request.
pub(super) async fn sessions(node: &Node, user: &User) -> Result<Vec<Holder>, AdminFailure> {
    node.store.linearizable().await.map_err(|e| AdminFailure::unavailable(e.why()))?;
    Ok(node.store.read(|state| {
        let sessions = state.namespaces().into_iter().flat_map(|ns| state.sessions_of(&ns, user));
        sessions.map(|session| session.holder()).collect()
    }))
}
