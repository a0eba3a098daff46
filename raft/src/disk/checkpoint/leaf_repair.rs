//! Flushes sled, and repairs the leaves that the flush has damaged.
//!
//! sled stores a compressed leaf in a slot of a fixed size, which ends with the leaf's length and a checksum. When sled chooses the
//! slot for a leaf of 65,529 bytes, it counts two bytes for the length (`overhead_for_size` in its `heap.rs`). But a slot of 64 KiB
//! has a length of four bytes, which overwrites the last byte of that leaf:
//!
//! ```text
//! 0                          65,528     65,532     65,536
//! │ compressed leaf            │ length   │ checksum │
//! ```
//!
//! The leaf is still intact in memory, where sled keeps all leaves that it has written. So each flush is followed by a search for
//! such slots, and their leaves are written again with another size. The slot alone is not enough for a repair: several values of
//! the lost byte often decompress, to different pairs.
//!
//! A crash before the repair leaves a damaged checkpoint, which is rebuilt like any other. Remove this module when the test
//! `sled_still_damages_leaves` fails.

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

/// Size of the slots in which sled damages leaves. It is also the name of their file.
const SLOT_BYTES: u64 = 1 << 16;
/// Offset of the leaf's length in such a slot.
const SLOT_LENGTH_OFFSET: u64 = SLOT_BYTES - 8;
/// Compressed size of the leaves that sled damages.
const DAMAGED_LEAF_BYTES: u64 = SLOT_LENGTH_OFFSET + 1;
/// Limit of the flushes in one call. A repair can give another leaf the same size by chance, but not this often.
const REPAIR_FLUSHES_MAX: usize = 8;

/// Flushes the sled in `path` until no leaf is damaged, and returns the size of the written leaves. `reader` is `None` if no other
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
        if written < DAMAGED_LEAF_BYTES {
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

/// Changes the size of the leaf that begins at `low_key`, by moving its first pair to the previous leaf. No pair changes, so this is
/// harmless for any other key.
fn resize_leaf(db: &SledDb, low_key: &[u8], reader: Option<&CheckpointReader>) -> io::Result<()> {
    let Some((key, value)) = db.range(low_key..).next().transpose()? else { return Ok(()) };
    // The previous leaf is loaded first, so that its read cannot fail while the pair is missing.
    db.get_lt(&key)?;
    split_leaf_after(db, &key)?;
    // The pair is alone in its leaf now. sled joins that leaf to the previous one as soon as it is empty.
    let _reads_paused = reader.map(CheckpointReader::pause_reads);
    db.remove(&key)?;
    db.insert(key, value).map(|_| ())
}

/// Returns the low key of a compressed leaf for each value of its lost last byte. The true key is among them, and is usually the only one.
fn possible_low_keys(intact_part: &[u8]) -> BTreeSet<Vec<u8>> {
    (0..=u8::MAX).filter_map(|last| read_low_key(intact_part.chain([last].as_slice())).ok()).collect()
}

/// Reads the first field of a compressed leaf: the lower bound of its keys, after a length of eight bytes.
fn read_low_key(compressed: impl Read) -> io::Result<Vec<u8>> {
    let mut leaf = zstd::Decoder::new(compressed)?;
    let mut length = [0; 8];
    let mut key = Vec::new();
    leaf.read_exact(&mut length)?;
    leaf.take(u64::from_le_bytes(length)).read_to_end(&mut key)?;
    Ok(key)
}

/// sled's file with the slots of [`SLOT_BYTES`].
struct SlotFile(File);

impl SlotFile {
    fn open(sled_dir: &Path) -> io::Result<Self> {
        let path = sled_dir.join(SLED_LEAF_DIRECTORY).join(SLOT_BYTES.to_string());
        File::options().read(true).write(true).open(path).map(Self)
    }

    /// Checks the length in each slot, because sled does not report which slots it has written, or which are free.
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

    /// Clears the length in a slot, so that the next search skips it. The checksum is wrong then, so sled can never misread the slot.
    fn invalidate(&self, slot: u64) -> io::Result<()> {
        self.0.write_all_at(&[0; 4], slot * SLOT_BYTES + SLOT_LENGTH_OFFSET)
    }
}

#[cfg(test)]
pub(super) mod tests;
