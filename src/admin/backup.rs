//! `GET /v1/backup`: everything that outlives sessions, as one file. The file is streamed, so the node's memory does
//! not grow with it.

use std::{io, sync::Arc};

use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use schemars::SchemaGenerator;

use super::{
    answer::{AdminFailure, Params},
    typed::{Content, Gives},
    written,
};
use crate::node::Node;

const MEDIA: &str = "application/octet-stream";

/// Response with the backup file.
pub struct Sent(Response);

impl IntoResponse for Sent {
    fn into_response(self) -> Response {
        self.0
    }
}

impl Gives for Sent {
    fn content(_: &mut SchemaGenerator) -> Content {
        Content { media: MEDIA, schema: None, example: None }
    }
}

/// `GET /v1/backup?stale=`
pub async fn backup(State(node): State<Arc<Node>>, params: Params) -> Result<Sent, AdminFailure> {
    let taken = match params.flag("stale")? {
        true => node.store.stale_backup(crate::VERSION).await,
        false => node.store.backup(crate::VERSION).await,
    };
    let taken = taken.map_err(|e| AdminFailure::unavailable(e.why()))?;
    let about = &taken.about;
    tracing::info!(position = %about.position, messages = about.counts.messages, "a backup is sent");
    let name = format!("attachment; filename=\"moim-{}-{}.backup\"", about.cluster, about.position);
    let body = written::body("a backup", move |out| taken.write(out).map_err(io::Error::from));
    let headers = [(CONTENT_TYPE, MEDIA.to_owned()), (CONTENT_DISPOSITION, name)];
    Ok(Sent((headers, body).into_response()))
}
