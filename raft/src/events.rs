//! The cluster's recent [events](crate::command::ClusterEvent), which each node keeps in ring buffers in memory.
//!
//! `apply` derives them, so all nodes have the same events in the same order, and a reader can continue on any node.
//! They are not part of the state, because that would write every command to disk once more. A node saves them to a
//! file when it stops cleanly. After a crash or a snapshot, it backfills them from the other nodes.
//!
//! Invariants:
//! - A ring holds all events of one range of positions, which ends at the state's position.
//! - Memory is bounded, and does not grow with the number of readers: each reader holds only a cursor. A reader that is
//!   too slow misses the oldest events, and is notified of that.
//! - Node events, such as `up` and `leader`, are also kept in a separate ring, so that messages cannot evict them.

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
