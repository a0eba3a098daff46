//! A node's record of the cluster's last backup: one line with its time.
//!
//! A file that cannot be read counts as no record, because the other nodes have the record too.

use std::path::Path;

use super::{read_if_exists, write_atomically};
use crate::{command::Stamp, error::Result};

pub(super) const LAST_BACKUP_FILE: &str = "last-backup";

/// Reads the file of a data directory. Blocks.
pub fn read(data: &Path) -> Option<Stamp> {
    let bytes = read_if_exists(&data.join(LAST_BACKUP_FILE)).ok()??;
    str::from_utf8(&bytes).ok()?.trim().parse().ok()
}

/// Replaces the file of a data directory. Blocks.
///
/// # Errors
/// If the disk fails or is full.
pub fn write(data: &Path, at: Stamp) -> Result<()> {
    write_atomically(&data.join(LAST_BACKUP_FILE), format!("{at}\n").as_bytes())
}
