//! Moves a WebSocket to another process: the connection comes to rest between two packets, and then leaves this process.
//! `client/session/inherited.rs` takes it over in the other one.

use std::{
    os::fd::{AsFd, BorrowedFd},
    sync::Arc,
};

use tokio::net::TcpStream;

use super::{Connection, Out, Phase, Wire};

/// A connection that was taken out of this process. The descriptor stays open as long as this value exists.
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

    /// Lets the reader finish the packet that it is in, and then read no further. Writing goes on.
    pub(crate) fn rest(&self) {
        self.change(Phase::Open, Phase::Resting);
    }

    /// Ends a [`rest`](Self::rest).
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

    /// True if everything that was read is handled, and nothing more is read: see [`rest`](Self::rest).
    pub(crate) fn is_at_rest(&self) -> bool {
        self.lock().unread.is_some()
    }

    /// Takes the connection out of this process, unnoticed by the peer. `None` if it is not at rest, if bytes
    /// still wait to be written, or if it is encrypted.
    pub(crate) fn move_out(&self) -> Option<MovedConnection> {
        self.move_out_with(|out| if out.phase == Phase::Resting { out.unread.take() } else { None })
    }

    /// The same as [`move_out`](Self::move_out), for a connection whose bytes are only passed on. It needs no rest, but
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
