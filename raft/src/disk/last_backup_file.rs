//! A node's record of the cluster's last backup: one line with its number and its time.
//!
//! A file that cannot be read counts as no record, because the other nodes have the record too.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{read_if_exists, write_atomically};
use crate::{command::Stamp, error::Result};

pub(super) const LAST_BACKUP_FILE: &str = "last-backup";

/// A backup that was stored. The greater record is the later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupRecord {
    /// Lamport counter. It is compared first, so that a record from a clock which was ahead does not hide later backups.
    pub number: u64,
    pub at: Stamp,
}

/// Reads the file of a data folder. Blocks.
pub fn read(data: &Path) -> Option<BackupRecord> {
    let bytes = read_if_exists(&data.join(LAST_BACKUP_FILE)).ok()??;
    let (number, at) = str::from_utf8(&bytes).ok()?.trim().split_once(' ')?;
    Some(BackupRecord { number: number.parse().ok()?, at: at.parse().ok()? })
}

/// Replaces the file of a data folder. Blocks.
///
/// # Errors
/// If the disk fails or is full.
pub fn write(data: &Path, BackupRecord { number, at }: BackupRecord) -> Result<()> {
    write_atomically(&data.join(LAST_BACKUP_FILE), format!("{number} {at}\n").as_bytes())
}
