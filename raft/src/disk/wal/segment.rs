//! Names, creates and reads *segments*, the files of the write-ahead log. Each begins with this header:
//!
//! ```text
//! [8 bytes "moim-wal"][u32 format][u64 number][u64 previous segment's length][u64 first][u64 next][u64 salt]
//! [u32 crc32 of these]
//! ```
//!
//! Integers are big-endian. Segments are numbered consecutively from 1. `first..next` is the log's index range when the
//! segment was created, which reveals a missing earlier file. The random salt goes into each record's checksum.

use std::{
    fs::{self, File, OpenOptions},
    hash::{BuildHasher, RandomState},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use super::{
    log_summary::{LatestVotePurgeCommit, LogIndexRange},
    record::{self, SaltedRecordOffset, WalPosition, WalRecord},
};
use crate::error::{Error, Result};

const SEGMENT_MAGIC: &[u8; 8] = b"moim-wal";
const SEGMENT_FORMAT_VERSION: u32 = 1;
pub const SEGMENT_HEADER_BYTES: usize = 56;
const FORMAT_AT: usize = 8;
const U64_FIELDS_AT: usize = 12;
const CRC_AT: usize = 52;
/// Reading a whole file at once would cost more in page faults than in I/O.
const SEGMENT_READ_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub number: u64,
    /// The synced length of the previous segment, or 0 in the first.
    pub previous_len: u64,
    pub span: LogIndexRange,
    pub salt: u64,
}

impl SegmentHeader {
    /// The header for the segment after the one that ends at `end`.
    pub fn for_next_segment(end: WalPosition, span: LogIndexRange) -> Self {
        // `RandomState` is randomly keyed, so this is a random number.
        let salt = RandomState::new().hash_one(end.segment);
        Self { number: end.segment + 1, previous_len: end.offset, span, salt }
    }

    pub fn salted_offset(&self, offset: u64) -> SaltedRecordOffset {
        SaltedRecordOffset { salt: self.salt, offset }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::from(SEGMENT_MAGIC);
        out.extend(SEGMENT_FORMAT_VERSION.to_be_bytes());
        let u64_fields = [self.number, self.previous_len, self.span.first, self.span.next, self.salt];
        u64_fields.iter().for_each(|field| out.extend(field.to_be_bytes()));
        out.extend(crc32fast::hash(&out).to_be_bytes());
        out
    }

    /// Returns `None` if the header is damaged or belongs to another segment, and an error if another version wrote it.
    pub fn decode(bytes: &[u8], number: u64) -> Result<Option<Self>> {
        let Some((header, _)) = bytes.split_first_chunk::<SEGMENT_HEADER_BYTES>() else { return Ok(None) };
        let u32_at = |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let u64_at = |at: usize| u64::from(u32_at(at)) << 32 | u64::from(u32_at(at + 4));
        let is_intact = header.starts_with(SEGMENT_MAGIC) && u32_at(CRC_AT) == crc32fast::hash(&header[..CRC_AT]);
        let format = u32_at(FORMAT_AT);
        let [stored_number, previous_len, first, next, salt] =
            [0, 1, 2, 3, 4].map(|nth| u64_at(U64_FIELDS_AT + 8 * nth));
        if !is_intact || stored_number != number {
            return Ok(None);
        }
        match format {
            SEGMENT_FORMAT_VERSION => {
                Ok(Some(Self { number, previous_len, span: LogIndexRange { first, next }, salt }))
            }
            other => {
                Err(Error::refused(format!("segment {number} has format {other}, which only a later version supports")))
            }
        }
    }
}

pub fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}.wal"))
}

/// Returns `None` if the file does not start with a complete header for that segment.
pub fn read_segment_header(dir: &Path, number: u64) -> Result<Option<SegmentHeader>> {
    let mut start = [0; SEGMENT_HEADER_BYTES];
    match File::open(segment_path(dir, number)).and_then(|file| file.read_exact_at(&mut start, 0)) {
        Ok(()) => SegmentHeader::decode(&start, number),
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(e) => Err(Error::fatal(format!("cannot read segment {number}: {e}"))),
    }
}

/// Numbers of all segments in `dir`, in order. Files with other names are ignored.
pub fn list_segment_numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(dir)? {
        let name = file?.file_name();
        let Some(stem) = name.to_str().and_then(|name| name.strip_suffix(".wal")) else { continue };
        let Ok(number) = stem.parse::<u64>() else { continue };
        let is_canonical_name = segment_path(dir, number).file_name() == Some(&name);
        if is_canonical_name {
            numbers.push(number);
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Creates a segment with its header and the records that must outlive earlier segments, and syncs it and its
/// directory. Returns the file and its length.
pub fn create_segment(dir: &Path, header: &SegmentHeader, carry: &LatestVotePurgeCommit) -> io::Result<(File, u64)> {
    let mut bytes = header.encode();
    let file_start = header.salted_offset(0);
    carry.records().for_each(|record| record.frame(&mut bytes, file_start));
    let file = OpenOptions::new().read(true).write(true).create_new(true).open(segment_path(dir, header.number))?;
    file.write_all_at(&bytes, 0)?;
    file.sync_all()?;
    sync_dir(dir)?;
    Ok((file, bytes.len() as u64))
}

/// Makes the creation and removal of files in `dir` survive a power cut.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Passes a segment's records and their positions to `visit`, in order. Returns the position after the last complete
/// record, and the remaining bytes.
pub fn scan_segment_records(
    dir: &Path,
    header: &SegmentHeader,
    mut visit: impl FnMut(WalRecord<'_>, WalPosition) -> Result<()>,
) -> Result<(WalPosition, Vec<u8>)> {
    let io = |e| Error::fatal(format!("cannot read segment {}: {e}", header.number));
    let mut position = WalPosition { segment: header.number, offset: SEGMENT_HEADER_BYTES as u64 };
    let mut file = File::open(segment_path(dir, header.number)).map_err(io)?;
    file.seek(SeekFrom::Start(position.offset)).map_err(io)?;
    let mut buffer = Vec::new();
    loop {
        // A damaged record never parses, and is retried after every read. Doubling the buffer keeps those retries few.
        let wanted = SEGMENT_READ_BYTES.max(buffer.len());
        buffer.reserve(wanted);
        let bytes_read = (&file).take(wanted as u64).read_to_end(&mut buffer).map_err(io)?;
        if bytes_read == 0 {
            return Ok((position, buffer));
        }
        let mut parsed = 0;
        while let Some((kind, body)) = record::parse(&buffer[parsed..], header.salted_offset(position.offset)) {
            let visited = match WalRecord::read(kind, body) {
                Ok(Some(record)) => visit(record, position),
                Ok(None) => Ok(()), // The empty record that starts each write.
                Err(e) => Err(e),
            };
            if let Err(Error::Refused(why)) = visited {
                return Err(Error::refused(format!(
                    "the log in {} is intact at {position}, but this version cannot read it: {why}. Start the version that wrote it",
                    dir.display()
                )));
            }
            visited?;
            let length = record::HEADER_BYTES + body.len();
            parsed += length;
            position.offset += length as u64;
        }
        buffer.drain(..parsed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_read_only_under_its_own_number_and_format() {
        let header = SegmentHeader::for_next_segment(
            WalPosition { segment: 6, offset: 812 },
            LogIndexRange { first: 3, next: 9 },
        );
        let mut bytes = header.encode();
        assert_eq!(bytes.len(), SEGMENT_HEADER_BYTES);
        assert_eq!(SegmentHeader::decode(&bytes, 7).unwrap(), Some(header));
        assert_eq!(SegmentHeader::decode(&bytes, 8).unwrap(), None);
        assert_eq!(SegmentHeader::decode(&bytes[1..], 7).unwrap(), None);
        let low_byte_of_format = FORMAT_AT + 3;
        bytes[low_byte_of_format] += 1;
        assert_eq!(SegmentHeader::decode(&bytes, 7).unwrap(), None, "damaged");
        let crc = crc32fast::hash(&bytes[..CRC_AT]).to_be_bytes();
        bytes[CRC_AT..].copy_from_slice(&crc);
        assert!(SegmentHeader::decode(&bytes, 7).is_err(), "of a later version");
    }

    #[test]
    fn a_scan_continues_across_reads_and_returns_all_bytes_after_damage() {
        let dir = tempfile::tempdir().unwrap();
        let header = SegmentHeader::for_next_segment(WalPosition::default(), LogIndexRange::default());
        let mut bytes = header.encode();
        let mut offsets = Vec::new();
        // The first read ends within the header of the second record, and the third record needs several reads.
        for length in [SEGMENT_READ_BYTES - 20, 100, 3 * SEGMENT_READ_BYTES, 1] {
            offsets.push(bytes.len());
            WalRecord::Vote(vec![7; length].into()).frame(&mut bytes, header.salted_offset(0));
        }
        let scan = |bytes: &[u8]| {
            fs::write(segment_path(dir.path(), header.number), bytes).unwrap();
            let mut visited = Vec::new();
            let visit = |_: WalRecord<'_>, position: WalPosition| {
                visited.push(position.offset as usize);
                Ok(())
            };
            let (end, tail) = scan_segment_records(dir.path(), &header, visit).unwrap();
            assert!(tail == bytes[end.offset as usize..]);
            (visited, end.offset as usize)
        };
        assert_eq!(scan(&bytes), (offsets.clone(), bytes.len()));
        let last_byte_of_second_record = offsets[2] - 1;
        bytes[last_byte_of_second_record] ^= 1;
        assert_eq!(scan(&bytes), (vec![offsets[0]], offsets[1]), "the scan ends before the second record");
    }

    #[test]
    fn only_wal_segment_files_are_listed() {
        let dir = tempfile::tempdir().unwrap();
        for name in
            ["0000000000000012.wal", "0000000000000002.wal", "3.wal", "x.wal", "mark", "0000000000000004.wal.old"]
        {
            fs::write(dir.path().join(name), b"").unwrap();
        }
        assert_eq!(list_segment_numbers(dir.path()).unwrap(), [2, 12]);
    }
}
