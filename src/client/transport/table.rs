//! The table of this node's transports (Engine.IO sessions), with an index of the secret ids in polling requests.
//! It also tracks connects and WebSocket upgrades in progress, and limits *pending* sessions: polling sessions that
//! have no namespace yet.
//!
//! Invariant: a transport leaves the table when it ends, so there are never more transports than sessions.

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, SocketAddr},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use prometheus::IntCounter;
use socketioxide::socket::Sid;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::{CloseSessionFn, PollingIds, Transport, connection::GRACEFUL_CLOSE_TIMEOUT};
use crate::{
    client::pending_work_tracker::{JobGuard, JobTracker},
    client::rate_limit::ClientRateLimits,
    limits::address_quota::{AddressQuota, QuotaPermit},
    workarounds::dynamic_namespaces::DynamicNamespaces,
};

/// Enough for half a node's clients to arrive at once.
const PENDING_POLLING_SESSIONS_MAX: usize = 10_000;
/// How long a connect may count as in progress. Bots that a middleware never responds to would otherwise pile up and
/// look like a growing backlog.
const CONNECT_COUNT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(in crate::client) enum InitialTransport {
    WebSocket,
    Polling,
    /// The previous process opened the session, before an upgrade in place.
    Inherited,
}

/// Transport counts, for metrics. Each array is `[WebSocket, long-polling]`.
#[derive(Clone, Copy, Debug, Default)]
pub struct TransportCounts {
    /// Transports opened since the node started, by their initial kind.
    pub opened: [u64; 2],
    /// Transports open now. An upgraded one counts as a WebSocket.
    pub open: [u64; 2],
    pub queued_bytes: u64,
}

const WEBSOCKET_INDEX: usize = 0;
const POLLING_INDEX: usize = 1;

/// The Engine.IO sessions of this node. Cheap to clone.
#[derive(Clone, Default)]
pub struct Transports {
    tables: Arc<Mutex<TransportTables>>,
    upgrades: TaskTracker,
    /// WebSockets that a polling client has offered but not switched to yet. One may outlive its transport, or be
    /// proxied to another node's.
    probes: JobTracker,
    rates: ClientRateLimits,
    /// Pending sessions need their own quota, since they have no connection to count against a limit.
    pending_quota: PendingSessionQuota,
    /// One token for each handshake that waits for admission, and for each CONNECT that waits for its reply.
    connects: TaskTracker,
    pub(crate) dynamic_namespaces: DynamicNamespaces,
}

#[derive(Clone)]
struct PendingSessionQuota(AddressQuota);

impl Default for PendingSessionQuota {
    fn default() -> Self {
        Self(AddressQuota::new(PENDING_POLLING_SESSIONS_MAX))
    }
}

#[derive(Default)]
pub(super) struct TransportTables {
    last_id: u64,
    opened: [u64; 2],
    pub malformed_packets: Option<IntCounter>,
    pub all: HashMap<u64, Transport>,
    /// When each client that is not yet admitted or refused sent its first CONNECT, by transport id.
    pub arrivals: BTreeMap<u64, Instant>,
    /// Maps the secret id of each session that began with long-polling to socketioxide's internal id and the transport.
    by_secret: HashMap<Sid, (Sid, Transport)>,
}

impl Transports {
    pub fn new(rates: ClientRateLimits) -> Self {
        Self { rates, ..Self::default() }
    }

    pub(crate) fn with_malformed_packet_counter(self, counter: IntCounter) -> Self {
        self.lock().malformed_packets = Some(counter);
        self
    }

    pub(in crate::client) fn open(
        &self,
        initial: InitialTransport,
        peer: SocketAddr,
        packet_max: usize,
        close_session: CloseSessionFn,
    ) -> Transport {
        let mut tables = self.lock();
        tables.last_id += 1;
        match initial {
            InitialTransport::WebSocket => tables.opened[WEBSOCKET_INDEX] += 1,
            InitialTransport::Polling => tables.opened[POLLING_INDEX] += 1,
            InitialTransport::Inherited => {}
        }
        let transport = Transport::new(
            tables.last_id,
            peer,
            packet_max,
            self.rates.clone(),
            self.dynamic_namespaces.clone(),
            close_session,
            Arc::downgrade(&self.tables),
        );
        tables.all.insert(transport.id(), transport.clone());
        transport
    }

    /// Runs a connect to its end, and counts it as in progress for up to [`CONNECT_COUNT_TIMEOUT`].
    pub(crate) async fn track_connect<T>(&self, mut connect: impl Future<Output = T> + Unpin) -> T {
        if let Ok(outcome) = timeout(CONNECT_COUNT_TIMEOUT, self.connects.track_future(&mut connect)).await {
            return outcome;
        }
        connect.await
    }

    pub(crate) fn connects_in_progress(&self) -> usize {
        self.connects.len()
    }

    /// Acquires a permit for a pending session. `None` if the quota has none for this client.
    pub(in crate::client) fn try_admit_polling(&self, client: IpAddr) -> Option<QuotaPermit> {
        self.pending_quota.0.try_acquire(client)
    }

    #[cfg(test)]
    pub fn open_for_test(&self) -> Transport {
        self.open(InitialTransport::WebSocket, ([127, 0, 0, 1], 1).into(), usize::MAX, Arc::new(|_| {}))
    }

    /// Returns socketioxide's internal id and the transport.
    pub(in crate::client) fn find_polling_session(&self, secret: Sid) -> Option<(Sid, Transport)> {
        self.lock().by_secret.get(&secret).cloned()
    }

    pub fn all(&self) -> Vec<Transport> {
        self.lock().all.values().cloned().collect()
    }

    pub fn len(&self) -> usize {
        self.lock().all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn counts(&self) -> TransportCounts {
        let opened = self.lock().opened;
        let mut counts = TransportCounts { opened, ..TransportCounts::default() };
        for transport in self.all() {
            let index = if transport.is_websocket() { WEBSOCKET_INDEX } else { POLLING_INDEX };
            counts.open[index] += 1;
            counts.queued_bytes += transport.queued_bytes() as u64;
        }
        counts
    }

    /// Number of WebSockets that other nodes proxy to this one.
    pub fn proxied_count(&self) -> usize {
        self.lock().all.values().filter(|transport| transport.is_proxied()).count()
    }

    /// The task ends with its connection.
    pub(in crate::client) fn spawn_websocket_upgrade(&self, upgrade: impl Future<Output = ()> + Send + 'static) {
        self.upgrades.spawn(upgrade);
    }

    pub(in crate::client) fn begin_websocket_probe(&self) -> JobGuard {
        self.probes.begin()
    }

    pub(crate) fn has_websocket_probes(&self) -> bool {
        !self.probes.is_idle()
    }

    /// Waits briefly for clients that are probing a WebSocket to switch to it. Call this before closing the port,
    /// because a client that loses the WebSocket earlier notices nothing until its ping times out (see
    /// `engineio::websocket_upgrade`).
    pub(crate) async fn wait_for_websocket_probes(&self) {
        self.wait_for_websocket_probes_within(GRACEFUL_CLOSE_TIMEOUT).await;
    }

    pub(crate) async fn wait_for_websocket_probes_within(&self, within: Duration) {
        _ = timeout(within, self.probes.wait_for_current_jobs()).await;
    }

    /// Waits until no upgrade is in progress any more. Must be called after the port was closed.
    pub async fn wait_for_websocket_upgrades(&self) {
        self.upgrades.close();
        self.upgrades.wait().await;
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, TransportTables> {
        self.tables.lock()
    }
}

pub(super) type WeakTransportTables = Weak<Mutex<TransportTables>>;

impl TransportTables {
    pub fn register_ids(&mut self, ids: PollingIds, transport: Transport) {
        self.by_secret.insert(ids.secret, (ids.internal, transport));
    }

    pub fn remove(&mut self, transport_id: u64, polling_ids: Option<PollingIds>) {
        self.all.remove(&transport_id);
        if let Some(ids) = polling_ids {
            self.by_secret.remove(&ids.secret);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_polling_sessions_are_bounded() {
        let transports = Transports::default();
        let open = || {
            let permit = transports.try_admit_polling([203, 0, 113, 9].into())?;
            let transport = transports.open_for_test();
            transport.set_pending_session_permit(permit);
            Some(transport)
        };
        let pending: Vec<Transport> = std::iter::from_fn(open).collect();
        assert_eq!(pending.len(), PENDING_POLLING_SESSIONS_MAX / 2, "the other half is for other addresses");
        pending[0].cut();
        assert!(open().is_some(), "the session that ended has released its permit");
        assert!(open().is_none(), "the table keeps the new session, and with it the permit");
    }
}
