//! Records some of the settings that the node last served with. Their form is up to the server.

use std::path::Path;

use super::{identity::data_directory::is_unused, read_if_exists, write_atomically};
use crate::error::Result;

pub(super) const SERVED_SETTINGS_FILE: &str = "served-settings";

/// Reads the file in the `data` directory. An unreadable file is treated as missing. Blocks.
pub fn read(data: &Path) -> Option<Vec<u8>> {
    read_if_exists(&data.join(SERVED_SETTINGS_FILE)).ok().flatten()
}

/// True if the directory has a node, but no record of its settings. Blocks.
pub fn is_missing_from_used_directory(data: &Path) -> bool {
    !is_unused(data) && read(data).is_none()
}

/// Blocks.
///
/// # Errors
/// If the disk fails or is full.
pub fn write(data: &Path, content: &[u8]) -> Result<()> {
    write_atomically(&data.join(SERVED_SETTINGS_FILE), content)
}
