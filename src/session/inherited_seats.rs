//! The records of clients and seats that a process hands to its successor in an upgrade in place. The format is shared
//! with other versions. The successor makes up a CONNECT for each seat, which finds its record in [`InheritedSeats`].

use std::{
    net::SocketAddr,
    os::fd::{AsRawFd, RawFd},
    sync::Arc,
    time::Duration,
};

use moim_raft::{
    command::{Namespace, Position, SessionEpoch},
    net::{ByteStream, TunnelId},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use socketioxide::socket::Sid;

use super::resume_barrier::ResumeBarrier;
use crate::{
    auth::{Rights, ShortKeyFingerprint},
    socketio::SocketRef,
};

#[derive(Serialize, Deserialize)]
pub struct WebSocketUpgradeRecord {
    /// The connection's descriptor, unless `pipe` is set.
    pub fd: RawFd,
    /// Set if the connection is an in-process pipe to a tunnel from another node, rather than a socket.
    #[serde(default)]
    pub(crate) pipe: Option<TunnelId>,
    /// The connection's peer, and the client's address. They differ behind a balancer.
    pub peer: SocketAddr,
    pub client: SocketAddr,
    /// Bytes that were read from the connection but not yet handled.
    pub unread: Vec<u8>,
    /// URI and headers of the request that opened the client's session. Later CONNECTs are checked against them.
    pub uri: String,
    pub headers: Vec<(String, String)>,
    pub seats: Vec<InheritedSeat>,
    #[serde(default)]
    pub(crate) worker_sockets: Vec<InheritedSocket>,
    /// The id that another node uses for the session, if that node proxies the WebSocket.
    #[serde(default)]
    pub relayed_as: Option<Sid>,
}

impl WebSocketUpgradeRecord {
    pub(crate) fn stream(&self) -> StreamRecord {
        self.pipe.map_or(StreamRecord::Socket(self.fd), StreamRecord::Pipe)
    }
}

/// An inherited connection. Earlier versions support only sockets.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum StreamRecord {
    Socket(RawFd),
    Pipe(TunnelId),
}

impl StreamRecord {
    pub fn of(stream: &ByteStream) -> Self {
        match stream {
            ByteStream::Tcp(tcp) => Self::Socket(tcp.as_raw_fd()),
            ByteStream::Pipe(pipe) => Self::Pipe(pipe.tunnel_id()),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct PollingUpgradeRecord {
    /// The id that the client's requests use for the session.
    pub secret: Sid,
    pub client: SocketAddr,
    /// Packets that the client has not polled yet, as one body.
    pub unpolled: String,
    /// As in [`WebSocketUpgradeRecord`].
    pub uri: String,
    pub headers: Vec<(String, String)>,
    pub seats: Vec<InheritedSeat>,
    #[serde(default)]
    pub(crate) worker_sockets: Vec<InheritedSocket>,
}

/// A client's seat in one namespace, as described by its owner.
pub enum SeatRecord {
    Chat(Box<InheritedSeat>),
    Worker(InheritedSocket),
}

/// A seat of the chat or of Rust handlers.
#[derive(Serialize, Deserialize)]
pub struct InheritedSeat {
    /// The session's epoch: its sid and generation.
    pub holder: SessionEpoch,
    pub ns: Namespace,
    /// True if the client is sent offsets.
    pub recovery: bool,
    pub rights: Rights,
    /// When the client's token expires, since the Unix epoch.
    pub expires: Option<Duration>,
    /// The key that signed the token, if that key comes from a file.
    #[serde(default)]
    pub key: Option<ShortKeyFingerprint>,
    /// The `auth` of the client's handshake, for application handlers.
    #[serde(default)]
    pub auth: Option<Box<RawValue>>,
    /// The connection's `info`, as JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub info: Option<String>,
}

/// A seat of a worker.
#[derive(Serialize, Deserialize)]
pub struct InheritedSocket {
    pub ns: String,
    /// The socket's key in the worker router's tables, which the successor also inherits.
    pub id: u64,
}

impl SeatRecord {
    pub fn ns(&self) -> &str {
        match self {
            Self::Chat(seat) => seat.ns.as_str(),
            Self::Worker(socket) => &socket.ns,
        }
    }

    /// Splits the seats of a client into the two lists of the upgrade record.
    pub fn split(records: Vec<Self>) -> (Vec<InheritedSeat>, Vec<InheritedSocket>) {
        let mut seats = Vec::new();
        let mut worker_sockets = Vec::new();
        for record in records {
            match record {
                Self::Chat(seat) => seats.push(*seat),
                Self::Worker(socket) => worker_sockets.push(socket),
            }
        }
        (seats, worker_sockets)
    }

    pub fn merge(seats: Vec<InheritedSeat>, worker_sockets: Vec<InheritedSocket>) -> Vec<Self> {
        let seats = seats.into_iter().map(|seat| Self::Chat(Box::new(seat)));
        seats.chain(worker_sockets.into_iter().map(Self::Worker)).collect()
    }
}

pub(super) struct PendingInheritedSeat {
    pub record: SeatRecord,
    /// The previous process wrote everything up to this position to the seat.
    pub played: Position,
    pub barrier: ResumeBarrier,
}

/// One client's seats, carried in the request that opens its socketioxide session. Each is taken by the first CONNECT
/// to its namespace. Any later CONNECT comes from the client itself.
#[derive(Clone)]
pub struct InheritedSeats(Arc<Mutex<Vec<PendingInheritedSeat>>>);

impl InheritedSeats {
    pub fn new(records: Vec<SeatRecord>, played: Position, barrier: &ResumeBarrier) -> Self {
        let pending = |record| PendingInheritedSeat { record, played, barrier: barrier.clone() };
        Self(Arc::new(Mutex::new(records.into_iter().map(pending).collect())))
    }

    pub(super) fn take(socket: &SocketRef) -> Option<PendingInheritedSeat> {
        let Self(seats) = socket.req_parts().extensions.get()?;
        let mut seats = seats.lock();
        let index = seats.iter().position(|seat| seat.record.ns() == socket.ns())?;
        Some(seats.swap_remove(index))
    }
}
