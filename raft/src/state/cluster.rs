//! Facts of the whole cluster, which belong to no session, room or user.
//!
//! Nodes and their incarnations fence the batches. Clock shifts give the time of day. Skipped positions and predecessors
//! keep a position from being used twice after a restore. The declared limits and availabilities, the requests
//! for a compaction, the webhook's outbox and the totals are replicated so that every node can act on them.

pub(crate) mod availability;
pub mod clock_shifts;
mod compaction_requests;
mod declared_limits;
pub(crate) mod limit_schedule;
pub(super) mod node_incarnations;
pub(super) mod outbox;
pub(super) mod predecessor_clusters;
mod skipped_positions;
pub(crate) mod totals;
