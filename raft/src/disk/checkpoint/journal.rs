//! The journal: an append-only file of the checkpoints that are not yet merged into sled.
//!
//! ```text
//! [base] [rows] … [commit] [rows] … [commit] …        each is a checksummed `JournalPart`
//! ```
//!
//! Invariants:
//! - A checkpoint counts once its commit is in the file. A start uses the checkpoints before the first damaged part,
//!   and reapplies the log from there.
//! - A journal is valid only if its *base* is sled's point in the log. An older version ignores the file and writes to
//!   sled directly, after which the base no longer matches.
//! - The file is in sled's directory, so a compaction by any version deletes it.

use std::{
    fs::File,
    io::{BufReader, BufWriter, ErrorKind, Seek, Write},
    iter,
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{AppliedPoint, memtable::Memtable, sled_point::SledPoint};
use crate::{
    codec::{self, EnvelopeKind},
    disk::{self, file_parts},
    error::Result,
};

pub const JOURNAL_FILE: &str = "journal";

/// One part of the file. It is stored, so variants may only be added at the end.
#[derive(Serialize, Deserialize)]
enum JournalPart {
    /// sled's point when the journal began.
    Base(Option<AppliedPoint>),
    /// A block of the [memtable](super::memtable).
    Rows(Bytes),
    Commit(AppliedPoint),
}

/// The journal of one directory. The default value means that there is no file.
#[derive(Clone, Default)]
pub struct Journal {
    /// Length of the file up to its last commit.
    pub bytes: u64,
    pub memtable: Arc<Memtable>,
}

impl Journal {
    /// Appends and syncs the changes between the points `from` and `to`. It does not add them to the memtable.
    pub fn append(
        &mut self,
        dir: &Path,
        from: Option<&AppliedPoint>,
        blocks: impl Iterator<Item = Bytes>,
        to: &AppliedPoint,
    ) -> Result<()> {
        let path = dir.join(JOURNAL_FILE);
        let is_new = self.bytes == 0;
        let io = |e| disk::fatal_io_error("write the checkpoint", &path, &e);
        let file = File::options().create(true).append(true).open(&path).map_err(io)?;
        // A crash may have left an incomplete checkpoint at the end.
        file.set_len(self.bytes).map_err(io)?;
        let mut out = BufWriter::new(&file);
        let base = is_new.then(|| JournalPart::Base(from.cloned()));
        let commit = iter::once(JournalPart::Commit(to.clone()));
        for part in base.into_iter().chain(blocks.map(JournalPart::Rows)).chain(commit) {
            file_parts::write_part(&mut out, &codec::encode_with_envelope(EnvelopeKind::Journal, &part)?)
                .map_err(io)?;
        }
        out.flush().and_then(|()| file.sync_data()).map_err(io)?;
        self.bytes = out.stream_position().map_err(io)?;
        if is_new { disk::sync_parent_dir(&path) } else { Ok(()) }
    }

    pub fn add_to_memtable(&mut self, blocks: &[Bytes]) {
        self.memtable = Arc::new(self.memtable.with_blocks(blocks));
    }

    pub fn clear(&mut self, dir: &Path) -> Result<()> {
        *self = Self::default();
        disk::remove_file_if_exists(&dir.join(JOURNAL_FILE))
    }
}

pub struct StoredJournal {
    journal: Journal,
    base: Option<AppliedPoint>,
    commits: Vec<AppliedPoint>,
}

impl StoredJournal {
    /// Reads the complete checkpoints. `None` if the directory has no readable journal.
    pub fn read(dir: &Path) -> Option<Self> {
        let path = dir.join(JOURNAL_FILE);
        let mut input = match File::open(&path) {
            Ok(file) => BufReader::new(file),
            Err(e) if e.kind() == ErrorKind::NotFound => return None,
            Err(e) => {
                tracing::warn!("{} cannot be opened: {e}. The log restores its changes", path.display());
                return None;
            }
        };
        let read_intact_part = |input: &mut _| file_parts::read_part(EnvelopeKind::Journal, input, &path).ok();
        let Some(JournalPart::Base(base)) = read_intact_part(&mut input) else {
            warn_of_damage(&path, 0);
            return None;
        };
        let mut journal = Journal::default();
        let mut commits = Vec::new();
        let mut blocks = Vec::new();
        let mut committed_blocks = 0;
        loop {
            match read_intact_part(&mut input) {
                Some(JournalPart::Rows(block)) => blocks.push(block),
                Some(JournalPart::Commit(point)) => {
                    commits.push(point);
                    committed_blocks = blocks.len();
                    journal.bytes = input.stream_position().ok()?;
                }
                Some(JournalPart::Base(_)) | None => break,
            }
        }
        if path.metadata().is_ok_and(|file| file.len() > journal.bytes) {
            warn_of_damage(&path, journal.bytes);
        }
        journal.add_to_memtable(&blocks[..committed_blocks]);
        Some(Self { journal, base, commits })
    }

    /// Returns the journal and its last point, if it continues from sled's point. After an interrupted merge, sled has
    /// only some of the changes up to the merge's target, so the journal must have committed that target.
    pub fn take_if_continuing(mut self, sled: &SledPoint) -> Option<(Journal, AppliedPoint)> {
        let continues = match sled {
            SledPoint::At(point) => self.base == *point,
            SledPoint::MergingTo(target) => self.commits.contains(target),
        };
        let last_point = self.commits.pop()?;
        continues.then_some((self.journal, last_point))
    }
}

fn warn_of_damage(path: &Path, intact_bytes: u64) {
    tracing::warn!("{} is incomplete or damaged after {intact_bytes} bytes. The log restores the rest", path.display());
}
