//! Routes that disconnect or ban a user, list the bans, or change a user's rooms. Each change is a command in the log.
//! Those that take access away use [`propose_removal`], which also waits for the other nodes to play them.

use std::sync::Arc;

use axum::extract::State;
use moim_raft::command::{Command, Namespace, Reply, Room, SessionEpoch, Sid, Stamp, User};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::socket_disconnect::disconnect_worker_socket;
use crate::{
    admin::{
        common::{
            canonical_names::{parse_canonical_room, parse_canonical_user, parse_canonical_user_in},
            mutation_helpers::{
                BodyWithExample, EmptyResponseData, JsonBody, MutationResponse, propose_and_await_play, quote_name,
            },
            request_response::{
                AdminFailure, AdminReadRequest, AdminReadResult, PathNameExtractor, QueryParams, await_fresh_state,
                scan_page,
            },
            size_limits::BAN_REASON_BYTES_MAX,
        },
        peers::removal_barrier::propose_removal,
    },
    chat::wire::names::UncheckedName,
    config::{Auth, value},
    node::Node,
};

pub(super) const DURATION_PATTERN: &str =
    r"^( *[0-9]+ *(ms|s|sec|m|min|h|d|w|((milli)?second|minute|hour|day|week)s?))+ *$";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Disconnect")]
pub struct DisconnectUserRequest {
    /// If true, the clients reconnect automatically and resume their sessions.
    #[serde(default)]
    pub(super) reconnect: bool,
}

impl BodyWithExample for DisconnectUserRequest {
    const EXAMPLE: &'static str = r#"{ "reconnect": true }"#;
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Disconnected")]
pub struct DisconnectUserResponse {
    /// Number of sessions that the user had.
    sessions: usize,
}

/// `POST /v1/users/{user}/disconnect`, with `{ reconnect? }`: ends the user's sessions, or only cuts their connections
/// if `reconnect` is true.
pub async fn disconnect_user(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    JsonBody(body): JsonBody<DisconnectUserRequest>,
) -> Result<MutationResponse<DisconnectUserResponse>, AdminFailure> {
    let user = parse_canonical_user(&node, &name)?;
    let epochs = sessions_of_user(&node, &user).await?;
    let mut sessions = epochs.len();
    // A worker socket's user is its sid, and the log has a session for it only if recovery is on.
    if sessions == 0
        && node.workers.is_enabled()
        && let Some(sid) = Sid::parse(&name)
    {
        sessions = match disconnect_worker_socket(&node, sid, body.reconnect).await {
            // The name may belong to a chat user and only look like a sid, so the failure is ignored.
            Err(_) if node.config.has_chat() => 0,
            disconnected => disconnected?,
        };
    }
    let command = if body.reconnect { Command::Lost(epochs) } else { Command::Disconnect { user } };
    propose_removal(&node, command).await?;
    Ok(MutationResponse::new(DisconnectUserResponse { sessions })
        .with_audit_detail(format!("reconnect: {}", body.reconnect)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Ban")]
pub struct BanRequest {
    /// Duration of the ban, such as `10m` or `7d`. If omitted, the ban is permanent.
    #[serde(rename = "for")]
    #[schemars(pattern(DURATION_PATTERN))]
    duration: Option<String>,
    /// Explanation for the user.
    #[serde(default)]
    #[schemars(length(max = BAN_REASON_BYTES_MAX))]
    reason: String,
}

impl BodyWithExample for BanRequest {
    const EXAMPLE: &'static str = r#"{ "for": "1h", "reason": "spam" }"#;
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "BanMade")]
pub struct BanResponse {
    /// Number of sessions that the user had.
    sessions: usize,
    /// When the ban expires, in milliseconds since the Unix epoch. `null` if it is permanent.
    until: Option<Stamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

/// `POST /v1/users/{user}/ban`, with `{ for?, reason? }`: bans the user from all namespaces until the ban expires or is
/// lifted.
pub async fn ban_user(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    JsonBody(body): JsonBody<BanRequest>,
) -> Result<MutationResponse<BanResponse>, AdminFailure> {
    let user = parse_canonical_user(&node, &name)?;
    let for_ms = parse_duration_ms(body.duration.as_deref(), "ban")?;
    if body.reason.len() > BAN_REASON_BYTES_MAX {
        return Err(AdminFailure::bad_request(format!("the reason must be at most {BAN_REASON_BYTES_MAX} bytes")));
    }

    let sessions = sessions_of_user(&node, &user).await?.len();
    let is_known = node.store.read(|state| state.is_known_user(&user));
    propose_removal(&node, Command::Ban { user: user.clone(), for_ms, reason: body.reason }).await?;

    let until = node.store.read(|state| state.active_ban(&user)?.until);
    let warning = if !is_known {
        Some("this name has no session and no room. Check its spelling with GET /v1/users")
    } else if node.config.auth == Some(Auth::Open) {
        Some("auth is open, so this user can come back under another name")
    } else {
        None
    };
    let response = BanResponse { sessions, until, warning };
    let detail = format!("for: {}", body.duration.as_deref().unwrap_or("ever"));
    Ok(MutationResponse::new(response).with_audit_detail(detail))
}

/// Parses the `for` of a ban or a mute, which `noun` names.
pub(super) fn parse_duration_ms(text: Option<&str>, noun: &str) -> Result<Option<u64>, AdminFailure> {
    let duration = text.map(value::duration::parse).transpose();
    let duration = duration.map_err(|why| AdminFailure::bad_request(format!("for: {why}")))?;
    if duration.is_some_and(|duration| duration.is_zero()) {
        return Err(AdminFailure::bad_request(format!("for must be longer than 0s; omit it for a permanent {noun}")));
    }
    Ok(duration.map(|duration| duration.as_millis().try_into().unwrap_or(u64::MAX)))
}

/// `POST /v1/users/{user}/unban`
pub async fn unban_user(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
) -> Result<MutationResponse, AdminFailure> {
    propose_and_await_play(&node, Command::Unban { user: parse_canonical_user(&node, &name)? }).await?;
    Ok(MutationResponse::new(EmptyResponseData {}))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "InRoom")]
pub struct RoomMembershipRequest {
    pub(super) room: UncheckedName,
}

impl BodyWithExample for RoomMembershipRequest {
    const EXAMPLE: &'static str = r#"{ "room": "lobby" }"#;
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    room: UncheckedName,
    /// If true, the user is muted before the join. Otherwise an existing mute stays as it is.
    #[serde(default)]
    muted: bool,
}

impl BodyWithExample for JoinRequest {
    const EXAMPLE: &'static str = RoomMembershipRequest::EXAMPLE;
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Joined")]
pub struct AddUserToRoomResponse {
    room: Room,
    /// Number of members in the room.
    count: u64,
}

/// `POST /v1/users/{user}/join?ns=`, with `{ room, muted? }`: makes the user a member of the room, even if they are
/// offline or their sessions have no rights to it.
pub async fn add_user_to_room(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    JsonBody(body): JsonBody<JoinRequest>,
) -> Result<MutationResponse<AddUserToRoomResponse>, AdminFailure> {
    let (ns, user, room) = parse_membership_request(&node, &name, &params, &body.room)?;
    if body.muted {
        let mute = Command::Mute { ns: ns.clone(), room: room.clone(), user: user.clone(), for_ms: None };
        propose_and_await_play(&node, mute).await?;
    }
    let reply = propose_and_await_play(&node, Command::Grant { ns, user, room: room.clone() }).await?.reply;
    let count = if let Reply::Joined { count } = reply { count } else { 0 };
    let detail = format!("room: {}{}", quote_name(room.as_str()), if body.muted { "; muted: true" } else { "" });
    Ok(MutationResponse::new(AddUserToRoomResponse { room, count }).with_audit_detail(detail))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Left")]
pub struct RemoveUserFromRoomResponse {
    room: Room,
}

/// `POST /v1/users/{user}/leave?ns=`, with `{ room }`: removes the user and all their sessions from the room.
pub async fn remove_user_from_room(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    JsonBody(body): JsonBody<RoomMembershipRequest>,
) -> Result<MutationResponse<RemoveUserFromRoomResponse>, AdminFailure> {
    let (ns, user, room) = parse_membership_request(&node, &name, &params, &body.room)?;
    propose_removal(&node, Command::Revoke { ns, user, room: room.clone() }).await?;
    let detail = format!("room: {}", quote_name(room.as_str()));
    Ok(MutationResponse::new(RemoveUserFromRoomResponse { room }).with_audit_detail(detail))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Bans")]
pub struct BanList {
    bans: Vec<BanRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
}

#[derive(Serialize, JsonSchema)]
struct BanRow {
    user: User,
    #[serde(flatten)]
    ban: BanDetails,
}

/// A ban, as it appears in responses.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Banned")]
pub struct BanDetails {
    /// When the ban expires, in milliseconds since the Unix epoch. `null` if it is permanent.
    until: Option<Stamp>,
    reason: String,
}

impl BanDetails {
    /// Returns `None` if the ban has expired by `now`. The state only notices the expiry with the next command, which
    /// may be a long time coming in a quiet cluster.
    pub fn active_at(now: Stamp, ban: moim_raft::state::Ban, state: &moim_raft::state::State) -> Option<Self> {
        state.is_ban_active(&ban, now).then_some(Self { until: ban.until, reason: ban.reason })
    }
}

/// `GET /v1/bans?limit=&after=`: the active bans, ordered by user.
pub async fn list_bans(read: AdminReadRequest) -> AdminReadResult<BanList> {
    let limit = read.params.page_limit()?;
    let after = read.params.parse_name("after", |text| User::new(text))?;
    let now = read.node.store.time();
    let page = read.read_page(after, limit, |state, after, limit| {
        let (bans, next) = scan_page(state.bans_after(after), limit, |(user, ban)| {
            Some(BanRow { user: user.clone(), ban: BanDetails::active_at(now, ban.clone(), state)? })
        });
        (bans, next.map(|(user, _)| user))
    });
    Ok(page.await.map(|(bans, next)| BanList { bans, next }))
}

pub(super) fn parse_membership_request(
    node: &Node,
    name: &str,
    params: &QueryParams,
    room: &UncheckedName,
) -> Result<(Namespace, User, Room), AdminFailure> {
    let ns = params.chat_namespace(node)?;
    let room = parse_canonical_room(node, &ns, &room.0)?;
    let user = parse_canonical_user_in(node, &ns, name)?;
    Ok((ns, user, room))
}

/// Returns the user's sessions in all namespaces, from a state at least as new as this request.
pub(super) async fn sessions_of_user(node: &Node, user: &User) -> Result<Vec<SessionEpoch>, AdminFailure> {
    await_fresh_state(node).await?;
    Ok(node.store.read(|state| {
        let sessions = state.namespaces_of_user(user).into_iter().flat_map(|ns| state.sessions_of(&ns, user));
        sessions.map(|session| session.epoch()).collect()
    }))
}
