//! The admin listener. It limits the number of connections ([`connection_limit`](super::connection_limit)), and shuts
//! down promptly with the node.
//!
//! Invariants:
//! - Each connection and each [change](super::change_tasks) belongs to a task that `serve` waits for.
//! - A connection is closed if its caller sends no request within [`ADMIN_HEADER_TIMEOUT`].
//! - A slow caller delays the node's shutdown by at most [`ADMIN_SHUTDOWN_TIMEOUT`].

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{Extension, Router, extract::ConnectInfo};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::{ServiceExt, service_fn};

use super::{
    change_tasks::ChangeTasks,
    connection_limit::{AdminConnectionGuard, AdminConnections},
    router::admin_router,
};
use crate::{node::Node, tls::PortTls};

/// How long a caller has to send a request's headers, counted from the connect or from the previous response.
const ADMIN_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long in-flight responses may take to finish when the node shuts down.
const ADMIN_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves until `shutdown` is cancelled.
pub async fn serve(listener: TcpListener, tls: Option<PortTls>, node: Arc<Node>, shutdown: CancellationToken) {
    let tasks = TaskTracker::new();
    let routes = admin_router(node, ChangeTasks { tracker: tasks.clone(), shutdown: shutdown.clone() });
    let connections = AdminConnections::default();
    while let Some((tcp, from)) = shutdown.run_until_cancelled(accept_admin_connection(&listener)).await {
        // Worker links carry small messages, which must not be delayed. A failure only costs latency.
        _ = tcp.set_nodelay(true);
        // Each request carries its caller's address, for the audit log.
        let routes = routes.clone().layer(Extension(ConnectInfo(from)));
        tasks.spawn(tls_handshake_and_serve(tcp, tls.clone(), routes, connections.register(), shutdown.clone()));
    }
    tasks.close();
    tasks.wait().await;
}

async fn accept_admin_connection(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an admin connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn tls_handshake_and_serve(
    tcp: TcpStream,
    tls: Option<PortTls>,
    routes: Router,
    guard: AdminConnectionGuard,
    shutdown: CancellationToken,
) {
    let Some(tls) = tls else { return serve_admin_connection(tcp, routes, guard, shutdown).await };
    let handshake = timeout(ADMIN_HEADER_TIMEOUT, TlsAcceptor::from(tls.config).accept(tcp));
    let handshake = guard.evicted.run_until_cancelled(handshake);
    let Some(Ok(accepted)) = shutdown.run_until_cancelled(handshake).await.flatten() else { return };
    match accepted {
        Ok(stream) => serve_admin_connection(stream, routes, guard, shutdown).await,
        Err(error) => tracing::debug!(%error, "an admin connection did not complete the TLS handshake"),
    }
}

async fn serve_admin_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    routes: Router,
    guard: AdminConnectionGuard,
    shutdown: CancellationToken,
) {
    let service = service_fn(|request| {
        guard.record_request();
        routes.clone().oneshot(request)
    });
    let http = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(ADMIN_HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service))
        .with_upgrades();
    let mut http = std::pin::pin!(http);
    tokio::select! {
        biased;
        result = &mut http => return log_connection_error(result),
        () = shutdown.cancelled() => {}
        () = guard.evicted.cancelled() => http.as_mut().graceful_shutdown(),
    }
    // Let the current response finish. After an eviction that may take any time. A shutdown, whether it ended the wait
    // above or comes later, takes the second branch and puts a timeout on it.
    let result = tokio::select! {
        result = &mut http => result,
        () = shutdown.cancelled() => {
            http.as_mut().graceful_shutdown();
            timeout(ADMIN_SHUTDOWN_TIMEOUT, http).await.unwrap_or(Ok(()))
        }
    };
    log_connection_error(result);
}

fn log_connection_error(result: hyper::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(%error, "admin connection ended");
    }
}
