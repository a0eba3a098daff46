//! Writes and reads one snapshot file, each in a single pass. The parent module describes the format.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader, Read, Seek, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    row_encoding::{SNAPSHOT_PART_BYTES, SnapshotRowEncoder, decode_snapshot_rows},
    table_cursor::SnapshotTables,
};
use crate::{
    codec::{self, EnvelopeKind},
    disk::{self, checkpoint::AppliedPoint, file_parts, kv::KvChecksum},
    error::{Error, Result},
    wire::WireLogId,
};

/// Syncing a large file only at the end would delay the log, which is on the same disk.
const SNAPSHOT_PARTS_PER_SYNC: usize = 16;

/// One part of a file. It is stored, so variants may only be added at the end.
#[derive(Serialize, Deserialize)]
enum SnapshotPart {
    Header(AppliedPoint),
    Rows(Bytes),
    End { pairs: u64, hash: u128 },
}

/// Writes and syncs a snapshot of the pairs that `fill` pushes, which must be in key order.
///
/// # Errors
/// `Refused` if the pairs do not match the checksum in `point`. `Unavailable` if the disk is full. Errors from `fill`
/// are returned unchanged.
pub fn write_snapshot_file(
    temp_path: &Path,
    point: &AppliedPoint,
    fill: impl FnOnce(&mut dyn KeyValueSink) -> Result<()>,
) -> Result<()> {
    let io = |e| snapshot_write_error("write", temp_path, &e);
    let mut syncing = SyncingSnapshotWriter {
        writer: SnapshotWriter::begin(File::create(temp_path).map_err(io)?, point, temp_path)?,
        parts: 0,
    };
    fill(&mut syncing)?;
    syncing.writer.finish()?.sync_all().map_err(io)
}

/// Receives pairs in key order.
pub trait KeyValueSink {
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()>;
}

struct SyncingSnapshotWriter<'a> {
    writer: SnapshotWriter<'a, File>,
    parts: usize,
}

impl KeyValueSink for SyncingSnapshotWriter<'_> {
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let has_written_part = self.writer.add(key, value)?;
        if has_written_part {
            self.parts += 1;
            if self.parts.is_multiple_of(SNAPSHOT_PARTS_PER_SYNC) {
                self.writer.out.sync_data().map_err(|e| snapshot_write_error("write", self.writer.path, &e))?;
            }
        }
        Ok(())
    }
}

/// Writes the snapshot format to a file or a stream, one part at a time.
pub struct SnapshotWriter<'a, W> {
    out: W,
    /// Used in error messages.
    path: &'a Path,
    expected: KvChecksum,
    sum: KvChecksum,
    rows: SnapshotRowEncoder,
}

impl<'a, W: Write> SnapshotWriter<'a, W> {
    pub fn begin(mut out: W, point: &AppliedPoint, path: &'a Path) -> Result<Self> {
        write_snapshot_part(&mut out, &SnapshotPart::Header(point.clone()), path)?;
        Ok(Self { out, path, expected: point.sum(), sum: KvChecksum::default(), rows: SnapshotRowEncoder::default() })
    }

    /// Adds a pair. Returns true if a part became full and was written.
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        self.sum.add(key, value);
        self.rows.push(key, value);
        let full = self.rows.bytes() >= SNAPSHOT_PART_BYTES;
        if full {
            write_snapshot_part(&mut self.out, &SnapshotPart::Rows(self.rows.finish_part()), self.path)?;
        }
        Ok(full)
    }

    /// Writes the remaining rows and the end.
    ///
    /// # Errors
    /// `Refused` if the pairs do not match the point's checksum.
    pub fn finish(mut self) -> Result<W> {
        let KvChecksum { pairs, hash } = self.sum;
        if self.sum != self.expected {
            return Err(Error::refused(format!("{pairs} pairs do not add up to its hash")));
        }
        write_snapshot_part(&mut self.out, &SnapshotPart::Rows(self.rows.finish_part()), self.path)?;
        write_snapshot_part(&mut self.out, &SnapshotPart::End { pairs, hash }, self.path)?;
        Ok(self.out)
    }
}

impl<W: Write> KeyValueSink for SnapshotWriter<'_, W> {
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.add(key, value).map(|_| ())
    }
}

/// Classifies a write error. Nothing relies on the file yet, so a full disk only postpones the snapshot. Any other
/// error is fatal.
pub fn snapshot_write_error(what: &str, temp_path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Error::unavailable(format!("there is no free space for the snapshot {}: {error}", temp_path.display()))
        }
        _ => disk::fatal_io_error(what, temp_path, error),
    }
}

pub struct SnapshotReader {
    input: BufReader<File>,
    path: PathBuf,
    point: AppliedPoint,
}

impl SnapshotReader {
    pub fn open(path: &Path) -> Result<Self> {
        let file = File::open(path).map_err(|e| disk::fatal_io_error("open", path, &e))?;
        Self::of(BufReader::new(file), path)
    }

    /// Reads a snapshot that begins at the current offset of `input`. The file must end with the snapshot.
    pub fn of(mut input: BufReader<File>, path: &Path) -> Result<Self> {
        match read_snapshot_part(&mut input, path)? {
            SnapshotPart::Header(point) => Ok(Self { input, path: path.to_path_buf(), point }),
            _ => Err(Error::refused(format!("{} is damaged: no header", path.display()))),
        }
    }

    pub fn point(&self) -> &AppliedPoint {
        &self.point
    }

    /// Passes all pairs to `each`, in key order. The file is only known to be intact once this returns.
    ///
    /// # Errors
    /// `Refused` if the file is damaged. Errors from `each` are returned unchanged.
    pub fn for_each(mut self, mut each: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        self.read_pairs(|_, key, value| each(key, value))
    }

    /// Verifies the whole file, and records in which part each table begins. A key's first byte is its table.
    pub(crate) fn into_tables(mut self) -> Result<SnapshotTables> {
        let mut offsets = BTreeMap::new();
        self.read_pairs(|offset, key, _| {
            offsets.entry(key.first().copied().unwrap_or_default()).or_insert(offset);
            Ok(())
        })?;
        Ok(SnapshotTables { file: self.input.into_inner(), path: self.path, offsets, read_bytes: 0.into() })
    }

    /// Like [`SnapshotReader::for_each`], but also passes the file offset of each pair's part.
    fn read_pairs(&mut self, mut each: impl FnMut(u64, &[u8], &[u8]) -> Result<()>) -> Result<()> {
        let path = self.path.clone();
        let damaged = |what: &str| Error::refused(format!("{} is damaged: {what}", path.display()));
        let mut sum = KvChecksum::default();
        let mut previous_key = None::<Vec<u8>>;
        let sum_in_end_part = loop {
            let offset = self.input.stream_position().map_err(|e| damaged(&e.to_string()))?;
            match read_snapshot_part(&mut self.input, &self.path)? {
                SnapshotPart::Rows(rows) => {
                    let malformed = || damaged("a row is truncated");
                    decode_snapshot_rows(&rows, malformed, |key, value| {
                        if previous_key.as_deref().is_some_and(|previous| previous >= key) {
                            return Err(damaged("keys are out of order"));
                        }
                        key.clone_into(previous_key.get_or_insert_default());
                        sum.add(key, value);
                        each(offset, key, value)
                    })?;
                }
                SnapshotPart::End { pairs, hash } => break KvChecksum { pairs, hash },
                SnapshotPart::Header(_) => return Err(damaged("two headers")),
            }
        };
        let has_trailing_bytes = self.input.by_ref().bytes().next().is_some();
        if sum != sum_in_end_part || has_trailing_bytes {
            return Err(damaged("its end does not match"));
        }
        if sum == self.point.sum() { Ok(()) } else { Err(damaged("it does not add up to its hash")) }
    }
}

/// Verifies that the file is an intact snapshot at the log id `last`.
///
/// # Errors
/// `Refused` if it is not.
pub fn verify_snapshot(path: &Path, last: Option<WireLogId>) -> Result<()> {
    let reader = SnapshotReader::open(path)?;
    if reader.point().applied != last {
        return Err(Error::refused("the snapshot's log position differs from the one offered"));
    }
    reader.for_each(|_, _| Ok(()))
}

fn write_snapshot_part(out: &mut impl Write, part: &SnapshotPart, path: &Path) -> Result<()> {
    let bytes = codec::encode_with_envelope(EnvelopeKind::Snapshot, part)?;
    file_parts::write_part(out, &bytes).map_err(|e| snapshot_write_error("write", path, &e))
}

/// Reads the next rows of a verified file, or `None` at its end.
pub(super) fn read_rows_part(input: &mut impl Read, path: &Path) -> Result<Option<Bytes>> {
    Ok(if let SnapshotPart::Rows(rows) = read_snapshot_part(input, path)? { Some(rows) } else { None })
}

fn read_snapshot_part(input: &mut impl Read, path: &Path) -> Result<SnapshotPart> {
    file_parts::read_part(EnvelopeKind::Snapshot, input, path)
}
