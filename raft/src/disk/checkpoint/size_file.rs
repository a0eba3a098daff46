//! Stores the size of the newest checkpoint, so that a starting node knows how much disk space the state needs.
//!
//! This is only an estimate, because the file is not synced and older versions do not update it. Verifying the
//! checkpoint corrects it.

use std::{
    fs,
    io::{self, Write},
    path::Path,
};

use crate::{
    codec::{self, EnvelopeKind},
    disk::snapshot::Snapshots,
};

const SIZE_FILE: &str = "size";

/// Reads the size stored in `dir`. Returns `None` if the file is missing or damaged.
pub fn read(dir: &Path) -> Option<u64> {
    let contents = fs::read(dir.join(SIZE_FILE)).ok()?;
    codec::decode(EnvelopeKind::Meta, &contents).ok().map(u64::from_be_bytes)
}

/// Like [`read`], but falls back to the size of the newest snapshot.
pub fn read_or_estimate(dir: &Path, snapshots: &Snapshots) -> u64 {
    let snapshot_bytes = || {
        let (path, _) = snapshots.newest_header()?;
        Some(path.metadata().ok()?.len())
    };
    read(dir).or_else(snapshot_bytes).unwrap_or(0)
}

/// Overwrites the file in place. The size has a fixed-length encoding, so this needs no free space.
pub fn write(dir: &Path, bytes: u64) -> io::Result<()> {
    let contents = codec::encode_with_envelope(EnvelopeKind::Meta, &bytes.to_be_bytes())?;
    let mut file = fs::File::options().create(true).truncate(false).write(true).open(dir.join(SIZE_FILE))?;
    file.write_all(&contents)?;
    file.set_len(contents.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::checkpoint::{AppliedPoint, Checkpoints, bulk_load::SledBulkLoader, state_directory},
        raft::StoredMembership,
    };

    #[test]
    fn a_start_uses_the_stored_size_until_the_checkpoint_is_verified() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("state");
        let snapshots = Snapshots::open(&temp.path().join("snapshots")).unwrap();
        // The checksum is wrong, so the verification never replaces the size.
        let point =
            AppliedPoint { applied: None, membership: (&StoredMembership::default()).into(), hash: 1, pairs: 1 };
        let loader = SledBulkLoader::new(&dir.join("1"), &Default::default()).unwrap();
        state_directory::set_current_sled_dir(&dir, &loader.finish(point).unwrap()).unwrap();
        write(&dir, 12_345).unwrap();
        let (checkpoints, _) = Checkpoints::open(&dir, &snapshots).unwrap();
        assert_eq!(checkpoints.state_size().bytes(), 12_345);
    }
}
