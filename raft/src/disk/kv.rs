//! The ordered key-value view that the state machine works on. It also keeps a checksum of its contents, meters the
//! [`Cost`] of reads and writes, and collects the keys that are created or deleted in watched tables.
//!
//! ```text
//! put, delete ──▶ overlay:   changes since the last checkpoint began         in memory
//!                 frozen:    earlier overlays that checkpoints are writing   in memory
//!                 memtable:  checkpointed changes                            in memory and in the journal file
//! get, scan  ◀──  sled:      everything older                                on disk
//! ```
//!
//! A checkpoint writes its changes to the journal. They stay in the memtable until they are *merged* into sled. The
//! memtable and sled together hold the last checkpoint.
//!
//! Invariants:
//! - A read checks the layers from the top. The first layer with a value or tombstone for the key wins, so the timing
//!   of checkpoints never affects a result.
//! - Without a checkpoint (in tests and small tools), everything stays in the overlay. Nothing else differs.
//! - The hash is a sum over all pairs, so equal contents have equal hashes, whatever the order of changes and the
//!   timing of checkpoints and snapshots.

mod cache;
mod cost;
mod gap_cache;
mod key_watch;
mod merged_scan;
mod table_use;

use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, VecDeque},
    ops::{Bound, Deref},
    sync::Arc,
};

use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use cache::CheckpointRowCache;
pub use cost::Cost;
use cost::CostMeter;
use gap_cache::{CheckpointGapCache, is_past_end};
use key_watch::KeyWatch;
pub use merged_scan::{KeyRange, Scan};
use table_use::TableUse;

use super::checkpoint::{Change, CheckpointReader, Memtable, SledBytes};

#[doc(hidden)]
pub use crate::aliases::disk_kv::*;

/// Approximate memory overhead of one change, in addition to its bytes.
const KV_CHANGE_OVERHEAD_BYTES: usize = 128;

/// Values for `is_descending` in scans.
const ASCENDING: bool = false;
const DESCENDING: bool = true;

/// Most keys fit inline. That speeds up searches, whose cost is mostly memory access.
pub type KeyBytes = SmallVec<[u8; 56]>;

/// Values need no spare capacity, because they are replaced rather than grown.
pub type ValueBytes = Box<[u8]>;

#[derive(Debug)]
pub enum KvBytes<'a> {
    Memory(&'a [u8]),
    Checkpoint(SledBytes),
}

impl Deref for KvBytes<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Memory(bytes) => bytes,
            Self::Checkpoint(bytes) => bytes,
        }
    }
}

/// What an overlay held for a key before that was overwritten.
enum EarlierChange {
    Put(ValueBytes),
    Deleted,
}

impl EarlierChange {
    fn from_map_value(value: Option<ValueBytes>) -> Self {
        value.map_or(Self::Deleted, Self::Put)
    }

    fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Put(value) => Some(&value[..]),
            Self::Deleted => None,
        }
    }
}

/// Changes in key order: the new value, or `None` (a *tombstone*) for a deleted key.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    map: BTreeMap<KeyBytes, Option<ValueBytes>>,
    bytes: usize,
    /// The value of [`Kv::growth`] when these changes were frozen.
    pub(super) growth: i64,
}

impl Overlay {
    fn set(&mut self, key: KeyBytes, value: Option<ValueBytes>) -> Option<EarlierChange> {
        let length = |value: &Option<ValueBytes>| value.as_ref().map_or(0, |value| value.len());
        let key_length = key.len();
        let new_length = length(&value);
        let earlier = self.map.insert(key, value);
        match &earlier {
            Some(old) => self.bytes = self.bytes + new_length - length(old),
            None => self.bytes += key_length + new_length + KV_CHANGE_OVERHEAD_BYTES,
        }
        earlier.map(EarlierChange::from_map_value)
    }

    /// Replaces the key's change with a tombstone. Does nothing if this overlay has no change for the key.
    fn turn_into_tombstone(&mut self, key: &[u8]) -> Option<EarlierChange> {
        let earlier = self.map.get_mut(key)?.take();
        self.bytes -= earlier.as_ref().map_or(0, |value| value.len());
        Some(EarlierChange::from_map_value(earlier))
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(old) = self.map.remove(key) {
            self.bytes -= key.len() + old.map_or(0, |value| value.len()) + KV_CHANGE_OVERHEAD_BYTES;
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.map.iter().map(|(key, value)| (&**key, value.as_deref()))
    }

    fn range<'a>(&'a self, range: KeyRange<'_>) -> impl DoubleEndedIterator<Item = Change<'a>> + use<'a> {
        self.map.range::<[u8], _>(range).map(|(key, value)| (&**key, value.as_deref()))
    }
}

/// Key-value pairs of plain bytes, whose meaning is defined in `keys.rs`. A key's first byte is its *table*.
#[derive(Debug, Default)]
pub struct Kv {
    overlay: Overlay,
    /// Changes that checkpoints are writing, oldest first.
    frozen: VecDeque<Arc<Overlay>>,
    /// The journal's changes, which may not be in sled yet. It is refreshed whenever a frozen overlay is popped.
    memtable: Arc<Memtable>,
    sled: Option<CheckpointReader>,
    /// Rows read from the memtable or sled. A `RefCell` is enough, because all readers hold the state's lock.
    row_cache: RefCell<CheckpointRowCache>,
    /// Key ranges in which sled is known to have no rows.
    gaps: RefCell<CheckpointGapCache>,
    table_use: TableUse,
    /// Caches [`Kv::merged_position`] until the memtable is replaced.
    merged_position: OnceCell<Option<SledBytes>>,
    sum: KvChecksum,
    meter: CostMeter,
    watch: KeyWatch,
}

/// A value in the unfrozen overlay, borrowed for replacement. See [`Kv::value_in_overlays`].
pub struct ChangedValue<'a> {
    key: &'a [u8],
    value: &'a mut ValueBytes,
    overlay_bytes: &'a mut usize,
    sum: &'a mut KvChecksum,
    meter: &'a mut CostMeter,
}

impl ChangedValue<'_> {
    pub fn value(&self) -> &[u8] {
        self.value
    }

    pub fn replace(self, value: &[u8]) {
        self.meter.count_write(self.key, Some(self.value.len()), Some(value.len()));
        self.sum.remove(self.key, self.value);
        self.sum.add(self.key, value);
        *self.overlay_bytes = *self.overlay_bytes + value.len() - self.value.len();
        if self.value.len() == value.len() { self.value.copy_from_slice(value) } else { *self.value = value.into() }
    }
}

/// Checksum of a set of pairs: their number, and the sum of their hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KvChecksum {
    pub pairs: u64,
    pub hash: u128,
}

impl KvChecksum {
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.pairs += 1;
        self.hash = self.hash.wrapping_add(hash_key_value_pair(key, value));
    }

    pub fn remove(&mut self, key: &[u8], value: &[u8]) {
        // A damaged checkpoint may hold fewer pairs than were counted, which the hash will reveal.
        self.pairs = self.pairs.wrapping_sub(1);
        self.hash = self.hash.wrapping_sub(hash_key_value_pair(key, value));
    }
}

impl Kv {
    /// A view of a checkpoint whose pairs have the checksum `sum`.
    pub fn backed_by_checkpoint(checkpoint: CheckpointReader, sum: KvChecksum) -> Self {
        Self { memtable: checkpoint.memtable(), sled: Some(checkpoint), sum, ..Self::default() }
    }

    pub fn get(&self, key: &[u8]) -> Option<KvBytes<'_>> {
        let value = self.get_unmetered(key);
        self.meter.count_read(key, value.as_deref().unwrap_or_default());
        value
    }

    fn get_unmetered(&self, key: &[u8]) -> Option<KvBytes<'_>> {
        if !self.may_have_rows(key) {
            return None;
        }
        for layer in self.overlays_newest_first() {
            if let Some(change) = layer.map.get(key) {
                return change.as_deref().map(KvBytes::Memory);
            }
        }
        self.row_cache.borrow_mut().get(key, || self.read_checkpoint(key)).map(KvBytes::Checkpoint)
    }

    /// False if the table of this key or prefix is known to be empty.
    fn may_have_rows(&self, key: &[u8]) -> bool {
        self.table_use.may_have_rows(key, |table| self.checkpoint_has_table(table))
    }

    fn checkpoint_has_table(&self, table: u8) -> bool {
        let prefix = [table];
        let range = (Bound::Included(&prefix[..]), Bound::Unbounded);
        if self.memtable.range(range).next().is_some_and(|(key, _)| key.starts_with(&prefix)) {
            return true;
        }
        let Some(sled) = &self.sled else { return false };
        let first_in_sled = sled.rows(range, ASCENDING).next();
        first_in_sled.is_some_and(|(key, _)| key.starts_with(&prefix))
    }

    fn read_checkpoint(&self, key: &[u8]) -> Option<SledBytes> {
        match self.memtable.get(key) {
            Some(value_or_deletion) => value_or_deletion,
            None => self.sled.as_ref()?.get(key),
        }
    }

    /// Runs `read` without filling the cache, so that one-off reads do not evict other rows.
    pub fn without_caching<T>(&self, read: impl FnOnce() -> T) -> T {
        self.row_cache.borrow_mut().is_read_only = true;
        let result = read();
        self.row_cache.borrow_mut().is_read_only = false;
        result
    }

    pub fn has(&self, key: &[u8]) -> bool {
        self.meter.count_read(key, &[]);
        self.get_unmetered(key).is_some()
    }

    pub fn put(&mut self, key: KeyBytes, value: ValueBytes) {
        let length = value.len();
        self.table_use.record_write(&key);
        self.sum.add(&key, &value);
        let earlier = self.overlay.set(key.clone(), Some(value));
        let old_length = self.retire_old_pair(&key, earlier.as_ref());
        self.meter.count_write(&key, old_length, Some(length));
        let is_new_key = old_length.is_none();
        if is_new_key {
            self.watch.record(&key);
        }
    }

    /// Like [`Kv::put`], for a key that is known not to exist. This skips an expensive checkpoint lookup.
    pub fn put_new(&mut self, key: KeyBytes, value: ValueBytes) {
        debug_assert!(self.get_unmetered(&key).is_none(), "the hash would count it twice");
        self.table_use.record_write(&key);
        self.meter.count_write(&key, None, Some(value.len()));
        self.watch.record(&key);
        self.sum.add(&key, &value);
        self.overlay.set(key, Some(value));
    }

    /// Lets the caller read and replace a value with one lookup. Only the unfrozen overlay is searched.
    pub fn value_in_overlays<'a>(&'a mut self, key: &'a [u8]) -> Option<ChangedValue<'a>> {
        let Overlay { map, bytes, .. } = &mut self.overlay;
        let value = map.get_mut(key)?.as_mut()?;
        self.meter.count_read(key, value);
        Some(ChangedValue { key, value, overlay_bytes: bytes, sum: &mut self.sum, meter: &mut self.meter })
    }

    /// Removes a key's old pair from the checksum and the row cache. Returns the old value's length, if there was one.
    /// `earlier` is what the caller has just overwritten in the overlay. Without it, the lower layers are searched.
    fn retire_old_pair(&mut self, key: &[u8], earlier: Option<&EarlierChange>) -> Option<usize> {
        let old_value = if let Some(change) = earlier {
            change.value().map(KvBytes::Memory)
        } else if let Some(change) = self.frozen.iter().rev().find_map(|layer| layer.map.get(key)) {
            change.as_deref().map(KvBytes::Memory)
        } else {
            self.row_cache.get_mut().take(key).or_else(|| self.read_checkpoint(key)).map(KvBytes::Checkpoint)
        };
        self.meter.count_read(key, old_value.as_deref().unwrap_or_default());
        let old_value = old_value?;
        self.sum.remove(key, &old_value);
        Some(old_value.len())
    }

    /// Deletes a key, and returns true if it existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        if !self.may_have_rows(key) {
            self.meter.count_read(key, &[]);
            return false;
        }
        let earlier = self.overlay.turn_into_tombstone(key);
        let was_in_overlay = earlier.is_some();
        let Some(old_length) = self.retire_old_pair(key, earlier.as_ref()) else { return false };
        self.meter.count_write(key, Some(old_length), None);
        self.watch.record(key);
        // A tombstone is only needed to hide the key in a lower layer.
        let has_lower_layers = self.sled.is_some() || !self.frozen.is_empty();
        if !has_lower_layers {
            self.overlay.remove(key);
        } else if !was_in_overlay {
            self.overlay.set(key.into(), None);
        }
        true
    }

    /// Starts collecting the keys that are created or deleted in these groups of tables.
    pub(crate) fn watch_tables(&mut self, tables: &'static [&'static [u8]]) {
        self.watch.tables = tables;
    }

    pub(crate) fn take_watched_keys(&mut self) -> Vec<KeyBytes> {
        std::mem::take(&mut self.watch.keys)
    }

    /// All pairs whose key begins with `prefix`, in key order.
    pub fn scan(&self, prefix: &[u8]) -> Scan<'_> {
        self.scan_from(prefix, Bound::Included(prefix))
    }

    /// Like [`Kv::scan`], starting at `from`, which must not sort before the prefix.
    pub fn scan_from(&self, prefix: &[u8], from: Bound<&[u8]>) -> Scan<'_> {
        if !self.may_have_rows(prefix) {
            return Scan::new(ASCENDING, &self.meter); // Without layers, it is empty.
        }
        let end = merged_scan::prefix_upper_bound(prefix);
        self.scan_layers((from, end.as_deref().map_or(Bound::Unbounded, Bound::Excluded)), ASCENDING)
    }

    /// Like [`Kv::scan_from`], but skips sled, and so sees only the pairs that changed since the last merge.
    pub(crate) fn scan_unmerged_from(&self, prefix: &[u8], from: Bound<&[u8]>) -> Scan<'_> {
        let end = merged_scan::prefix_upper_bound(prefix);
        self.scan_memory((from, end.as_deref().map_or(Bound::Unbounded, Bound::Excluded)), ASCENDING)
    }

    /// The log position that sled has reached, which is stored under `position_key`. No row in sled is newer than that.
    pub(crate) fn merged_position(&self, position_key: &[u8]) -> Option<&[u8]> {
        let sled = self.sled.as_ref()?;
        self.merged_position.get_or_init(|| sled.get(position_key)).as_deref()
    }

    /// Like [`Kv::scan`] in descending key order, beginning below `before`.
    pub fn scan_back(&self, prefix: &[u8], before: &[u8]) -> Scan<'_> {
        self.scan_layers((Bound::Included(prefix), Bound::Excluded(before)), DESCENDING)
    }

    pub fn iter(&self) -> Scan<'_> {
        self.scan(&[])
    }

    pub fn sum(&self) -> KvChecksum {
        self.sum
    }

    /// Net change in the size of all keys and values since this view was created.
    pub fn growth(&self) -> i64 {
        self.meter.growth()
    }

    pub fn cost(&self) -> Cost {
        self.meter.total()
    }

    /// Approximate memory used by changes that are not yet checkpointed.
    pub fn changed_bytes(&self) -> usize {
        self.overlays_newest_first().map(|layer| layer.bytes).sum()
    }

    /// Number of keys that the next checkpoint would write.
    pub fn changed_keys(&self) -> usize {
        self.overlay.map.len()
    }

    /// Freezes and returns the overlay, for a checkpoint. Reads still see it until [`Kv::pop_frozen_overlay`].
    pub fn freeze(&mut self) -> Arc<Overlay> {
        let frozen = Arc::new(Overlay { growth: self.growth(), ..std::mem::take(&mut self.overlay) });
        self.frozen.push_back(frozen.clone());
        frozen
    }

    /// Removes the oldest frozen overlay once it is checkpointed, and returns it to be dropped off the critical path.
    pub fn pop_frozen_overlay(&mut self) -> Option<Arc<Overlay>> {
        // A merge may have changed sled, so forget what is cached about it.
        self.gaps.get_mut().clear();
        self.merged_position.take();
        if let Some(sled) = &self.sled {
            self.memtable = sled.memtable();
        }
        self.frozen.pop_front()
    }

    /// A view with these contents, all in memory.
    pub fn load(pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Self {
        let mut kv = Self::default();
        for (key, value) in pairs {
            kv.put(key.into(), value.into());
        }
        kv
    }

    fn overlays_newest_first(&self) -> impl Iterator<Item = &Overlay> {
        std::iter::once(&self.overlay).chain(self.frozen.iter().rev().map(Arc::as_ref))
    }

    fn scan_layers(&self, range: KeyRange<'_>, is_descending: bool) -> Scan<'_> {
        let mut scan = self.scan_memory(range, is_descending);
        if !merged_scan::is_empty_range(range) {
            self.add_sled_layer(&mut scan, range, is_descending);
        }
        scan
    }

    fn scan_memory(&self, range: KeyRange<'_>, is_descending: bool) -> Scan<'_> {
        let mut scan = Scan::new(is_descending, &self.meter);
        if !merged_scan::is_empty_range(range) {
            self.overlays_newest_first().for_each(|layer| scan.add_changes(layer.range(range)));
            if !self.memtable.is_empty() {
                scan.add_changes(self.memtable.range(range));
            }
        }
        scan
    }

    fn add_sled_layer<'a>(&'a self, scan: &mut Scan<'a>, range: KeyRange<'_>, is_descending: bool) {
        let Some(sled) = &self.sled else { return };
        if self.gaps.borrow().covers(range) {
            return;
        }
        let (from, to) = range;
        let layer_row = |(key, value)| (KvBytes::Checkpoint(key), Some(KvBytes::Checkpoint(value)));
        if is_descending {
            return scan.add_layer(sled.rows(range, DESCENDING).map(layer_row));
        }
        // Read the first row even if it is past the range: the gap cache records that sled has nothing before it.
        let mut rows = sled.rows((from, Bound::Unbounded), ASCENDING).peekable();
        self.gaps.borrow_mut().record(range, rows.peek().map(|(key, _)| &**key));
        let end = to.map(KeyBytes::from);
        let rows = rows.take_while(move |(key, _)| !is_past_end(Some(key), end.as_ref().map(KeyBytes::as_slice)));
        scan.add_layer(rows.map(layer_row));
    }
}

/// Seeds the value's hash with the key's. With separate hashes, swapping two values would not change the sum.
fn hash_key_value_pair(key: &[u8], value: &[u8]) -> u128 {
    xxh3_128_with_seed(value, xxh3_64(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan_to_text_pairs(scan: Scan<'_>) -> Vec<(String, String)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        scan.map(|(key, value)| (text(&key), text(&value))).collect()
    }

    fn scan_to_text_keys(scan: Scan<'_>) -> Vec<String> {
        scan_to_text_pairs(scan).into_iter().map(|(key, _)| key).collect()
    }

    fn put_text_pair(kv: &mut Kv, key: &str, value: &str) {
        kv.put(key.as_bytes().into(), value.as_bytes().into());
    }

    #[test]
    fn the_kv_hash_depends_on_contents_alone() {
        let mut a = Kv::default();
        put_text_pair(&mut a, "x", "1");
        put_text_pair(&mut a, "y", "2");
        put_text_pair(&mut a, "x", "3");
        put_text_pair(&mut a, "z", "4");
        assert!(a.delete(b"z"));
        let b = Kv::load([(b"y".to_vec(), b"2".to_vec()), (b"x".to_vec(), b"3".to_vec())]);
        assert_eq!(a.sum(), b.sum());
        let swapped_values = Kv::load([(b"x".to_vec(), b"2".to_vec()), (b"y".to_vec(), b"3".to_vec())]);
        assert_ne!(a.sum(), swapped_values.sum());
        assert_eq!(Kv::default().sum(), KvChecksum::default());
    }

    #[test]
    fn a_scan_stays_inside_its_prefix() {
        let kv = Kv::load(["a", "ab", "abc", "b"].map(|k| (k.as_bytes().to_vec(), vec![])));
        assert_eq!(scan_to_text_keys(kv.scan(b"ab")), ["ab", "abc"]);
        assert_eq!(scan_to_text_keys(kv.scan_from(b"a", Bound::Excluded(b"ab"))), ["abc"]);
        assert_eq!(scan_to_text_keys(kv.scan_back(b"a", b"abc")), ["ab", "a"]);
        let after_prefix = scan_to_text_keys(kv.scan_from(b"a", Bound::Included(b"b")));
        assert!(after_prefix.is_empty(), "a start after the whole prefix");
        let high = Kv::load([(vec![0xff, 0xff], vec![]), (vec![0xff], vec![]), (vec![0xfe], vec![])]);
        assert_eq!(high.scan(&[0xff]).count(), 2, "a prefix without an upper bound");
    }

    #[test]
    fn a_read_sees_the_newest_layer_that_knows_the_key() {
        let mut kv = Kv::load(["a", "b", "c", "d"].map(|k| (k.as_bytes().to_vec(), b"old".to_vec())));
        kv.freeze();
        put_text_pair(&mut kv, "b", "frozen");
        assert!(kv.delete(b"c"));
        kv.freeze();
        put_text_pair(&mut kv, "bb", "new");
        put_text_pair(&mut kv, "c", "again");
        assert!(kv.delete(b"d") && !kv.delete(b"d"));
        let expected = [("a", "old"), ("b", "frozen"), ("bb", "new"), ("c", "again")];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(scan_to_text_pairs(kv.iter()), expected);
        assert!(scan_to_text_pairs(kv.scan_back(b"", b"z")).iter().rev().eq(&expected));
        assert_eq!(scan_to_text_keys(kv.scan_from(b"b", Bound::Excluded(b"b"))), ["bb"]);
        assert!(kv.get(b"d").is_none() && kv.get(b"c").is_some_and(|value| *value == *b"again"));
        assert_eq!(kv.sum(), Kv::load(expected.map(|(key, value)| (key.into_bytes(), value.into_bytes()))).sum());
    }

    #[test]
    fn value_in_the_overlay_is_replaced_in_place() {
        let mut kv = Kv::load([(b"a".to_vec(), b"old".to_vec()), (b"b".to_vec(), b"gone".to_vec())]);
        kv.freeze();
        assert!(kv.value_in_overlays(b"a").is_none(), "a checkpoint may be writing it");
        put_text_pair(&mut kv, "a", "new");
        assert!(kv.delete(b"b") && kv.value_in_overlays(b"b").is_none() && kv.value_in_overlays(b"c").is_none());
        for value in ["own", "longer", ""] {
            let row = kv.value_in_overlays(b"a").expect("it was put after the freeze");
            row.replace(value.as_bytes());
            assert_eq!(scan_to_text_pairs(kv.iter()), [("a".to_owned(), value.to_owned())]);
            assert_eq!(kv.sum(), Kv::load([(b"a".to_vec(), value.as_bytes().to_vec())]).sum());
        }
        assert_eq!(kv.overlay.bytes, 2 * (1 + KV_CHANGE_OVERHEAD_BYTES), "two one-byte keys, and no value bytes");
    }

    #[test]
    fn frozen_changes_are_counted_until_they_are_popped() {
        let mut kv = Kv::default();
        put_text_pair(&mut kv, "key", "value");
        let bytes = kv.changed_bytes();
        assert_eq!((bytes, kv.changed_keys()), ("key".len() + "value".len() + KV_CHANGE_OVERHEAD_BYTES, 1));
        put_text_pair(&mut kv, "key", "v");
        assert_eq!(kv.changed_bytes(), bytes - 4, "the value is four bytes shorter");
        kv.freeze();
        assert_eq!((kv.changed_bytes(), kv.changed_keys()), (bytes - 4, 0));
        assert_eq!(kv.pop_frozen_overlay().unwrap().map.len(), 1);
        assert_eq!(kv.changed_bytes(), 0);
        assert!(kv.pop_frozen_overlay().is_none());
    }
}
