//! Tests the repair with leaves close to the one size that sled damages.

use std::{
    collections::BTreeMap,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use tempfile::TempDir;

use super::*;
use crate::{
    disk::checkpoint::{SledDirectory, SledHealth, leaf_split::SplittingBatch, sled_directory::open_sled_db},
    seeded_rng::FaultRng,
};

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns pairs whose leaves vary slightly around the bad size, so that sled damages several. Each leaf has one long
/// value of random bytes below `alphabet`, plus `short_pairs` short ones.
pub fn pairs_for_damaged_leaves(alphabet: u64, short_pairs: u8) -> Pairs {
    const LEAVES: u8 = 120;
    let mut rng = FaultRng::new(1);
    let text = Vec::from_iter((0..200_000).map(|_| rng.below(alphabet) as u8));
    let pairs_with = |length: u64| {
        let mut pairs = Pairs::new();
        for leaf in 1..=LEAVES {
            let variation = usize::from(leaf % 20);
            pairs.insert(vec![leaf, 1], text[..length as usize + variation].to_vec());
            pairs.extend((0..short_pairs).map(|nth| (vec![leaf, 2, nth], vec![nth])));
        }
        pairs
    };
    // Converge on the value length that compresses to the bad size.
    let mut length = DAMAGED_LEAF_BYTES;
    for _ in 0..3 {
        let (_dir, db) = unflushed_sled_with(&pairs_with(length));
        let wanted_bytes = DAMAGED_LEAF_BYTES * u64::from(LEAVES);
        let written_bytes = db.flush().unwrap().write_batch.heap_bytes_written;
        length = length * wanted_bytes / written_bytes;
    }
    pairs_with(length)
}

fn unflushed_sled_with(pairs: &Pairs) -> (TempDir, SledDb) {
    let dir = tempfile::tempdir().unwrap();
    let db = open_sled_db(dir.path()).unwrap();
    let mut batch = SplittingBatch::default();
    for (key, value) in pairs {
        batch.insert(key, value);
        batch.apply(&db).unwrap();
    }
    (dir, db)
}

fn count_damaged_slots(dir: &TempDir) -> usize {
    SlotFile::open(dir.path()).unwrap().damaged_slots(&SledCallHeartbeat::default()).unwrap().len()
}

fn pairs_on_disk(dir: &TempDir, db: SledDb) -> Pairs {
    drop(db);
    let db = open_sled_db(dir.path()).unwrap();
    db.iter().map(Result::unwrap).map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

#[test]
fn sled_still_damages_leaves() {
    let (dir, db) = unflushed_sled_with(&pairs_for_damaged_leaves(64, 0));
    db.flush().unwrap();
    assert!(count_damaged_slots(&dir) > 0);
    assert!(catch_unwind(AssertUnwindSafe(|| pairs_on_disk(&dir, db))).is_err(), "reading a damaged leaf panics");
}

#[test]
fn damaged_leaves_are_written_again() {
    // An alphabet of 10 makes each leaf two zstd blocks, and one of 256 makes it incompressible.
    for (alphabet, short_pairs) in [(64, 0), (64, 5), (10, 0), (256, 0)] {
        let pairs = pairs_for_damaged_leaves(alphabet, short_pairs);
        let (dir, db) = unflushed_sled_with(&pairs);
        flush_and_repair(&db, dir.path(), None, &SledCallHeartbeat::default()).unwrap();
        let stats = db.stats().cache;
        let flushed_in_total = stats.flush_sum.objects_flushed;
        let flushed_by_largest_flush = stats.flush_max.objects_flushed;
        let has_flushed_again = flushed_in_total > flushed_by_largest_flush;
        assert!(has_flushed_again, "no repair with an alphabet of {alphabet}");
        assert_eq!(count_damaged_slots(&dir), 0);
        assert!(pairs_on_disk(&dir, db) == pairs);
    }
}

#[test]
fn a_free_slot_with_a_damaged_leaf_changes_no_pair() {
    let mut pairs = pairs_for_damaged_leaves(64, 0);
    let (dir, db) = unflushed_sled_with(&pairs);
    db.flush().unwrap();
    // Shrinking the leaves moves them to smaller slots, and leaves the damaged ones behind.
    for (key, value) in &mut pairs {
        value.truncate(1000);
        db.insert(key, value.as_slice()).unwrap();
    }
    assert!(count_damaged_slots(&dir) > 0);
    flush_and_repair(&db, dir.path(), None, &SledCallHeartbeat::default()).unwrap();
    assert_eq!(count_damaged_slots(&dir), 0);
    assert!(pairs_on_disk(&dir, db) == pairs);
}

#[test]
fn scans_see_each_pair_while_leaves_are_resized() {
    let dir = tempfile::tempdir().unwrap();
    let directory = SledDirectory::create(dir.path().into()).unwrap();
    let reader = &directory.reader(&SledHealth::new());
    let keys = [[1], [2], [3]];
    keys.iter().for_each(|key| _ = directory.db.insert(key, key).unwrap());
    thread::scope(|scope| {
        let resize = move |key: &[u8; 1]| resize_leaf(&directory.db, key, Some(reader)).unwrap();
        let writing = scope.spawn(|| keys.iter().cycle().take(1000).for_each(resize));
        while !writing.is_finished() {
            let is_descending = false;
            let scanned = reader.rows((Bound::Unbounded, Bound::Unbounded), is_descending);
            assert!(scanned.map(|(key, _)| [key[0]]).eq(keys));
            assert!(keys.iter().all(|key| reader.get(key).is_some()));
        }
    });
}
