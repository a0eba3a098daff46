//! The successor: takes over the connections that its predecessor has left open.

use std::{
    collections::BTreeSet,
    io,
    net::{SocketAddr, TcpListener},
    os::fd::{AsFd, AsRawFd, OwnedFd, RawFd},
    sync::Arc,
    time::Duration,
};

use moim_raft::command::Namespace;
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    UpgradeClientImpact,
    client_resumer::InheritedClientResumer,
    presence,
    program_check_and_exec::UpgradableProgram,
    proxied_websockets::InheritedProxyState,
    successor_record::{RollbackProgramFiles, UpgradeRecord, adopt_inherited_socket},
};
use crate::{
    client::accept::listener::InheritedConnection, node::Node, socketio::service::ClientPortService,
    workers::upgrade::InheritedSocket,
};

/// Timeout for this node to rejoin its cluster. After it, the clients are cut off, and recover on other nodes.
const UPGRADE_REJOIN_TIMEOUT: Duration = Duration::from_secs(5);
const REJOIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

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
        Ok(Self(Arc::new(Mutex::new(Some(InheritedStateInner {
            record,
            listener,
            accepted: Vec::new(),
            sockets,
            proxied,
            predecessor,
        })))))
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
        let websockets = record.clients.iter().flat_map(|client| &client.seats);
        let polling = record.polling.iter().flat_map(|client| &client.seats);
        websockets.chain(polling).map(|seat| seat.ns.clone()).collect()
    }

    /// Restores the links to workers, and the state of their clients.
    pub(crate) fn restore_workers(&self, node: &Node) {
        let inner = self.0.lock();
        let tables = inner.as_ref().and_then(|inner| inner.record.workers.as_ref());
        tables.filter(|_| node.workers.is_enabled()).inspect(|tables| node.workers.import_tables(tables));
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

/// Resumes the inherited connections as soon as this node is in its cluster, and admits new clients.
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
    let ready = timeout(UPGRADE_REJOIN_TIMEOUT, ready).await;
    // The predecessor was in its cluster, so the new settings are the reason.
    if let Some(why) = node.store.status().refused.filter(|_| ready.is_err() && inheritance.can_roll_back()) {
        node.upgrade.join_refusal.send_replace(Some(why));
        return;
    }
    let Some(InheritedStateInner { record, mut sockets, mut proxied, .. }) = inheritance.0.lock().take() else {
        return;
    };
    let UpgradeRecord { played, online, silent_since, closed, clients, mut polling, failed, .. } = record;
    let total = clients.len() + polling.len() + proxied.websocket_count() + closed;
    match ready {
        Ok(()) => {
            tracing::info!(clients = clients.len() + polling.len(), "upgrading in place: the clients are resumed")
        }
        Err(_) => {
            tracing::warn!(
                "this node does not find its cluster. Its clients are disconnected, and recover on other nodes"
            );
            sockets.clear();
            polling.clear();
            proxied = InheritedProxyState::default();
        }
    }
    // A client reconnects if the new settings take one of its namespaces from the workers.
    let are_served = |sockets: &[InheritedSocket]| sockets.iter().all(|socket| node.workers.serves(&socket.ns));
    polling.retain(|client| are_served(&client.worker_sockets));
    let websockets: Vec<_> =
        sockets.into_iter().zip(clients).filter(|(_, client)| are_served(&client.worker_sockets)).collect();
    let local = async {
        let resuming = InheritedClientResumer::new(played, service, &serving);
        // The requests of polling clients wait at the port, and must find their sessions.
        resuming.resume_polling(polling).await;
        node.upgrade.accept_switch.send_replace(true);
        resuming.resume_websockets(websockets.into_iter()).await;
        let kept = resuming.wait_and_count_resumed().await;
        node.workers.end_unkept_sockets();
        if kept > 0 {
            presence::emit_presence_changes(node, &online, played);
        }
        kept
    };
    let proxied_count = proxied.websocket_count();
    let (local, lost) = tokio::join!(local, proxied.resume(node, &serving));
    let kept = (local + proxied_count).saturating_sub(lost);
    let silence_ms = silent_since.elapsed().unwrap_or_default().as_millis() as u64;
    let outcome = UpgradeClientImpact { kept, closed: total - kept, silence_ms, failed };
    match &outcome.failed {
        None => tracing::info!(kept, closed = outcome.closed, silence_ms, "upgraded in place"),
        Some(why) => {
            tracing::warn!(kept, closed = outcome.closed, silence_ms, "not upgraded, this program goes on: {why}")
        }
    }
    node.upgrade.outcome.send_replace(Some(outcome));
}
