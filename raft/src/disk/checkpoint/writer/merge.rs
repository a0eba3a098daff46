//! Merges the journal and a new checkpoint into sled.
//!
//! A *point* says how far the log is applied. A merge deals with three:
//! - `current.sled_point` is the point of sled alone.
//! - `current.point`, which `newest_point()` returns, is the point of sled plus the journal.
//! - `target` is the point that the merge brings both to.
//!
//! Changes that are applied to sled, including its point, reach the disk only with the next flush. A large merge is
//! flushed in steps, to bound its memory and how long it delays the log's syncs. Invariants:
//! - The journal holds all changes before the first of several flushes, so a merge can stop after any step and be
//!   repeated.
//! - Until the merge is complete, readers find each changed key in the memtable or in the checkpoint's
//!   [frozen overlay](crate::disk::kv).

use std::time::Instant;

use super::CheckpointWriter;
use crate::{
    disk::{
        check_free_space,
        checkpoint::{
            AppliedPoint,
            leaf_split::SplittingBatch,
            memtable::{self, Change},
            merge_policy::{MergeBacklog, MergeSpace},
            reopen,
            sled_point::SledPoint,
        },
        kv::Overlay,
        sorted_merge::merge_sorted,
    },
    error::Result,
};

const STEP_CHANGED_BYTES_MAX: u64 = 4 << 20;
const STEP_LEAVES_READ_MAX: u64 = 256;
/// Keys per sled batch. A batch blocks readers of all the leaves that it changes.
const MERGE_BATCH_KEYS: usize = 128;
const PAIR_MEMORY_OVERHEAD_BYTES: u64 = 64;

impl CheckpointWriter {
    /// Never true during shutdown, because a merge would prolong the shutdown while clients may be waiting.
    pub(super) fn is_merge_due(&self, changes: &Overlay) -> bool {
        let journal = &self.current.journal;
        let backlog = MergeBacklog {
            journal_bytes: journal.bytes + changes.iter().map(memtable::row_bytes).sum::<usize>() as u64,
            skipped_tombstones: journal.memtable.skipped_tombstones(),
            was_interrupted: matches!(self.current.sled_point, SledPoint::MergingTo(_)),
        };
        !self.is_stopping() && self.merge_policy.is_due(backlog, self.free_space())
    }

    /// Merges the journal without a new checkpoint. Does nothing unless the disk also has space for a snapshot, which
    /// takes priority. The changes then stay in the journal.
    pub(super) fn merge_journal(&mut self) -> Result<()> {
        if self.current.journal.bytes == 0 || self.free_space() < MergeSpace::ForMergeAndSnapshot {
            return Ok(());
        }
        self.merge(&Overlay::default(), &self.newest_point()?)
    }

    fn free_space(&self) -> MergeSpace {
        let size = &self.health.state_size;
        let fits_beside_merge =
            |bytes| check_free_space(&self.current.path, size.checkpoint_margin_bytes() + bytes).is_ok();
        if fits_beside_merge(size.bytes()) {
            MergeSpace::ForMergeAndSnapshot
        } else if fits_beside_merge(0) {
            MergeSpace::ForMerge
        } else {
            MergeSpace::TooLittle
        }
    }

    /// Merges the journal and the `changes` that lead from its end to `target`. Returns early if the node is stopping.
    pub(super) fn merge(&mut self, changes: &Overlay, target: &AppliedPoint) -> Result<()> {
        let began = Instant::now();
        let journaled = self.current.journal.memtable.clone();
        let mut rows = merge_sorted(journaled.iter(), changes.iter(), Ord::cmp).peekable();
        let mut steps = 1;
        let mut written = 0;
        self.current.set_sled_point(SledPoint::MergingTo(target.clone()))?;
        self.apply_merge_step(&mut rows)?;
        // A single flush is atomic, so a merge of only one step need not journal its changes first.
        let needs_several_flushes = rows.peek().is_some();
        let journal_lacks_changes = self.current.point.as_ref() != Some(target);
        if needs_several_flushes && journal_lacks_changes {
            // This writes the journal's file and advances `current.point`, but leaves the memtable unchanged.
            self.current.append_to_journal(memtable::encode_blocks(changes.iter()), target)?;
        }

        while rows.peek().is_some() {
            written += self.current.flush(&self.reader, &self.health.write_heartbeat)?;
            if self.is_stopping() {
                tracing::info!("shutdown interrupted a checkpoint merge; the next start repeats it");
                // The checkpoint now counts as written, so readers will drop its frozen overlay, and must find its
                // changes in the memtable instead.
                self.current.journal.add_to_memtable(&Vec::from_iter(memtable::encode_blocks(changes.iter())));
                self.publish_journal();
                return Ok(());
            }
            self.reopen_if_due()?;
            self.apply_merge_step(&mut rows)?;
            steps += 1;
        }

        self.current.set_sled_point(SledPoint::At(Some(target.clone())))?;
        written += self.current.flush(&self.reader, &self.health.write_heartbeat)?;
        self.current.point = Some(target.clone());
        self.current.journal.clear(&self.current.path)?;
        self.merge_policy.record_merge(written);
        self.publish_journal();
        tracing::debug!(steps, written, took = ?began.elapsed(), "merged a checkpoint into sled");
        self.reopen_if_due()
    }

    /// Applies one step's changes. Keys are removed one by one, because a batch would never free the emptied leaves.
    fn apply_merge_step<'a>(&mut self, rows: &mut impl Iterator<Item = Change<'a>>) -> Result<()> {
        let leaves_read_limit = self.current.leaves_read() + STEP_LEAVES_READ_MAX;
        let changed_bytes_limit = self.changed_bytes + STEP_CHANGED_BYTES_MAX;
        let mut batch = SplittingBatch::default();
        let mut removals = 0;
        for (key, value) in rows {
            self.changed_bytes += memtable::row_bytes((key, value)) as u64 + PAIR_MEMORY_OVERHEAD_BYTES;
            match value {
                Some(value) => batch.insert(key, value),
                None => {
                    self.current.remove(key)?;
                    removals += 1;
                }
            }
            if batch.key_count() + removals >= MERGE_BATCH_KEYS {
                removals = 0;
                self.current.apply_batch(&mut batch)?;
                self.health.write_heartbeat.report_progress();
                if self.changed_bytes >= changed_bytes_limit || self.current.leaves_read() >= leaves_read_limit {
                    break;
                }
            }
        }
        self.current.apply_batch(&mut batch)
    }

    fn reopen_if_due(&mut self) -> Result<()> {
        let is_due = reopen::is_reopen_due(&self.current.db, self.changed_bytes, self.health.state_size.bytes());
        if is_due { self.reopen() } else { Ok(()) }
    }
}
