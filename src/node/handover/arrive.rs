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
    Outcome, presence,
    program::Program,
    record::{FormerProcess, HandoverRecord, take_socket},
    relayed::ArrivingRelayed,
    resume::Resuming,
};
use crate::{client::accept::listener::Serving, node::Node, socketio::service::Service};

/// Timeout for this node to rejoin its cluster. After it, the clients are cut off, and recover on other nodes.
const STARTED: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(2);

/// Everything that this process has inherited from its predecessor. The node takes it when it can serve the clients.
/// Until then, a rollback can return it to the predecessor. Clones share it.
#[derive(Clone)]
pub struct Legacy(Arc<Mutex<Option<Left>>>);

struct Left {
    record: HandoverRecord,
    /// The client port. `None` once it is closed, because the new settings change its address.
    listener: Option<TcpListener>,
    /// Connections that waited at the client port when it was closed.
    accepted: Vec<std::net::TcpStream>,
    /// The open, paused connections of clients, in the order of the record.
    sockets: Vec<OwnedFd>,
    relayed: ArrivingRelayed,
    former: Option<FormerProcess>,
}

impl Legacy {
    /// Takes ownership of the record in this descriptor, and of every descriptor in the record.
    ///
    /// # Errors
    /// If the descriptor is not a record, or the record has another format.
    pub fn open(fd: RawFd) -> io::Result<Self> {
        let record = HandoverRecord::read(fd)?;
        let listener = record.listener.map(take_socket).transpose()?.map(Into::into);
        let sockets = record.clients.iter().map(|client| take_socket(client.fd)).collect::<io::Result<_>>()?;
        let relayed = ArrivingRelayed::take(&record.relayed)?;
        let former = record.former.map(FormerProcess::take).transpose()?;
        Ok(Self(Arc::new(Mutex::new(Some(Left { record, listener, accepted: Vec::new(), sockets, relayed, former })))))
    }

    /// The inherited client port, if it has this address. Otherwise it is closed, because the new one may have the same
    /// number.
    pub(crate) fn listener(&self, address: SocketAddr) -> Option<TcpListener> {
        let mut left = self.0.lock();
        let listener = &mut left.as_mut()?.listener;
        let is_same = |open: &TcpListener| open.local_addr().is_ok_and(|open| open == address || address.port() == 0);
        *listener = listener.take().filter(is_same);
        listener.as_ref()?.try_clone().ok()
    }

    /// Closes the client port, so that it can be opened again. The connections that wait there are kept.
    pub(crate) fn close_listener(&self) {
        let mut left = self.0.lock();
        let Some(Left { listener, accepted, .. }) = left.as_mut() else { return };
        if let Some(listener) = listener.take().filter(|listener| listener.set_nonblocking(true).is_ok()) {
            accepted.extend(listener.incoming().map_while(Result::ok));
        }
    }

    /// Takes the connections that [`close_listener`](Self::close_listener) has kept.
    pub(crate) fn accepted(&self) -> Vec<TcpStream> {
        let accepted = self.0.lock().as_mut().map(|left| std::mem::take(&mut left.accepted)).unwrap_or_default();
        accepted
            .into_iter()
            .filter_map(|tcp| tcp.set_nonblocking(true).and_then(|()| TcpStream::from_std(tcp)).ok())
            .collect()
    }

    /// Namespaces that the clients are in.
    pub(crate) fn namespaces(&self) -> BTreeSet<Namespace> {
        let Some(Left { record, .. }) = &*self.0.lock() else { return BTreeSet::new() };
        let websockets = record.clients.iter().flat_map(|client| &client.seats);
        let polling = record.polling.iter().flat_map(|client| &client.seats);
        websockets.chain(polling).map(|seat| seat.ns.clone()).collect()
    }

    /// True if a rollback to the predecessor is possible.
    pub fn can_go_back(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|left| left.former.is_some())
    }

    /// Rolls back: replaces this process with its predecessor, which resumes the clients. `why` is reported to the
    /// operator. Returns only if that fails.
    pub fn go_back(&self, why: &str) -> io::Error {
        Program::of_this_process().map_or_else(|error| error, |program| self.go_back_as(&program, why))
    }

    pub(super) fn go_back_as(&self, program: &Program, why: &str) -> io::Error {
        let Some(Left { mut record, listener, sockets, relayed, former: Some(former), .. }) = self.0.lock().take()
        else {
            return io::Error::other("there is no predecessor to roll back to");
        };
        (record.former, record.failed) = (None, Some(why.to_owned()));
        record.listener = listener.as_ref().map(AsRawFd::as_raw_fd);
        let kept: Vec<_> =
            sockets.iter().map(AsFd::as_fd).chain(relayed.fds()).chain(listener.as_ref().map(AsFd::as_fd)).collect();
        let run = || Ok(program.go_back(&former, &record.write()?, &kept));
        run().unwrap_or_else(|error: io::Error| error)
    }
}

/// Resumes the inherited connections as soon as this node is in its cluster, and admits new clients.
pub(crate) async fn arrive(node: &Node, legacy: Legacy, service: Service, serving: mpsc::Sender<Serving>) {
    let ready = async {
        while node.health.admit().is_err() {
            sleep(LOOK).await;
        }
    };
    let ready = timeout(STARTED, ready).await;
    // The predecessor was in its cluster, so the new settings are the reason.
    if let Some(why) = node.store.status().refused.filter(|_| ready.is_err() && legacy.can_go_back()) {
        node.handover.refused.send_replace(Some(why));
        return;
    }
    let Some(Left { record, mut sockets, mut relayed, .. }) = legacy.0.lock().take() else { return };
    let HandoverRecord { played, online, silent_since, closed, clients, mut polling, failed, .. } = record;
    let total = clients.len() + polling.len() + relayed.passing() + closed;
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
            relayed = ArrivingRelayed::default();
        }
    }
    let own = async {
        let resuming = Resuming::new(played, service, &serving);
        // The requests of polling clients wait at the port, and must find their sessions.
        resuming.polling(polling).await;
        node.handover.accepts.send_replace(true);
        resuming.websockets(sockets.into_iter().zip(clients)).await;
        let kept = resuming.kept().await;
        if kept > 0 {
            presence::tell(node, &online);
        }
        kept
    };
    let passing = relayed.passing();
    let (own, lost) = tokio::join!(own, relayed.resume(node, &serving));
    let kept = (own + passing).saturating_sub(lost);
    let silence_ms = silent_since.elapsed().unwrap_or_default().as_millis() as u64;
    let outcome = Outcome { kept, closed: total - kept, silence_ms, failed };
    match &outcome.failed {
        None => tracing::info!(kept, closed = outcome.closed, silence_ms, "upgraded in place"),
        Some(why) => {
            tracing::warn!(kept, closed = outcome.closed, silence_ms, "not upgraded, this program goes on: {why}")
        }
    }
    node.handover.outcome.send_replace(Some(outcome));
}
