//! Restores the connections inherited in an upgrade in place. A socket has stayed open, whereas an encrypted tunnel's
//! in-memory pipe is rebuilt from its unread bytes.

use std::{
    collections::HashMap,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use moim_raft::net::{ByteStream, Pipe, TunnelId};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::net::TcpStream;

use super::successor_record::adopt_inherited_socket;
use crate::session::inherited_seats::StreamRecord;

/// A connection that is not registered with a runtime yet.
pub(super) enum InheritedStream {
    Socket(OwnedFd),
    Pipe(Pipe),
}

impl InheritedStream {
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Self::Socket(fd) => Some(fd.as_fd()),
            Self::Pipe(_) => None,
        }
    }

    pub fn into_byte_stream(self) -> io::Result<ByteStream> {
        Ok(match self {
            Self::Socket(fd) => ByteStream::Tcp(TcpStream::from_std(fd.into())?),
            Self::Pipe(pipe) => ByteStream::Pipe(pipe),
        })
    }
}

/// Returns, for each connection, whether it has input or has been closed.
pub(super) fn are_readable<'a>(streams: impl Iterator<Item = &'a InheritedStream> + Clone) -> Vec<bool> {
    let fds = streams.clone().filter_map(InheritedStream::fd);
    let mut poll_fds: Vec<_> = fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
    // After an error, all sockets count as idle.
    _ = poll(&mut poll_fds, Some(&Timespec::default()));

    let mut results = poll_fds.iter();
    let is_readable = |stream: &InheritedStream| match stream {
        InheritedStream::Socket(_) => results.next().is_some_and(|result| !result.revents().is_empty()),
        InheritedStream::Pipe(pipe) => pipe.is_readable(),
    };
    streams.map(is_readable).collect()
}

/// The ends of restored pipes that their WebSockets have not adopted yet.
#[derive(Default)]
pub(super) struct InheritedPipes(HashMap<TunnelId, Pipe>);

impl InheritedPipes {
    /// Restores the pipe of a parked tunnel, and returns the tunnel's end.
    pub fn restore(&mut self, id: TunnelId, unread: &[Vec<u8>; 2]) -> InheritedStream {
        let [tunnel_end, websocket_end] = Pipe::pair_with_unread(id, unread.each_ref().map(Vec::as_slice));
        self.0.insert(id, websocket_end);
        InheritedStream::Pipe(tunnel_end)
    }

    /// Takes ownership of a connection. If a pipe's tunnel was not parked, the result is a closed pipe.
    pub fn adopt(&mut self, record: StreamRecord) -> io::Result<InheritedStream> {
        Ok(match record {
            StreamRecord::Socket(fd) => InheritedStream::Socket(adopt_inherited_socket(fd)?),
            StreamRecord::Pipe(id) => InheritedStream::Pipe(self.0.remove(&id).unwrap_or_else(|| {
                let [end, _closed] = Pipe::pair(id);
                end
            })),
        })
    }
}
