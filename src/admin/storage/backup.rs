//! `GET /v1/backup`: streams everything that outlives sessions as one file, without buffering it in memory. The caller
//! confirms with `POST /v1/backup/done` once it has stored the file.

use std::{io, sync::Arc};

use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use schemars::SchemaGenerator;

use crate::{
    admin::common::{
        handler_schemas::{ContentSpec, HandlerResponse},
        mutation_helpers::{EmptyResponseData, MutationResponse},
        request_response::{AdminFailure, QueryParams},
        requirement::Requirement,
        streaming_body,
    },
    node::Node,
};

const BACKUP_MEDIA_TYPE: &str = "application/octet-stream";

pub struct BackupResponse(Response);

impl IntoResponse for BackupResponse {
    fn into_response(self) -> Response {
        self.0
    }
}

impl HandlerResponse for BackupResponse {
    fn content(_: &mut SchemaGenerator) -> ContentSpec {
        ContentSpec { media_type: BACKUP_MEDIA_TYPE, schema: None, example: None }
    }
}

/// `GET /v1/backup?stale=`
pub async fn download_backup(
    State(node): State<Arc<Node>>,
    params: QueryParams,
) -> Result<BackupResponse, AdminFailure> {
    let backup = if params.is_flag_set("stale")? {
        node.store.stale_backup(crate::VERSION).await
    } else {
        // A node that has yielded its address to another cluster is its own quorum, but its data is not the cluster's.
        Requirement::Membership.check(&node)?;
        node.store.backup(crate::VERSION).await
    };
    let backup = backup.map_err(|e| AdminFailure::service_unavailable(e.why()))?;
    let about = &backup.about;
    tracing::info!(position = %about.position, messages = about.counts.messages, "sending a backup");
    let disposition = format!("attachment; filename=\"moim-{}-{}.backup\"", about.cluster, about.position);
    let body = streaming_body::body_from_writer("a backup", move |out| backup.write(out).map_err(io::Error::from));
    let headers = [(CONTENT_TYPE, BACKUP_MEDIA_TYPE.to_owned()), (CONTENT_DISPOSITION, disposition)];
    Ok(BackupResponse((headers, body).into_response()))
}

/// `POST /v1/backup/done`
pub async fn record_backup(State(node): State<Arc<Node>>) -> Result<MutationResponse, AdminFailure> {
    let now = node.store.time();
    node.last_backup.merge([now], now);
    Ok(MutationResponse::new(EmptyResponseData {}))
}
