//! Helpers for mutating routes: parsing the request body, writing the command to the log and building the response.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{FromRequest, Request},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::StatusCode;
use moim_raft::{
    command::{Command, Refusal},
    state::AppliedCommand,
};
use schemars::JsonSchema;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::sleep;

use super::{empty_values::normalize_empty_values, request_response::AdminFailure, streaming_body::BODY_TIMEOUT};
use crate::{chat::external::commit_change::ExternalChangeError, node::Node};

pub trait BodyWithExample: DeserializeOwned + JsonSchema + 'static {
    /// A valid body, for error messages and the OpenAPI document.
    const EXAMPLE: &'static str;
}

/// Extractor for a JSON body. An empty body counts as an empty object, so it suffices for types whose fields are all
/// optional. The [empty values](super::empty_values) of other languages are accepted.
pub struct JsonBody<T>(pub T);

impl<T: BodyWithExample> FromRequest<Arc<Node>> for JsonBody<T> {
    type Rejection = AdminFailure;

    async fn from_request(request: Request, node: &Arc<Node>) -> Result<Self, AdminFailure> {
        let body = tokio::select! {
            biased;
            body = Bytes::from_request(request, node) => body,
            () = node.sessions.stopping.cancelled() => return Err(AdminFailure::node_stopping()),
            () = sleep(BODY_TIMEOUT) => return Err(AdminFailure::not_executed("the request's body did not arrive")),
        };
        let body = body.map_err(|e| AdminFailure::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", e.body_text()))?;
        let invalid_body =
            |why: String| AdminFailure::bad_request(format!("expected a body such as {}: {why}", T::EXAMPLE));
        let json = if body.is_empty() { b"{}" } else { body.trim_ascii() };
        let json = normalize_empty_values::<T>(str::from_utf8(json).map_err(|why| invalid_body(why.to_string()))?);
        // serde would accept an array as a struct with positional fields.
        if !json.starts_with('{') {
            return Err(invalid_body("this is not a JSON object".to_owned()));
        }
        serde_json::from_str(&json).map(Self).map_err(|why| invalid_body(why.to_string()))
    }
}

/// Audit log details that the request's path does not show. They are passed along as a response extension.
#[derive(Clone)]
pub struct AuditDetail(pub String);

/// Quotes and escapes a name for the audit log, so that it cannot be mistaken for another detail or for `(server)`.
pub fn quote_name(name: &str) -> String {
    format!("{name:?}")
}

/// `None` is the server.
pub fn sender_detail(user: Option<&str>) -> String {
    format!("user: {}", user.map_or_else(|| "(server)".to_owned(), quote_name))
}

/// Response to a successful change: `{ ok: true, … }`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Result")]
pub struct MutationResponse<T = EmptyResponseData> {
    /// Always true. Errors have a different format.
    ok: bool,
    #[serde(flatten)]
    data: T,
    #[serde(skip)]
    detail: String,
}

/// No further data.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Nothing")]
pub struct EmptyResponseData {}

impl<T> MutationResponse<T> {
    pub fn new(data: T) -> Self {
        Self { ok: true, data, detail: String::new() }
    }

    /// Adds details for the audit log, as `label: value; label: value`. Names go through [`quote_name`].
    pub fn with_audit_detail(self, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), ..self }
    }
}

impl<T: Serialize> IntoResponse for MutationResponse<T> {
    fn into_response(mut self) -> Response {
        let detail = AuditDetail(std::mem::take(&mut self.detail));
        (Extension(detail), Json(self)).into_response()
    }
}

/// The error for a change that would be unsafe or has no target.
pub fn change_refused_error(why: impl Into<String>) -> AdminFailure {
    AdminFailure::new(StatusCode::CONFLICT, "refused", why)
}

/// Writes a command to the log and waits until this node has played it. Fails if any node's version lacks the command.
pub async fn propose_and_await_play(node: &Node, command: Command) -> Result<AppliedCommand, AdminFailure> {
    Ok(node.chat.commit_external_change(command).await?)
}

impl From<ExternalChangeError> for AdminFailure {
    fn from(why: ExternalChangeError) -> Self {
        let message = why.to_string();
        match why {
            ExternalChangeError::Refused(Refusal::NotFound) => Self::not_found(message),
            ExternalChangeError::Refused(Refusal::MidReused) => Self::new(StatusCode::CONFLICT, "mid_reused", message),
            ExternalChangeError::Refused(Refusal::StaleRevision(_)) => {
                Self::new(StatusCode::CONFLICT, "stale_revision", message)
            }
            ExternalChangeError::Refused(Refusal::TooLarge) => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
            }
            // `NotKnown` lists the nodes that lack the command. It is empty while the cluster is still finding out.
            ExternalChangeError::NotKnown(nodes) if nodes.is_empty() => Self::not_executed(message),
            ExternalChangeError::Refused(_) | ExternalChangeError::NotKnown(_) => change_refused_error(message),
            ExternalChangeError::Unavailable(_) => Self::service_unavailable(message),
            ExternalChangeError::DiskFull(_) => Self::new(StatusCode::INSUFFICIENT_STORAGE, "disk_full", message),
        }
    }
}
