//! The response to a progress probe. These types are sent between nodes, so enums grow only at their end, and structs
//! do not change.

use std::{fmt, ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{command::Position, wire::WireLogId};

/// A node's report of its own progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressReport {
    /// Term of the leader to which `ages.link` refers.
    pub(crate) term: u64,
    pub(crate) ages: PendingAges,
    pub(crate) stall: Option<Stall>,
    /// True if the node has stalled for so long that it gives up its clients as soon as others can take them.
    pub(crate) is_degraded: bool,
    pub(crate) has_released_clients: bool,
    /// True once this process has started in its cluster.
    pub(crate) has_started: bool,
    pub(crate) committed: Option<WireLogId>,
    /// The last ranges of positions that the node's history has skipped.
    pub(crate) skipped: Vec<Range<Position>>,
    pub(crate) durable: DurablePoint,
    /// The most that the requesting node is known to have synced.
    pub(crate) requester_durable: DurablePoint,
}

/// Age of a node's oldest entry that waits at each stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingAges {
    pub sync: Duration,
    /// On a leader, an entry that is not committed. Elsewhere, one on its way to the leader or from it.
    pub link: Duration,
    pub apply: Duration,
}

/// The term and the last committed index on a node's disk. Neither ever decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurablePoint {
    pub term: u64,
    pub index: u64,
}

/// A stage at which a node makes no progress, or too little. It is displayed as a sentence for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stall {
    pub cause: StallCause,
    /// Age of the oldest entry that waits at this stage.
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
                 check firewalls in both directions, packet loss and the MTU"
            ),
            StallCause::Apply => write!(
                f,
                "this node's state is stalled: committed entries have waited {seconds} s to be applied. Check its CPU and memory"
            ),
        }
    }
}
