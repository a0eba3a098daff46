//! The response to a progress probe, used to detect stalls and rolled-back disks. These types are the wire format: add
//! enum variants only at the end, and never change a struct.

use std::{fmt, ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{command::Position, wire::WireLogId};

/// A node's report of its own progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressReport {
    /// The term of the leader that `ages.link` refers to.
    pub(crate) term: u64,
    pub(crate) ages: PendingAges,
    pub(crate) stall: Option<Stall>,
    /// True if the node has stalled for so long that it gives up its clients as soon as others can take them.
    pub(crate) is_degraded: bool,
    pub(crate) has_released_clients: bool,
    /// True once this process has started in its cluster.
    pub(crate) has_started: bool,
    pub(crate) committed: Option<WireLogId>,
    /// The last position ranges skipped at restarts of the whole cluster. They tell diverged histories apart.
    pub(crate) skipped: Vec<Range<Position>>,
    pub(crate) durable: DurablePoint,
    /// The highest term and index that the requesting node is known to have synced.
    pub(crate) requester_durable: DurablePoint,
}

/// How long the oldest entry has been waiting at each stage: the disk's sync, the network link, and apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingAges {
    pub sync: Duration,
    /// On a leader, the oldest uncommitted entry. Elsewhere, the oldest on its way to or from the leader.
    pub link: Duration,
    pub apply: Duration,
}

/// The term and the last committed index on a node's disk. Neither ever decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurablePoint {
    pub term: u64,
    pub index: u64,
}

/// A stage where a node makes too little progress. It displays as a sentence for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stall {
    pub cause: StallCause,
    /// How long the oldest entry has been waiting at this stage.
    pub age: Duration,
    /// Names of the nodes at the other end, if the cause is a link.
    pub peers: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StallCause {
    Disk,
    Link,
    Apply,
}

impl StallCause {
    pub const ALL: [Self; 3] = [Self::Disk, Self::Link, Self::Apply];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Link => "link",
            Self::Apply => "apply",
        }
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.age.as_secs();
        let peers = if self.peers.is_empty() { "the leader".to_owned() } else { self.peers.join(" and to ") };
        match self.cause {
            StallCause::Disk => write!(
                f,
                "this node's disk is stalled: a sync takes {seconds} s or more. Check the volume, and other processes \
                 that write to it"
            ),
            StallCause::Link => write!(
                f,
                "this node's link to {peers} is stalled: no progress for {seconds} s. If the other end is running, \
                 check --advertise-peer, firewalls in both directions, packet loss and the MTU"
            ),
            StallCause::Apply => write!(
                f,
                "this node's state is stalled: committed entries have waited {seconds} s to be applied. Check its CPU and memory"
            ),
        }
    }
}
