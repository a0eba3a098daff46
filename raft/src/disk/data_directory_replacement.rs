//! Atomically replaces the contents of a data directory with a new node, the *successor*.
//!
//! ```text
//! DATA/successor.tmp/    staging: being prepared, and may be deleted
//! DATA/successor/        ready: the next process that opens the directory installs it
//! ```
//!
//! Both restoring a backup and recovering a node work this way. Invariants:
//!
//! - A directory holds the old node or the new one, never a mix: renaming `successor.tmp` is the commit point, and each
//!   step after it is idempotent.
//! - The marker file beside the directory then fences the old node, so that a copy of the old directory is refused.
//! - Everything happens inside the directory, which may be a mount point.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{
    folder_marker::FolderMarker,
    identity::{self, ClusterBinding, StoredIdentity, data_directory::DataDirectory},
};
use crate::{
    disk::{self, remove_dir_if_exists},
    error::{Error, Result},
};

pub(crate) const SUCCESSOR_READY_DIR: &str = "successor";
pub(crate) const SUCCESSOR_STAGING_DIR: &str = "successor.tmp";
/// The subdirectories that a successor may bring.
const SUCCESSOR_SUBDIRECTORIES: [&str; 3] = ["log", "snapshots", "state"];

/// A successor being prepared. Dropping it before `install` deletes its files.
pub(crate) struct SuccessorNode<'a> {
    directory: &'a DataDirectory,
    /// The staging directory.
    pub dir: PathBuf,
}

impl<'a> SuccessorNode<'a> {
    /// Creates an empty staging directory, deleting any unfinished successor.
    pub fn prepare(directory: &'a DataDirectory) -> Result<Self> {
        let dir = directory.path.join(SUCCESSOR_STAGING_DIR);
        remove_dir_if_exists(&dir)?;
        fs::create_dir(&dir).map_err(|e| disk::fatal_io_error("create", &dir, &e))?;
        Ok(Self { directory, dir })
    }

    /// Makes the successor the directory's node. The old files must no longer be in use.
    pub fn install(self) -> Result<()> {
        let ready = self.directory.path.join(SUCCESSOR_READY_DIR);
        disk::sync_parent_dir(&self.dir.join(identity::IDENTITY_FILE))?;
        rename_or_fatal_error(&self.dir, &ready)?;
        disk::sync_parent_dir(&ready)?;
        finish_successor_install(&self.directory.path, &self.directory.marker)
    }
}

impl Drop for SuccessorNode<'_> {
    fn drop(&mut self) {
        // If this fails, the next process that opens the directory deletes it.
        _ = fs::remove_dir_all(&self.dir);
    }
}

pub(crate) fn discard_staged_successor(dir: &Path) -> Result<()> {
    remove_dir_if_exists(&dir.join(SUCCESSOR_STAGING_DIR))
}

/// Completes a committed [`SuccessorNode::install`]. Does nothing if there is no successor.
pub(crate) fn finish_successor_install(dir: &Path, marker: &FolderMarker) -> Result<()> {
    let ready = dir.join(SUCCESSOR_READY_DIR);
    let identity_file = dir.join(identity::IDENTITY_FILE);
    if !ready.exists() {
        return Ok(());
    }
    // The identity file is moved last. If it is gone, an earlier attempt has left only the cleanup.
    if let Some(successor) = StoredIdentity::read_from(&ready)? {
        let ClusterBinding::Settled { cluster, .. } = &successor.belongs else {
            return Err(Error::refused(format!("{} belongs to no cluster: delete it", ready.display())));
        };
        // Update the marker first, or a copy of the old directory could start again.
        let old_identity = StoredIdentity::read_from(dir).ok().flatten();
        marker.fence_old_nodes(old_identity.map(|old| old.node), cluster)?;

        // Remove the old identity next, because versions that predate successors refuse a directory without one.
        disk::remove_file_if_exists(&identity_file)?;
        disk::sync_parent_dir(&identity_file)?;

        for part in SUCCESSOR_SUBDIRECTORIES.iter().filter(|part| ready.join(part).exists()) {
            remove_dir_if_exists(&dir.join(part))?;
            rename_or_fatal_error(&ready.join(part), &dir.join(part))?;
        }
        // The subdirectories must be durable before the identity file, whose move marks them as complete.
        disk::sync_parent_dir(&identity_file)?;
        rename_or_fatal_error(&ready.join(identity::IDENTITY_FILE), &identity_file)?;
        disk::sync_parent_dir(&identity_file)?;
    }
    remove_dir_if_exists(&ready)?;
    disk::sync_parent_dir(&ready)
}

fn rename_or_fatal_error(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(|e| disk::fatal_io_error("rename", from, &e))
}
