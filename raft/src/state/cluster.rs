//! Cluster-wide state, which belongs to no session, room or user.
//!
//! Nodes and their incarnations fence batches. Clock shifts give the time of day. Skipped positions and predecessors
//! keep a position from being reused after a restore. The rest is replicated so that every node can act on it: declared
//! limits and availabilities, compaction requests, the webhook's outbox and the totals.

pub(crate) mod availability;
pub mod clock_shifts;
mod compaction_requests;
mod declared_limits;
pub(crate) mod limit_schedule;
pub(super) mod node_incarnations;
pub(super) mod node_index;
pub(super) mod outbox;
pub(super) mod predecessor_clusters;
mod skipped_positions;
pub(crate) mod totals;
