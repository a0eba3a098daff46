//! Operations of workers, which are the application's own Socket.IO processes. These types are stored, so variants may only be
//! added at the end of an enum.

use serde::{Deserialize, Serialize};

use super::{Broadcast, Incarnation, Namespace, NodeId, PidHash, Sid, SocketChange};

/// Random number that identifies one worker process.
pub type WorkerId = u64;

/// One operation in the order of its worker. It is idempotent, so the worker may send it again through any node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerCommand {
    pub worker: WorkerId,
    /// 1 for the worker's first operation, and one more for each further one.
    pub sequence: u64,
    /// Highest sequence number that the worker knows to be applied. It replaces a record that has expired.
    pub confirmed: u64,
    pub operation: WorkerOperation,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerOperation {
    Open(WorkerSession),
    /// Names no generation, because a change that is in flight must survive an upgrade in place.
    ChangeSocket {
        sid: Sid,
        change: SocketChange,
    },
    Broadcast {
        ns: Namespace,
        broadcast: Broadcast,
        keep_ms: u64,
    },
    /// Takes the sequence number of an operation that can have no effect.
    Noop,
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
    /// Rough size in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Open(_) | Self::Noop => 0,
            Self::ChangeSocket { change, .. } => change.bytes(),
            Self::Broadcast { broadcast, .. } => broadcast.bytes(),
        }
    }
}
