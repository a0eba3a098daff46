//! Operations of workers, which are the application's Socket.IO processes. These types are stored, so new enum variants
//! must go at the end.

use serde::{Deserialize, Serialize};

use super::{Broadcast, Incarnation, Namespace, NodeId, PidHash, SessionEpoch, Sid, SocketChange};
use crate::level::{self, Level};

/// Random number that identifies one worker process.
pub type WorkerId = u64;

/// One numbered operation of a worker. It is idempotent, so the worker may resend it through any node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerCommand {
    pub worker: WorkerId,
    /// Counts the worker's operations, starting at 1.
    pub sequence: u64,
    /// Highest sequence number that the worker knows to be applied. Used if the state no longer remembers the worker.
    pub confirmed: u64,
    pub operation: WorkerOperation,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerOperation {
    Open(WorkerSession),
    /// Changes a session regardless of its generation. Used if the worker or cluster lacks [`Self::FencedChange`].
    ChangeSocket {
        sid: Sid,
        change: SocketChange,
    },
    Broadcast {
        ns: Namespace,
        broadcast: Broadcast,
        keep_ms: u64,
    },
    /// Uses up the sequence number of an operation that can have no effect.
    Noop,
    /// Changes a session, unless its client has resumed it since this epoch. An upgrade in place also starts a new
    /// generation, but it keeps the connection, so a change in flight still applies.
    FencedChange {
        epoch: SessionEpoch,
        change: SocketChange,
    },
}

/// A session to open, and the node that holds its connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerSession {
    pub sid: Sid,
    pub ns: Namespace,
    pub pid: PidHash,
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl WorkerOperation {
    pub(super) fn level(&self) -> Level {
        if matches!(self, Self::FencedChange { .. }) { level::WORKER_FENCING } else { level::WORKERS }
    }

    /// Rough size in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Open(_) | Self::Noop => 0,
            Self::ChangeSocket { change, .. } | Self::FencedChange { change, .. } => change.bytes(),
            Self::Broadcast { broadcast, .. } => broadcast.bytes(),
        }
    }
}
