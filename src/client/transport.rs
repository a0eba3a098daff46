//! A client's transport: one record per Engine.IO session, shared by all connections that carry it.
//!
//! A polling client has no connection of its own, and one that upgrades goes from many connections to one. Writes,
//! counters, packet substitutions and closing therefore belong to the Engine.IO session, which the layers above hold as
//! a [`Transport`].
//!
//! A transport is *closing* during a graceful close. Once it has *ended*, by any cause, it is also called *closed*.
//! *Ending* means closing or closed.
//!
//! Invariants:
//! * No packet goes out after `cut`. A waiting poll, and every later request, gets "session unknown".
//! * `closed` completes however the transport ends, and stays complete: its WebSocket closed, a poll was abandoned
//!   halfway, socketioxide dropped the session (no pong, no CONNECT in time), or it was cut.
//! * As in Socket.IO's server, only one poll and one post are allowed at a time. A second one ends the transport.
//! * If a client abandons a poll that has taken packets from socketioxide, they are lost, so the transport is cut.

mod arrivals;
pub mod connection;
mod connects;
mod polling_pause;
mod polling_state;
mod send_queue;
pub mod stream;
pub mod table;
pub(super) mod tls_stream;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use socketioxide::socket::{DisconnectReason, Sid};
use tokio::{sync::Notify, time::timeout};
use tokio_util::sync::CancellationToken;

pub(super) use self::polling_state::{PollGuard, PollingError};
use self::{
    connection::{Connection, GRACEFUL_CLOSE_TIMEOUT, WeakConnection},
    polling_pause::PollingPauseReason,
    send_queue::SendQueueSize,
    table::WeakTransportTables,
};
use super::{
    address_limit::AddressSlot,
    admission::HandshakePermit,
    pending_work_tracker::ClientAppWork,
    protocol_mismatch_warnings::{MalformedPacket, warn_malformed_packet},
    rate_limit::{ClientRateLimiter, ClientRateLimits},
};
use crate::{
    limits::{
        address_quota::{QuotaPermit, ip_to_quota_network},
        log_throttle::LogThrottle,
    },
    workarounds::{
        dynamic_namespaces::{DynamicNamespaces, NamespaceLease},
        outbound_packet_editor::OutboundEditor,
    },
};

/// Maximum packet size for an unauthenticated client, which is in no namespace yet. Anybody may open connections, and a
/// CONNECT with its token needs far less.
const PRE_AUTH_PACKET_BYTES_MAX: usize = 64 << 10;

/// Ends a session inside socketioxide. Needed for a session without a connection that could be cut.
pub(super) type CloseSessionFn = Arc<dyn Fn(Sid) + Send + Sync>;

/// A handle on one client's transport. Cheap to clone, and still valid after the transport has ended.
#[derive(Clone)]
pub struct Transport(Arc<TransportInner>);

struct TransportInner {
    id: u64,
    /// Maximum size in bytes of a packet from the client, including its attachments.
    packet_max: usize,
    /// Length of the packet that exceeded `packet_max`, or zero.
    oversized_bytes: AtomicU64,
    has_reported_malformed: AtomicBool,
    /// True if socketioxide dropped the WebSocket while it was still open.
    was_dropped_open: AtomicBool,
    /// True once the client has sent a CONNECT, to this process or to its predecessor (see `arrivals`).
    has_arrived: AtomicBool,
    rate_limiter: ClientRateLimiter,
    /// Rewrites outgoing packets, and tracks the client's CONNECTs.
    editor: OutboundEditor,
    namespaces: DynamicNamespaces,
    queue: SendQueueSize,
    work: ClientAppWork,
    /// Wakes the tasks in [`Transport::wait_until`].
    progress: Notify,
    /// Wakes the reader of the WebSocket, which may be waiting for a CONNECT reply or for a new `ConnectionPhase`.
    reader_waker: AtomicWaker,
    close_session: CloseSessionFn,
    state: Mutex<TransportState>,
    proxied: AtomicBool,
    /// Ends a waiting poll with a noop, because the client is about to upgrade or its proxying node is draining.
    poll_released: Notify,
    /// Cancelled when a graceful close of a polling session begins.
    closing: CancellationToken,
    closed: CancellationToken,
    /// Mirrors `closed`, and is set just before it. Every packet reads this flag, because the token would take a lock.
    is_closed: AtomicBool,
    /// The node's table of transports, which holds this one until it ends.
    tables: WeakTransportTables,
}

impl TransportInner {
    fn signal_closed(&self) {
        self.is_closed.store(true, Release);
        self.closed.cancel();
    }
}

/// The ids of a session that began with long-polling.
#[derive(Clone, Copy)]
pub(super) struct PollingIds {
    /// The session id in the client's requests. Anybody who knows it can act as the client.
    pub secret: Sid,
    /// socketioxide's id, which is not secret: application handlers see it, and may send it to others.
    pub internal: Sid,
}

struct TransportState {
    peer: SocketAddr,
    /// The user that the client claims or proves to be. Only shown to operators.
    user: Option<Box<str>>,
    /// Set if the session began with long-polling.
    ids: Option<PollingIds>,
    /// Weak, because the connection holds its transport.
    websocket: Option<WeakConnection>,
    /// True while a poll is in progress.
    is_polling: bool,
    polls_begun: u64,
    /// True while a post is being read or handled.
    is_posting: bool,
    /// True while the client has offered a WebSocket but not switched to it yet.
    is_websocket_offered: bool,
    /// True if the node that proxies the WebSocket is draining.
    proxy_draining: bool,
    /// Set while a polling session moves to another process.
    pause: Option<PollingPauseReason>,
    /// Set by the first caller that ends the transport, which cleans up and only then signals `closed`.
    ended: bool,
    /// Packets taken from socketioxide that are kept for the next poll.
    backlog: Bytes,
    /// Counts against the quota of polling sessions that have no namespace yet.
    pending_permit: Option<QuotaPermit>,
    /// The slot in the per-address limit, held until the transport ends.
    address_slot: Option<AddressSlot>,
    /// Counts the handshake as in progress, until the client has its WebSocket.
    handshake_permit: Option<HandshakePermit>,
    /// One lease for each CONNECT to a dynamic namespace that has not reached its middleware yet.
    connect_leases: Vec<NamespaceLease>,
    /// What a waiting poll receives when the transport ends. `None` means "session unknown".
    final_packet: Option<&'static [u8]>,
}

impl Transport {
    fn new(
        id: u64,
        peer: SocketAddr,
        packet_max: usize,
        rates: ClientRateLimits,
        namespaces: DynamicNamespaces,
        close_session: CloseSessionFn,
        tables: WeakTransportTables,
    ) -> Self {
        Self(Arc::new(TransportInner {
            id,
            packet_max,
            oversized_bytes: AtomicU64::new(0),
            has_reported_malformed: AtomicBool::new(false),
            was_dropped_open: AtomicBool::new(false),
            has_arrived: AtomicBool::new(false),
            rate_limiter: ClientRateLimiter::new(rates),
            editor: OutboundEditor::default(),
            namespaces,
            queue: SendQueueSize::default(),
            work: ClientAppWork::default(),
            progress: Notify::new(),
            reader_waker: AtomicWaker::new(),
            close_session,
            state: Mutex::new(TransportState {
                peer,
                user: None,
                ids: None,
                websocket: None,
                is_polling: false,
                polls_begun: 0,
                is_posting: false,
                is_websocket_offered: false,
                proxy_draining: false,
                pause: None,
                ended: false,
                backlog: Bytes::new(),
                pending_permit: None,
                address_slot: None,
                handshake_permit: None,
                connect_leases: Vec::new(),
                final_packet: None,
            }),
            proxied: AtomicBool::new(false),
            poll_released: Notify::new(),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
            is_closed: AtomicBool::new(false),
            tables,
        }))
    }

    /// A number that no other transport has had since the node started.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// The client's address, from its first request or its WebSocket upgrade.
    pub fn client_address(&self) -> SocketAddr {
        self.lock().peer
    }

    pub(super) fn set_pending_session_permit(&self, permit: QuotaPermit) {
        self.lock().pending_permit = Some(permit);
    }

    pub(super) fn set_address_slot(&self, slot: Option<AddressSlot>) {
        self.lock().address_slot = slot;
    }

    pub(super) fn set_handshake_permit(&self, permit: Option<HandshakePermit>) {
        self.lock().handshake_permit = permit;
    }

    pub fn set_user(&self, user: &str) {
        self.lock().user = Some(user.into());
    }

    /// Maximum size of a packet or post that the client may send right now.
    pub(super) fn packet_bytes_max(&self) -> usize {
        if self.0.editor.connects.has_connected() {
            self.0.packet_max
        } else {
            self.0.packet_max.min(PRE_AUTH_PACKET_BYTES_MAX)
        }
    }

    /// Records that the client sent an oversized packet. It is logged when the transport ends.
    pub(super) fn record_oversized(&self, bytes: u64) {
        self.record_arrival();
        self.0.oversized_bytes.store(bytes, Relaxed);
    }

    /// Length of the oversized packet that ended the transport, if any.
    pub(crate) fn oversized_packet_bytes(&self) -> Option<u64> {
        let bytes = self.0.oversized_bytes.load(Relaxed);
        (bytes > 0).then_some(bytes)
    }

    /// Reports a malformed packet, if that is why socketioxide has ended one of the client's sockets.
    pub(crate) fn report_if_malformed(&self, reason: DisconnectReason) {
        match reason {
            DisconnectReason::PacketParsingError => self.report_malformed_packet(MalformedPacket::Payload),
            // socketioxide gave up on a connection that was still open, so tungstenite must have refused a frame.
            DisconnectReason::TransportError if !self.is_closed() || self.0.was_dropped_open.load(Acquire) => {
                self.report_malformed_packet(MalformedPacket::Frame)
            }
            _ => {}
        }
    }

    /// Counts and logs a packet that cannot be parsed. Each of the client's sockets reports a packet that ends the
    /// transport, but only the first report counts.
    pub(crate) fn report_malformed_packet(&self, part: MalformedPacket) {
        let ends_transport = part != MalformedPacket::Auth;
        if ends_transport {
            let was_reported = self.0.has_reported_malformed.swap(true, Relaxed);
            if was_reported {
                return;
            }
        }
        if let Some(tables) = self.0.tables.upgrade()
            && let Some(counter) = &tables.lock().malformed_packets
        {
            counter.inc();
        }
        let state = self.lock();
        warn_malformed_packet(part, state.user.as_deref().unwrap_or("unknown"), state.peer);
    }

    /// Counts packets and bytes that were read. Returns the delay before the next read, if the client sends too fast.
    pub(super) fn count_received(&self, packets: usize, bytes: usize) -> Option<Duration> {
        self.0.rate_limiter.record_read(packets, bytes, Instant::now())
    }

    pub fn is_websocket(&self) -> bool {
        self.lock().websocket.is_some()
    }

    /// The client's WebSocket, if it has one that still exists.
    pub(crate) fn websocket(&self) -> Option<Connection> {
        self.lock().websocket.as_ref()?.upgrade()
    }

    /// Notifies waiters that all of the client's events in one namespace have been handled.
    pub(crate) fn notify_events_handled(&self) {
        self.0.progress.notify_waiters();
    }

    /// Waits until `condition` is true, or the transport has ended. `condition` is checked again whenever packets were
    /// written, when a poll begins, and when the client's packets are all handled.
    pub(crate) async fn wait_until(&self, mut condition: impl FnMut() -> bool) {
        loop {
            let notified = self.0.progress.notified();
            if self.is_closed() || condition() {
                return;
            }
            notified.await;
        }
    }

    /// True if another node proxies the WebSocket.
    pub fn is_proxied(&self) -> bool {
        self.0.proxied.load(Relaxed)
    }

    /// Ends the transport immediately, in a way that makes the client reconnect. Idempotent.
    pub fn cut(&self) {
        let is_first_caller = self.mark_ended_and_unregister();
        // Another caller may have set `ended` but not yet signalled `closed`, and nothing may go out once `cut` has
        // returned. Every caller therefore signals it. For example, a client's CONNECTs to two namespaces may fail at
        // once, and the second caller goes on to write its CONNECT_ERROR.
        self.0.signal_closed();
        let (ids, websocket) = {
            let state = self.lock();
            (state.ids, state.websocket.as_ref().and_then(WeakConnection::upgrade))
        };
        if let Some(websocket) = websocket {
            websocket.cut();
        }
        // Cutting the WebSocket is not enough if the session has just upgraded, because socketioxide may not have
        // received that WebSocket yet.
        if is_first_caller && let Some(ids) = ids {
            (self.0.close_session)(ids.internal);
        }
    }

    /// Ends the transport once its queued packets are written, by closing the WebSocket or answering a poll with
    /// "session unknown". The client's packets are ignored meanwhile, because they could not be acked. The transport is
    /// cut if the client does not read everything within [`GRACEFUL_CLOSE_TIMEOUT`], or this future is dropped.
    pub async fn close_gracefully(&self) {
        let _cut = CutTransportOnDrop(self);
        match self.websocket() {
            Some(websocket) => websocket.close_gracefully().await,
            None => {
                self.0.closing.cancel();
                // The transport is cut after this, whether it has ended in time or not.
                timeout(GRACEFUL_CLOSE_TIMEOUT, self.closed()).await.ok();
            }
        }
    }

    /// Ends a waiting poll with a noop. The client polls again, perhaps through another node, or upgrades.
    pub(super) fn end_poll_with_noop(&self) {
        self.0.poll_released.notify_waiters();
    }

    pub fn app_work(&self) -> &ClientAppWork {
        &self.0.work
    }

    /// Counts an event of the client. Returns false if events come too fast and this one must be refused.
    pub fn admit_event(&self) -> bool {
        self.0.rate_limiter.admit_event(Instant::now())
    }

    pub async fn closed(&self) {
        self.0.closed.cancelled().await;
    }

    pub fn is_closed(&self) -> bool {
        self.0.is_closed.load(Acquire)
    }

    pub fn is_same(&self, other: &Transport) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Registers the ids of a session that began with long-polling, so that later requests find it.
    pub(super) fn register_polling_ids(&self, ids: PollingIds) {
        let Some(tables) = self.0.tables.upgrade() else { return };
        let mut tables = tables.lock();
        let mut state = self.lock();
        if !state.ended {
            state.ids = Some(ids);
            tables.register_ids(ids, self.clone());
        }
    }

    /// Attaches the WebSocket of a client at `peer`, which may come through another node (`proxied`). The transport
    /// ends with the WebSocket. Returns false if it already has one, or has ended.
    pub(super) fn attach_websocket(&self, websocket: &Connection, peer: SocketAddr, proxied: bool) -> bool {
        {
            let mut state = self.lock();
            if state.ended || state.websocket.is_some() {
                return false;
            }
            state.websocket = Some(websocket.downgrade());
            state.peer = peer;
            state.handshake_permit = None;
        }
        self.0.proxied.store(proxied, Relaxed);
        websocket.set_transport(self);
        self.0.progress.notify_waiters();
        true
    }

    /// Records that the node that proxies the WebSocket is draining. Returns true only for the first caller.
    pub(super) fn begin_proxy_drain(&self) -> bool {
        !std::mem::replace(&mut self.lock().proxy_draining, true)
    }

    /// Completes when a graceful close begins, so that a waiting poll can end.
    pub(super) async fn wait_until_closing(&self) {
        self.0.closing.cancelled().await;
    }

    /// True if [`close_gracefully`](Self::close_gracefully) has begun, or the transport has ended. Everything that the
    /// client sends is ignored then.
    pub(super) fn is_ending(&self) -> bool {
        self.0.closing.is_cancelled() || self.is_closed()
    }

    pub(super) async fn wait_until_ending(&self) {
        tokio::select! {
            () = self.closed() => {}
            () = self.wait_until_closing() => {}
        }
    }

    pub(super) async fn wait_for_poll_release(&self) {
        self.0.poll_released.notified().await;
    }

    /// Records an end that has already happened elsewhere. Unlike `cut`, this closes no connection or session.
    pub(super) fn mark_ended(&self) {
        self.mark_ended_and_unregister();
    }

    /// Marks the transport as ended, releases its permits, removes it from the table, and signals `closed`. Returns
    /// true only for the first caller.
    fn mark_ended_and_unregister(&self) -> bool {
        let ids = {
            let mut state = self.lock();
            if state.ended {
                return false;
            }
            state.ended = true;
            state.address_slot = None;
            state.pending_permit = None;
            state.handshake_permit = None;
            state.ids
        };
        if let Some(bytes) = self.oversized_packet_bytes() {
            let state = self.lock();
            log_oversized_packet(
                state.user.as_deref().unwrap_or("unknown"),
                state.peer,
                bytes,
                self.packet_bytes_max(),
            );
        }
        if let Some(tables) = self.0.tables.upgrade() {
            tables.lock().remove(self.0.id, ids);
        }
        self.0.signal_closed();
        self.0.progress.notify_waiters();
        true
    }

    fn lock(&self) -> MutexGuard<'_, TransportState> {
        self.0.state.lock()
    }
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transport({})", self.client_address())
    }
}

pub(super) fn log_oversized_packet(user: &str, peer: SocketAddr, bytes: u64, max: usize) {
    static LARGE_PACKET_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));
    if LARGE_PACKET_LOG_THROTTLE.is_due(&format!("{user} at {}", ip_to_quota_network(peer.ip()))) {
        tracing::warn!(user, %peer, bytes, max, "a client sent a packet that is too long: its connection is closed. See limits.packet");
    }
}

struct CutTransportOnDrop<'a>(&'a Transport);

impl Drop for CutTransportOnDrop<'_> {
    fn drop(&mut self) {
        self.0.cut();
    }
}

/// Ends the transport when its last clone is dropped. It travels in the request that opened the session, which
/// socketioxide keeps as long as the session, so the transport ends with the session whatever the cause.
#[derive(Clone)]
pub(crate) struct TransportGuard(Arc<EndTransportOnDrop>);

struct EndTransportOnDrop(Transport);

impl TransportGuard {
    pub fn new(transport: Transport) -> Self {
        Self(Arc::new(EndTransportOnDrop(transport)))
    }

    pub fn transport(&self) -> &Transport {
        let EndTransportOnDrop(transport) = &*self.0;
        transport
    }
}

impl Drop for EndTransportOnDrop {
    fn drop(&mut self) {
        self.0.mark_ended();
    }
}

#[cfg(test)]
mod tests;
