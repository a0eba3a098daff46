//! Routes for the stored state as a whole: backup, snapshot, compaction, retention and dump.

pub mod backup;
pub mod compaction;
pub mod retention;
pub mod snapshot;
pub mod state_dump;
