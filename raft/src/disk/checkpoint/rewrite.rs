//! Rewrites the checkpoint into a new directory, because sled's files keep deleted pairs in their free slots.
//!
//! Pairs are copied in key order, one batch at a time between checkpoints. When a checkpoint changes a key that was
//! already copied, it updates the copy too. Later keys are simply copied with their new values.

use std::path::PathBuf;

use super::{
    SledCallHeartbeat,
    bulk_load::SledBulkLoader,
    sled_directory::{self, SledDirectory},
    state_directory,
};
use crate::{
    disk::{self, kv::Overlay, state_size::StateSize},
    error::{Error, Result},
};

pub struct CheckpointRewrite {
    loader: SledBulkLoader,
    /// All keys up to this one have been copied.
    cursor: Vec<u8>,
    /// Dropped after the loader, which writes when it closes.
    unfinished: UnfinishedDirectory,
}

/// Deletes a directory on drop, unless it is kept.
struct UnfinishedDirectory(Option<PathBuf>);

impl UnfinishedDirectory {
    fn keep(&mut self) {
        self.0 = None;
    }
}

impl Drop for UnfinishedDirectory {
    fn drop(&mut self) {
        // If this fails, the next start cleans up.
        if let Some(path) = &self.0 {
            _ = disk::remove_dir_if_exists(path);
        }
    }
}

impl CheckpointRewrite {
    pub fn begin(current: &SledDirectory, heartbeat: &SledCallHeartbeat) -> Result<Self> {
        let path = state_directory::next_sled_dir_path(current.parent(), Some(&current.path));
        let unfinished = UnfinishedDirectory(Some(path.clone()));
        let loader = SledBulkLoader::new(&path, heartbeat)?;
        Ok(Self { loader, cursor: sled_directory::APPLIED_POINT_KEY.to_vec(), unfinished })
    }

    /// Applies a checkpoint's changes to the pairs that were already copied.
    pub fn apply(&mut self, changes: &Overlay) -> Result<()> {
        for (key, value) in changes.iter().take_while(|(key, _)| **key <= *self.cursor) {
            match value {
                Some(value) => self.loader.push(key, value)?,
                None => self.loader.remove(key)?,
            }
        }
        Ok(())
    }

    /// Copies the next batch. Returns true once all pairs are copied.
    ///
    /// # Errors
    /// `Unavailable` if the disk is about to fill up, which would stop the node.
    pub fn copy_batch(&mut self, current: &SledDirectory, state_size: &StateSize) -> Result<bool> {
        // sled compresses even random text by about a quarter, then pads the leaf by up to half: 3/4 * 3/2 = 9/8.
        disk::check_free_space(&current.path, self.loader.unflushed_bytes() as u64 * 9 / 8)?;
        let Some(batch) = current.read_batch(&mut self.cursor)? else { return Ok(true) };
        batch.iter().try_for_each(|(key, value)| self.loader.push(key, value))?;
        state_size.record_copied(&batch);
        Ok(false)
    }

    pub fn finish(mut self, current: &SledDirectory) -> Result<SledDirectory> {
        let point = current.point.clone().ok_or_else(|| Error::unavailable("there is no checkpoint yet"))?;
        let copy = self.loader.finish(point)?;
        self.unfinished.keep();
        Ok(copy)
    }
}
