//! Upgrades a [worker](crate::workers)'s HTTP connection to a link, which then carries the worker protocol.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use http::{StatusCode, header};
use hyper_util::rt::TokioIo;
use moim_raft::level;

use crate::{
    admin::common::{caller::AdminCaller, request_response::AdminFailure},
    node::Node,
    workers::WORKER_PROTOCOL,
};

pub async fn open_worker_link(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<AdminCaller>,
    mut request: Request,
) -> Result<Response, AdminFailure> {
    if request.headers().get(header::UPGRADE).is_none_or(|protocol| protocol != WORKER_PROTOCOL) {
        return Err(AdminFailure::bad_request(format!(
            "this route is for workers that send \"Upgrade: {WORKER_PROTOCOL}\"; \"moim worker package\" writes their package"
        )));
    }
    if !node.workers.is_enabled() {
        return Err(AdminFailure::bad_request("this node serves no workers; start it with --workers-namespaces"));
    }
    if !node.store.cluster_supports(level::WORKERS) {
        return Err(AdminFailure::not_executed("some nodes run a version without workers; upgrade all of them"));
    }
    let upgrade = hyper::upgrade::on(&mut request);
    let id = node.store.node().to_string();
    let drain = node.drain.clone();
    drain.spawn_tracked_task(async move {
        if let Ok(stream) = upgrade.await {
            node.workers.serve(TokioIo::new(stream), wait_for_end_of_service(&node, &caller)).await;
        }
    });
    let headers = [("connection", "upgrade"), ("upgrade", WORKER_PROTOCOL), ("moim-node", &id)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// Waits until the worker's token is revoked, or the node has yielded its address to another cluster's member.
async fn wait_for_end_of_service(node: &Node, caller: &AdminCaller) {
    tokio::select! {
        () = wait_for_revocation(node, caller) => {}
        () = node.store.wait_until_address_yielded() => {}
    }
}

async fn wait_for_revocation(node: &Node, caller: &AdminCaller) {
    while caller.has_valid_token(node) {
        node.operators.changed().await;
    }
}
