//! The admin listener. It limits the number of connections ([`connection_limit`](super::connection_limit)), pauses for
//! an [upgrade in place](crate::node::upgrade::admin_port), and shuts down promptly with the node.
//!
//! Invariant: each [connection](super::connection) and each [change](super::change_tasks) belongs to a task that
//! `serve` waits for.

use std::{sync::Arc, time::Duration};

use axum::{Extension, extract::ConnectInfo};
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    change_tasks::ChangeTasks, connection::AdminConnection, connection_limit::AdminConnections, router::admin_router,
};
use crate::{
    node::{Node, upgrade::admin_port::IdleAdminConnection},
    tls::PortTls,
};

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves until `shutdown` is cancelled.
pub async fn serve(listener: TcpListener, tls: Option<PortTls>, node: Arc<Node>, shutdown: CancellationToken) {
    let tasks = TaskTracker::new();
    let control = node.upgrade.admin_port.clone();
    let routes = admin_router(node, ChangeTasks { tracker: tasks.clone(), shutdown: shutdown.clone() });
    let connections = AdminConnections::default();
    let spawn_connection = |stream: TcpStream, unread| {
        // An error means that the caller is gone.
        let Ok(from) = stream.peer_addr() else { return };
        // Worker links carry small messages, which must not be delayed. A failure only costs latency.
        _ = stream.set_nodelay(true);
        let connection = AdminConnection {
            // Each request carries its caller's address, for the audit log.
            routes: routes.clone().layer(Extension(ConnectInfo(from))),
            tls: tls.clone(),
            slot: connections.register(),
            control: control.clone(),
            shutdown: shutdown.clone(),
        };
        tasks.spawn(connection.serve(IdleAdminConnection { stream, unread }));
    };
    let spawn_std_connection = |stream: std::net::TcpStream, unread| match stream
        .set_nonblocking(true)
        .and_then(|()| TcpStream::from_std(stream))
    {
        Ok(stream) => spawn_connection(stream, unread),
        Err(error) => tracing::warn!(%error, "cannot serve an admin connection"),
    };

    let mut phase = control.subscribe();
    phase.mark_changed();
    let mut is_paused = true;
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            Ok(()) = phase.changed() => is_paused = phase.borrow_and_update().is_paused(),
            stream = accept_admin_connection(&listener), if !is_paused => spawn_connection(stream, Vec::new()),
        }
        if !is_paused {
            for IdleAdminConnection { stream, unread } in control.take_sockets().connections {
                spawn_std_connection(stream, unread);
            }
        }
    }

    match listener.into_std() {
        Ok(listener) if control.is_inherited() => control.keep_listener(listener),
        Ok(listener) => {
            // Closing the listener would reset the connections in its queue, whose callers deserve a response.
            let queued: Vec<_> = listener.incoming().map_while(Result::ok).collect();
            drop(listener);
            for stream in queued {
                spawn_std_connection(stream, Vec::new());
            }
        }
        Err(error) => tracing::warn!(%error, "the admin port was closed abruptly"),
    }
    tasks.close();
    tasks.wait().await;
}

async fn accept_admin_connection(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an admin connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}
