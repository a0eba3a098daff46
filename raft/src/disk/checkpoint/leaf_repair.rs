//! Flushes sled, and repairs the leaves that the flush has damaged.
//!
//! sled stores each compressed leaf in a fixed-size slot that ends with the leaf's length and a checksum. When it picks
//! the slot for a leaf of 65,529 bytes, it allows two bytes for the length (`overhead_for_size` in its `heap.rs`). But
//! a 64 KiB slot uses four, which overwrites the leaf's last byte:
//!
//! ```text
//! 0                          65,528     65,532     65,536
//! │ compressed leaf            │ length   │ checksum │
//! ```
//!
//! The leaf is still intact in memory, because sled keeps every leaf that it has written. After each flush, moim
//! therefore searches for such slots and rewrites their leaves with a different size. The slot alone cannot be
//! repaired: several values of the lost byte often decompress, each to different pairs.
//!
//! A crash before the repair leaves a damaged checkpoint, which is rebuilt like any other. Remove this module when the
//! `sled_still_damages_leaves` test fails.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read},
    os::unix::fs::FileExt,
    path::Path,
};

use super::{
    CheckpointReader, SledCallHeartbeat,
    leaf_split::split_leaf_after,
    sled_directory::{SLED_LEAF_DIRECTORY, SledDb},
};

/// Size of the affected slots, which is also the name of their file.
const SLOT_BYTES: u64 = 1 << 16;
/// Offset of the leaf's length in such a slot.
const SLOT_LENGTH_OFFSET: u64 = SLOT_BYTES - 8;
/// Compressed size of the leaves that sled damages.
const DAMAGED_LEAF_BYTES: u64 = SLOT_LENGTH_OFFSET + 1;
/// A repair can by chance give another leaf the bad size, but not this many times in a row.
const REPAIR_FLUSHES_MAX: usize = 8;

/// Flushes `db` until no leaf is damaged, and returns the size of the leaves written. `reader` is `None` if no other
/// thread reads `db`.
pub fn flush_and_repair(
    db: &SledDb,
    path: &Path,
    reader: Option<&CheckpointReader>,
    heartbeat: &SledCallHeartbeat,
) -> io::Result<u64> {
    let mut written = 0;
    for _ in 0..REPAIR_FLUSHES_MAX {
        written += db.flush()?.write_batch.heap_bytes_written;
        let may_include_damaged_leaf = written >= DAMAGED_LEAF_BYTES;
        if !may_include_damaged_leaf {
            return Ok(written);
        }
        let file = SlotFile::open(path)?;
        let damaged = file.damaged_slots(heartbeat)?;
        if damaged.is_empty() {
            return Ok(written);
        }
        for slot in damaged {
            for low_key in possible_low_keys(&file.read_intact_part(slot)?) {
                resize_leaf(db, &low_key, reader)?;
            }
            file.invalidate(slot)?;
            tracing::debug!(slot, "rewriting a leaf, because sled has damaged it");
        }
    }
    Err(io::Error::other(format!("sled has damaged a leaf in each of {REPAIR_FLUSHES_MAX} flushes")))
}

/// Resizes the leaf whose lower bound is `low_key`, by moving its first pair to the previous leaf. The next flush then
/// rewrites it. No data changes, so a wrong `low_key` is harmless.
fn resize_leaf(db: &SledDb, low_key: &[u8], reader: Option<&CheckpointReader>) -> io::Result<()> {
    let Some((key, value)) = db.range(low_key..).next().transpose()? else { return Ok(()) };
    // Load the previous leaf first, so that reading it cannot fail while the pair is missing.
    db.get_lt(&key)?;
    split_leaf_after(db, &key)?;
    // The pair is now alone in its leaf. Removing it makes sled merge that empty leaf into the previous one, which then
    // receives the reinserted pair. Readers must not see the gap in between.
    let _reads_paused = reader.map(CheckpointReader::pause_reads);
    db.remove(&key)?;
    db.insert(key, value).map(|_| ())
}

/// Decodes the leaf's low key for each possible value of the leaf's lost last byte. The true key is among the results,
/// and is usually the only one.
fn possible_low_keys(intact_part: &[u8]) -> BTreeSet<Vec<u8>> {
    let low_key_with = |last_byte: u8| read_low_key(intact_part.chain([last_byte].as_slice())).ok();
    (0..=u8::MAX).filter_map(low_key_with).collect()
}

/// Reads the first field of a compressed leaf: an eight-byte length, then the lower bound of its keys.
fn read_low_key(compressed: impl Read) -> io::Result<Vec<u8>> {
    let mut leaf = zstd::Decoder::new(compressed)?;
    let mut length = [0; 8];
    let mut key = Vec::new();
    leaf.read_exact(&mut length)?;
    leaf.take(u64::from_le_bytes(length)).read_to_end(&mut key)?;
    Ok(key)
}

/// The file that holds sled's slots of [`SLOT_BYTES`].
struct SlotFile(File);

impl SlotFile {
    fn open(sled_dir: &Path) -> io::Result<Self> {
        let path = sled_dir.join(SLED_LEAF_DIRECTORY).join(SLOT_BYTES.to_string());
        File::options().read(true).write(true).open(path).map(Self)
    }

    /// Checks the length in every slot, because sled does not report which slots are written or free.
    fn damaged_slots(&self, heartbeat: &SledCallHeartbeat) -> io::Result<Vec<u64>> {
        let mut damaged = Vec::new();
        let mut length = [0; 4];
        for slot in 0..self.0.metadata()?.len() / SLOT_BYTES {
            self.0.read_exact_at(&mut length, slot * SLOT_BYTES + SLOT_LENGTH_OFFSET)?;
            if u64::from(u32::from_le_bytes(length)) == DAMAGED_LEAF_BYTES {
                damaged.push(slot);
            }
            heartbeat.report_progress();
        }
        Ok(damaged)
    }

    fn read_intact_part(&self, slot: u64) -> io::Result<Vec<u8>> {
        let mut part = vec![0; SLOT_LENGTH_OFFSET as usize];
        self.0.read_exact_at(&mut part, slot * SLOT_BYTES).map(|()| part)
    }

    /// Clears a slot's length, so that the next search skips it. This breaks its checksum, so sled cannot misread it.
    fn invalidate(&self, slot: u64) -> io::Result<()> {
        self.0.write_all_at(&[0; 4], slot * SLOT_BYTES + SLOT_LENGTH_OFFSET)
    }
}

#[cfg(test)]
pub(super) mod tests;
