//! The cluster: nodes form it once, agree on its members and its leader, and detect failed or faulty nodes.
//!
//! | module | |
//! | --- | --- |
//! | [`formation`] | empty nodes find each other and become one cluster, or join one |
//! | `members` | voters, learners, and nodes that were removed permanently |
//! | `leadership` | which nodes may lead, and leadership transfer |
//! | [`progress`] | whether a node has stalled, and gives up its leadership and its clients |
//! | `probes` | each node polls the others for their progress |
//! | `latency` | timeouts that follow from the measured round trip and sync time |
//! | `election` | the election timer and the leader's lease |
//! | `rollback` | detection of a node that went back in time |
//! | `raft_request_filter` | checks of Raft's requests before openraft gets them |
//! | `failover` | an early election when the leader's process has ended |
//! | `leader_client` | requests that only the leader can serve, from any node |
//! | `raft_handle` | the handle on openraft: the leader, the last contact with each node, reads |
//! | `timers` | the leader's timers: nodes that are down, sessions that expire, users that are offline |
//! | `condition_timer` | how long a node has been silent, or another condition has held |
//! | [`clock`] | whether a node's wall clock can be trusted |
//! | [`divergence`] | whether all nodes have the same state |
//! | [`limits`] | the timeouts by which a node counts as up, cut off, dead or behind |
//! | `batch_sender` | the task that sends this node's batches of commands to the leader |
//! | `peer_call_handler` | the handler for requests of other nodes |
//! | `log_retention` | when a snapshot is written, and how much of the log is kept behind it |

pub(crate) mod batch_sender;
pub mod clock;
pub(crate) mod condition_timer;
pub mod divergence;
pub(crate) mod election;
pub(crate) mod failover;
pub mod formation;
pub(crate) mod latency;
pub(crate) mod leader_client;
pub(crate) mod leadership;
pub mod limits;
pub(crate) mod log_retention;
pub(crate) mod members;
pub(crate) mod peer_call_handler;
pub(crate) mod probes;
pub mod progress;
pub(crate) mod raft_handle;
pub(crate) mod raft_request_filter;
pub(crate) mod rollback;
pub(crate) mod timers;

#[doc(hidden)]
pub use crate::aliases::cluster::*;

/// Smallest number that is more than half of `nodes`.
pub const fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}
