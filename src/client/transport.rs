//! A client's transport: one record per Engine.IO session, for all connections that carry it.
//!
//! A client that polls has no connection of its own, and one that upgrades has many connections first and then one.
//! Writes, counts, replacements and closing therefore belong to the Engine.IO session, and the layers above hold this
//! record of it.
//!
//! Invariants:
//! * No packet goes out after `cut`. A waiting poll, and every later request, gets "session unknown".
//! * `closed` completes for every way in which a transport can end, and stays complete: its WebSocket has ended, a poll
//!   was abandoned halfway, socketioxide has dropped the session (no pong, no CONNECT in time), or it was cut.
//! * One poll and one post at a time are allowed, as with Socket.IO's own server. A second one ends the transport.
//! * The transport is cut when a client disconnects from a poll for which socketioxide gave packets, because these
//!   packets are lost.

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

/// Largest size of a packet from an unauthenticated client, which is in no namespace yet. A token and other data of a
/// CONNECT need far less, and anybody may open connections.
const PRE_AUTH_PACKET_BYTES_MAX: usize = 64 << 10;

/// Ends a session inside socketioxide. Needed for a session without a connection that could be cut.
pub(super) type CloseSessionFn = Arc<dyn Fn(Sid) + Send + Sync>;

/// A handle on one client's transport; see the module. Cheap to clone, and still valid after the transport has ended.
#[derive(Clone)]
pub struct Transport(Arc<TransportInner>);

struct TransportInner {
    id: u64,
    /// Largest size of a packet from the client, in bytes, with its attachments.
    packet_max: usize,
    /// Length of the packet that has exceeded `packet_max`, or zero.
    oversized_bytes: AtomicU64,
    /// True once a malformed packet that ends the transport has been reported.
    is_malformed: AtomicBool,
    /// True if socketioxide has dropped the WebSocket while it still worked.
    was_dropped_open: AtomicBool,
    /// True once the client has sent a CONNECT, to this process or to its predecessor.
    has_arrived: AtomicBool,
    /// Counts what the client sends, and limits its rate.
    rate_limiter: ClientRateLimiter,
    editor: OutboundEditor,
    namespaces: DynamicNamespaces,
    queue: SendQueueSize,
    work: ClientAppWork,
    /// Wakes the tasks in [`Transport::wait_until`].
    progress: Notify,
    /// Wakes the reader of the WebSocket, which may be waiting for a CONNECT reply or for another phase.
    reader_waker: AtomicWaker,
    close_session: CloseSessionFn,
    state: Mutex<TransportState>,
    /// True if another node proxies the WebSocket.
    proxied: AtomicBool,
    /// Ends a waiting poll with a noop, because the client is about to upgrade, or the node that proxies it is
    /// draining.
    poll_released: Notify,
    closing: CancellationToken,
    closed: CancellationToken,
    /// True when `closed` is cancelled, or is about to be. This flag is read for each packet, because the token would
    /// take a lock each time.
    is_closed: AtomicBool,
    registry: WeakTransportTables,
}

impl TransportInner {
    fn close(&self) {
        self.is_closed.store(true, Release);
        self.closed.cancel();
    }
}

/// Ids of a session that began with long-polling.
#[derive(Clone, Copy)]
pub(super) struct PollingIds {
    /// Id by which the client's requests name the session. Anybody who knows it can act as the client.
    pub secret: Sid,
    /// socketioxide's id, which is no secret: application handlers see it, and may send it to others.
    pub internal: Sid,
}

struct TransportState {
    peer: SocketAddr,
    /// User that the client claims or proves to be; for operators.
    user: Option<Box<str>>,
    /// Ids of the session, if that began with long-polling.
    ids: Option<PollingIds>,
    /// Weak, because the connection holds its transport.
    websocket: Option<WeakConnection>,
    /// True while a poll is in progress.
    is_polling: bool,
    /// Number of polls that have begun.
    polls: u64,
    /// True while a post is being read or handled.
    is_posting: bool,
    /// True while a WebSocket is offered that the client has not chosen yet.
    is_websocket_offered: bool,
    /// True if the node that proxies the WebSocket is draining.
    proxy_draining: bool,
    /// Set while a polling session moves to another process.
    pause: Option<PollingPauseReason>,
    ended: bool,
    /// Packets that socketioxide gave for a poll, kept for the next poll.
    backlog: Bytes,
    /// Permit of the quota for sessions that poll and have no namespace yet.
    pending_permit: Option<QuotaPermit>,
    /// Slot in the limit of the client's address, held until the transport has ended.
    address_slot: Option<AddressSlot>,
    /// Counts the handshake as in progress, until the client has its WebSocket.
    handshake_permit: Option<HandshakePermit>,
    /// One lease for each CONNECT to a dynamic namespace that has not reached its middleware yet.
    connect_leases: Vec<NamespaceLease>,
    /// Packet for a waiting poll when the transport ends. `None` stands for "session unknown".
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
        registry: WeakTransportTables,
    ) -> Self {
        Self(Arc::new(TransportInner {
            id,
            packet_max,
            oversized_bytes: AtomicU64::new(0),
            is_malformed: AtomicBool::new(false),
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
                polls: 0,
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
            registry,
        }))
    }

    /// Number of this transport. No other transport of this node has had it since the node's start.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Address of the client, from its first request, or from the upgrade if there was one.
    pub fn client_address(&self) -> SocketAddr {
        self.lock().peer
    }

    /// Stores the permit of the quota for sessions that poll and have no namespace yet.
    pub(super) fn set_pending_session_permit(&self, permit: QuotaPermit) {
        self.lock().pending_permit = Some(permit);
    }

    /// Stores the transport's slot in the limit of the client's address.
    pub(super) fn set_address_slot(&self, slot: Option<AddressSlot>) {
        self.lock().address_slot = slot;
    }

    pub(super) fn set_handshake_permit(&self, permit: Option<HandshakePermit>) {
        self.lock().handshake_permit = permit;
    }

    /// Sets the client's user, for log lines.
    pub fn set_user(&self, user: &str) {
        self.lock().user = Some(user.into());
    }

    /// Largest size of a packet, or of a post, that the client may send now.
    pub(super) fn packet_bytes_max(&self) -> usize {
        if self.0.editor.connects.has_connected() {
            self.0.packet_max
        } else {
            self.0.packet_max.min(PRE_AUTH_PACKET_BYTES_MAX)
        }
    }

    /// Records that the client has sent a packet of `bytes` bytes, which is more than allowed. It is logged when the transport ends.
    pub(super) fn record_oversized(&self, bytes: u64) {
        self.record_arrival();
        self.0.oversized_bytes.store(bytes, Relaxed);
    }

    /// Length of the packet that ended the transport, if one did.
    pub(crate) fn oversized_packet_bytes(&self) -> Option<u64> {
        Some(self.0.oversized_bytes.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Reports a malformed packet, if that is why socketioxide has ended one of the client's sockets.
    pub(crate) fn report_if_malformed(&self, reason: DisconnectReason) {
        match reason {
            DisconnectReason::PacketParsingError => self.report_malformed_packet(MalformedPacket::Payload),
            // The connection itself has not failed, so tungstenite has refused a frame.
            DisconnectReason::TransportError if !self.is_closed() || self.0.was_dropped_open.load(Acquire) => {
                self.report_malformed_packet(MalformedPacket::Frame)
            }
            _ => {}
        }
    }

    /// Counts and logs a packet that cannot be parsed. One that ends the transport counts once, although each of the
    /// client's sockets reports it.
    pub(crate) fn report_malformed_packet(&self, part: MalformedPacket) {
        if part != MalformedPacket::Auth && self.0.is_malformed.swap(true, Relaxed) {
            return;
        }
        if let Some(tables) = self.0.registry.upgrade()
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

    /// True if the transport is a WebSocket by now. Otherwise it is long-polling.
    pub fn is_websocket(&self) -> bool {
        self.lock().websocket.is_some()
    }

    /// The client's WebSocket, if it has one that still exists.
    pub(crate) fn websocket(&self) -> Option<Connection> {
        self.lock().websocket.as_ref()?.upgrade()
    }

    /// Notifies waiters that all events of the client in one namespace were handled.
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

    /// Ends the transport before this function returns, in a way after which a client reconnects: see the module.
    /// Idempotent.
    pub fn cut(&self) {
        let is_first_caller = self.mark_ended_and_unregister();
        // Another caller may have begun to end the transport without getting this far, and every caller relies on
        // nothing going out after `cut` returns. For example, a client's CONNECTs to two namespaces may fail at once,
        // and one of them then writes its CONNECT_ERROR.
        self.0.close();
        let (ids, websocket) = {
            let state = self.lock();
            (state.ids, state.websocket.as_ref().and_then(WeakConnection::upgrade))
        };
        if let Some(websocket) = websocket {
            websocket.cut();
        }
        // Needed even for a session that has just upgraded: socketioxide may not know of the upgrade yet.
        if is_first_caller && let Some(ids) = ids {
            (self.0.close_session)(ids.internal);
        }
    }

    /// Ends the transport after everything that it was given was written: it closes the WebSocket, or responds
    /// to a poll with "session unknown". Packets that the client sends meanwhile are ignored, because they
    /// could not be acked. A client that does not read everything within [`GRACEFUL_CLOSE_TIMEOUT`] is cut. Dropping the future
    /// cuts the transport.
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

    /// The application's work in progress for this client.
    pub fn app_work(&self) -> &ClientAppWork {
        &self.0.work
    }

    /// Counts an event of the client. Returns false if events come too fast and this one must be refused.
    pub fn admit_event(&self) -> bool {
        self.0.rate_limiter.admit_event(Instant::now())
    }

    /// Waits until the transport has ended.
    pub async fn closed(&self) {
        self.0.closed.cancelled().await;
    }

    pub fn is_closed(&self) -> bool {
        self.0.is_closed.load(Acquire)
    }

    /// True if both handles are of one transport.
    pub fn is_same(&self, other: &Transport) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Registers the ids of a session that began with long-polling, so that later requests find it.
    pub(super) fn register_polling_ids(&self, ids: PollingIds) {
        let Some(registry) = self.0.registry.upgrade() else { return };
        let mut tables = table::lock_transport_tables(&registry);
        let mut state = self.lock();
        if !state.ended {
            state.ids = Some(ids);
            tables.register_ids(ids, self.clone());
        }
    }

    /// Attaches the WebSocket of a client at `peer`, which may come through another node (`proxied`). The transport
    /// ends when the WebSocket ends. Returns false if there is a WebSocket already, or the transport has ended.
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

    /// Waits until a waiting poll must end, because the transport is about to end.
    pub(super) async fn wait_until_closing(&self) {
        self.0.closing.cancelled().await;
    }

    /// True if [`close_gracefully`](Self::close_gracefully) has begun, or the transport has ended. Everything that the
    /// client sends is ignored then.
    pub(super) fn is_ending(&self) -> bool {
        self.0.closing.is_cancelled() || self.is_closed()
    }

    /// Waits until [`is_ending`](Self::is_ending) is true.
    pub(super) async fn wait_until_ending(&self) {
        tokio::select! {
            () = self.closed() => {}
            () = self.wait_until_closing() => {}
        }
    }

    pub(super) async fn wait_for_poll_release(&self) {
        self.0.poll_released.notified().await;
    }

    /// Records that the transport has ended by itself. Nothing has to be cut then.
    pub(super) fn mark_ended(&self) {
        self.mark_ended_and_unregister();
    }

    /// Marks the transport as ended, and removes it from the table. Returns true only for the first caller.
    fn mark_ended_and_unregister(&self) -> bool {
        let ids = {
            let mut state = self.lock();
            if std::mem::replace(&mut state.ended, true) {
                return false;
            }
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
        if let Some(registry) = self.0.registry.upgrade() {
            table::lock_transport_tables(&registry).remove(self.0.id, ids);
        }
        self.0.close();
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

/// Logs a packet of `bytes` bytes, where only `max` are allowed.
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

/// Guard in the request that opened a session. socketioxide keeps that request as long as the session. Dropping the
/// last clone ends the transport, so the transport ends with the session, whatever the cause.
#[derive(Clone)]
pub(crate) struct TransportGuard(Arc<EndTransportOnDrop>);

struct EndTransportOnDrop(Transport);

impl TransportGuard {
    pub fn new(transport: Transport) -> Self {
        Self(Arc::new(EndTransportOnDrop(transport)))
    }

    pub fn transport(&self) -> &Transport {
        &self.0.0
    }
}

impl Drop for EndTransportOnDrop {
    fn drop(&mut self) {
        self.0.mark_ended();
    }
}

#[cfg(test)]
mod tests;
