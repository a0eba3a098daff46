//! `POST /v1/rooms/{room}/data`: sets the JSON value that a room stores for its members.

use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use moim_raft::command::Command;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    admin::common::{
        canonical_names::parse_canonical_room,
        mutation_helpers::{BodyWithExample, EmptyResponseData, JsonBody, MutationResponse, propose_and_await_play},
        request_response::{AdminFailure, PathNameExtractor, QueryParams},
        size_limits::ROOM_DATA_BYTES_MAX,
    },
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

/// `POST /v1/rooms/{room}/data?ns=`. The room need not exist yet.
pub async fn set_room_data(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    JsonBody(body): JsonBody<RoomDataRequest>,
) -> Result<MutationResponse, AdminFailure> {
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
    propose_and_await_play(&node, Command::SetRoomData { ns, room, data }).await?;
    Ok(MutationResponse::new(EmptyResponseData {}))
}
