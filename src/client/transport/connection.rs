//! A handle on one client connection, for inspecting it and for ending it with a cut or a graceful close.
//!
//! Invariants:
//! * The handle is cheap to clone, outlives the connection, and never keeps the descriptor open.
//! * No byte goes out after `cut`, no matter who writes.
//! * `closed` completes however the connection ends, and stays complete.
//! * This process never shuts down a connection that it has *detached* for the new process in an upgrade in place.

mod pause_and_detach;

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::{Buf, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::timeout};
use tokio_util::sync::CancellationToken;

pub(crate) use self::pause_and_detach::DetachedConnection;

use super::{Transport, tls_stream::MaybeTlsSocket};
use crate::packet::frame::{CLOSE_RESTART_FRAME, close_too_big_frame};

/// How long `close_gracefully` waits for a slow peer before it cuts the connection.
pub const GRACEFUL_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle on a client connection, used by all code except the connection's own stream.
#[derive(Clone)]
pub struct Connection(pub(super) Arc<ConnectionState>);

pub(super) struct WeakConnection(Weak<ConnectionState>);

impl WeakConnection {
    /// `None` only for a connection that has ended.
    pub fn upgrade(&self) -> Option<Connection> {
        self.0.upgrade().map(Connection)
    }
}

pub(super) struct ConnectionState {
    socket: Weak<MaybeTlsSocket>,
    peer: SocketAddr,
    pub(super) write_state: Mutex<ConnectionWriteState>,
    opened: Instant,
    /// When the peer last sent a byte, in milliseconds since `opened`.
    last_read_ms: AtomicU64,
    /// Set when the connection becomes a WebSocket.
    transport: OnceLock<Transport>,
    /// Notified when the client has sent an oversized packet.
    rejected: Notify,
    closed: CancellationToken,
}

/// One lock guards everything that decides whether and how bytes are sent, and whether the connection can be detached.
pub(super) struct ConnectionWriteState {
    pub(super) phase: ConnectionPhase,
    /// Bytes accepted from the writer that the kernel has not taken yet. They always end on a frame boundary.
    pub(super) unsent: BytesMut,
    pub(super) handshake: UpgradeResponseState,
    /// Set by the reader once it has obeyed [`ConnectionPhase::PauseRequested`].
    pub(super) paused_reader: Option<PausedReader>,
    /// True once the connection has ended, a moment before `closed` completes.
    has_ended: bool,
}

pub(super) struct PausedReader {
    /// The bytes of the next packet that were read but not handled.
    pub(super) unread: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    Open,
    /// Like `Open`, but the reader pauses when it has finished its current packet.
    PauseRequested,
    /// `unsent` still goes out. New writes succeed but are dropped, and so is everything that the peer sends.
    Closing,
    /// Nothing goes out anymore, and reads return the end of the stream.
    Cut,
    /// Another process owns the connection. Writes succeed but are dropped, and reads wait forever.
    Detached,
}

/// Tracks the response to a WebSocket handshake that opens a session, which is sent together with the first frame.
///
/// If the connection ended between the two, a stock client would wait 20 s for the first frame, until its connection
/// attempt timed out. A client that gets no response at all retries immediately.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum UpgradeResponseState {
    /// Nothing is held back.
    #[default]
    Done,
    /// The next write is the response.
    Due,
    /// `unsent` is the response, which waits for the first frame.
    Held,
}

impl UpgradeResponseState {
    pub(super) fn after_write(self) -> Self {
        match self {
            Self::Due => Self::Held,
            Self::Held | Self::Done => Self::Done,
        }
    }
}

impl ConnectionPhase {
    /// True if bytes are still written to the peer as they come.
    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Open | Self::PauseRequested)
    }
}

impl Connection {
    pub(super) fn new(socket: &Arc<MaybeTlsSocket>, peer: SocketAddr) -> Self {
        let state = ConnectionWriteState {
            phase: ConnectionPhase::Open,
            unsent: BytesMut::new(),
            handshake: UpgradeResponseState::Done,
            paused_reader: None,
            has_ended: false,
        };
        Self(Arc::new(ConnectionState {
            socket: Arc::downgrade(socket),
            peer,
            write_state: Mutex::new(state),
            opened: Instant::now(),
            last_read_ms: AtomicU64::new(0),
            transport: OnceLock::new(),
            rejected: Notify::new(),
            closed: CancellationToken::new(),
        }))
    }

    /// Ends the connection before this call returns: later writes are dropped, reads return the end of the stream, and
    /// TCP is shut down. Idempotent. The client sees a closed transport and reconnects.
    pub fn cut(&self) {
        {
            let mut state = self.lock();
            if matches!(state.phase, ConnectionPhase::Cut | ConnectionPhase::Detached) {
                return;
            }
            state.phase = ConnectionPhase::Cut;
            state.unsent = BytesMut::new();
        }
        self.wake_reader();
        if let Some(socket) = self.0.socket.upgrade() {
            socket.io.shutdown_both();
        }
        self.mark_ended();
    }

    /// Closes the connection once all accepted bytes are written. A WebSocket also gets a close frame (1012) if its
    /// client needs one (`library_quirks`). The call then waits for the peer to close too, and discards whatever the
    /// peer sends meanwhile, since that could not be answered. The connection is cut after [`GRACEFUL_CLOSE_TIMEOUT`],
    /// or if this future is dropped.
    pub async fn close_gracefully(&self) {
        let needs_frame = self.transport().is_some_and(|transport| transport.outbound_editor().needs_close_frame());
        let close_frame: &[u8] = if needs_frame { &CLOSE_RESTART_FRAME } else { &[] };
        let has_begun = self.begin_close(close_frame);
        if has_begun {
            self.finish_close().await;
        }
    }

    /// Starts closing a WebSocket with code 1009, because its client sent a packet of more than `max` bytes. The
    /// connection's task finishes the close: see [`close_when_rejected`](Self::close_when_rejected).
    pub(super) fn reject_oversized(&self, max: usize) {
        let has_begun = self.begin_close(&close_too_big_frame(max));
        if has_begun {
            self.0.rejected.notify_one();
        }
    }

    /// Waits until the connection is [rejected](Self::reject_oversized), and then ends it.
    pub(in crate::client) async fn close_when_rejected(&self) {
        self.0.rejected.notified().await;
        // Boxed, because otherwise every idle connection would reserve memory for this future.
        Box::pin(self.finish_close()).await;
    }

    /// Stops new writes. Only the bytes accepted so far still go out, followed by `frame` if this is a WebSocket.
    /// Returns false if the connection was already ending.
    fn begin_close(&self, frame: &[u8]) -> bool {
        let mut state = self.lock();
        if !state.phase.is_open() {
            return false;
        }
        state.phase = ConnectionPhase::Closing;
        match std::mem::take(&mut state.handshake) {
            UpgradeResponseState::Done if self.is_upgraded() => state.unsent.extend(frame),
            UpgradeResponseState::Done | UpgradeResponseState::Due => {}
            // The response must not go out without its first frame.
            UpgradeResponseState::Held => state.unsent.clear(),
        }
        drop(state);
        self.wake_reader();
        true
    }

    /// Wakes a waiting reader, which would otherwise not notice a new phase.
    fn wake_reader(&self) {
        if let Some(transport) = self.transport() {
            transport.0.reader_waker.wake();
        }
    }

    /// Writes the remaining bytes, waits for the peer to close, and always cuts the connection afterwards.
    async fn finish_close(&self) {
        let Some(socket) = self.0.socket.upgrade() else { return };
        let _cut = CutConnectionOnDrop(self);
        let graceful = async {
            while !self.try_flush(&socket)? {
                socket.io.writable().await?;
            }
            socket.shutdown_write()?;
            self.closed().await;
            std::io::Result::Ok(())
        };
        timeout(GRACEFUL_CLOSE_TIMEOUT, graceful).await.ok();
    }

    /// Passes the accepted bytes to the kernel without waiting. Returns true if nothing is left.
    fn try_flush(&self, socket: &MaybeTlsSocket) -> std::io::Result<bool> {
        let mut state = self.lock();
        while !state.unsent.is_empty() {
            match socket.try_write(&state.unsent) {
                Ok(taken) => {
                    state.unsent.advance(taken);
                    self.record_written(taken);
                }
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => return Ok(false),
                Err(e) => return Err(e),
            }
        }
        match socket.try_flush() {
            Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => Ok(false),
            flushed => flushed.map(|()| true),
        }
    }

    /// The client's address, according to TCP or a balancer's PROXY header.
    pub fn peer(&self) -> SocketAddr {
        self.0.peer
    }

    pub fn is_upgraded(&self) -> bool {
        self.transport().is_some()
    }

    pub fn silent_for(&self) -> Duration {
        self.0.opened.elapsed().saturating_sub(Duration::from_millis(self.0.last_read_ms.load(Relaxed)))
    }

    /// Waits until the connection has ended: closed by the peer, broken, cut, or dropped by the task that served it.
    pub async fn closed(&self) {
        self.0.closed.cancelled().await;
    }

    pub fn is_closed(&self) -> bool {
        self.0.closed.is_cancelled()
    }

    pub fn is_same(&self, other: &Connection) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(super) fn downgrade(&self) -> WeakConnection {
        WeakConnection(Arc::downgrade(&self.0))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ConnectionWriteState> {
        self.0.write_state.lock()
    }

    /// Makes this the WebSocket of `transport`, which then ends with it. Must precede socketioxide's first frame.
    pub(super) fn set_transport(&self, transport: &Transport) {
        // A connection becomes a WebSocket only once, because no request can follow a 101 response.
        self.0.transport.get_or_init(|| transport.clone());
        // If the connection ended before the line above, `mark_ended` found no transport to end.
        let has_ended = self.lock().has_ended;
        if has_ended {
            transport.mark_ended();
        }
    }

    /// Holds the next write, the response to a WebSocket handshake, until the first frame follows: see
    /// [`UpgradeResponseState`].
    pub(in crate::client) fn hold_handshake_response(&self) {
        self.lock().handshake = UpgradeResponseState::Due;
    }

    pub(super) fn transport(&self) -> Option<&Transport> {
        self.0.transport.get()
    }

    pub(super) fn record_read(&self) {
        self.0.last_read_ms.store(self.0.opened.elapsed().as_millis() as u64, Relaxed);
    }

    pub(super) fn record_written(&self, bytes: usize) {
        if let Some(transport) = self.transport() {
            transport.subtract_queued_bytes(bytes);
        }
    }

    pub(super) fn mark_ended(&self) {
        if std::mem::replace(&mut self.lock().has_ended, true) {
            return;
        }
        if let Some(transport) = self.transport() {
            transport.mark_ended();
        }
        self.0.closed.cancel();
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Connection({})", self.peer())
    }
}

pub(in crate::client) struct CutConnectionOnDrop<'a>(pub &'a Connection);

impl Drop for CutConnectionOnDrop<'_> {
    fn drop(&mut self) {
        self.0.cut();
    }
}
