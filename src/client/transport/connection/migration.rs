//! Moves a WebSocket to another process: the connection pauses between two packets, and is then detached from this
//! process. `client/engineio/inherited.rs` takes it over in the successor.

use std::{
    os::fd::{AsFd, BorrowedFd},
    sync::Arc,
};

use tokio::net::TcpStream;

use super::{Connection, Out, Phase, Wire};

/// A connection that was detached from this process. The descriptor stays open as long as this value exists.
pub(crate) struct MovedConnection {
    wire: Arc<Wire>,
    /// Bytes that were read from the connection, and that its next owner has to handle first.
    pub unread: Vec<u8>,
}

impl MovedConnection {
    pub fn tcp(&self) -> &TcpStream {
        &self.wire.tcp
    }
}

impl AsFd for MovedConnection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wire.tcp.as_fd()
    }
}

impl Connection {
    /// True if the connection is not encrypted by this process.
    pub(crate) fn is_plain(&self) -> bool {
        self.0.wire.upgrade().is_some_and(|wire| wire.is_plain())
    }

    /// Lets the reader finish its current packet, and then read no further. Writing continues.
    pub(crate) fn rest(&self) {
        self.change(Phase::Open, Phase::Resting);
    }

    /// Ends a [`pause`](Self::pause).
    pub(crate) fn go_on(&self) {
        self.change(Phase::Resting, Phase::Open);
    }

    fn change(&self, from: Phase, to: Phase) {
        let mut out = self.lock();
        if out.phase == from {
            out.phase = to;
            out.unread = None;
            drop(out);
            self.wake_reader();
        }
    }

    /// True if a [`pause`](Self::pause) has taken effect: everything that was read is handled, and nothing more is
    /// read.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.lock().unread.is_some()
    }

    /// Detaches the connection from this process, unnoticed by the peer. `None` if it is not paused, if bytes still
    /// wait to be written, or if it is encrypted.
    pub(crate) fn move_out(&self) -> Option<MovedConnection> {
        self.move_out_with(|out| if out.phase == Phase::Resting { out.unread.take() } else { None })
    }

    /// The same as [`detach`](Self::detach), for a connection whose bytes are only forwarded. It needs no pause, but
    /// nobody may read it any more.
    pub(crate) fn move_out_unread(&self) -> Option<MovedConnection> {
        self.move_out_with(|out| (out.phase == Phase::Open).then(Vec::new))
    }

    fn move_out_with(&self, unread: impl FnOnce(&mut Out) -> Option<Vec<u8>>) -> Option<MovedConnection> {
        let wire = self.0.wire.upgrade().filter(|wire| wire.is_plain())?;
        let mut out = self.lock();
        if !out.rest.is_empty() {
            return None;
        }
        let unread = unread(&mut out)?;
        out.phase = Phase::Moved;
        Some(MovedConnection { wire, unread })
    }
}
