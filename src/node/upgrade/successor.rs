//! The successor: takes over the connections that its predecessor has left open.

use std::{
    collections::BTreeSet,
    io,
    net::{SocketAddr, TcpListener},
    os::fd::{AsFd, AsRawFd, OwnedFd, RawFd},
    path::Path,
    sync::Arc,
    time::Duration,
};

use moim_raft::{command::Namespace, level};
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    UpgradeClientImpact,
    changed_settings::{ChangedSettings, FormerSettings, was_written_since_process_start},
    client_resumer::{InheritedClientResumer, ResumedClients},
    leaving_clients::close_leaving_clients,
    presence,
    program_check_and_exec::UpgradableProgram,
    proxied_websockets::InheritedProxyState,
    resume_queue::PausedWebSocket,
    successor_record::{RollbackProgramFiles, UpgradeRecord, adopt_inherited_socket},
};
use crate::{
    client::accept::listener::InheritedConnection, config::open_connections::needed_connections, node::Node,
    observe::health::Cause, socketio::service::ClientPortService,
};

/// Timeout for this node to rejoin its cluster. After it, the clients are cut off, and recover on other nodes.
const UPGRADE_REJOIN_TIMEOUT: Duration = Duration::from_secs(5);
const REJOIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Causes that come from a setting, and that waiting does not end: those of `join` and of `disk.stop`.
const UNREADY_BY_SETTINGS: [Cause; 2] = [Cause::Elsewhere, Cause::Disk];

/// Everything that this process has inherited from its predecessor. The node takes it when it can serve the clients.
/// Until then, a rollback can return it to the predecessor. Clones share it.
#[derive(Clone)]
pub struct InheritedState(Arc<Mutex<Option<InheritedStateInner>>>);

struct InheritedStateInner {
    record: UpgradeRecord,
    /// The client port. `None` once it is closed, because the new settings change its address.
    listener: Option<TcpListener>,
    /// Connections that waited at the client port when it was closed.
    accepted: Vec<std::net::TcpStream>,
    /// The open, paused connections of clients, in the order of the record.
    sockets: Vec<OwnedFd>,
    proxied: InheritedProxyState,
    predecessor: Option<RollbackProgramFiles>,
    former_settings: FormerSettings,
}

impl InheritedState {
    /// Takes ownership of the record in this descriptor, and of every descriptor in the record.
    ///
    /// # Errors
    /// If the descriptor is not a record, or the record has another format.
    pub fn open(fd: RawFd) -> io::Result<Self> {
        let record = UpgradeRecord::read(fd)?;
        let listener = record.listener.map(adopt_inherited_socket).transpose()?.map(Into::into);
        let sockets =
            record.clients.iter().map(|client| adopt_inherited_socket(client.fd)).collect::<io::Result<_>>()?;
        let proxied = InheritedProxyState::adopt(&record.relayed)?;
        let predecessor = record.former.map(RollbackProgramFiles::adopt).transpose()?;
        let former_settings = match predecessor.as_ref().map(RollbackProgramFiles::read_settings) {
            Some(Ok(settings)) => FormerSettings::Known(Box::new(settings)),
            Some(Err(_)) => FormerSettings::Unknown,
            None => FormerSettings::Same,
        };
        Ok(Self(Arc::new(Mutex::new(Some(InheritedStateInner {
            record,
            listener,
            accepted: Vec::new(),
            sockets,
            proxied,
            predecessor,
            former_settings,
        })))))
    }

    /// Takes note of the settings file. It is the only evidence of a change if the predecessor's version leaves no settings.
    pub fn note_settings_file(&self, file: &Path) {
        let mut inner = self.0.lock();
        if let Some(inner) = inner.as_mut().filter(|inner| inner.predecessor.is_none() && inner.record.failed.is_none())
            && was_written_since_process_start(file)
        {
            inner.former_settings = FormerSettings::Unknown;
        }
    }

    /// The inherited client port, if it has this address. Otherwise it is closed, because the new one may have the same
    /// number.
    pub(crate) fn client_listener_at(&self, address: SocketAddr) -> Option<TcpListener> {
        let mut inner = self.0.lock();
        let listener = &mut inner.as_mut()?.listener;
        let is_same = |open: &TcpListener| open.local_addr().is_ok_and(|open| open == address || address.port() == 0);
        *listener = listener.take().filter(is_same);
        listener.as_ref()?.try_clone().ok()
    }

    /// Closes the client port, so that it can be opened again. The connections that wait there are kept.
    pub(crate) fn close_listener(&self) {
        let mut inner = self.0.lock();
        let Some(InheritedStateInner { listener, accepted, .. }) = inner.as_mut() else { return };
        if let Some(listener) = listener.take().filter(|listener| listener.set_nonblocking(true).is_ok()) {
            accepted.extend(listener.incoming().map_while(Result::ok));
        }
    }

    /// Takes the connections that [`close_listener`](Self::close_listener) has kept.
    pub(crate) fn take_accepted_connections(&self) -> Vec<TcpStream> {
        let accepted = self.0.lock().as_mut().map(|inner| std::mem::take(&mut inner.accepted)).unwrap_or_default();
        accepted
            .into_iter()
            .filter_map(|tcp| tcp.set_nonblocking(true).and_then(|()| TcpStream::from_std(tcp)).ok())
            .collect()
    }

    /// Namespaces that the clients are in.
    pub(crate) fn client_namespaces(&self) -> BTreeSet<Namespace> {
        let Some(InheritedStateInner { record, .. }) = &*self.0.lock() else { return BTreeSet::new() };
        let websockets = record.clients.iter().map(|client| (&client.seats, &client.worker_sockets));
        let polling = record.polling.iter().map(|client| (&client.seats, &client.worker_sockets));
        let mut namespaces = BTreeSet::new();
        for (seats, worker_sockets) in websockets.chain(polling) {
            namespaces.extend(seats.iter().map(|seat| seat.ns.clone()));
            namespaces.extend(worker_sockets.iter().filter_map(|socket| Namespace::new(&socket.ns)));
        }
        namespaces
    }

    /// Restores the links to workers, and the state of their clients.
    pub(crate) fn restore_workers(&self, node: &Node) {
        let inner = self.0.lock();
        let tables = inner.as_ref().and_then(|inner| inner.record.workers.as_ref());
        if let Some(tables) = tables
            && node.workers.is_enabled()
        {
            node.workers.import_tables(tables);
        }
    }

    /// True if a rollback to the predecessor is possible.
    pub fn can_roll_back(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|inner| inner.predecessor.is_some())
    }

    /// Rolls back: replaces this process with its predecessor, which resumes the clients. `why` is reported to the
    /// operator. Returns only if that fails.
    pub fn roll_back(&self, why: &str) -> io::Error {
        UpgradableProgram::of_this_process().map_or_else(|error| error, |program| self.exec_predecessor(&program, why))
    }

    pub(super) fn exec_predecessor(&self, program: &UpgradableProgram, why: &str) -> io::Error {
        let Some(InheritedStateInner {
            mut record, listener, sockets, proxied, predecessor: Some(predecessor), ..
        }) = self.0.lock().take()
        else {
            return io::Error::other("there is no predecessor to roll back to");
        };
        (record.former, record.failed) = (None, Some(why.to_owned()));
        record.listener = listener.as_ref().map(AsRawFd::as_raw_fd);
        let kept: Vec<_> =
            sockets.iter().map(AsFd::as_fd).chain(proxied.fds()).chain(listener.as_ref().map(AsFd::as_fd)).collect();
        let run = || Ok(program.roll_back(&predecessor, &record.write()?, &kept));
        run().unwrap_or_else(|error: io::Error| error)
    }
}

/// Resumes the inherited connections as soon as this node is in its cluster, and admits new clients. Then closes the clients
/// that have to reconnect.
pub(crate) async fn resume_inherited_clients(
    node: &Node,
    inheritance: InheritedState,
    service: ClientPortService,
    serving: mpsc::Sender<InheritedConnection>,
) {
    let ready = async {
        while node.health.check_admission().is_err() {
            sleep(REJOIN_POLL_INTERVAL).await;
        }
    };
    let is_ready = timeout(UPGRADE_REJOIN_TIMEOUT, ready).await.is_ok();
    if !is_ready && let Some(why) = inheritance.0.lock().as_ref().and_then(|inner| inner.rollback_reason(node)) {
        node.upgrade.rollback_reason.send_replace(Some(why));
        return;
    }
    let Some(mut inner) = inheritance.0.lock().take() else { return };
    let total = inner.client_count() + inner.record.closed;
    if is_ready {
        tracing::info!(clients = inner.client_count(), "upgrading in place: the clients are resumed");
    } else {
        tracing::warn!("this node cannot find its cluster. Its clients are disconnected, and recover on other nodes");
        inner.drop_clients();
    }
    let changes = inner.changed_settings(node);
    let (silent_since, failed) = (inner.record.silent_since, inner.record.failed.take());
    let inherited = inner.client_count();
    let ResumedClients { kept, leaving } = inner.resume(node, &changes, service, &serving).await;
    let outcome = UpgradeClientImpact {
        kept,
        closed: total - kept,
        leaving: leaving.len(),
        changed: if kept < inherited { changes.names.clone() } else { Vec::new() },
        #[expect(clippy::disallowed_methods, reason = "measures the silence of an upgrade, which is only shown")]
        silence_ms: silent_since.elapsed().unwrap_or_default().as_millis() as u64,
        failed,
    };
    log_outcome(&outcome);
    node.upgrade.outcome.send_replace(Some(outcome));
    node.workers.await_paused_links();
    close_leaving_clients(node, leaving, &changes, || node.upgrade.count_client_as_left()).await;
}

impl InheritedStateInner {
    fn client_count(&self) -> usize {
        self.sockets.len() + self.record.polling.len() + self.proxied.websocket_count()
    }

    fn changed_settings(&self, node: &Node) -> ChangedSettings {
        let connections =
            needed_connections(self.sockets.len() + self.proxied.websocket_count(), self.record.polling.len());
        ChangedSettings::new(&self.former_settings, &node.config, connections)
    }

    fn drop_clients(&mut self) {
        self.sockets.clear();
        self.record.polling.clear();
        self.proxied = InheritedProxyState::default();
    }

    /// The reason for a rollback of a node that is not ready in time, if its new settings are the cause. A node that is only
    /// slow continues, because the predecessor would be as slow.
    fn rollback_reason(&self, node: &Node) -> Option<String> {
        self.predecessor.as_ref()?;
        let status = node.store.status();
        // The cluster's level may rise once this version has started, and the predecessor could not open the data then.
        let is_safe = !status.started || self.record.former_max_level >= Some(level::KNOWN.max);
        let (name, address) = (&node.config.name, node.config.peer_address());
        let is_move_pending =
            status.peers.iter().any(|(id, known)| *id == status.node && (known.name != *name || known.addr != address));
        let mut reasons = node.health.not_ready_causes().into_iter();
        let own_reason = reasons.find(|reason| is_move_pending || UNREADY_BY_SETTINGS.contains(&reason.cause));
        let own_reason = own_reason.filter(|_| is_safe && self.changed_settings(node).has_changes);
        status.refused.or(own_reason.map(|reason| reason.why))
    }

    /// Resumes all clients that this node can serve.
    async fn resume(
        self,
        node: &Node,
        changes: &ChangedSettings,
        service: ClientPortService,
        serving: &mpsc::Sender<InheritedConnection>,
    ) -> ResumedClients {
        let Self { record: UpgradeRecord { played, online, clients, polling, expiries, .. }, sockets, proxied, .. } =
            self;
        let local = async {
            let mut resuming = InheritedClientResumer::new(node, changes, played, service, serving);
            // The requests of polling clients wait at the port, and must find their sessions.
            resuming.resume_polling(polling).await;
            node.upgrade.accept_switch.send_replace(true);
            let websockets =
                sockets.into_iter().zip(clients).map(|(socket, record)| PausedWebSocket { socket, record });
            resuming.resume_websockets(websockets.collect()).await;
            let resumed = resuming.wait_until_resumed().await;
            node.workers.end_unkept_sockets();
            for ((ns, room), floor) in expiries {
                node.chat.seats.queue_expiry(ns, room, floor);
            }
            if resumed.kept + resumed.leaving.len() > 0 {
                presence::emit_presence_changes(node, &online, played);
            }
            resumed
        };
        let (mut resumed, (proxied, lost_tunnels)) = tokio::join!(local, proxied.resume(node, serving));
        match changes.must_all_reconnect {
            true => resumed.leaving.extend(proxied),
            false => resumed.kept = (resumed.kept + proxied.len()).saturating_sub(lost_tunnels),
        }
        resumed
    }
}

fn log_outcome(UpgradeClientImpact { kept, closed, leaving, changed, silence_ms, failed }: &UpgradeClientImpact) {
    match failed {
        None => tracing::info!(kept, closed, silence_ms, "upgraded in place"),
        Some(why) => {
            tracing::warn!(kept, closed, silence_ms, "not upgraded, continuing with the current binary: {why}")
        }
    }
    if *leaving > 0 || !changed.is_empty() {
        tracing::info!(settings = changed.join(","), "clients have to reconnect, because settings have changed");
    }
}
