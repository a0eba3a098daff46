//! The byte stream of one client connection, as hyper and tungstenite read and write it.
//!
//! Invariants:
//! * Only whole frames are accepted. Bytes that the kernel does not take are buffered, and further writes are
//!   `Pending` until that buffer is empty (backpressure). tungstenite writes whole frames (its `write_out_buffer`
//!   writes all that it holds), so every WebSocket write starts on a frame boundary. Replacing a frame and closing
//!   between frames depend on that.
//! * Bytes that need no replacement go to the kernel without a copy.
//! * The descriptor is closed when the stream is dropped, even if somebody still holds a [`Connection`]. Only a
//!   connection that moves to another process stays open.

mod read;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Release},
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use tokio::{io::AsyncWrite, sync::OwnedSemaphorePermit, time::Sleep};

use super::{
    connection::{Connection, ConnectionPhase, ConnectionWriteState, UpgradeResponseState},
    tls_stream::MaybeTlsSocket,
};
use crate::workarounds::inbound_websocket_filter::InboundFrameFilter;

pub struct ClientStream {
    socket: Arc<MaybeTlsSocket>,
    connection: Connection,
    /// Filters the client's frames, once the connection is a WebSocket.
    incoming: InboundFrameFilter,
    /// True until the peer's first bytes are read. They are checked for an unexpected PROXY header.
    awaits_first_bytes: bool,
    /// Bytes that the reader gets before anything else.
    buffered: Bytes,
    /// Delay before the next read, because the client exceeds its rate limit.
    throttle: Option<Pin<Box<Sleep>>>,
    pending_write: Option<WriteAwaitingCommit>,
    /// This connection's slot in the listener's capacity. Released when the descriptor is closed.
    _permit: Option<OwnedSemaphorePermit>,
}

/// A write that waits until earlier changes to the client's sockets are in the Raft log, so that no packet overtakes
/// them (see [`commits`](crate::client::pending_work_tracker::ClientAppWork::commits)).
struct WriteAwaitingCommit {
    offered_bytes: usize,
    committed: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

impl ClientStream {
    /// Wraps an accepted stream. Sets TCP_NODELAY, because the CONNECT reply and the first event are two small writes,
    /// and the second would otherwise wait 40 ms for the first to be acknowledged.
    pub(in crate::client) fn new(
        socket: MaybeTlsSocket,
        peer: SocketAddr,
        already_read: Bytes,
        permit: Option<OwnedSemaphorePermit>,
    ) -> io::Result<Self> {
        if let Some(tcp) = socket.io.tcp() {
            tcp.set_nodelay(true)?;
        }
        let socket = Arc::new(socket);
        let connection = Connection::new(&socket, peer);
        Ok(Self {
            socket,
            connection,
            incoming: InboundFrameFilter::default(),
            awaits_first_bytes: already_read.is_empty(),
            buffered: already_read,
            throttle: None,
            pending_write: None,
            _permit: permit,
        })
    }

    /// Takes over one of the predecessor's WebSockets. The reader gets `packets`, and then nothing until the connection
    /// is [resumed](Connection::resume_reading). It then gets `unread`, followed by what the client sends.
    pub(in crate::client) fn from_inherited(
        socket: MaybeTlsSocket,
        peer: SocketAddr,
        packets: Bytes,
        unread: Vec<u8>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> io::Result<Self> {
        let mut stream = Self::new(socket, peer, packets, permit)?;
        stream.incoming = InboundFrameFilter::inherit(unread);
        stream.connection.pause_reading();
        Ok(stream)
    }

    pub fn connection(&self) -> Connection {
        self.connection.clone()
    }

    /// Writes as many of `bytes` as the kernel accepts now, and at least one.
    fn poll_write_socket(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.socket.io.poll_write_ready(cx))?;
            match self.socket.try_write(bytes) {
                Ok(taken) => {
                    self.connection.record_written(taken);
                    return Poll::Ready(Ok(taken));
                }
                // The readiness was stale; polling again registers this task.
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => continue,
                Err(e) => return Poll::Ready(Err(e)),
            }
        }
    }

    /// Writes all unsent bytes, unless they are a handshake response that is [held back](UpgradeResponseState).
    fn poll_flush_unsent(&self, cx: &mut Context<'_>, state: &mut ConnectionWriteState) -> Poll<io::Result<()>> {
        if state.handshake == UpgradeResponseState::Held {
            return Poll::Ready(Ok(()));
        }
        while !state.unsent.is_empty() {
            let taken = ready!(self.poll_write_socket(cx, &state.unsent))?;
            state.unsent.advance(taken);
        }
        // The buffer is freed, because most connections are idle most of the time.
        state.unsent = BytesMut::new();
        loop {
            match self.socket.try_flush() {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => ready!(self.socket.io.poll_write_ready(cx))?,
                flushed => return Poll::Ready(flushed),
            }
        }
    }

    /// Waits for the commits that were in progress when a write of `offered` bytes was first polled. Returns how many
    /// bytes may be sent. Frames that the writer added during the wait are left out, as they may need later commits.
    fn poll_pending_commits(&mut self, cx: &mut Context<'_>, offered: usize) -> Poll<usize> {
        let commits = self.connection.transport().map(|transport| &transport.app_work().commits);
        if self.pending_write.is_none()
            && let Some(commits) = commits
            && !commits.is_idle()
        {
            let committed = Box::pin(commits.wait_for_current_jobs());
            self.pending_write = Some(WriteAwaitingCommit { offered_bytes: offered, committed });
        }
        let Some(write) = &mut self.pending_write else { return Poll::Ready(offered) };
        ready!(write.committed.as_mut().poll(cx));
        let sendable = write.offered_bytes.min(offered);
        self.pending_write = None;
        Poll::Ready(sendable)
    }

    /// Accepts frames of `bytes` once earlier writes are flushed. They are dropped if the connection is no longer open.
    fn poll_write_locked(
        &self,
        cx: &mut Context<'_>,
        state: &mut ConnectionWriteState,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !state.phase.is_open() || bytes.is_empty() {
            return Poll::Ready(Ok(bytes.len()));
        }
        ready!(self.poll_flush_unsent(cx, state))?;

        let transport = self.connection.transport();
        let bytes = transport.map_or(bytes, |transport| transport.frames_of_next_write(bytes));
        let edited = transport.and_then(|transport| transport.edit_outbound_frames(bytes));
        // The fast path: write directly, and copy only what the kernel does not take.
        if edited.is_none() && state.handshake == UpgradeResponseState::Done {
            let taken = ready!(self.poll_write_socket(cx, bytes))?;
            state.unsent.extend_from_slice(&bytes[taken..]);
            return Poll::Ready(Ok(bytes.len()));
        }

        match edited {
            Some(edited) if state.unsent.is_empty() => state.unsent = Bytes::from(edited).into(),
            Some(edited) => state.unsent.extend_from_slice(&edited),
            None => state.unsent.extend_from_slice(bytes),
        }
        state.handshake = state.handshake.after_write();
        // The bytes are buffered now, so the write succeeds even if the flush is pending.
        if let Poll::Ready(Err(e)) = self.poll_flush_unsent(cx, state) {
            return Poll::Ready(Err(e));
        }
        Poll::Ready(Ok(bytes.len()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let sendable = ready!(self.poll_pending_commits(cx, bytes.len()));
        let bytes = &bytes[..sendable];
        let result = self.poll_write_locked(cx, &mut self.connection.lock(), bytes);
        if let Poll::Ready(Err(_)) = &result {
            self.connection.mark_ended();
        }
        result
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.connection.lock();
        match state.phase {
            ConnectionPhase::Open | ConnectionPhase::PauseRequested => self.poll_flush_unsent(cx, &mut state),
            ConnectionPhase::Closing | ConnectionPhase::Cut | ConnectionPhase::Detached => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.connection.lock();
        if state.phase == ConnectionPhase::Detached {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_flush_unsent(cx, &mut state))?;
        Poll::Ready(self.socket.shutdown_write())
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        // Recorded before the cut closes the transport. `Transport::report_if_malformed` uses this flag to tell a
        // refused frame from a lost link.
        if let Some(transport) = self.connection.transport() {
            transport.0.was_dropped_open.store(!transport.is_closed(), Release);
        }
        self.connection.cut();
    }
}
