//! The sync mark: a small file that records how far the write-ahead log is known to be synced.
//!
//! Its two slots are written alternately and synced each time, so one is always intact. The mark moves only after the
//! log is synced, so it may lag behind but is never ahead. The open file also holds the lock that keeps other processes
//! out.
//!
//! ```text
//! slot at 0 and at 4096: [u64 sequence][u64 segment][u64 offset][u32 crc32 of these]      integers big-endian
//! ```

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::Path,
};

use super::{damaged_wal_error, record::WalPosition};
use crate::error::{Error, Result};

const SYNC_MARK_FILE: &str = "mark";
const SYNC_MARK_SLOT_BYTES: usize = 28;
/// Keeps the slots in separate disk blocks.
const SYNC_MARK_SLOT_STRIDE: u64 = 4096;

pub struct WalSyncMark {
    file: File,
    sequence: u64,
    position: WalPosition,
}

impl WalSyncMark {
    /// Opens and locks the mark in `dir`. Only a `fresh` log may lack one, since it proves that a log is complete.
    pub fn open(dir: &Path, fresh: bool) -> Result<Self> {
        let path = dir.join(SYNC_MARK_FILE);
        let opened = OpenOptions::new().read(true).write(true).create(fresh).truncate(false).open(&path);
        let file = match opened {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return damaged_wal_error(dir, "the mark is missing"),
            other => other.map_err(|e| Error::fatal(format!("cannot open {}: {e}", path.display())))?,
        };
        if file.try_lock().is_err() {
            return Err(Error::refused(format!("{} is in use by another process", dir.display())));
        }
        match newest_mark_slot(&file) {
            Some((sequence, at)) => Ok(Self { file, sequence, position: at }),
            None if fresh => Ok(Self { file, sequence: 0, position: WalPosition::default() }),
            None => damaged_wal_error(dir, "the mark is damaged"),
        }
    }

    /// Everything before this position is synced. Its segment is 0 for a new log.
    pub fn position(&self) -> WalPosition {
        self.position
    }

    /// Moves the mark to `at`, which must have been synced, and syncs it.
    pub fn set(&mut self, at: WalPosition) -> io::Result<()> {
        let was_ever_written = self.sequence > 0;
        if was_ever_written && at == self.position {
            return Ok(());
        }
        self.sequence += 1;
        self.position = at;
        let mut slot = Vec::with_capacity(SYNC_MARK_SLOT_BYTES);
        [self.sequence, at.segment, at.offset].iter().for_each(|number| slot.extend(number.to_be_bytes()));
        slot.extend(crc32fast::hash(&slot).to_be_bytes());
        self.file.write_all_at(&slot, slot_offset(self.sequence))?;
        self.file.sync_data()
    }
}

impl Drop for WalSyncMark {
    /// Unlocks explicitly, because a forked child keeps the file open until it execs.
    fn drop(&mut self) {
        // If unlocking fails, closing the file unlocks the log.
        let _ = self.file.unlock();
    }
}

fn slot_offset(sequence: u64) -> u64 {
    (sequence % 2) * SYNC_MARK_SLOT_STRIDE
}

fn newest_mark_slot(file: &File) -> Option<(u64, WalPosition)> {
    (0..2).filter_map(|slot| read_mark_slot(file, slot * SYNC_MARK_SLOT_STRIDE)).max()
}

fn read_mark_slot(file: &File, offset: u64) -> Option<(u64, WalPosition)> {
    let mut slot = [0; SYNC_MARK_SLOT_BYTES];
    file.read_exact_at(&mut slot, offset).ok()?;
    let (numbers, crc) = slot.split_last_chunk::<4>()?;
    let number = |at: usize| numbers[at * 8..].first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
    let is_intact = crc32fast::hash(numbers) == u32::from_be_bytes(*crc);
    is_intact.then_some((number(0)?, WalPosition { segment: number(1)?, offset: number(2)? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_slot_falls_back_to_the_previous_slot() {
        const FRESH_LOG: bool = true;
        const EXISTING_LOG: bool = false;
        let dir = tempfile::tempdir().unwrap();
        let position = |offset| WalPosition { segment: 1, offset };
        let mut mark = WalSyncMark::open(dir.path(), FRESH_LOG).unwrap();
        mark.set(position(10)).unwrap();
        mark.set(position(20)).unwrap();
        assert!(WalSyncMark::open(dir.path(), EXISTING_LOG).is_err(), "locked");

        let held_by_child_process = mark.file.try_clone().unwrap();
        mark.file.write_all_at(b"torn", slot_offset(mark.sequence)).unwrap();
        drop(mark);
        let mark = WalSyncMark::open(dir.path(), EXISTING_LOG).expect("unlocked, although the file is still open");
        drop(held_by_child_process);
        assert_eq!(mark.position(), position(10));

        mark.file.set_len(0).unwrap();
        drop(mark);
        assert!(WalSyncMark::open(dir.path(), EXISTING_LOG).is_err(), "damaged");
    }
}
