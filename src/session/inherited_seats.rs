//! The clients and seats that a process leaves to its successor in an upgrade in place. Other versions read and write these records.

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

/// One WebSocket.
#[derive(Serialize, Deserialize)]
pub struct WebSocketUpgradeRecord {
    /// The connection, unless it is a `pipe`.
    pub fd: RawFd,
    /// The tunnel whose pipe is the connection.
    #[serde(default)]
    pub(crate) pipe: Option<TunnelId>,
    /// Peer of the connection, and the address of the client, which may be behind a balancer.
    pub peer: SocketAddr,
    pub client: SocketAddr,
    /// Bytes that were read from the connection and not handled.
    pub unread: Vec<u8>,
    /// URI and headers of the request that opened the client's session. Later CONNECTs are checked against them.
    pub uri: String,
    pub headers: Vec<(String, String)>,
    pub seats: Vec<InheritedSeat>,
    #[serde(default)]
    pub(crate) worker_sockets: Vec<InheritedSocket>,
    /// Id by which another node names the session, if that node proxies the WebSocket.
    #[serde(default)]
    pub relayed_as: Option<Sid>,
}

impl WebSocketUpgradeRecord {
    pub(crate) fn stream(&self) -> StreamRecord {
        self.pipe.map_or(StreamRecord::Socket(self.fd), StreamRecord::Pipe)
    }
}

/// A connection. Earlier versions know only sockets.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum StreamRecord {
    Socket(RawFd),
    /// The pipe of the tunnel with this id.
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

/// One polling session.
#[derive(Serialize, Deserialize)]
pub struct PollingUpgradeRecord {
    /// Id by which the client's requests name the session.
    pub secret: Sid,
    pub client: SocketAddr,
    /// Packets that the client has not polled yet, as one body.
    pub unpolled: String,
    /// The same as in a [`WebSocketUpgradeRecord`].
    pub uri: String,
    pub headers: Vec<(String, String)>,
    pub seats: Vec<InheritedSeat>,
    #[serde(default)]
    pub(crate) worker_sockets: Vec<InheritedSocket>,
}

/// A client's seat in one namespace, as its owner has described it.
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
    /// True if the client gets offsets.
    pub recovery: bool,
    pub rights: Rights,
    /// Expiry of the client's token, since the Unix epoch.
    pub expires: Option<Duration>,
    /// The key that has signed the token, if it comes from a file.
    #[serde(default)]
    pub key: Option<ShortKeyFingerprint>,
    /// The `auth` of the client's handshake, for application handlers.
    #[serde(default)]
    pub auth: Option<Box<RawValue>>,
    /// JSON of the connection's `info`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub info: Option<String>,
}

/// A seat of a worker.
#[derive(Serialize, Deserialize)]
pub struct InheritedSocket {
    pub ns: String,
    /// Key of the socket in the tables of the workers' router, which the successor inherits too.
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

    /// The reverse of [`SeatRecord::split`].
    pub fn merge(seats: Vec<InheritedSeat>, worker_sockets: Vec<InheritedSocket>) -> Vec<Self> {
        let seats = seats.into_iter().map(|seat| Self::Chat(Box::new(seat)));
        seats.chain(worker_sockets.into_iter().map(Self::Worker)).collect()
    }
}

/// An inherited seat that waits for its socket.
pub(super) struct PendingInheritedSeat {
    pub record: SeatRecord,
    /// Position up to which everything has been written to the seat.
    pub played: Position,
    pub barrier: ResumeBarrier,
}

/// The seats of one client, in the request that opens its session for socketioxide. Each is taken by the first CONNECT
/// to its namespace. Any later CONNECT comes from the client itself.
#[derive(Clone)]
pub struct InheritedSeats(Arc<Mutex<Vec<PendingInheritedSeat>>>);

impl InheritedSeats {
    pub fn new(records: Vec<SeatRecord>, played: Position, barrier: &ResumeBarrier) -> Self {
        let pending = |record| PendingInheritedSeat { record, played, barrier: barrier.clone() };
        Self(Arc::new(Mutex::new(records.into_iter().map(pending).collect())))
    }

    /// Takes the seat that this socket continues, if there is one.
    pub(super) fn take(socket: &SocketRef) -> Option<PendingInheritedSeat> {
        let Self(seats) = socket.req_parts().extensions.get()?;
        let mut seats = seats.lock();
        let index = seats.iter().position(|seat| seat.record.ns() == socket.ns())?;
        Some(seats.swap_remove(index))
    }
}
