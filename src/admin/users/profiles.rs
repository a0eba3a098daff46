//! Routes that read and set the `info` that other users see. It overrides the one from a user's token.

use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use moim_raft::{
    command::{Command, Namespace, User},
    internal,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    admin::common::{
        canonical_names::parse_canonical_user_in,
        mutation_helpers::{BodyWithExample, EmptyResponseData, JsonBody, MutationResponse, propose_and_await_play},
        request_response::{AdminFailure, AdminReadRequest, AdminReadResult, PathNameExtractor, QueryParams},
        size_limits::{PROFILES_PER_REQUEST_MAX, checked_profile},
    },
    chat::wire::names::UncheckedName,
    json::readable_json,
    node::Node,
};

/// Each profile costs a read per room of its user, and messages wait while a command is applied.
const PROFILES_PER_COMMAND: usize = 100;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProfileRequest {
    /// An object or a string of up to 1 KiB. `null` deletes it.
    info: Box<RawValue>,
}

impl BodyWithExample for ProfileRequest {
    const EXAMPLE: &'static str = r#"{ "info": { "name": "Ada Lovelace" } }"#;
}

/// `POST /v1/users/{user}/profile?ns=`. The user need not have connected yet.
pub async fn set_profile(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    JsonBody(body): JsonBody<ProfileRequest>,
) -> Result<MutationResponse, AdminFailure> {
    let ns = params.chat_namespace(&node)?;
    let profiles = vec![parse_profile(&node, &ns, &name, &body.info)?];
    propose_and_await_play(&node, Command::SetProfiles { ns, profiles }).await?;
    Ok(MutationResponse::new(EmptyResponseData {}))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProfilesRequest {
    #[schemars(length(max = PROFILES_PER_REQUEST_MAX))]
    profiles: Vec<UserWithInfo>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct UserWithInfo {
    user: UncheckedName,
    /// An object or a string of up to 1 KiB. `null` deletes it.
    info: Box<RawValue>,
}

impl BodyWithExample for ProfilesRequest {
    const EXAMPLE: &'static str = r#"{ "profiles": [{ "user": "ada", "info": { "name": "Ada Lovelace" } }] }"#;
}

/// `POST /v1/profiles?ns=`. All profiles are checked before any is stored, and an interrupted request can be retried.
pub async fn set_profiles(
    State(node): State<Arc<Node>>,
    params: QueryParams,
    JsonBody(body): JsonBody<ProfilesRequest>,
) -> Result<MutationResponse, AdminFailure> {
    let ns = params.chat_namespace(&node)?;
    let count = body.profiles.len();
    if count > PROFILES_PER_REQUEST_MAX {
        let why = format!("the request has {count} profiles; send at most {PROFILES_PER_REQUEST_MAX} at a time");
        return Err(AdminFailure::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", why));
    }
    let mut profiles = Vec::with_capacity(count);
    for (index, UserWithInfo { user, info }) in body.profiles.iter().enumerate() {
        let locate = |failure: AdminFailure| AdminFailure {
            message: format!("profiles[{index}]: {}", failure.message),
            ..failure
        };
        profiles.push(parse_profile(&node, &ns, &user.0, info).map_err(locate)?);
    }
    for batch in profiles.chunks(PROFILES_PER_COMMAND) {
        propose_and_await_play(&node, Command::SetProfiles { ns: ns.clone(), profiles: batch.to_vec() }).await?;
    }
    Ok(MutationResponse::new(EmptyResponseData {}).with_audit_detail(format!("profiles: {count}")))
}

fn parse_profile(
    node: &Node,
    ns: &Namespace,
    name: &str,
    info: &RawValue,
) -> Result<(User, Option<String>), AdminFailure> {
    Ok((parse_canonical_user_in(node, ns, name)?, checked_profile(info.get()).map_err(AdminFailure::bad_request)?))
}

#[derive(Serialize, JsonSchema)]
pub struct StoredProfile {
    /// The `info` that the backend has set; `null` if it has set none.
    info: Option<Box<RawValue>>,
}

/// `GET /v1/users/{user}/profile?ns=`
pub async fn get_profile(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> AdminReadResult<StoredProfile> {
    let ns = read.ns()?;
    let user = parse_canonical_user_in(&read.node, &ns, &name)?;
    let info = read.read_state(|state| internal::operator_profile(state, &ns, &user));
    Ok(info.map(|info| StoredProfile { info: info.as_deref().and_then(readable_json) }))
}
