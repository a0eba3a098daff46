//! The cluster: nodes form it once, agree on its members and its leader, and notice who is gone or wrong.
//!
//! | module | |
//! | --- | --- |
//! | [`form`] | empty nodes find each other and become one cluster, or join one |
//! | `members` | voters, learners, and nodes that were removed for good |
//! | `leadership` | which nodes may lead, and how leadership goes from one node to another |
//! | `failover` | an early election when the leader's process has ended |
//! | `leader` | requests that only the leader can answer, from any node |
//! | `consensus` | the handle on openraft: the leader, when each node was last heard, reads |
//! | `duties` | the leader's timers: nodes that are down, sessions that expire, users that are offline |
//! | `lasting` | how long a node has been silent, or something else has lasted |
//! | [`clock`] | whether a node's wall clock can be believed |
//! | [`divergence`] | whether all nodes have the same state |
//! | [`limits`] | when a node counts as up, cut off, dead or behind |
//! | `drive` | the task that sends this node's batches of commands to the leader |
//! | `responder` | requests of other nodes, and their answers |
//! | `retention` | when a snapshot is written, and how much of the log is kept behind it |

pub mod clock;
pub(crate) mod consensus;
pub mod divergence;
pub(crate) mod drive;
pub(crate) mod duties;
pub(crate) mod failover;
pub mod form;
pub(crate) mod lasting;
pub(crate) mod leader;
pub(crate) mod leadership;
pub mod limits;
pub(crate) mod members;
pub(crate) mod responder;
pub(crate) mod retention;

/// Smallest number that is more than half of `nodes`.
pub const fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}
