//! A node's files, and how they survive a power cut. The last column names each file's module.
//!
//! ```text
//! DATA/identity      the node and cluster ids, and the number of starts    identity
//! DATA/lock          held by the process that uses the directory           identity
//! DATA/log/          Raft's log and vote                                   log, on top of wal
//! DATA/snapshots/    the whole state at two points in the log              snapshot
//! DATA/state/        the newest checkpoint, derived from the two above     checkpoint, kv
//! DATA/reserve       space reserved for starting on a full disk            space
//! DATA/reserve-2     space reserved for a compaction or backup             space
//! DATA/full          marks the disk as full across a restart               space
//! DATA/compacted     the position of the last compaction                   compaction_mark
//! DATA/events        recent events, kept across a clean restart            events::buffer
//! DATA/addresses     the last good addresses of host names                 address_file
//! DATA/last-backup   the time of the cluster's last backup                 last_backup_file
//! DATA/size-history  the state's size in the last days                     size_history
//! DATA/highest-role  whether the node has ever been a spare or a voter     role_file
//! DATA/served-settings  some settings that the node last served with       served_settings_file
//! DATA/successor/    a new node that replaces all of this                  data_directory_replacement
//! DATA/went-back-ID  marks the directory as an old copy                    cluster::rollback
//! DATA.cluster       beside the directory, to detect its loss              folder_marker
//! ```
//!
//! `cluster::log_retention` decides when a snapshot is written and how much of the log is kept behind it.

#[doc(hidden)]
pub mod address_file;
pub mod checkpoint;
pub(crate) mod compaction_mark;
pub(crate) mod data_directory_replacement;
mod file_helpers;
mod file_parts;
pub mod folder_marker;
pub mod identity;
pub mod kv;
#[doc(hidden)]
pub mod last_backup_file;
pub mod log;
mod quarantine;
pub(crate) mod role_file;
#[doc(hidden)]
pub mod served_settings_file;
pub(crate) mod size_history;
pub mod snapshot;
mod sorted_merge;
pub mod space;
pub(crate) mod state_size;
pub mod wal;

pub(crate) use file_helpers::{
    DiskCapacity, check_free_space, fatal_io_error, read_if_exists, remove_dir_if_exists, remove_file_if_exists,
    retry_while_locked, sync_parent_dir, truncate_files, write_atomically,
};

#[doc(hidden)]
pub use crate::aliases::disk::*;

/// The prefix of the file with which `cluster::rollback` flags a data directory as an old copy.
pub(crate) const ROLLBACK_FILE_PREFIX: &str = "went-back-";
