//! Moves a WebSocket to another process: the connection pauses between two packets, and is then detached from this
//! process. `client/engineio/inherited_sessions.rs` takes it over in the successor.

use std::sync::Arc;

use moim_raft::net::ByteStream;

use super::{Connection, ConnectionPhase, ConnectionWriteState, MaybeTlsSocket};

/// A connection that was detached from this process. The descriptor stays open as long as this value exists.
pub(crate) struct DetachedConnection {
    socket: Arc<MaybeTlsSocket>,
    /// Bytes that were already read, which the connection's next owner must handle first.
    pub unread: Vec<u8>,
}

impl DetachedConnection {
    pub fn stream(&self) -> &ByteStream {
        &self.socket.io
    }
}

impl Connection {
    pub(crate) fn is_unencrypted(&self) -> bool {
        self.0.socket.upgrade().is_some_and(|socket| socket.is_plain())
    }

    /// Lets the reader finish its current packet, and then read no further. Writing continues.
    pub(crate) fn pause_reading(&self) {
        self.change_phase(ConnectionPhase::Open, ConnectionPhase::PauseRequested);
    }

    pub(crate) fn resume_reading(&self) {
        self.change_phase(ConnectionPhase::PauseRequested, ConnectionPhase::Open);
    }

    fn change_phase(&self, from: ConnectionPhase, to: ConnectionPhase) {
        let mut state = self.lock();
        if state.phase == from {
            state.phase = to;
            state.paused_reader = None;
            drop(state);
            self.wake_reader();
        }
    }

    /// True once [`pause_reading`](Self::pause_reading) has taken effect, and everything read so far is handled.
    pub(crate) fn is_paused(&self) -> bool {
        self.lock().paused_reader.is_some()
    }

    /// Detaches the connection from this process without the peer noticing. Returns `None` if it is not paused, has
    /// unsent bytes, or is encrypted.
    pub(crate) fn detach_from_process(&self) -> Option<DetachedConnection> {
        self.detach_with_unread_bytes(|state| {
            if state.phase != ConnectionPhase::PauseRequested {
                return None;
            }
            state.paused_reader.take().map(|reader| reader.unread)
        })
    }

    /// Like [`detach_from_process`](Self::detach_from_process), for a connection whose bytes are only forwarded. It
    /// need not be paused, but nobody may be reading from it anymore.
    pub(crate) fn detach_proxied(&self) -> Option<DetachedConnection> {
        self.detach_with_unread_bytes(|state| (state.phase == ConnectionPhase::Open).then(Vec::new))
    }

    /// `take_unread` returns `None` if the connection's phase does not allow detaching.
    fn detach_with_unread_bytes(
        &self,
        take_unread: impl FnOnce(&mut ConnectionWriteState) -> Option<Vec<u8>>,
    ) -> Option<DetachedConnection> {
        let socket = self.0.socket.upgrade().filter(|socket| socket.is_plain())?;
        let mut state = self.lock();
        if !state.unsent.is_empty() {
            return None;
        }
        let unread = take_unread(&mut state)?;
        state.phase = ConnectionPhase::Detached;
        Some(DetachedConnection { socket, unread })
    }
}
