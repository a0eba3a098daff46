//! The records of the write-ahead log, and how they are framed on disk.
//!
//! ```text
//! [u32 length of body][u8 kind][u32 crc32 of body][u32 crc32 of salt, offset and these nine bytes][body]
//! ```
//!
//! Integers are big-endian. The header has its own checksum, so a damaged length is detected. That checksum also covers
//! the record's offset and its file's random salt, so that neither stale bytes left by a power cut nor bytes in a
//! client's message are ever mistaken for a record.

use std::{borrow::Cow, fmt};

use crate::error::{Error, Result};

#[doc(hidden)]
pub use crate::aliases::disk_wal_record::*;

pub const HEADER_BYTES: usize = 13;
const KIND_AT: usize = 4;
const BODY_CRC_AT: usize = 5;
const HEADER_CRC_AT: usize = 9;
/// Longest body that is written or accepted: enough for a [`crate::codec`] body plus an index.
pub const BODY_BYTES_MAX: usize = crate::codec::ENVELOPE_BODY_BYTES_MAX + 1024;
/// Kind of the empty record in front of each *group*, the records that share one write and sync.
pub const RECORD_KIND_GROUP_START: u8 = 1;

const RECORD_KIND_ENTRY: u8 = 2;
const RECORD_KIND_VOTE: u8 = 3;
const RECORD_KIND_TRUNCATE: u8 = 4;
const RECORD_KIND_PURGE: u8 = 5;
const RECORD_KIND_COMMITTED: u8 = 6;

/// One change to the log. Bodies are opaque here, but indexes are not, because they determine which segments are still
/// needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalRecord<'a> {
    /// The entry at `index`, which must follow the last one.
    Entry { index: u64, body: Cow<'a, [u8]> },
    /// The vote. Only the latest counts.
    Vote(Cow<'a, [u8]>),
    /// Removes the entries from `next` on.
    Truncate { next: u64 },
    /// The entries below `first` are no longer needed, and `body` describes the last of them. Only the latest counts.
    Purge { first: u64, body: Cow<'a, [u8]> },
    /// How far the log was known to be committed. Only the latest counts. It never triggers a sync of its own.
    Committed(Cow<'a, [u8]>),
}

impl<'a> WalRecord<'a> {
    /// Size on disk, including the header.
    pub fn bytes(&self) -> usize {
        let body_bytes = match self {
            Self::Entry { body, .. } | Self::Purge { body, .. } => size_of::<u64>() + body.len(),
            Self::Truncate { .. } => size_of::<u64>(),
            Self::Vote(body) | Self::Committed(body) => body.len(),
        };
        HEADER_BYTES + body_bytes
    }

    /// Appends the frame to `out`, which will be written at `start`.
    pub fn frame(&self, out: &mut Vec<u8>, start: SaltedRecordOffset) {
        match self {
            Self::Entry { index, body } => append_wal_frame(out, start, RECORD_KIND_ENTRY, &index.to_be_bytes(), body),
            Self::Vote(body) => append_wal_frame(out, start, RECORD_KIND_VOTE, body, &[]),
            Self::Truncate { next } => append_wal_frame(out, start, RECORD_KIND_TRUNCATE, &next.to_be_bytes(), &[]),
            Self::Purge { first, body } => append_wal_frame(out, start, RECORD_KIND_PURGE, &first.to_be_bytes(), body),
            Self::Committed(body) => append_wal_frame(out, start, RECORD_KIND_COMMITTED, body, &[]),
        }
    }

    pub fn to_owned(&self) -> WalRecord<'static> {
        let owned = |body: &Cow<'a, [u8]>| Cow::Owned(body.to_vec());
        match self {
            Self::Entry { index, body } => WalRecord::Entry { index: *index, body: owned(body) },
            Self::Vote(body) => WalRecord::Vote(owned(body)),
            Self::Truncate { next } => WalRecord::Truncate { next: *next },
            Self::Purge { first, body } => WalRecord::Purge { first: *first, body: owned(body) },
            Self::Committed(body) => WalRecord::Committed(owned(body)),
        }
    }

    /// Decodes an intact frame. Returns `None` for the empty record that starts a group.
    pub fn read(kind: u8, body: &'a [u8]) -> Result<Option<Self>> {
        let split_index = || match body.split_first_chunk::<8>() {
            Some((number, rest)) => Ok((u64::from_be_bytes(*number), Cow::Borrowed(rest))),
            None => Err(Error::refused(format!("a record of kind {kind} is too short"))),
        };
        Ok(Some(match kind {
            RECORD_KIND_GROUP_START => return Ok(None),
            RECORD_KIND_ENTRY => split_index().map(|(index, body)| Self::Entry { index, body })?,
            RECORD_KIND_VOTE => Self::Vote(body.into()),
            RECORD_KIND_TRUNCATE => split_index().map(|(next, _)| Self::Truncate { next })?,
            RECORD_KIND_PURGE => split_index().map(|(first, body)| Self::Purge { first, body })?,
            RECORD_KIND_COMMITTED => Self::Committed(body.into()),
            _ => return Err(Error::refused(format!("a record of kind {kind}, which only a later version supports"))),
        }))
    }
}

/// A record's position as its checksum covers it: the file's salt and the offset.
#[derive(Clone, Copy, Debug)]
pub struct SaltedRecordOffset {
    pub salt: u64,
    pub offset: u64,
}

impl SaltedRecordOffset {
    pub fn plus(self, bytes: usize) -> Self {
        Self { offset: self.offset + bytes as u64, ..self }
    }
}

/// A position in the log: the number of a segment, and an offset in its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalPosition {
    pub segment: u64,
    pub offset: u64,
}

impl fmt::Display for WalPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {} byte {}", self.segment, self.offset)
    }
}

/// Appends only the empty record that starts a group.
pub fn frame_group(out: &mut Vec<u8>, start: SaltedRecordOffset) {
    append_wal_frame(out, start, RECORD_KIND_GROUP_START, &[], &[]);
}

/// Appends a frame whose body is `head` followed by `rest`. `out` will be written at `start`.
fn append_wal_frame(out: &mut Vec<u8>, start: SaltedRecordOffset, kind: u8, head: &[u8], rest: &[u8]) {
    let position = start.plus(out.len());
    let mut crc = crc32fast::Hasher::new();
    crc.update(head);
    crc.update(rest);
    let mut header = [0; HEADER_CRC_AT];
    header[..KIND_AT].copy_from_slice(&((head.len() + rest.len()) as u32).to_be_bytes());
    header[KIND_AT] = kind;
    header[BODY_CRC_AT..].copy_from_slice(&crc.finalize().to_be_bytes());
    out.extend(header);
    out.extend(record_header_crc(position, &header).to_be_bytes());
    out.extend(head);
    out.extend(rest);
}

fn record_header_crc(position: SaltedRecordOffset, header: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&position.salt.to_be_bytes());
    crc.update(&position.offset.to_be_bytes());
    crc.update(header);
    crc.finalize()
}

/// Returns the kind and body of the first frame in `bytes`, or `None` unless an intact frame was written at `position`.
pub fn parse(bytes: &[u8], position: SaltedRecordOffset) -> Option<(u8, &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let u32_at = |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    if u32_at(HEADER_CRC_AT) != record_header_crc(position, &header[..HEADER_CRC_AT]) {
        return None;
    }
    let body_length = u32_at(0) as usize;
    let body = rest.get(..body_length)?;
    (crc32fast::hash(body) == u32_at(BODY_CRC_AT)).then_some((header[KIND_AT], body))
}

/// True if `bytes`, which begin at `position`, contain the start of a group.
pub fn contains_wal_group_start(bytes: &[u8], position: SaltedRecordOffset) -> bool {
    bytes.windows(HEADER_BYTES).enumerate().any(|(at, header)| {
        let is_empty_group_start = header[..BODY_CRC_AT] == [0, 0, 0, 0, RECORD_KIND_GROUP_START];
        is_empty_group_start && parse(header, position.plus(at)).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_RECORD_OFFSET: SaltedRecordOffset = SaltedRecordOffset { salt: 3, offset: 4711 };

    #[test]
    fn a_record_is_read_only_where_it_was_written() {
        let records = [
            WalRecord::Entry { index: 7, body: b"body".into() },
            WalRecord::Vote(b"vote".into()),
            WalRecord::Truncate { next: 5 },
            WalRecord::Purge { first: 4, body: b"id".into() },
            WalRecord::Committed(b"".into()),
        ];
        for record in records {
            let mut out = Vec::new();
            record.frame(&mut out, SAMPLE_RECORD_OFFSET);
            assert_eq!(out.len(), record.bytes());
            let (kind, body) = parse(&out, SAMPLE_RECORD_OFFSET).unwrap();
            assert_eq!(WalRecord::read(kind, body).unwrap(), Some(record));
            assert_eq!(parse(&out, SaltedRecordOffset { salt: 4, ..SAMPLE_RECORD_OFFSET }), None);
            assert_eq!(parse(&out, SAMPLE_RECORD_OFFSET.plus(1)), None);
            for bit in 0..out.len() * 8 {
                let mut damaged = out.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(parse(&damaged, SAMPLE_RECORD_OFFSET), None, "bit {bit}");
            }
        }
    }

    #[test]
    fn a_wal_group_start_is_found_at_any_offset() {
        let mut out = Vec::new();
        append_wal_frame(&mut out, SAMPLE_RECORD_OFFSET, RECORD_KIND_VOTE, b"some vote", &[]);
        assert!(!contains_wal_group_start(&out, SAMPLE_RECORD_OFFSET));
        frame_group(&mut out, SAMPLE_RECORD_OFFSET);
        assert!(contains_wal_group_start(&out, SAMPLE_RECORD_OFFSET));
        assert!(!contains_wal_group_start(&out[1..], SAMPLE_RECORD_OFFSET), "written elsewhere");
    }
}
