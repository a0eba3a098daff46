//! The cluster's recent [events](crate::command::ClusterEvent), in the memory of each node.
//!
//! Apply derives them, so all nodes have the same events in the same order, and a reader can continue at any node. They
//! are not part of the state, because every command would then be written to the disk once more. A node keeps them in a
//! file from a clean stop to its next start. After a crash or a snapshot, it backfills them from the other nodes.
//!
//! Invariants:
//! - A ring has all events of the commands in one range of positions, which ends at the state's position.
//! - Memory is bounded, and does not grow with the number of readers: each reader holds only a cursor. A reader that is
//!   too slow misses the oldest events, and is notified of that.
//! - Node events are also kept in a separate ring, so that messages cannot evict them.

mod buffer;
mod erasure;
mod ring;
#[cfg(test)]
mod tests;

pub(crate) use self::buffer::SavedEvents;
pub use self::{
    buffer::{BackfillPage, EventBuffer, EventScope},
    ring::{EventBatch, EventCursor},
};
