//! `GET /v1/backup`: streams everything that outlives sessions as one file, without buffering it in memory. The caller
//! confirms with `POST /v1/backup/done` once it has stored the file.

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use moim_raft::internal;
use schemars::SchemaGenerator;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    admin::common::{
        handler_schemas::{ContentSpec, HandlerResponse},
        long_running::LongRunning,
        mutation_helpers::{EmptyResponseData, MutationResponse},
        request_response::{AdminFailure, QueryParams},
        requirement::Requirement,
        streaming_body,
    },
    node::{Node, operations::Operation},
};

const BACKUP_MEDIA_TYPE: &str = "application/octet-stream";
const BACKUP_PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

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
    LongRunning(operation): LongRunning,
) -> Result<BackupResponse, AdminFailure> {
    let backup = if params.is_flag_set("stale")? {
        node.store.stale_backup(crate::VERSION)
    } else {
        // A node that has yielded its address to another cluster is its own quorum, but its data is not the cluster's.
        Requirement::Membership.check(&node)?;
        node.store.backup(crate::VERSION)
    };
    let backup = tokio::select! {
        backup = backup => backup,
        never = report_progress(&node, &operation) => match never {},
    };
    let backup = backup.map_err(|e| AdminFailure::not_executed(e.why()))?;
    let about = &backup.about;
    tracing::info!(position = %about.position, messages = about.counts.messages, "sending a backup");
    let disposition = format!("attachment; filename=\"moim-{}-{}.backup\"", about.cluster, about.position);
    let body = streaming_body::body_from_writer("a backup", move |out| backup.write(out).map_err(io::Error::from));
    let headers = [(CONTENT_TYPE, BACKUP_MEDIA_TYPE.to_owned()), (CONTENT_DISPOSITION, disposition)];
    Ok(BackupResponse((headers, body).into_response()))
}

/// A backup begins with a snapshot, which is then read once before anything can be sent.
async fn report_progress(node: &Node, operation: &Operation) -> Infallible {
    let mut has_begun_snapshot = false;
    loop {
        sleep(BACKUP_PROGRESS_INTERVAL).await;
        let store = node.store.clone();
        let written = spawn_blocking(move || internal::backup_snapshot_bytes(&store)).await.ok().flatten();
        has_begun_snapshot |= written.is_some();
        operation.set_progress(match written {
            Some(bytes) => {
                format!("writing a snapshot: {} MiB of about {}", bytes >> 20, node.store.state_bytes() >> 20)
            }
            None if has_begun_snapshot => "checking the snapshot".to_owned(),
            None => "preparing a snapshot".to_owned(),
        });
    }
}

/// `POST /v1/backup/done`
pub async fn record_backup(State(node): State<Arc<Node>>) -> Result<MutationResponse, AdminFailure> {
    let now = node.store.time();
    node.last_backup.merge([now], now);
    Ok(MutationResponse::new(EmptyResponseData {}))
}
