//! The cluster: nodes form it once, agree on its members and its leader, and detect failed or faulty nodes.
//!
//! | module | |
//! | --- | --- |
//! | [`formation`] | empty nodes find each other and become one cluster, or join one |
//! | `members` | voters, learners, the transfer of votes, and nodes that were forgotten or removed |
//! | `leadership` | which nodes may lead, and leadership transfer |
//! | [`progress`] | whether a node has stalled and must give up its leadership and its clients |
//! | `liveness` | the definitions of "up", and the sources that they combine |
//! | `probes` | each node polls the others for their progress |
//! | `latency` | timeouts derived from the measured round trip and sync time |
//! | `election` | the election timer, the leader lease, and failover when the leader's process dies |
//! | `rollback` | detection of a node that went back in time |
//! | `raft_request_filter` | checks on Raft requests before they reach openraft |
//! | `leader_client` | requests that only the leader can serve, from any node |
//! | `raft_handle` | the handle on openraft: the leader, the last contact with each node, reads |
//! | `timers` | the leader's timers for down nodes, expiring sessions and offline users |
//! | `condition_timer` | how long a condition has held |
//! | [`clock`] | whether a node's wall clock can be trusted |
//! | [`divergence`] | whether all nodes have the same state |
//! | [`limits`] | the timeouts that decide whether a node is up, cut off, dead or behind |
//! | `batch_sender` | the task that sends this node's batches of commands to the leader |
//! | `peer_call_handler` | the handler for requests from other nodes |
//! | `log_retention` | when a snapshot is written, and how much of the log is kept behind it |
//!
//! # Workarounds for openraft
//!
//! openraft is pinned. After an update, check this list against its source. Each item ends with the upstream change
//! that would make the workaround unnecessary.
//!
//! - `election`: openraft fixes its election timeout and lease at startup. A leader refuses writes once the lease
//!   expires, so it must outlast the longest round trip. moim sets it to 3 s, and runs its own timer and a shorter
//!   lease, which follow the measured latency. *Needs* timeouts that can change at run time.
//! - `election`: openraft starts no pre-vote during its lease. moim **fakes the notice of a transfer to another node**,
//!   which ends the lease. *Needs* a call that ends the lease.
//! - `election`: openraft grants no pre-vote during its lease, and responds to none while it syncs a vote. moim
//!   responds to pre-votes itself. *Needs* both changes above, and votes that sync in the background.
//! - `raft_request_filter`: during its lease, openraft grants a vote only for a transfer from its own leader. moim
//!   **marks each vote request as such a transfer**, because the lease was checked before the candidate stood. *Needs*
//!   a call that ends the lease.
//! - `election::failover`: openraft knows nothing of connections, so it waits for the timeout after a leader crashes.
//!   moim polls the voters and triggers the election. *Needs* a way for the network to report a dead leader.
//! - `leadership`: only openraft's own election timer ends a failed transfer, so moim enables that timer while the node
//!   leads. *Needs* `trigger().elect` to end an expired transfer.
//! - `raft_handle`: openraft uses one value as both heartbeat interval and timeout. After losing the quorum it pauses
//!   for two leases, during which no returning follower can catch up. moim triggers each heartbeat, and pauses them for
//!   2 s at a time. *Needs* separate settings for these times.
//! - `raft_request_filter`: openraft responds to no heartbeat while it syncs a vote, installs a snapshot or waits on a
//!   full queue. moim **acknowledges the heartbeat itself** after 50 ms, if its log and vote justify the ack. *Needs*
//!   responses that do not queue behind storage commands.
//! - `disk::log::deferred_payloads`: openraft holds the entries of an apply in memory, plus up to 1,024 more. moim
//!   **gives it entries with empty batches**, and loads each batch during apply. *Needs* a byte limit for apply.
//! - `net::replication::raft_client`: openraft limits an append by entry count. moim sends fewer entries and reports a
//!   partial success. *Needs* a byte limit per follower.
//! - `log_retention`: openraft snapshots and purges by entry count. moim also triggers both by bytes, and keeps the
//!   entries that a follower needs. *Needs* a policy supplied by the application.
//! - `rollback`, `net::replication::follower_acks`: openraft assumes that no log goes back in time. moim detects such a
//!   node and stops it. *Needs* an error for a follower that has lost entries.
//! - `store::node_files`: openraft mistakes stale entries below the applied index for corruption. moim truncates and
//!   purges them before openraft starts. *Needs* the same repair in openraft's startup.

pub(crate) mod batch_sender;
pub mod clock;
pub(crate) mod condition_timer;
pub(crate) mod disk_quorum;
pub mod divergence;
pub(crate) mod election;
pub mod formation;
pub(crate) mod latency;
pub(crate) mod leader_client;
pub(crate) mod leadership;
pub mod limits;
mod liveness;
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
