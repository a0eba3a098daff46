//! Keeps leaves with long values small.
//!
//! sled reads and writes whole leaves and splits them only by key count, so a leaf of long messages would grow to
//! megabytes. sled has no API for splitting, but it never merges two leaves unless one is empty. moim therefore forces
//! a split by inserting a leaf's worth of filler keys before a row, and then removes them.
//!
//! Fillers are never flushed, so the files remain ordinary sled files. Concurrent scans skip them.

use std::{io, mem};

use xxhash_rust::xxh3::xxh3_64;

use super::sled_directory::{LEAF_PAIRS, SLED_LEAF_FANOUT, SledDb};

/// Average size of a leaf with long values. Smaller leaves are cheaper to change, but each one slows the start.
const LEAF_TARGET_BYTES: usize = 32 << 10;
/// For values up to this length, sled's own splits are enough.
const SHORT_VALUE_BYTES_MAX: usize = LEAF_TARGET_BYTES / LEAF_PAIRS;
/// No real key ends like this, because its texts are UTF-8 and its other parts are too short or digests.
const FILLER_SUFFIX: &[u8] = b"\xff\xffleaf filler\xff\xff\xff\xff";

/// A batch of inserts that splits the leaves of long values.
#[derive(Default)]
pub struct SplittingBatch {
    inserts: sled::Batch,
    fillers: Vec<sled::InlineArray>,
    pairs: usize,
}

impl SplittingBatch {
    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        if begins_leaf(key, value.len()) {
            self.fillers.extend(fillers_before(key));
        }
        self.inserts.insert(key, value);
        self.pairs += 1;
    }

    /// Includes the fillers.
    pub fn key_count(&self) -> usize {
        self.pairs + self.fillers.len()
    }

    /// Inserts the pairs and fillers, removes the fillers again, and leaves this batch empty.
    pub fn apply(&mut self, db: &SledDb) -> io::Result<()> {
        let Self { mut inserts, fillers, .. } = mem::take(self);
        let mut batched_removals = sled::Batch::default();
        let mut single_removals = Vec::new();
        // A batch is a `BTreeMap`, where descending inserts need the fewest comparisons.
        for (index, filler) in fillers.into_iter().enumerate().rev() {
            inserts.insert(filler.clone(), [].as_slice());
            if needs_single_removal(index) {
                single_removals.push(filler);
            } else {
                batched_removals.remove(filler);
            }
        }
        db.apply_batch(inserts)?;
        db.apply_batch(batched_removals)?;
        single_removals.iter().try_for_each(|filler| db.remove(filler).map(|_| ()))
    }
}

/// Batched removals are faster, but only a single removal frees a leaf that it empties. Each split adds a run of
/// [`SLED_LEAF_FANOUT`] fillers, and this picks enough of each run that every leaf made only of fillers contains one.
fn needs_single_removal(filler_index: usize) -> bool {
    let index_in_run = filler_index % SLED_LEAF_FANOUT;
    let is_last_of_run = index_in_run == SLED_LEAF_FANOUT - 1;
    index_in_run.is_multiple_of(LEAF_PAIRS / 2) || is_last_of_run
}

/// Splits the leaf that contains `key` just after that key.
pub fn split_leaf_after(db: &SledDb, key: &[u8]) -> io::Result<()> {
    // Fillers go just below a given key. Those below this one sort after `key`, and before any real key extending it.
    let just_above = [key, &[0; 8], &[1]].concat();
    SplittingBatch { fillers: fillers_before(&just_above).collect(), ..SplittingBatch::default() }.apply(db)
}

pub fn is_filler(key: &[u8]) -> bool {
    key.ends_with(FILLER_SUFFIX)
}

/// True if a leaf should begin with this row. sled does not expose leaf sizes, so the key's hash decides, with a
/// probability proportional to the value's length.
fn begins_leaf(key: &[u8], value_bytes: usize) -> bool {
    value_bytes > SHORT_VALUE_BYTES_MAX && xxh3_64(key) % (LEAF_TARGET_BYTES as u64) < value_bytes as u64
}

/// Returns more keys than fit in one leaf, ascending and just below `key`. Like borrowing in a subtraction, this lowers
/// the last nonzero byte and pads with `0xff`. A counter and the suffix follow.
fn fillers_before(key: &[u8]) -> impl Iterator<Item = sled::InlineArray> {
    let last_nonzero = key.iter().rposition(|byte| *byte != 0).unwrap_or_default();
    let lower_byte = key.get(last_nonzero).map_or(0, |byte| byte.saturating_sub(1));
    let prefix = [&key[..last_nonzero], &[lower_byte], &[0xff; 8]].concat();
    let counter_offset = prefix.len();
    let mut filler = [prefix.as_slice(), &[0], FILLER_SUFFIX].concat();
    (0..SLED_LEAF_FANOUT).map(move |nth| {
        filler[counter_offset] = nth as u8;
        filler.as_slice().into()
    })
}
