//! Bounds memory by loading each entry's batch from the log only just before it is applied.
//!
//! openraft collects all entries that it is about to apply, plus up to 1,024 more, whatever their size. On a node that
//! has fallen behind, that could be gigabytes. openraft therefore receives these entries with empty batches, and the
//! state machine loads the real ones. A real batch is never empty, because it has an envelope.
//!
//! An entry that is no longer cached is read from disk twice, because openraft needs its term and kind, which the
//! in-memory index lacks.

use std::{collections::VecDeque, io, sync::atomic::Ordering};

use bytes::Bytes;
use openraft::EntryPayload;

use super::{Log, READ_BYTES_MAX};
use crate::raft::{EncodedBatch, LogEntry};

impl Log {
    /// Makes `entries_stream` omit batches from now on. openraft only uses that stream for applying.
    pub(crate) fn defer_payloads(&self) -> PayloadLoader {
        self.0.defers_payloads.store(true, Ordering::Relaxed);
        PayloadLoader { log: self.clone(), read_ahead: VecDeque::new() }
    }
}

pub(super) fn remove_payload(entry: &mut LogEntry) {
    if let EntryPayload::Normal(batch) = &mut entry.payload {
        *batch = EncodedBatch(Bytes::new());
    }
}

pub(crate) struct PayloadLoader {
    log: Log,
    /// Up to [`READ_BYTES_MAX`] of committed entries that follow the last one loaded.
    read_ahead: VecDeque<LogEntry>,
}

impl PayloadLoader {
    /// Returns the entry with its batch. Entries must be loaded in log order.
    pub async fn load(&mut self, entry: LogEntry) -> io::Result<LogEntry> {
        let is_deferred = matches!(&entry.payload, EntryPayload::Normal(EncodedBatch(batch)) if batch.is_empty());
        if !is_deferred {
            return Ok(entry);
        }
        let id = entry.log_id;
        while self.read_ahead.front().is_some_and(|next| next.log_id.index < id.index) {
            self.read_ahead.pop_front();
        }
        if self.read_ahead.is_empty() {
            // An entry after the commit point may still be replaced, so it is not read ahead.
            let last = self.log.committed().map_or(id.index, |committed| committed.index.max(id.index));
            self.read_ahead = self.log.read_entries(id.index, last + 1, READ_BYTES_MAX).await?.into();
        }
        let loaded = self.read_ahead.pop_front().filter(|loaded| loaded.log_id == id);
        loaded.ok_or_else(|| io::Error::other(format!("the committed entry {id} is not in the log")))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;
    use openraft::{
        entry::RaftEntry,
        storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt},
    };

    use super::*;
    use crate::{disk::log::WalOptions, wire::WireLogId};

    const BATCH_BYTES: usize = 1 << 20;
    const INDEX_WITHOUT_BATCH: u64 = 2;

    fn entry(term: u64, index: u64) -> LogEntry {
        let batch = EncodedBatch(vec![index as u8; BATCH_BYTES].into());
        let payload = if index == INDEX_WITHOUT_BATCH { EntryPayload::Blank } else { EntryPayload::Normal(batch) };
        LogEntry::new(WireLogId { term, node: 0, index }.into(), payload)
    }

    fn deferred(term: u64, index: u64) -> LogEntry {
        let mut entry = entry(term, index);
        remove_payload(&mut entry);
        entry
    }

    #[tokio::test]
    async fn batches_are_loaded_in_parts_and_never_beyond_the_commit_point() {
        let directory = tempfile::tempdir().unwrap();
        let options = WalOptions { cache_bytes: 1 << 20, ..WalOptions::default() };
        let mut log = Log::open(&directory.path().join("log"), options).unwrap();
        log.blocking_append((0..12).map(|index| entry(1, index))).await.unwrap();
        log.save_committed(Some(entry(1, 8).log_id)).await.unwrap();
        let mut loader = log.defer_payloads();

        let collected: Vec<LogEntry> = log.entries_stream(..=8).await.try_collect().await.unwrap();
        assert_eq!(collected, (0..=8).map(|index| deferred(1, index)).collect::<Vec<_>>());
        for (index, listed) in (0..).zip(collected) {
            assert_eq!(loader.load(listed).await.unwrap(), entry(1, index));
            assert!(loader.read_ahead.len() * BATCH_BYTES <= READ_BYTES_MAX as usize);
        }

        // A leader of term 2 replaces the uncommitted entries, so any that were read ahead would be stale.
        log.truncate_after(Some(entry(1, 8).log_id)).await.unwrap();
        log.blocking_append([entry(2, 9), entry(2, 10)]).await.unwrap();
        assert_eq!(loader.load(deferred(2, 9)).await.unwrap(), entry(2, 9));
        assert!(loader.load(deferred(1, 10)).await.is_err());
        log.close().await.unwrap();
    }
}
