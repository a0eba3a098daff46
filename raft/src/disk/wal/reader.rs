//! Reads WAL records that are no longer in memory from the log's files, the *segments*.
//!
//! Each record is verified again. Its checksum also covers its position, so wrong bytes from the disk are never
//! mistaken for it.

use std::{fs::File, os::unix::fs::FileExt, path::Path};

use super::{
    record::{self, WalPosition, WalRecord},
    segment,
};
use crate::error::{Error, Result};

/// Adjacent records are read together up to this size. A larger record is read alone.
const WAL_READ_WINDOW_BYTES: u64 = 1 << 20;

/// A record's position and size, including its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalRecordExtent {
    pub place: WalPosition,
    pub bytes: u64,
}

impl WalRecordExtent {
    fn end(&self) -> u64 {
        self.place.offset + self.bytes
    }
}

/// Reads the records at `extents`, in that order, and decodes each with `decode`. Blocks.
///
/// # Errors
/// `Fatal` if the file cannot be read or a record is damaged. Errors from `decode` are returned unchanged.
pub fn read_wal_records<T>(
    dir: &Path,
    extents: &[WalRecordExtent],
    mut decode: impl FnMut(WalRecord<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    let mut out = Vec::with_capacity(extents.len());
    let mut bytes = Vec::new();
    for in_segment in extents.chunk_by(|a, b| a.place.segment == b.place.segment) {
        let number = in_segment[0].place.segment;
        let read_error =
            |what: String| Error::fatal(format!("the log in {} cannot be read back: {what}", dir.display()));
        let Some(header) = segment::read_segment_header(dir, number)? else {
            return Err(read_error(format!("the header of segment {number} is damaged")));
        };
        let file =
            File::open(segment::segment_path(dir, number)).map_err(|e| read_error(format!("segment {number}: {e}")))?;
        let mut rest = in_segment;
        while !rest.is_empty() {
            let (window, after_window) = rest.split_at(extents_in_read_window(rest));
            rest = after_window;
            let start = window[0].place.offset;
            let end = window[window.len() - 1].end();
            bytes.resize((end - start) as usize, 0);
            file.read_exact_at(&mut bytes, start).map_err(|e| read_error(format!("{}: {e}", window[0].place)))?;
            for extent in window {
                let frame = &bytes[(extent.place.offset - start) as usize..(extent.end() - start) as usize];
                let (kind, body) = match record::parse(frame, header.salted_offset(extent.place.offset)) {
                    Some((kind, body)) if record::HEADER_BYTES + body.len() == frame.len() => (kind, body),
                    _ => return Err(read_error(format!("{} is damaged", extent.place))),
                };
                let record = WalRecord::read(kind, body)?
                    .ok_or_else(|| read_error(format!("{} is not an entry", extent.place)))?;
                out.push(decode(record)?);
            }
        }
    }
    Ok(out)
}

/// How many of `extents`, which must share a segment, to read at once. Always at least one.
fn extents_in_read_window(extents: &[WalRecordExtent]) -> usize {
    let start = extents[0].place.offset;
    let fits_window =
        |extent: &&WalRecordExtent| extent.place.offset >= start && extent.end() - start <= WAL_READ_WINDOW_BYTES;
    extents.iter().take_while(fits_window).count().max(1)
}
