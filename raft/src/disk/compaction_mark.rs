//! Records a node's last compaction, so that a missed or interrupted one runs after the next start.

use std::path::Path;

use crate::{command::Position, disk, error::Result};

const COMPACTION_MARK_FILE: &str = "compacted";

/// Deleted data has been purged up to this position. An unreadable file only causes one extra compaction.
pub fn read_compaction_mark(data: &Path) -> Position {
    let bytes = disk::read_if_exists(&data.join(COMPACTION_MARK_FILE)).ok().flatten().unwrap_or_default();
    Position(String::from_utf8_lossy(&bytes).parse().unwrap_or_default())
}

pub fn write_compaction_mark(data: &Path, position: Position) -> Result<()> {
    disk::write_atomically(&data.join(COMPACTION_MARK_FILE), position.0.to_string().as_bytes())
}
