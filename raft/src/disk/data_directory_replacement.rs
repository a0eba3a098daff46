//! The successor node: a new node that replaces whatever its data directory held.
//!
//! ```text
//! DATA/successor.tmp/    staging: being prepared, and may be deleted
//! DATA/successor/        ready: the next process that opens the directory installs it
//! ```
//!
//! A restored backup and a recovered node are both made in this way. Invariants:
//!
//! - A directory holds the old node or the new one, never a mix: renaming `successor.tmp` is the commit point, and each
//!   step after it is idempotent.
//! - The marker beside the directory then fences the old node. So a copy of the old directory, if it is put back, is refused.
//! - Everything happens inside the directory, which may be a mount point.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    folder_marker::FolderMarker,
    identity::{self, ClusterBinding, StoredIdentity, data_directory::DataDirectory},
};
use crate::{
    disk,
    error::{Error, Result},
};

/// Directory of a complete successor.
pub(crate) const SUCCESSOR_READY_DIR: &str = "successor";
/// Staging directory of a successor that is being prepared.
pub(crate) const SUCCESSOR_STAGING_DIR: &str = "successor.tmp";
/// Directories of a successor, beside its identity file.
const SUCCESSOR_SUBDIRECTORIES: [&str; 3] = ["log", "snapshots", "state"];

/// A successor that is being prepared. If it is dropped before it is installed, its files are deleted.
pub(crate) struct SuccessorNode<'a> {
    directory: &'a DataDirectory,
    /// Directory for its files while it is being prepared.
    pub dir: PathBuf,
}

impl<'a> SuccessorNode<'a> {
    /// Makes an empty directory for its files. An unfinished successor is deleted.
    pub fn prepare(directory: &'a DataDirectory) -> Result<Self> {
        let dir = directory.path.join(SUCCESSOR_STAGING_DIR);
        remove_dir_if_exists(&dir)?;
        fs::create_dir(&dir).map_err(|e| disk::fatal_io_error("create", &dir, &e))?;
        Ok(Self { directory, dir })
    }

    /// Installs the successor as the node of the directory. The old files must not be in use any more.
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

/// Deletes a successor that was not finished.
pub(crate) fn discard_staged_successor(dir: &Path) -> Result<()> {
    remove_dir_if_exists(&dir.join(SUCCESSOR_STAGING_DIR))
}

/// Completes what [`SuccessorNode::install`] has begun. Does nothing if there is no successor.
pub(crate) fn finish_successor_install(dir: &Path, marker: &FolderMarker) -> Result<()> {
    let ready = dir.join(SUCCESSOR_READY_DIR);
    let identity_file = dir.join(identity::IDENTITY_FILE);
    if !ready.exists() {
        return Ok(());
    }
    if let Some(successor) = StoredIdentity::read_from(&ready)? {
        let ClusterBinding::Settled { cluster, .. } = &successor.belongs else {
            return Err(Error::refused(format!("{} belongs to no cluster: delete it", ready.display())));
        };
        // The marker is changed first: if it were not, a copy of the old directory could start again.
        marker.fence_old_nodes(StoredIdentity::read_from(dir).ok().flatten().map(|old| old.node), cluster)?;
        // Remove the identity next, because versions that predate successors refuse a directory without one.
        ignore_not_found(fs::remove_file(&identity_file))
            .map_err(|e| disk::fatal_io_error("remove", &identity_file, &e))?;
        disk::sync_parent_dir(&identity_file)?;
        for part in SUCCESSOR_SUBDIRECTORIES.iter().filter(|part| ready.join(part).exists()) {
            remove_dir_if_exists(&dir.join(part))?;
            rename_or_fatal_error(&ready.join(part), &dir.join(part))?;
        }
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

fn remove_dir_if_exists(path: &Path) -> Result<()> {
    ignore_not_found(fs::remove_dir_all(path)).map_err(|e| disk::fatal_io_error("remove", path, &e))
}

/// Treats the deletion of a missing file or directory as a success.
fn ignore_not_found(deleted: io::Result<()>) -> io::Result<()> {
    match deleted {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted,
    }
}
