//! The memtable: the [journal](super::journal)'s changes, held in memory and sorted by key.
//!
//! ```text
//! row: [u32 key length][u32 value length, or all ones for a deletion][key][value]      little-endian
//! ```
//!
//! Rows stay in the journal's blocks, so a start only has to sort an index. A memtable is immutable, so readers need no
//! lock: each checkpoint creates a new one that shares the blocks.

use std::{
    fmt, iter,
    ops::{Bound, Range},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;

use super::{SledBytes, key_filter::KeyFilter};
use crate::disk::kv::KeyRange;

const BLOCK_TARGET_BYTES: usize = 256 << 10;
const ROW_HEADER_BYTES: usize = 8;
const TOMBSTONE_LENGTH: u32 = u32::MAX;

/// A key and its new value, or `None` if it was deleted.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Default)]
pub struct Memtable {
    blocks: Vec<Bytes>,
    /// The newest row of each key, in key order.
    index: Vec<RowAddress>,
    /// Rules out most unchanged keys without a search.
    filter: KeyFilter,
    /// How often scans have stepped over a deleted key. A high count makes a merge into sled due.
    skipped_tombstones: AtomicU64,
}

#[derive(Clone, Copy)]
struct RowAddress {
    block: u32,
    offset: u32,
}

impl Memtable {
    /// Returns a new memtable with these blocks added. A later row replaces an earlier one with the same key.
    pub fn with_blocks(&self, added: &[Bytes]) -> Self {
        let mut added_rows = Vec::new();
        let mut filter = self.filter.clone();
        for (block, bytes) in (self.blocks.len() as u32..).zip(added) {
            let mut offset = 0;
            while let Some((key, value)) = decode_row(&bytes[offset..]) {
                filter.insert(key);
                added_rows.push((key, RowAddress { block, offset: offset as u32 }));
                offset += row_bytes((key, value));
            }
        }

        // The sort is stable, so a key's newest row comes last. It is cheap because each checkpoint is already sorted.
        added_rows.sort_by_key(|(key, _)| *key);
        let mut index = Vec::with_capacity(self.index.len() + added_rows.len());
        let mut rest_of_old_index = self.index.as_slice();
        let rows_by_key = added_rows.chunk_by(|(a, _), (b, _)| a == b);
        for (key, newest_address) in rows_by_key.filter_map(|versions| versions.last()) {
            let replaced = self.locate(rest_of_old_index, key);
            index.extend_from_slice(&rest_of_old_index[..replaced.start]);
            index.push(*newest_address);
            rest_of_old_index = &rest_of_old_index[replaced.end..];
        }
        index.extend_from_slice(rest_of_old_index);
        Self {
            blocks: [&self.blocks, added].concat(),
            index,
            filter,
            skipped_tombstones: self.skipped_tombstones().into(),
        }
    }

    /// Returns `None` if the key is unchanged, and `Some(None)` if it was deleted.
    pub fn get(&self, key: &[u8]) -> Option<Option<SledBytes>> {
        if !self.filter.may_contain(key) {
            return None;
        }
        let address = self.index[self.locate(&self.index, key)].first()?;
        let (_, value) = self.row(*address);
        Some(value.map(SledBytes::from))
    }

    pub fn iter(&self) -> impl Iterator<Item = Change<'_>> {
        self.index.iter().map(|address| self.row(*address))
    }

    pub fn range<'a>(&'a self, (from, to): KeyRange<'_>) -> impl DoubleEndedIterator<Item = Change<'a>> + use<'a> {
        let rest = match from {
            Bound::Included(key) => &self.index[self.locate(&self.index, key).start..],
            Bound::Excluded(key) => &self.index[self.locate(&self.index, key).end..],
            Bound::Unbounded => &self.index,
        };
        let addresses = match to {
            Bound::Included(key) => &rest[..self.locate(rest, key).end],
            Bound::Excluded(key) => &rest[..self.locate(rest, key).start],
            Bound::Unbounded => rest,
        };
        addresses.iter().map(|address| self.row(*address)).inspect(|(_, value)| {
            if value.is_none() {
                self.skipped_tombstones.fetch_add(1, Relaxed);
            }
        })
    }

    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    pub fn skipped_tombstones(&self) -> u64 {
        self.skipped_tombstones.load(Relaxed)
    }

    /// Returns where a key's row is in `index`. If it has none, the range is empty and marks where it would go.
    fn locate(&self, index: &[RowAddress], key: &[u8]) -> Range<usize> {
        let compare = |address: &RowAddress| {
            let (row_key, _) = self.row(*address);
            row_key.cmp(key)
        };
        match index.binary_search_by(compare) {
            Ok(at) => at..at + 1,
            Err(at) => at..at,
        }
    }

    fn row(&self, RowAddress { block, offset }: RowAddress) -> Change<'_> {
        decode_row(&self.blocks[block as usize][offset as usize..]).expect("only a row that decodes is in the index")
    }
}

impl fmt::Debug for Memtable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Memtable({} keys)", self.index.len())
    }
}

pub fn row_bytes((key, value): Change<'_>) -> usize {
    ROW_HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

pub fn encode_blocks<'a>(mut changes: impl Iterator<Item = Change<'a>>) -> impl Iterator<Item = Bytes> {
    let mut block = Vec::new();
    iter::from_fn(move || {
        block.clear();
        while block.len() < BLOCK_TARGET_BYTES
            && let Some((key, value)) = changes.next()
        {
            block.extend((key.len() as u32).to_le_bytes());
            block.extend(value.map_or(TOMBSTONE_LENGTH, |value| value.len() as u32).to_le_bytes());
            block.extend_from_slice(key);
            block.extend_from_slice(value.unwrap_or_default());
        }
        (!block.is_empty()).then(|| Bytes::copy_from_slice(&block))
    })
}

fn decode_row(bytes: &[u8]) -> Option<Change<'_>> {
    let (key_length, rest) = bytes.split_first_chunk()?;
    let (value_length, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_length) as usize)?;
    match u32::from_le_bytes(*value_length) {
        TOMBSTONE_LENGTH => Some((key, None)),
        length => Some((key, Some(rest.get(..length as usize)?))),
    }
}
