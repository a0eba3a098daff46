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
//! - A backup holds what outlives sessions: rooms, members, messages, `mid`s and bans. Nodes, sessions and guests are
//!   left out (`durable_rows`).
//! - A new cluster has a new id, and its positions continue far above the old ones. So no id names two messages, and a
//!   client's offset in the old cluster is never mistaken for one in the new cluster ([`Predecessor`]).
//! - An export is a backup in another form (`export`).
//! - A directory holds the old node or the new one, never half of each (`disk::data_directory_replacement`).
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
