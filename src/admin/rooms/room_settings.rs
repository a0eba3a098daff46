//! `POST /v1/rooms/{room}/settings`: sets how much of a room's history new members can read.

use std::sync::Arc;

use axum::extract::State;
use moim_raft::command::Command;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    admin::common::{
        canonical_names::parse_canonical_room,
        mutation_helpers::{BodyWithExample, JsonBody, MutationResponse, propose_and_await_play},
        request_response::{AdminFailure, PathNameExtractor, QueryParams, await_fresh_state},
    },
    chat::wire::server_events::room_summary::HistoryAccess,
    node::Node,
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoomSettingsRequest {
    history: HistoryAccess,
}

impl BodyWithExample for RoomSettingsRequest {
    const EXAMPLE: &'static str = r#"{ "history": "joined" }"#;
}

#[derive(Serialize, JsonSchema)]
pub struct RoomSettingsStored {
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

/// `POST /v1/rooms/{room}/settings?ns=`. The room need not exist yet.
pub async fn set_room_settings(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
    params: QueryParams,
    JsonBody(body): JsonBody<RoomSettingsRequest>,
) -> Result<MutationResponse<RoomSettingsStored>, AdminFailure> {
    let ns = params.chat_namespace(&node)?;
    let room = parse_canonical_room(&node, &ns, &name)?;
    let is_hidden = body.history == HistoryAccess::Joined;
    await_fresh_state(&node).await?;
    let is_new = node.store.read(|state| state.room(&ns, &room).is_none());
    propose_and_await_play(&node, Command::HideHistory { ns, room, is_hidden }).await?;
    let warning = is_new.then_some("this room did not exist. Check its name and namespace, unless it is new");
    let detail = if is_hidden { "history: joined" } else { "history: all" };
    Ok(MutationResponse::new(RoomSettingsStored { warning }).with_audit_detail(detail))
}
