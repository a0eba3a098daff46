//! Routes that read and replace the JSON value that a room stores for its members.

use std::sync::Arc;

use axum::extract::State;
use http::{HeaderMap, StatusCode};
use moim_raft::{
    command::{Command, Namespace, Refusal, Room},
    level,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    admin::common::{
        canonical_names::parse_canonical_room,
        entity_tags::{Tagged, are_conditions_met, entity_tag, is_conditional, precondition_failed},
        mutation_helpers::{BodyWithExample, EmptyResponseData, JsonBody, MutationResponse, propose_and_await_play},
        request_response::{
            AdminFailure, AdminReadRequest, AdminReadResponse, PathNameExtractor, QueryParams, await_fresh_state,
        },
        size_limits::ROOM_DATA_BYTES_MAX,
    },
    chat::external::commit_change::ExternalChangeError,
    json,
    node::Node,
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RoomData")]
pub struct RoomDataRequest {
    /// Any JSON of up to 4 KiB. `null` deletes the data.
    data: Box<RawValue>,
}

impl BodyWithExample for RoomDataRequest {
    const EXAMPLE: &'static str = r#"{ "data": { "title": "The lobby" } }"#;
}

#[derive(Serialize, JsonSchema)]
pub struct StoredRoomData {
    /// `null` if the room has none, or does not exist.
    data: Option<Box<RawValue>>,
    /// The `ETag` header's value, for `If-Match`.
    etag: String,
}

/// `GET /v1/rooms/{room}/data?ns=`
pub async fn get_room_data(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> Result<Tagged<AdminReadResponse<StoredRoomData>>, AdminFailure> {
    let ns = read.ns()?;
    let room = parse_canonical_room(&read.node, &ns, &name)?;
    // An older node would ignore `If-Match`, so no tag is issued while the cluster has one.
    read.node.chat.await_level(level::CONDITIONAL_ROOM_DATA).await?;
    let stored = read.read_state(|state| state.room_data(&ns, &room).json);
    let etag = entity_tag(stored.data.as_deref());
    let response =
        stored.map(|data| StoredRoomData { data: data.as_deref().and_then(json::readable_json), etag: etag.clone() });
    Ok(Tagged(etag, response))
}

/// `POST /v1/rooms/{room}/data?ns=`, optionally with `If-Match` or `If-None-Match`. The room need not exist yet.
pub async fn set_room_data(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    headers: HeaderMap,
    JsonBody(body): JsonBody<RoomDataRequest>,
) -> Result<Tagged<MutationResponse>, AdminFailure> {
    let ns = params.chat_namespace(&node)?;
    let room = parse_canonical_room(&node, &ns, &name)?;
    let data = json::minify_json(body.data.get());
    if data.len() > ROOM_DATA_BYTES_MAX {
        let why = format!("data is {} bytes as JSON, but a room stores at most {ROOM_DATA_BYTES_MAX}", data.len());
        return Err(AdminFailure::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", why));
    }
    if json::is_nested_too_deep(&data) {
        return Err(AdminFailure::bad_request(json::JSON_TOO_DEEP_MESSAGE));
    }
    let data = Some(data).filter(|data| data != "null");
    let etag = entity_tag(data.as_deref());
    if is_conditional(&headers) {
        replace_conditionally(&node, ns, room, data, &headers).await?;
    } else {
        propose_and_await_play(&node, Command::SetRoomData { ns, room, data }).await?;
    }
    Ok(Tagged(etag, MutationResponse::new(EmptyResponseData {})))
}

/// Checks the conditions against the current data. The command is refused if another change overtakes it.
async fn replace_conditionally(
    node: &Node,
    ns: Namespace,
    room: Room,
    data: Option<String>,
    headers: &HeaderMap,
) -> Result<(), AdminFailure> {
    await_fresh_state(node).await?;
    let seen = node.store.read(|state| state.room_data(&ns, &room).json);
    if !are_conditions_met(headers, seen.as_deref()) {
        return Err(precondition_failed());
    }
    match node.chat.commit_external_change(Command::ChangeRoomData { ns, room, seen, data }).await {
        Ok(_) => Ok(()),
        Err(ExternalChangeError::Refused(Refusal::DataChanged)) => Err(precondition_failed()),
        Err(other) => Err(other.into()),
    }
}
