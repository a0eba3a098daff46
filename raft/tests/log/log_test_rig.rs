//! A test rig that pairs a log with a model of what it has acknowledged.
#![allow(dead_code, reason = "each test uses its part")]

use std::{
    collections::BTreeMap,
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use moim_raft::{
    disk::log::{Log, WalOptions},
    raft::{EncodedBatch, LogEntry, LogId, TypeConfig, Vote},
    wire::{WireEntry, WireLogId, WirePayload, WireVote},
};
use openraft::{
    EntryPayload,
    storage::{IOFlushed, RaftLogReader, RaftLogStorage},
};
use tokio::sync::oneshot;

/// Options that cache almost nothing, so that reads go to the files. No timer updates the record of the synced length.
pub fn options(segment_bytes: u64) -> WalOptions {
    WalOptions {
        segment_bytes,
        cache_bytes: 500,
        mark_every: Duration::from_secs(3600),
        ahead_bytes: 64,
        ..WalOptions::default()
    }
}

/// All segments (log files) in `dir`, oldest first.
pub fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|e| e == "wal")).collect();
    segments.sort();
    segments
}

pub fn log_id(term: u64, index: u64) -> LogId {
    WireLogId { term, node: 1, index }.into()
}

/// An entry whose payload names its term and index. Every third one is long.
pub fn entry(term: u64, index: u64) -> LogEntry {
    let text = format!("{term}/{index} ").repeat(if index.is_multiple_of(3) { 12 } else { 1 });
    let payload = WirePayload::Normal(Bytes::from(text));
    WireEntry { id: WireLogId { term, node: 1, index }, payload }.try_into().unwrap()
}

/// The actual or expected contents of a log. Commit points are only hints, and are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogContents {
    /// The term and payload at each index.
    pub entries: BTreeMap<u64, (u64, Bytes)>,
    pub purged: Option<LogId>,
    pub vote: Option<Vote>,
}

impl LogContents {
    pub async fn read_from(log: &Log) -> Self {
        let mut log = log.clone();
        let state = log.get_log_state().await.unwrap();
        let vote = log.read_vote().await.unwrap();
        let entries = log.try_get_log_entries(..).await.unwrap();
        let entries: BTreeMap<_, _> =
            entries.into_iter().map(|entry| (entry.log_id.index, term_and_payload(entry))).collect();
        let last = entries.iter().next_back().map(|(index, (term, _))| log_id(*term, *index));
        assert_eq!(state.last_log_id, last.or(state.last_purged_log_id));
        Self { entries, purged: state.last_purged_log_id, vote }
    }

    /// True if this equals `whole`, except that trailing entries may be missing.
    pub fn is_prefix_of(&self, whole: &Self) -> bool {
        self.vote == whole.vote
            && self.purged == whole.purged
            && whole.entries.iter().take(self.entries.len()).eq(self.entries.iter())
    }
}

fn term_and_payload(entry: LogEntry) -> (u64, Bytes) {
    match entry.payload {
        EntryPayload::Normal(EncodedBatch(bytes)) => (entry.log_id.leader_id.term, bytes),
        other => panic!("{other:?} was never written"),
    }
}

/// Each call changes `log`, and then makes the same change to `expected`.
pub struct LogTestRig {
    pub log: Log,
    pub expected: LogContents,
}

impl LogTestRig {
    pub fn new(log: Log) -> Self {
        Self { log, expected: LogContents::default() }
    }

    pub async fn vote(&mut self, term: u64) {
        let vote = WireVote { term, node: 1, committed: true }.into();
        self.log.save_vote(&vote).await.unwrap();
        self.expected.vote = Some(vote);
    }

    /// Appends the entries, waits for their sync, and saves the first of them as the commit point.
    pub async fn append(&mut self, term: u64, indexes: Range<u64>) {
        let synced = queue_append(&mut self.log, term, indexes.clone()).await.unwrap();
        synced.await.unwrap().unwrap();
        self.log.save_committed(Some(log_id(term, indexes.start))).await.unwrap();
        self.expected.entries.extend(indexes.map(|index| (index, term_and_payload(entry(term, index)))));
    }

    /// Removes the entries from `first_removed` on. This is durable only with the next write.
    pub async fn truncate(&mut self, first_removed: u64) {
        let expected = &self.expected;
        let id_at = |index| match expected.entries.get(&index) {
            Some((term, _)) => Some(log_id(*term, index)),
            None => expected.purged,
        };
        let last_kept = first_removed.checked_sub(1).and_then(id_at);
        self.log.truncate_after(last_kept).await.unwrap();
        self.expected.entries.split_off(&first_removed);
    }

    /// Purges the log up to and including `index`. This is durable only with the next write.
    pub async fn purge(&mut self, index: u64) {
        const TERM_BEYOND_LAST_ENTRY: u64 = 9;
        let term = self.expected.entries.get(&index).map_or(TERM_BEYOND_LAST_ENTRY, |(term, _)| *term);
        let upto = log_id(term, index);
        self.log.purge(upto).await.unwrap();
        self.expected.entries = self.expected.entries.split_off(&(index + 1));
        self.expected.purged = Some(upto);
    }
}

/// Appends without waiting for the sync, and returns a receiver for the sync's outcome.
pub async fn queue_append(
    log: &mut Log,
    term: u64,
    indexes: Range<u64>,
) -> io::Result<oneshot::Receiver<io::Result<()>>> {
    let (done, outcome) = <TypeConfig as openraft::type_config::TypeConfigExt>::oneshot();
    let entries: Vec<LogEntry> = indexes.map(|index| entry(term, index)).collect();
    log.append(entries, IOFlushed::signal(done)).await?;
    Ok(outcome)
}
