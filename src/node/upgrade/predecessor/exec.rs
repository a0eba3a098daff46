//! The old process's irreversible last steps in an upgrade in place: it detaches its clients and execs the new binary.

use std::{
    io,
    os::fd::{AsFd, AsRawFd},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use moim_raft::{level, net::ByteStream};
use tokio::{net::TcpListener, time::timeout};

use super::{NodePausedForUpgrade, UPGRADE_PEER_REPLY_TIMEOUT};
use crate::{
    client::{pending_work_tracker::JobGuard, transport::connection::DetachedConnection},
    node::{
        Node,
        upgrade::{
            admin_port::{AdminPortControl, AdminUpgradeRecord},
            program_check_and_exec::UpgradableProgram,
            proxied_websockets::DetachedProxyState,
            successor_record::{self, RollbackProgramFiles, UpgradeRecord},
        },
    },
    session::upgrade::{ClientKeptInUpgrade, DetachedClient},
    socketio::service::ClientPortService,
};

/// How long the player has to catch up with everything that was applied.
const PLAYER_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that has shut down, with the connections that it leaves open for its successor.
pub struct PendingUpgradeExec {
    program: UpgradableProgram,
    record: Box<UpgradeRecord>,
    listener: Arc<TcpListener>,
    admin_port: AdminPortControl,
    connections: Vec<DetachedConnection>,
    proxied: DetachedProxyState,
    rollback_files: Option<RollbackProgramFiles>,
    _webhook_pause: Option<JobGuard>,
}

impl PendingUpgradeExec {
    /// Replaces this process with the successor. Returns only if no binary can be run.
    pub fn exec_successor(mut self) -> io::Error {
        self.record.former = self.rollback_files.as_ref().map(RollbackProgramFiles::to_record_fds);
        let admin = self.admin_port.take_sockets();
        self.record.admin = admin.to_upgrade_record();
        let rollback_fds = self.rollback_files.iter().flat_map(|files| [files.program.as_fd(), files.settings.as_fd()]);
        let streams = self.connections.iter().map(DetachedConnection::stream).chain(self.proxied.streams());
        let client_fds = streams.filter_map(ByteStream::tcp).map(AsFd::as_fd);
        let kept_fds: Vec<_> =
            client_fds.chain([self.listener.as_fd()]).chain(admin.fds()).chain(rollback_fds).collect();
        match self.record.write() {
            Ok(record) => self.program.exec_successor(&record, &kept_fds),
            Err(error) => error,
        }
    }
}

impl NodePausedForUpgrade<'_> {
    /// Irreversibly stops the player and detaches all connections from this process. Unpaused clients are cut.
    pub async fn detach_clients(mut self, service: &ClientPortService) -> PendingUpgradeExec {
        self.is_final = true;
        self.resume_admin_port.disarm();
        let Node { store, upgrade, owners, workers, .. } = self.node;
        workers.pause_links().await;
        let played_and_online = timeout(PLAYER_STOP_TIMEOUT, upgrade.stop_player(store)).await.ok();
        let has_player_stopped = played_and_online.is_some();
        // Clients can only resume from a known position, so all of them are cut if the player did not stop in time.
        let can_be_kept = |client: &&ClientKeptInUpgrade| client.is_paused && has_player_stopped;
        self.clients.iter().filter(|client| !can_be_kept(client)).for_each(|client| client.transport().cut());

        let detaching =
            self.clients.iter().filter(can_be_kept).map(|client| client.detach(owners, service, self.step_timeout));
        let mut connections = Vec::new();
        let mut websockets = Vec::new();
        let mut polling = Vec::new();
        for client in join_all(detaching).await.into_iter().flatten() {
            match client {
                DetachedClient::WebSocket(connection, record) => {
                    connections.push(connection);
                    websockets.push(record);
                }
                DetachedClient::Polling(record) => polling.push(record),
            }
        }
        let worker_tables = workers.export_tables();

        // Let polling clients finish switching to a WebSocket, because its probe would be lost with this process.
        self.node.sessions.transports.wait_for_websocket_probes().await;
        let kept_count = websockets.len() + polling.len();
        let proxied = if self.keeps_proxied_and_polling {
            let inbound_tunnels = connections
                .iter()
                .zip(&websockets)
                .filter(|(_, record)| record.relayed_as.is_some())
                .map(|(connection, _)| connection.stream())
                .collect();
            DetachedProxyState::detach(self.node, inbound_tunnels, self.step_timeout + UPGRADE_PEER_REPLY_TIMEOUT).await
        } else {
            DetachedProxyState::default()
        };

        tracing::info!(clients = kept_count, "upgrading in place: the new binary is taking over the clients");
        let (played, online) = played_and_online.unwrap_or_default();
        let lost_count = self.clients.len() - kept_count;
        let admitted_credentials = self.node.sessions.evidence.lock().admitted_credentials.clone();
        let record = Box::new(UpgradeRecord {
            version: successor_record::UPGRADE_RECORD_VERSION,
            played,
            online,
            silent_since: self.silent_since,
            closed: self.closed_count + lost_count + proxied.closed,
            listener: Some(self.listener.as_raw_fd()),
            clients: websockets,
            polling,
            relayed: proxied.to_upgrade_record(),
            admin: AdminUpgradeRecord::default(), // Set by `exec_successor`.
            workers: worker_tables,
            expiries: self.node.chat.seats.take_expiries(),
            verdict: self.node.verdict_for_successor(),
            admitted_credentials,
            former: None, // Set by `exec_successor`.
            former_max_level: Some(level::KNOWN.max),
            failed: None,
        });
        PendingUpgradeExec {
            program: self.program.clone(),
            record,
            listener: self.listener.clone(),
            admin_port: upgrade.admin_port.clone(),
            connections,
            proxied,
            rollback_files: self.rollback_files.take(),
            _webhook_pause: self.webhook_pause.take(),
        }
    }
}
