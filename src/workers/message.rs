//! Messages between a node and a worker. `src/docs/reference/worker-protocol.md` describes each of them.

use std::collections::{BTreeMap, BTreeSet};

use moim_raft::command::{Generation, Sid, WorkerId};
use serde::{Deserialize, Serialize};

use super::{namespaces::UsedNamespaces, program::Program};
use crate::client::engineio::{cross_origin::CorsDecision, handshake_check::HandshakeRefusal};

/// The `Upgrade` header's value. Any change that an older peer cannot ignore needs a new number.
pub const WORKER_PROTOCOL: &str = "moim-worker/1";

/// Identifies a client's connection on one node.
pub type ClientId = u64;
/// Identifies a socket on one node. Unlike a sid, it is not reused after a recovery.
pub type SocketId = u64;
/// Chosen by a worker to identify a request, or an event that wants acks.
pub type RequestId = u64;
/// A *call* is a worker's `change_rooms` or `disconnect_sockets`. Calls are numbered from 1, and 0 means unnumbered.
pub type CallNumber = u64;

/// Identifies a call across the cluster.
#[derive(Clone, Copy, Serialize)]
pub struct Call {
    pub worker: WorkerId,
    #[serde(rename = "call")]
    pub number: CallNumber,
}

/// A worker's first message.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Hello {
    pub worker: WorkerId,
    pub name: String,
    #[serde(flatten)]
    pub program: Program,
    /// The [`Feature`]s that the worker's package supports. Unknown names are ignored.
    pub features: Vec<String>,
    pub emit_only: bool,
    /// The `move.version` and the `handover.version`. `None` if the worker lacks that option.
    pub move_version: Option<String>,
    pub handover_version: Option<String>,
    /// How long a client may be away and still recover. `None` without recovery.
    pub recovery_ms: Option<u64>,
    /// The highest sequence number that any node has confirmed to the worker.
    pub confirmed: u64,
    /// Workers that other nodes have listed.
    pub peers: Vec<WorkerId>,
    /// True if the worker continues a link that was paused for an upgrade in place.
    pub resume: bool,
}

/// A part of the protocol that released versions lack.
#[derive(Clone, Copy)]
pub enum Feature {
    /// The worker applies its application's `cors` option.
    Cors,
    /// The worker reads an empty ack as "this receiver of your `server_event` does not count".
    EmptyAcks,
    /// The worker, or the node, knows the messages for a two-phase move.
    Commit,
    /// The worker delivers a `server_event` once, even if its sender repeats it through another node.
    Deduplicate,
    /// The node knows fences, or the worker accepts probes while it stops.
    Fences,
}

impl Feature {
    pub fn name(self) -> &'static str {
        match self {
            Self::Cors => "cors",
            Self::EmptyAcks => "empty_acks",
            Self::Commit => "commit",
            Self::Deduplicate => "deduplicate",
            Self::Fences => "fences",
        }
    }
}

impl Hello {
    pub fn has(&self, feature: Feature) -> bool {
        self.features.iter().any(|name| name == feature.name())
    }

    pub fn moves_sockets(&self) -> bool {
        self.move_version.is_some() || self.handover_version.is_some()
    }
}

/// The sockets of a namespace that are in any of `rooms` and in none of `except`. Empty `rooms` select all sockets.
#[derive(Serialize, Deserialize)]
pub struct Selection {
    pub ns: String,
    pub rooms: Vec<String>,
    pub except: Vec<String>,
    /// Sockets that the caller has handled itself. Their sids in `except` exclude only these sockets, and not other
    /// members of the rooms with the same names.
    #[serde(default, skip_serializing)]
    pub own: Vec<OwnSocket>,
}

pub const SELECTS_BY_SID: &str = "\0sids";

/// True if a broadcast's `rooms` are really its receivers' ids, as for `io.local`. The marker is a reserved name in
/// `except`, so that it passes through the log and older nodes ignore it.
pub fn selects_by_sid(except: &[String]) -> bool {
    except.first().is_some_and(|name| name == SELECTS_BY_SID)
}

#[derive(Deserialize)]
pub struct OwnSocket {
    pub sid: Sid,
    /// If set, only this generation counts as handled, so a newer connection of the session is still selected.
    pub generation: Option<Generation>,
}

/// A link has two input queues. Proposals have their own, because a barrier in the other one may be waiting for them.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lane {
    Proposals,
    Messages,
}

impl Lane {
    pub const ALL: [Self; 2] = [Self::Proposals, Self::Messages];
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum WorkerMessage {
    Heartbeat {
        /// True if the worker wants `check_handshake`. Its application can add middleware at any time.
        #[serde(default)]
        checks_handshakes: bool,
        clock_ms: Option<f64>,
        /// Replaces the list that the worker has announced before.
        namespaces: Option<UsedNamespaces>,
    },
    Propose {
        sequence: u64,
        confirmed: u64,
        operation: Operation,
    },
    Barrier {
        sequence: u64,
        /// Makes this message a fence in that lane. An earlier release would close the link on a new type of message.
        fence: Option<Lane>,
        /// The worker's clock at the emit that the fence precedes.
        clock_ms: Option<f64>,
        /// The namespace of that emit. `None` stands for all.
        ns: Option<String>,
    },
    Ready(Program),
    Cors {
        id: RequestId,
        #[serde(flatten)]
        decision: Option<CorsDecision>,
    },
    HandshakeChecked {
        id: RequestId,
        refusal: Option<HandshakeRefusal>,
    },
    Sync {
        id: RequestId,
        /// True if the response also waits for the other workers' earlier changes.
        #[serde(default)]
        workers: bool,
        /// The namespace of those changes. `None` stands for all.
        ns: Option<String>,
    },
    Accept {
        socket: SocketId,
        recovery: bool,
    },
    Refuse {
        socket: SocketId,
        retry: bool,
    },
    Describe {
        socket: SocketId,
        handshake: Option<String>,
        data: Option<String>,
    },
    Rooms {
        socket: SocketId,
        rooms: Vec<String>,
        join: bool,
    },
    Emit {
        socket: SocketId,
        id: Option<RequestId>,
        #[serde(default)]
        volatile: bool,
    },
    Ack {
        socket: SocketId,
        id: i64,
    },
    Disconnect {
        socket: SocketId,
        close: bool,
    },
    Close {
        client: ClientId,
        unmovable: Option<String>,
        /// The sockets whose `disconnect` handlers the new worker runs if the move fails.
        claims: Option<Vec<SocketId>>,
    },
    Broadcast {
        to: Selection,
        id: Option<RequestId>,
        #[serde(default)]
        volatile: bool,
        /// True if the node appends the current offset to the event.
        #[serde(default)]
        offset: bool,
    },
    FetchSockets {
        id: RequestId,
        to: Selection,
        /// True if the request bypasses barriers and fences.
        #[serde(default)]
        immediate: bool,
    },
    ChangeRooms {
        id: RequestId,
        to: Selection,
        rooms: Vec<String>,
        join: bool,
        #[serde(default)]
        call: CallNumber,
        /// True if the response lists epochs instead of sids.
        #[serde(default)]
        epochs: bool,
    },
    DisconnectSockets {
        to: Selection,
        close: bool,
        #[serde(default)]
        call: CallNumber,
    },
    ServerEvent {
        ns: String,
        id: Option<RequestId>,
        /// The number of the sender's latest call.
        #[serde(default)]
        calls: CallNumber,
        /// Identifies a repeated event, for [`Feature::Deduplicate`].
        serial: Option<u64>,
    },
    ServerAck {
        worker: WorkerId,
        id: RequestId,
        /// True if this ack of a probe follows only the worker's joins and leaves. A full ack comes later.
        #[serde(default)]
        partial: bool,
        /// The sequence number of the worker's last change, in the ack of a probe.
        #[serde(default)]
        last_change: u64,
    },
    Stopping {
        id: RequestId,
    },
    Hold {
        id: RequestId,
        clients: Vec<ClientId>,
    },
    Release {
        client: ClientId,
        /// True if the worker keeps the client's sockets until its `commit`.
        #[serde(default)]
        overlap: bool,
    },
    Restored {
        client: ClientId,
        claims: Option<Vec<SocketId>>,
    },
    Commit {
        client: ClientId,
    },
    BatchEnd,
    Stopped,
    Drained {
        client: ClientId,
    },
    Paused,
}

impl WorkerMessage {
    /// True for a barrier that waits for an operation after `played`.
    pub fn blocks_at(&self, played: u64) -> bool {
        matches!(self, Self::Barrier { sequence, .. } if *sequence > played)
    }

    /// True if the message can change which sockets an emit selects, or what a query returns.
    pub fn is_change(&self) -> bool {
        use WorkerMessage::*;
        match self {
            Accept { .. } | Describe { .. } | Rooms { .. } | ChangeRooms { .. } => true,
            Disconnect { .. } | Close { .. } | DisconnectSockets { .. } => true,
            Propose { .. } => !self.is_event(),
            _ => false,
        }
    }

    /// True if the message sends an event or an ack to clients.
    pub fn is_event(&self) -> bool {
        use WorkerMessage::*;
        matches!(
            self,
            Emit { .. } | Ack { .. } | Broadcast { .. } | Propose { operation: Operation::Broadcast { .. }, .. }
        )
    }
}

/// An operation for the log.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Operation {
    Open,
    Rooms { sid: String, generation: Option<Generation>, rooms: Vec<String>, join: bool },
    Data { sid: String, generation: Option<Generation> },
    Broadcast { to: Selection },
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum NodeMessage<'a> {
    Welcome {
        resumed: bool,
        session_ttl_ms: u64,
        settings: &'a EngineSettings,
        features: &'a [&'a str],
    },
    Refused {
        message: &'a str,
    },
    Status {
        nodes: &'a [NodeAddress],
        leader: bool,
        stopping: bool,
        workers: &'a [ListedWorker],
    },
    Confirm {
        sequence: u64,
    },
    Attach {
        client: ClientId,
        moved: bool,
        overlap: bool,
        rooms: BTreeMap<SocketId, &'a BTreeSet<String>>,
    },
    NoSuccessor {
        client: ClientId,
    },
    Restored {
        client: ClientId,
        #[serde(skip_serializing_if = "Option::is_none")]
        claims: Option<Vec<SocketId>>,
    },
    Committed {
        client: ClientId,
    },
    Aborted {
        client: ClientId,
        /// True if the link to the move's other worker has closed.
        lost: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        claims: Option<Vec<SocketId>>,
    },
    Connect {
        client: ClientId,
        socket: SocketId,
        ns: &'a str,
        sid: &'a Sid,
        generation: Generation,
        session: Option<String>,
        recovered: Option<Recovered<'a>>,
    },
    Event {
        client: ClientId,
        socket: SocketId,
        id: Option<i64>,
    },
    SocketAck {
        client: ClientId,
        socket: SocketId,
        id: RequestId,
    },
    NoAcks {
        client: ClientId,
        socket: SocketId,
    },
    Rooms {
        client: ClientId,
        socket: SocketId,
        rooms: &'a [String],
        join: bool,
    },
    Upgrade {
        client: ClientId,
    },
    End {
        client: ClientId,
        socket: SocketId,
        reason: EndReason,
        /// True if the client was cut off for reading too slowly.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        slow: bool,
    },
    Detach {
        client: ClientId,
    },
    Drain {
        client: ClientId,
    },
    Response {
        id: RequestId,
    },
    Ack {
        id: RequestId,
    },
    ServerEvent {
        ns: &'a str,
        worker: WorkerId,
        id: Option<RequestId>,
        calls: CallNumber,
        serial: Option<u64>,
    },
    Replaced {
        sid: &'a Sid,
        generation: Generation,
    },
    CheckHandshake {
        id: RequestId,
    },
    CheckCors {
        id: RequestId,
    },
    ChangeRooms {
        to: &'a Selection,
        rooms: &'a [String],
        join: bool,
        #[serde(flatten)]
        call: Call,
        handled: &'a [SocketId],
    },
    DisconnectSockets {
        to: &'a Selection,
        close: bool,
        #[serde(flatten)]
        call: Call,
        handled: &'a [SocketId],
    },
    Pause,
}

/// The node's settings that override the application's Engine.IO options.
#[derive(Serialize)]
pub struct EngineSettings {
    pub path: String,
    pub packet_bytes: usize,
    pub ping_interval_ms: u64,
    pub ping_timeout_ms: u64,
}

#[derive(Serialize)]
pub struct NodeAddress {
    /// A string, because the number is too large for JavaScript.
    pub id: String,
    pub address: String,
    pub live: bool,
}

#[derive(Serialize)]
pub struct ListedWorker {
    pub id: WorkerId,
    pub emit_only: bool,
    pub recovery: bool,
    pub move_version: Option<String>,
    pub handover_version: Option<String>,
    /// True if the worker can currently take a client in a two-phase move.
    pub successor: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deduplicates: bool,
}

#[derive(Serialize)]
pub struct Recovered<'a> {
    pub rooms: &'a BTreeSet<String>,
    pub data: &'a str,
}

/// The reasons of Socket.IO's `disconnect` event.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub enum EndReason {
    #[serde(rename = "client namespace disconnect")]
    ClientDisconnect,
    #[serde(rename = "server namespace disconnect")]
    ServerDisconnect,
    #[serde(rename = "transport close")]
    TransportClose,
    #[serde(rename = "transport error")]
    TransportError,
    #[serde(rename = "ping timeout")]
    PingTimeout,
    #[serde(rename = "parse error")]
    ParseError,
}

impl EndReason {
    /// True if the client may return to its session.
    pub fn is_recoverable(self) -> bool {
        !matches!(self, Self::ClientDisconnect | Self::ServerDisconnect)
    }
}
