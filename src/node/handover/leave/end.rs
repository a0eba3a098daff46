//! The predecessor's last steps, which cannot be undone: it detaches its clients, and execs the successor.

use std::{
    io,
    os::fd::{AsFd, AsRawFd},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{net::TcpListener, time::timeout};

use super::{Resting, TOLD};
use crate::{
    client::transport::connection::MovedConnection,
    node::{
        Node,
        handover::{
            client::{KeptClient, Moved},
            program::Program,
            record,
            record::{FormerProcess, HandoverRecord},
            relayed::LeavingRelayed,
        },
    },
    socketio::service::Service,
};

/// Timeout for the player to play everything that is applied.
const PLAYED: Duration = Duration::from_secs(1);

/// A node that has ended, and the connections that it leaves open for its successor.
pub struct Leaving {
    program: Program,
    record: Box<HandoverRecord>,
    listener: Arc<TcpListener>,
    clients: Vec<MovedConnection>,
    relayed: LeavingRelayed,
    /// This process, for a rollback if the successor cannot start.
    former: Option<FormerProcess>,
}

impl Leaving {
    /// Replaces this process with the successor. Returns only if no program can be run.
    pub fn replace(mut self) -> io::Error {
        self.record.former = self.former.as_ref().map(FormerProcess::record);
        let former = self.former.iter().flat_map(|former| [former.program.as_fd(), former.settings.as_fd()]);
        let clients = self.clients.iter().map(MovedConnection::as_fd).chain(self.relayed.fds());
        let kept: Vec<_> = clients.chain([self.listener.as_fd()]).chain(former).collect();
        match self.record.write() {
            Ok(record) => self.program.replace(&record, &kept),
            Err(error) => error,
        }
    }
}

impl Resting<'_> {
    /// Stops the player and detaches all connections from this process. This cannot be undone. Clients that are not
    /// paused are cut off.
    pub async fn end(mut self, service: &Service) -> Leaving {
        self.is_final = true;
        let Node { store, chat, handover, .. } = self.node;
        let stopped = timeout(PLAYED, handover.stop_player(store)).await.ok();
        let at_rest = |client: &&KeptClient| client.is_at_rest && stopped.is_some();
        self.clients.iter().filter(|client| !at_rest(client)).for_each(|client| client.transport.cut());
        let moving = self.clients.iter().filter(at_rest).map(|client| client.move_out(&chat.seats, service, self.step));
        let (mut moved, mut clients, mut polling) = (Vec::new(), Vec::new(), Vec::new());
        for client in join_all(moving).await.into_iter().flatten() {
            match client {
                Moved::WebSocket(connection, record) => {
                    moved.push(connection);
                    clients.push(record);
                }
                Moved::Polling(record) => polling.push(record),
            }
        }
        let kept = clients.len() + polling.len();
        let tunnels = moved.iter().zip(&clients).filter(|(_, client)| client.relayed_as.is_some());
        let relayed = match self.keeps_all_kinds {
            true => {
                LeavingRelayed::move_out(self.node, tunnels.map(|(moved, _)| moved.tcp()).collect(), self.step + TOLD)
                    .await
            }
            false => LeavingRelayed::default(),
        };
        tracing::info!(clients = kept, "upgrading in place: the new program takes over the clients");
        let (played, online) = stopped.unwrap_or_default();
        let record = Box::new(HandoverRecord {
            version: record::VERSION,
            played,
            online,
            silent_since: self.silent_since,
            closed: self.closed + self.clients.len() - kept + relayed.closed,
            listener: Some(self.listener.as_raw_fd()),
            clients,
            polling,
            relayed: relayed.record(),
            former: None,
            failed: None,
        });
        // A successor of an earlier version does not report its settings, and cannot roll back.
        let former = self.names_settings.then(|| FormerProcess::here(&self.node.config).ok()).flatten();
        Leaving {
            program: self.program.clone(),
            record,
            listener: self.listener.clone(),
            clients: moved,
            relayed,
            former,
        }
    }
}
