//! Reads the write-ahead log at startup, and tells a crash's torn writes apart from damage.
//!
//! The log's files are *segments*, numbered from 1. Records are synced in *groups*, and the *mark* file records how
//! far the log was synced. A crash can only *tear* the last group or a new segment. Any other corruption is refused.

use std::{
    fs::{self, File, OpenOptions},
    os::unix::fs::FileExt,
    path::Path,
};

use super::{
    damaged_wal_error,
    log_summary::WalState,
    record::{self, WalPosition, WalRecord},
    segment::{self, SegmentHeader},
    sync_mark::WalSyncMark,
};
use crate::error::{Error, Result};

/// The mark's segment while the log has never had one.
const NO_SEGMENT: u64 = 0;

/// A log that is intact and synced up to `end`.
pub struct RecoveredLog {
    pub mark: WalSyncMark,
    pub state: WalState,
    /// The last segment, for appending. `None` if there is none, or if its torn end was truncated. The torn bytes could
    /// reappear after a power cut and be taken for records, so writing then continues in a new segment.
    pub open_segment: Option<(SegmentHeader, File)>,
    pub end: WalPosition,
}

/// Reads the log in `dir` and passes every record and its position to `visit`, in order. Removes unfinished and
/// leftover segments, truncates a torn end, and syncs what remains.
pub fn recover_log(dir: &Path, visit: impl FnMut(WalRecord<'_>, WalPosition) -> Result<()>) -> Result<RecoveredLog> {
    let mut numbers = list_segments(dir)?;
    let is_new_log = numbers.is_empty();
    let mark = WalSyncMark::open(dir, is_new_log)?;
    let marked = mark.position();
    if remove_unfinished_segment(dir, &numbers, marked)? {
        numbers.pop();
    }
    let (leftovers, contiguous) = numbers.split_at(first_contiguous_segment(&numbers));
    if contiguous.is_empty() {
        if marked.segment != NO_SEGMENT {
            return damaged_wal_error(dir, format!("it was synced to {marked}, but there is no segment"));
        }
        return Ok(RecoveredLog { mark, state: WalState::default(), open_segment: None, end: WalPosition::default() });
    }
    if marked.segment != NO_SEGMENT && !contiguous.contains(&marked.segment) {
        return damaged_wal_error(dir, format!("it was synced to {marked}, but that segment is missing"));
    }

    let (state, last) = replay_segments(dir, contiguous, visit)?;
    check_tail_was_never_synced(dir, &last, marked)?;
    let end = last.end;
    if last.is_torn {
        tracing::warn!("log: dropping {} bytes that a crash has left unfinished at {end}", last.tail.len());
    }
    if !state.has_seen_all_entries() {
        return damaged_wal_error(
            dir,
            format!("its oldest file is segment {}, earlier ones are missing", state.segments[0].number),
        );
    }

    let file = truncate_and_resync_wal_tail(dir, marked, end)
        .map_err(|e| Error::fatal(format!("cannot rewrite the end of the log at {end}: {e}")))?;
    remove_segments(dir, leftovers)?;
    let open_segment = if last.is_torn { None } else { Some((last.header, file)) };
    Ok(RecoveredLog { mark, state, open_segment, end })
}

struct ReplayedSegment {
    header: SegmentHeader,
    /// The position after the last complete record.
    end: WalPosition,
    /// The bytes after `end`.
    tail: Vec<u8>,
    /// True if `tail` holds more than preallocated zeros.
    is_torn: bool,
}

/// Replays consecutive segments, of which there must be at least one. Returns the state and the last segment.
fn replay_segments(
    dir: &Path,
    numbers: &[u64],
    mut visit: impl FnMut(WalRecord<'_>, WalPosition) -> Result<()>,
) -> Result<(WalState, ReplayedSegment)> {
    let first_header = read_intact_header(dir, numbers[0])?;
    let mut state = WalState::from_index_range(first_header.span);
    let mut replayed = replay_segment(dir, first_header, &mut state, &mut visit)?;
    for &number in &numbers[1..] {
        if replayed.is_torn {
            return damaged_wal_error(dir, format!("{} is damaged", replayed.end));
        }
        let header = read_intact_header(dir, number)?;
        check_segment_continuity(dir, replayed.end, &header, &state)?;
        replayed = replay_segment(dir, header, &mut state, &mut visit)?;
    }
    Ok((state, replayed))
}

fn replay_segment(
    dir: &Path,
    header: SegmentHeader,
    state: &mut WalState,
    visit: &mut impl FnMut(WalRecord<'_>, WalPosition) -> Result<()>,
) -> Result<ReplayedSegment> {
    state.begin_segment(header.number);
    let (end, tail) = segment::scan_segment_records(dir, &header, |record, position| {
        state.apply(&record)?;
        visit(record, position)
    })?;
    state.segments.back_mut().expect("begun above").bytes = end.offset;
    let is_torn = tail.iter().any(|byte| *byte != 0);
    Ok(ReplayedSegment { header, end, tail, is_torn })
}

fn read_intact_header(dir: &Path, number: u64) -> Result<SegmentHeader> {
    match segment::read_segment_header(dir, number)? {
        Some(header) => Ok(header),
        None => damaged_wal_error(dir, format!("the header of segment {number} is damaged")),
    }
}

fn list_segments(dir: &Path) -> Result<Vec<u64>> {
    segment::list_segment_numbers(dir).map_err(|e| Error::fatal(format!("cannot list {}: {e}", dir.display())))
}

/// Removes the last segment if a crash left it without a complete header, and returns whether it did. Nothing is lost,
/// because the mark moves into a segment before its first group is written.
fn remove_unfinished_segment(dir: &Path, numbers: &[u64], marked: WalPosition) -> Result<bool> {
    let Some(&last) = numbers.last() else { return Ok(false) };
    if marked.segment >= last || segment::read_segment_header(dir, last)?.is_some() {
        return Ok(false);
    }
    remove_segments(dir, &[last])?;
    Ok(true)
}

/// Returns the index of the first segment after the last gap in `numbers`. Segments are removed oldest first, but a
/// power cut may undo some removals, so the segments before a gap are leftovers. If the gap is really a lost segment,
/// `has_seen_all_entries` reveals that.
fn first_contiguous_segment(numbers: &[u64]) -> usize {
    let gap = numbers.windows(2).rposition(|pair| pair[0] + 1 != pair[1]);
    gap.map_or(0, |at| at + 1)
}

fn check_segment_continuity(
    dir: &Path,
    previous_end: WalPosition,
    header: &SegmentHeader,
    state: &WalState,
) -> Result<()> {
    if previous_end.offset != header.previous_len {
        return damaged_wal_error(
            dir,
            format!("it ends at {previous_end}, but {} bytes were synced there", header.previous_len),
        );
    }
    if state.span != header.span {
        let what = format!("segment {} does not continue segment {}", header.number, previous_end.segment);
        return damaged_wal_error(dir, what);
    }
    Ok(())
}

fn check_tail_was_never_synced(dir: &Path, last: &ReplayedSegment, marked: WalPosition) -> Result<()> {
    let end = last.end;
    if end < marked {
        return damaged_wal_error(dir, format!("it is intact only up to {end}, but it was synced to {marked}"));
    }
    // A group is written only after all earlier ones are synced, so a later group proves that the damage was synced.
    if record::contains_wal_group_start(&last.tail, last.header.salted_offset(end.offset)) {
        return damaged_wal_error(dir, format!("{end} is damaged, and later records show that it was synced"));
    }
    Ok(())
}

/// Truncates the last segment at `end`, and makes sure that it is on disk.
///
/// Everything after the mark is rewritten, because it may exist only in the page cache. After a failed sync, the kernel
/// may even treat those pages as clean, and the next sync would skip them.
fn truncate_and_resync_wal_tail(dir: &Path, marked: WalPosition, end: WalPosition) -> std::io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).open(segment::segment_path(dir, end.segment))?;
    let synced = if marked.segment == end.segment { marked.offset } else { 0 };
    let mut unsynced = vec![0; (end.offset - synced) as usize];
    file.read_exact_at(&mut unsynced, synced)?;
    file.write_all_at(&unsynced, synced)?;
    file.set_len(end.offset)?;
    file.sync_all()?;
    segment::sync_dir(dir)?;
    Ok(file)
}

fn remove_segments(dir: &Path, numbers: &[u64]) -> Result<()> {
    for number in numbers {
        tracing::warn!("log: removing segment {number}, which is not part of the log");
        fs::remove_file(segment::segment_path(dir, *number))
            .map_err(|e| Error::fatal(format!("cannot remove segment {number}: {e}")))?;
    }
    if numbers.is_empty() {
        return Ok(());
    }
    segment::sync_dir(dir).map_err(|e| Error::fatal(format!("cannot sync {}: {e}", dir.display())))
}
