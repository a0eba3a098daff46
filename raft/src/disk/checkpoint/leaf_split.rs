//! Keeps leaves with long values small.
//!
//! sled reads and writes a leaf as a whole, and splits it only by the number of its keys. So a leaf of long messages would have
//! megabytes. sled has no call for a split, but it never joins two leaves unless one is empty. Therefore a leaf's worth of filler
//! keys is inserted before a row, which makes sled split there, and is removed again.
//!
//! Invariants: no flush contains a filler, so the files are those of an ordinary sled. Concurrent scans skip fillers.

use std::{io, mem};

use xxhash_rust::xxh3::xxh3_64;

use super::sled_directory::{LEAF_PAIRS, SLED_LEAF_FANOUT, SledDb};

/// Average size of a leaf with long values. Smaller leaves are cheaper to change, but a start takes time for each leaf.
const LEAF_TARGET_BYTES: usize = 32 << 10;
/// Length of a value up to which sled's own splits are enough.
const SHORT_VALUE_BYTES_MAX: usize = LEAF_TARGET_BYTES / LEAF_PAIRS;
/// End of each filler's key. No key of the state ends like this: texts are UTF-8, and the rest is too short or a digest.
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

    /// Number of keys, with the fillers.
    pub fn keys(&self) -> usize {
        self.pairs + self.fillers.len()
    }

    /// Applies the inserts, and leaves this batch empty.
    pub fn apply(&mut self, db: &SledDb) -> io::Result<()> {
        let Self { mut inserts, fillers, .. } = mem::take(self);
        // Only a single removal frees a leaf that becomes empty, but a batch is faster. Each leaf that has nothing but fillers
        // has one of those that are removed singly.
        let mut removals = sled::Batch::default();
        let mut single_removals = Vec::new();
        // A batch is a `BTreeMap`, which searches each node from its lowest key. So descending order takes the fewest comparisons.
        for (nth, filler) in fillers.into_iter().enumerate().rev() {
            inserts.insert(filler.clone(), [].as_slice());
            let nth_in_run = nth % SLED_LEAF_FANOUT;
            if nth_in_run.is_multiple_of(LEAF_PAIRS / 2) || nth_in_run == SLED_LEAF_FANOUT - 1 {
                single_removals.push(filler);
            } else {
                removals.remove(filler);
            }
        }
        db.apply_batch(inserts)?;
        db.apply_batch(removals)?;
        single_removals.iter().try_for_each(|filler| db.remove(filler).map(|_| ()))
    }
}

/// Splits the leaf of `key`, so that it ends with that key.
pub fn split_leaf_after(db: &SledDb, key: &[u8]) -> io::Result<()> {
    let just_above = [key, &[0; 8], &[1]].concat();
    SplittingBatch { fillers: fillers_before(&just_above).collect(), ..SplittingBatch::default() }.apply(db)
}

pub fn is_filler(key: &[u8]) -> bool {
    key.ends_with(FILLER_SUFFIX)
}

/// True if a leaf should begin with this row. sled does not tell the size of a leaf, so the key's hash decides, with a probability
/// in proportion to the length of the value.
fn begins_leaf(key: &[u8], value_bytes: usize) -> bool {
    value_bytes > SHORT_VALUE_BYTES_MAX && xxh3_64(key) % (LEAF_TARGET_BYTES as u64) < value_bytes as u64
}

/// More keys than one leaf holds, in ascending order, just below `key`.
fn fillers_before(key: &[u8]) -> impl Iterator<Item = sled::InlineArray> {
    let last_nonzero = key.iter().rposition(|byte| *byte != 0).unwrap_or_default();
    let lower_byte = key.get(last_nonzero).map_or(0, |byte| byte.saturating_sub(1));
    let mut filler = [&key[..last_nonzero], &[lower_byte], &[0xff; 8], &[0], FILLER_SUFFIX].concat();
    let counter_offset = filler.len() - FILLER_SUFFIX.len() - 1;
    (0..SLED_LEAF_FANOUT).map(move |nth| {
        filler[counter_offset] = nth as u8;
        filler.as_slice().into()
    })
}
