//! Routes that make a user read-only in a room, undo that, and list a room's mutes.

use std::sync::Arc;

use axum::extract::State;
use moim_raft::{
    command::{Command, Mute, Room, Stamp, User},
    internal,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::user_actions::{DURATION_PATTERN, RoomMembershipRequest, parse_duration_ms, parse_membership_request};
use crate::{
    admin::{
        common::{
            canonical_names::parse_canonical_room,
            mutation_helpers::{
                BodyWithExample, EmptyResponseData, JsonBody, MutationResponse, propose_and_await_play, quote_name,
            },
            request_response::{
                AdminFailure, AdminReadRequest, AdminReadResult, PathNameExtractor, QueryParams, scan_page,
            },
        },
        peers::removal_barrier::propose_removal,
    },
    chat::wire::names::UncheckedName,
    node::Node,
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MuteRequest {
    room: UncheckedName,
    /// Duration of the mute, such as `10m` or `7d`. If omitted, it lasts until it is lifted.
    #[serde(rename = "for")]
    #[schemars(pattern(DURATION_PATTERN))]
    duration: Option<String>,
}

impl BodyWithExample for MuteRequest {
    const EXAMPLE: &'static str = r#"{ "room": "lobby", "for": "10m" }"#;
}

#[derive(Serialize, JsonSchema)]
pub struct Muted {
    room: Room,
    /// When the mute ends, in milliseconds since the Unix epoch. `null` if it lasts until it is lifted.
    until: Option<Stamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

/// `POST /v1/users/{user}/mute?ns=`, with `{ room, for? }`. The user need not be a member.
pub async fn mute_user(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    JsonBody(body): JsonBody<MuteRequest>,
) -> Result<MutationResponse<Muted>, AdminFailure> {
    let (ns, user, room) = parse_membership_request(&node, &name, &params, &body.room)?;
    let for_ms = parse_duration_ms(body.duration.as_deref(), "mute")?;
    propose_removal(&node, Command::Mute { ns: ns.clone(), room: room.clone(), user: user.clone(), for_ms }).await?;

    let (mute, is_member) =
        node.store.read(|state| (internal::mute(state, &ns, &room, &user), state.is_member(&ns, &user, &room)));
    let warning = if for_ms.is_some() && mute.is_some_and(|mute| mute.until.is_none()) {
        Some("this user was already muted until further notice, and stays so. To shorten that, unmute them first")
    } else {
        (!is_member).then_some("this user is not a member of this room. Check the spelling of both names")
    };
    let detail = format!("room: {}; for: {}", quote_name(room.as_str()), body.duration.as_deref().unwrap_or("ever"));
    Ok(MutationResponse::new(Muted { room, until: mute.and_then(|mute| mute.until), warning })
        .with_audit_detail(detail))
}

/// `POST /v1/users/{user}/unmute?ns=`, with `{ room }`
pub async fn unmute_user(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    JsonBody(body): JsonBody<RoomMembershipRequest>,
) -> Result<MutationResponse, AdminFailure> {
    let (ns, user, room) = parse_membership_request(&node, &name, &params, &body.room)?;
    let detail = format!("room: {}", quote_name(room.as_str()));
    propose_and_await_play(&node, Command::Unmute { ns, room, user }).await?;
    Ok(MutationResponse::new(EmptyResponseData {}).with_audit_detail(detail))
}

#[derive(Serialize, JsonSchema)]
pub struct MuteList {
    mutes: Vec<MuteRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
}

#[derive(Serialize, JsonSchema)]
struct MuteRow {
    user: User,
    /// When the mute ends, in milliseconds since the Unix epoch. `null` if it lasts until it is lifted.
    until: Option<Stamp>,
}

/// `GET /v1/rooms/{room}/mutes?ns=&limit=&after=`: ordered by user.
pub async fn list_mutes(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<MuteList> {
    let ns = read.ns()?;
    let room = parse_canonical_room(&read.node, &ns, &name)?;
    let limit = read.params.page_limit()?;
    let after = read.params.parse_name("after", |text| User::new(text))?;
    let page = read.read_page(after, limit, |state, after, limit| {
        let row = |(user, Mute { until }): &(User, Mute)| Some(MuteRow { user: user.clone(), until: *until });
        let (mutes, next) = scan_page(internal::mutes_after(state, &ns, &room, after), limit, row);
        (mutes, next.map(|(user, _)| user))
    });
    Ok(page.await.map(|(mutes, next)| MuteList { mutes, next }))
}
