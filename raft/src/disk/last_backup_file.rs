//! Records the time of the cluster's last backup, in a one-line file.
//!
//! An unreadable file is treated as missing, because the other nodes keep the same record.

use std::path::Path;

use super::{read_if_exists, write_atomically};
use crate::{command::Stamp, error::Result};

pub(super) const LAST_BACKUP_FILE: &str = "last-backup";

/// Reads the time from the `data` directory. Blocks.
pub fn read(data: &Path) -> Option<Stamp> {
    let bytes = read_if_exists(&data.join(LAST_BACKUP_FILE)).ok().flatten()?;
    str::from_utf8(&bytes).ok()?.trim().parse().ok()
}

/// Stores the time in the `data` directory. Blocks.
///
/// # Errors
/// If the disk fails or is full.
pub fn write(data: &Path, at: Stamp) -> Result<()> {
    write_atomically(&data.join(LAST_BACKUP_FILE), format!("{at}\n").as_bytes())
}
