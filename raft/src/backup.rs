//! Backups, and new clusters that start from a backup or from the last node of another cluster.
//!
//! ```text
//! running node ─▶ snapshot ─▶ durable rows ─▶ file ─▶ restore ─────────┐
//!                                                                      ├─▶ first node of a new cluster
//! the last node of a cluster ─▶ everything in its log ─▶ durable rows ─┘
//! ```
//!
//! Invariants:
//!
//! - A backup holds whatever outlives sessions: rooms, members, messages, `mid`s and bans. Nodes, sessions and guests
//!   are left out (`rows_to_back_up`).
//! - A new cluster has a new id, and its positions start far above the old ones, so that no message id is reused and a
//!   client's old offset is never mistaken for a new one ([`Predecessor`]).
//! - An export is a backup in another form (`export`).
//! - A data directory holds either the old node or the new one, never a mix (`disk::data_directory_replacement`).
//!
//! [`Predecessor`]: crate::state::Predecessor

mod export;
mod file_format;
mod last_node_recovery;
mod new_cluster;
mod online_backup;
mod restore;
mod rows_to_back_up;

#[doc(hidden)]
pub use self::export::{ExportSelection, ExportSource};
pub use self::{
    file_format::{Backup, BackupHeader},
    last_node_recovery::{OldClusterPeer, RecoveredCluster, SurvivingNode},
    online_backup::TakenBackup,
    restore::{RestoredBackup, restore},
    rows_to_back_up::BackupCounts,
};

#[doc(hidden)]
pub use crate::aliases::backup::*;
