//! Routes for the stored state as a whole: backup, snapshot, compaction and dump.

pub mod backup;
pub mod compaction;
pub mod snapshot;
pub mod state_dump;
