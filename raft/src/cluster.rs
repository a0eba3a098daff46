//! The cluster: nodes form it once, agree on its members and its leader, and detect failed or faulty nodes.
//!
//! | module | |
//! | --- | --- |
//! | [`formation`] | empty nodes find each other and become one cluster, or join one |
//! | `members` | voters, learners, the transfer of votes, and nodes that were forgotten or removed |
//! | `leadership` | which nodes may lead, and leadership transfer |
//! | [`progress`] | whether a node has stalled, and gives up its leadership and its clients |
//! | `probes` | each node polls the others for their progress |
//! | `latency` | timeouts that follow from the measured round trip and sync time |
//! | `election` | the election timer, the leader's lease, and failover when the leader's process has ended |
//! | `rollback` | detection of a node that went back in time |
//! | `raft_request_filter` | checks of Raft's requests before openraft gets them |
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
//!
//! # Workarounds for openraft
//!
//! openraft is pinned to one version. After an update, check this table against its source. A workaround can be removed
//! once openraft has the change in the last column.
//!
//! | module | openraft | moim | upstream change that would end this |
//! | --- | --- | --- | --- |
//! | `election` | fixes its election timeout and its lease at the start. A leader refuses writes once that lease has ended, so it must outlast the longest round trip | sets openraft's lease to 3 s, and runs its own timer and a shorter lease, which follow the measured latency | timeouts that can change at run time |
//! | `election` | begins no pre-vote during its lease | **fakes the notice of a transfer to another node**, which ends the lease | a call that ends the lease |
//! | `election` | grants no pre-vote during its lease, and responds to none while it syncs a vote | responds to pre-votes itself | the two changes above, and a vote that is synced in the background |
//! | `raft_request_filter` | grants a vote during its lease only for a transfer from its own leader | **marks each vote request as such a transfer**, because the lease was checked before the candidate stood | a call that ends the lease |
//! | `election::failover` | knows nothing of connections, so it waits for the timeout after a leader's crash | polls the voters, and triggers the election | a way for the network to report a dead leader |
//! | `leadership` | ends a failed transfer only through its own election timer | switches that timer on while the node leads | `trigger().elect` ends an expired transfer |
//! | `raft_handle` | has one value for the interval and the timeout of heartbeats. Its pause after the loss of the quorum lasts two leases, in which no returning follower can catch up | triggers each heartbeat, and pauses them for 2 s at a time | separate settings for these times |
//! | `raft_request_filter` | responds to no heartbeat while it syncs a vote, installs a snapshot, or waits for a full queue | **acknowledges the heartbeat itself** after 50 ms, if its log and its vote prove the ack | responses that do not queue behind storage commands |
//! | `disk::log::deferred_payloads` | collects the entries of an apply in memory, and up to 1,024 more | **gives it entries with empty batches**, and loads each batch during apply | a limit in bytes for apply |
//! | `net::replication::raft_client` | limits an append by its number of entries | sends fewer entries, and reports a partial success | a limit in bytes for each follower |
//! | `log_retention` | takes snapshots and purges by the number of entries | triggers both by bytes too, and keeps the entries that a follower needs | a policy that the application supplies |
//! | `rollback`, `net::replication::follower_acks` | assumes that no log goes back in time | detects such a node, and stops it | an error for a follower that has lost entries |
//! | `store::node_files` | takes stale entries below the applied index for corruption | truncates and purges them before openraft starts | the same repair at its start |

pub(crate) mod batch_sender;
pub mod clock;
pub(crate) mod condition_timer;
pub mod divergence;
pub(crate) mod election;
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
