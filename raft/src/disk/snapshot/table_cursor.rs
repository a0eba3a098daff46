//! Cursors over individual tables of a snapshot file, for a merge join. A key's first byte is its table. The file
//! stores its pairs as *rows*, in *parts* of about a megabyte.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{Seek, SeekFrom},
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::{Buf, Bytes};

use super::{file::read_rows_part, row_encoding::take_row};
use crate::error::{Error, Result};

/// A verified snapshot file, with the offset of each table's first part.
pub struct SnapshotTables {
    pub(super) file: File,
    pub(super) path: PathBuf,
    pub(super) offsets: BTreeMap<u8, u64>,
    pub(super) read_bytes: AtomicU64,
}

/// Reads the pairs of one table in key order. It holds one part of the file in memory, and has already decoded the pair
/// that comes next into `key` and `value`.
pub struct TableCursor<'a> {
    tables: &'a SnapshotTables,
    table: u8,
    /// `None` once the cursor is past the table's last pair.
    next_part_offset: Option<u64>,
    unread_rows: Bytes,
    key: Vec<u8>,
    value: Bytes,
}

impl SnapshotTables {
    pub fn cursor(&self, table: u8) -> Result<TableCursor<'_>> {
        let mut cursor = TableCursor {
            tables: self,
            table,
            next_part_offset: self.offsets.get(&table).copied(),
            unread_rows: Bytes::new(),
            key: Vec::new(),
            value: Bytes::new(),
        };
        // The cursor starts with an empty key, which sorts first. The part may also begin with rows of earlier tables.
        cursor.skip_to(&[table])?;
        Ok(cursor)
    }

    /// The number of bytes that all cursors together have read.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Relaxed)
    }

    /// Returns the rows of the part at `offset`, and the next part's offset. `None` at the end of the file.
    fn read_part(&self, offset: u64) -> Result<Option<(Bytes, u64)>> {
        let failed = |error| Error::refused(format!("cannot read {}: {error}", self.path.display()));
        let mut file = &self.file;
        file.seek(SeekFrom::Start(offset)).map_err(failed)?;
        let Some(rows) = read_rows_part(&mut file, &self.path)? else { return Ok(None) };
        self.read_bytes.fetch_add(rows.len() as u64, Relaxed);
        Ok(Some((rows, file.stream_position().map_err(failed)?)))
    }
}

impl TableCursor<'_> {
    /// Skips to the next pair whose key begins with `prefix`, and reads it. Successive prefixes must not decrease.
    pub fn next_with_prefix<T>(
        &mut self,
        prefix: &[u8],
        read: impl FnOnce(&[u8], &[u8]) -> Result<T>,
    ) -> Result<Option<T>> {
        self.skip_to(prefix)?;
        if self.is_at_end() || !self.key.starts_with(prefix) {
            return Ok(None);
        }
        let row = read(&self.key, &self.value)?;
        self.advance()?;
        Ok(Some(row))
    }

    fn is_at_end(&self) -> bool {
        self.next_part_offset.is_none()
    }

    fn skip_to(&mut self, key: &[u8]) -> Result<()> {
        while !self.is_at_end() && *self.key < *key {
            self.advance()?;
        }
        Ok(())
    }

    /// Decodes the next pair into `key` and `value`, or sets the cursor to its end.
    fn advance(&mut self) -> Result<()> {
        while self.unread_rows.is_empty() {
            // `take` leaves the cursor at its end, unless another part of rows follows.
            let Some(offset) = self.next_part_offset.take() else { return Ok(()) };
            let Some((rows, next_offset)) = self.tables.read_part(offset)? else { return Ok(()) };
            self.unread_rows = rows;
            self.next_part_offset = Some(next_offset);
        }
        let mut rest = &self.unread_rows[..];
        let value = take_row(&mut rest, &mut self.key)
            .ok_or_else(|| Error::refused(format!("{} changed while it was being read", self.tables.path.display())))?;
        self.value = self.unread_rows.slice_ref(value);
        let row_bytes = self.unread_rows.len() - rest.len();
        self.unread_rows.advance(row_bytes);
        let has_left_table = self.key.first().is_some_and(|table| *table > self.table);
        if has_left_table {
            self.next_part_offset = None;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::super::{SnapshotReader, file::write_snapshot_file};
    use crate::{
        disk::{checkpoint::AppliedPoint, kv::KvChecksum},
        wire::{WireMembership, WireStoredMembership},
    };

    #[test]
    fn cursors_read_their_tables_across_parts_and_side_by_side() {
        // A key is `[table, group, number]`, with ten keys in each of the groups 0 to 4. Table 5 and group 5 are empty.
        let keys = || [2, 3, 7].into_iter().flat_map(|table| (0..50).map(move |nth| [table, nth / 10, nth]));
        let bytes_per_number = 2000; // This makes each table longer than a part.
        let value = |key: &[u8]| vec![key[2]; usize::from(key[2]) * bytes_per_number];
        let mut sum = KvChecksum::default();
        keys().for_each(|key| sum.add(&key, &value(&key)));
        let membership =
            WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
        let point = AppliedPoint { applied: None, membership, hash: sum.hash, pairs: sum.pairs };
        let file = tempfile::NamedTempFile::new().unwrap();
        write_snapshot_file(file.path(), &point, |sink| keys().try_for_each(|key| sink.push(&key, &value(&key))))
            .unwrap();

        let tables = SnapshotReader::open(file.path()).unwrap().into_tables().unwrap();
        let mut cursors = [7, 2, 5, 3].map(|table| (table, tables.cursor(table).unwrap()));
        for group in [0, 1, 4, 5] {
            for (table, cursor) in &mut cursors {
                let prefix = [*table, group];
                let read = |key: &[u8], stored: &[u8]| Ok((key.to_vec(), stored.to_vec()));
                let rows = iter::from_fn(|| cursor.next_with_prefix(&prefix, read).unwrap());
                let expected = keys().filter(|key| key.starts_with(&prefix)).map(|key| (key.to_vec(), value(&key)));
                assert!(rows.eq(expected));
            }
        }
    }
}
