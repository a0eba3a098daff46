//! Stores Raft's log and vote, by implementing openraft's storage traits on the write-ahead log in
//! [`crate::disk::wal`].
//!
//! Requirements of openraft 0.10 (`RaftLogStorage`, `RaftLogReader`):
//!
//! * All writes, including votes, form one sequence. Each write updates memory and is queued for the disk under the
//!   same lock, so both see the same order.
//! * An entry is readable as soon as `append` returns, and counts as stored when its callback runs after the sync.
//! * `save_vote` returns after the sync. The exception is a vote that only records that its candidate has won, because
//!   the term and candidate are already on disk.
//! * `truncate_after` and `purge` need not wait for the sync: later writes follow them in the file, so a crash that
//!   undoes them also undoes everything built on them.
//! * After a purge beyond the last entry, the purged id counts as the last id.
//!
//! The `LogTail` keeps the newest entries in memory, bounded by [`WalOptions::cache_bytes`] and the write queue.
//! Older entries are read from their files, where a wrong checksum is fatal, like a failed write.

mod deferred_payloads;
mod in_memory_tail;

use std::{
    collections::BTreeSet,
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::{Stream, TryStreamExt, stream};
use openraft::{
    EntryPayload, OptionalSend,
    storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

pub(crate) use self::deferred_payloads::PayloadLoader;
use self::in_memory_tail::{LogReadPlan, LogTail, VoteSync};
use super::wal::{
    self, SyncTimer, Wal, WalJobCallback, WalQueuePermit,
    record::{WalPosition, WalRecord},
};
pub use crate::disk::wal::WalOptions;
use crate::{
    codec,
    error::{Error, Result},
    fail,
    raft::{LogEntry, LogId, NodeId, TypeConfig, Vote},
    wire::{WireEntry, WireLogId, WireVote},
};

#[doc(hidden)]
pub use crate::aliases::disk_log::*;

/// Limits one read for replication or `apply`, which then ask for the rest. A larger entry is read alone.
pub const READ_BYTES_MAX: u64 = 4 << 20;

/// A shared handle to a node's log. openraft holds one clone and is the only writer.
#[derive(Clone)]
pub struct Log(Arc<LogInner>);

struct LogInner {
    dir: PathBuf,
    wal: Wal,
    /// Shared with the queued writes, which record their file positions here when they complete.
    tail: Arc<Mutex<LogTail>>,
    /// True once streamed entries omit their batches, to bound memory. See [`Log::defer_payloads`].
    defers_payloads: AtomicBool,
    /// The voters of all configurations that were in the files when they were opened.
    recovered_voters: BTreeSet<NodeId>,
}

/// Replays one record at startup. Entries are decoded to collect their `voters`, and so that a log from a later version
/// is refused at once.
fn replay_wal_record(
    tail: &mut LogTail,
    voters: &mut BTreeSet<NodeId>,
    record: WalRecord<'_>,
    position: WalPosition,
) -> Result<()> {
    match record {
        WalRecord::Entry { index, .. } => {
            if let EntryPayload::Membership(config) = decode_log_entry(&record)?.payload {
                voters.extend(config.voter_ids());
            }
            let too_many = |_| Error::refused("more segments than this version can count");
            tail.add_recovered(index, position, record.bytes()).map_err(too_many)?;
        }
        WalRecord::Vote(body) => tail.vote = Some(codec::from_body::<WireVote>(&body)?.into()),
        WalRecord::Truncate { next } => tail.truncate(next, None), // `open` sets the last id after the replay.
        WalRecord::Purge { body, .. } => drop(tail.purge(decode_log_id(&body)?)),
        WalRecord::Committed(body) => tail.committed = Some(decode_log_id(&body)?),
    }
    Ok(())
}

impl Log {
    /// Opens the log in `dir`, creating that directory but not its parent. Blocks while it reads.
    ///
    /// Returns `Refused`, with a one-line remedy, if the log is damaged, in use, or shorter than what was acknowledged.
    pub fn open(dir: &Path, options: WalOptions) -> Result<Self> {
        let mut tail = LogTail::new(options.cache_bytes);
        let mut recovered_voters = BTreeSet::new();
        let wal = Wal::open(dir, options, |record, position| {
            replay_wal_record(&mut tail, &mut recovered_voters, record, position)
        })?;
        let last_entry = match tail.last_extent() {
            Some(extent) => wal::read_wal_records(dir, &[extent], |record| decode_log_entry(&record))?.pop(),
            None => None,
        };
        tail.set_last_log_id(last_entry.map(|entry| entry.log_id));
        let tail = Arc::new(Mutex::new(tail));
        let defers_payloads = AtomicBool::new(false);
        Ok(Self(Arc::new(LogInner { dir: dir.to_path_buf(), wal, tail, defers_payloads, recovered_voters })))
    }

    /// True if the log, as it was opened, had a configuration in which `node` votes.
    pub(crate) fn had_voter(&self, node: NodeId) -> bool {
        self.0.recovered_voters.contains(&node)
    }

    /// Writes what is queued and stops the thread. Later writes fail, so call this after openraft has shut down.
    ///
    /// Returns `Fatal` if the log had already failed.
    pub async fn close(&self) -> Result<()> {
        let log = self.clone();
        tokio::task::spawn_blocking(move || log.0.wal.close()).await.map_err(Error::fatal)?
    }

    /// Waits for the first disk error, after which the process must exit. Never returns if there is none.
    pub async fn wait_for_failure(&self) -> Error {
        let mut failure = self.0.wal.failure();
        if let Ok(why) = failure.wait_for(Option::is_some).await {
            return Error::fatal(why.as_deref().unwrap_or_default());
        }
        std::future::pending().await
    }

    /// Total size of the log's files.
    pub fn size_bytes(&self) -> u64 {
        self.0.wal.bytes()
    }

    pub fn bytes_after(&self, index: u64) -> u64 {
        self.lock_tail().bytes_after(index)
    }

    pub fn entry_bytes(&self) -> u64 {
        self.lock_tail().entry_bytes()
    }

    /// The lowest index such that the entries from there to `last` fit in `bytes`, or `last + 1` if none fit.
    pub fn first_index_within_bytes(&self, last: u64, bytes: u64) -> u64 {
        self.lock_tail().first_index_within_bytes(last, bytes)
    }

    /// True if the entry at `index` is on disk, or was purged.
    pub fn is_stored(&self, index: u64) -> bool {
        self.lock_tail().is_entry_durable(index)
    }

    /// Index of the last entry, even if it was purged.
    pub fn last_index(&self) -> Option<u64> {
        self.lock_tail().last_log_id().map(|id| id.index)
    }

    /// From now on, truncating committed entries is an error. Only a repair before startup may do that.
    pub(crate) fn protect_committed(&self) {
        self.lock_tail().protects_committed = true;
    }

    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.lock_tail().last_log_id()
    }

    /// The last entry known to be committed, even if it was purged.
    pub(crate) fn committed(&self) -> Option<LogId> {
        let tail = self.lock_tail();
        tail.committed.max(tail.purged)
    }

    /// The newest vote, synced or not.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.lock_tail().vote
    }

    /// Time since the vote was saved, or zero while its sync is pending. `None` if this process has not voted.
    pub(crate) fn time_since_vote(&self) -> Option<Duration> {
        match self.lock_tail().vote_sync {
            VoteSync::BeforeProcessStart => None,
            VoteSync::Pending => Some(Duration::ZERO),
            VoteSync::At(at) => Some(at.elapsed()),
        }
    }

    /// True if this node may ack a heartbeat: it has no later vote, and has stored the heartbeat's `prev` entry.
    pub(crate) fn confirms_heartbeat(&self, leader: Vote, prev: Option<LogId>) -> bool {
        let tail = self.lock_tail();
        // A log that ends in the leader's term is a prefix of the leader's log, so comparing indexes is enough.
        let is_prefix = tail.last_log_id().is_some_and(|last| last.leader_id.term == leader.leader_id().term);
        let has_prev = prev.is_none_or(|prev| is_prefix && tail.is_entry_durable(prev.index));
        let has_no_later_vote = Some(leader) >= tail.vote;
        has_no_later_vote && has_prev
    }

    pub(crate) fn sync_timer(&self) -> &SyncTimer {
        &self.0.wal.sync_timer
    }

    /// Syncs the log in the background, to measure the disk.
    pub(crate) fn request_sync(&self) {
        self.0.wal.request_sync();
    }

    /// Starts a new segment file. Purging up to the returned index removes all earlier files.
    pub(crate) async fn start_segment(&self) -> Result<u64> {
        self.0.wal.start_segment().await.map_err(Error::fatal)?;
        Ok(self.last_index().unwrap_or_default())
    }

    /// True if the entries up to `index` are purged. Their files may remain until [`Log::wait_for_removals`].
    pub(crate) fn is_purged(&self, index: u64) -> bool {
        self.lock_tail().purged.is_some_and(|purged| purged.index >= index)
    }

    pub(crate) async fn wait_for_removals(&self) -> Result<()> {
        self.0.wal.wait_for_removals().await.map_err(Error::fatal)
    }

    /// Returns the number of cached entries, and of all entries.
    pub fn counts(&self) -> (usize, usize) {
        self.lock_tail().cached_and_total_entries()
    }

    fn lock_tail(&self) -> MutexGuard<'_, LogTail> {
        self.0.tail.lock()
    }

    /// Reads the existing entries in `start..end`: up to `limit` bytes, but at least one entry.
    async fn read_entries(&self, start: u64, end: u64, limit: u64) -> io::Result<Vec<LogEntry>> {
        loop {
            let LogReadPlan { first_index, stored, cached } = self.lock_tail().plan_read(start, end, limit);
            if stored.is_empty() {
                return Ok(cached);
            }
            let log = self.clone();
            let read = move || wal::read_wal_records(&log.0.dir, &stored, |record| decode_log_entry(&record));
            match tokio::task::spawn_blocking(read).await.map_err(io::Error::other)? {
                Ok(mut entries) => {
                    entries.extend(cached);
                    return Ok(entries);
                }
                // A purge removed the file during the read, so plan the read again.
                Err(_) if self.lock_tail().starts_after(first_index) => {}
                Err(e) => {
                    self.0.wal.fail(&e);
                    return Err(e.into());
                }
            }
        }
    }

    /// Fails if the log has failed. Otherwise waits until the records fit in the write queue.
    async fn reserve_write_capacity(&self, records: &[WalRecord<'static>]) -> Result<WalQueuePermit> {
        if let Some(why) = &*self.0.wal.failure().borrow() {
            return Err(Error::fatal(why));
        }
        Ok(self.0.wal.reserve_queue(records.iter().map(WalRecord::bytes).sum()).await)
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open_range(&range);
        self.read_entries(start, end, u64::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.read_entries(start, end, READ_BYTES_MAX).await
    }

    /// Reads in parts, because the range may not fit in memory.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<LogEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open_range(&range);
        let log = self.clone();
        let parts = stream::try_unfold(start, move |start| {
            let log = log.clone();
            async move {
                let mut part = log.read_entries(start, end, READ_BYTES_MAX).await?;
                if log.0.defers_payloads.load(Ordering::Relaxed) {
                    part.iter_mut().for_each(deferred_payloads::remove_payload);
                }
                let Some(last) = part.last() else { return Ok::<_, io::Error>(None) };
                let next_start = last.log_id.index + 1;
                Ok(Some((stream::iter(part.into_iter().map(Ok)), next_start)))
            }
        });
        Box::pin(parts.try_flatten())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.lock_tail().vote)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.lock_tail();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        fail::point("vote-before-save")?;
        let records = vec![WalRecord::Vote(codec::body(&WireVote::from(vote))?.into())];
        let permit = self.reserve_write_capacity(&records).await?;
        let (done, synced) = oneshot::channel();
        let previous_vote = {
            let mut tail = self.lock_tail();
            tail.vote_sync = VoteSync::Pending;
            // The receiver is gone if openraft has shut down meanwhile.
            self.0.wal.submit(records, permit, WalJobCallback::new(|outcome| drop(done.send(outcome.map(|_| ())))));
            tail.vote.replace(*vote)
        };
        // openraft ranks a vote higher once its candidate has won.
        let only_records_win =
            previous_vote.is_some_and(|previous| previous.leader_id() == vote.leader_id() && previous < *vote);
        if !only_records_win {
            synced.await.map_err(io::Error::other)??;
        }
        self.lock_tail().vote_sync = VoteSync::At(Instant::now());
        fail::point("vote-after-save")?;
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let record = WalRecord::Committed(codec::body(&WireLogId::from(&committed))?.into());
        self.lock_tail().committed = Some(committed);
        self.0.wal.queue_commit_point(committed.index, record).await;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.lock_tail().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        let records = entries.iter().map(encode_log_entry).collect::<Result<Vec<_>>>()?;
        let permit = self.reserve_write_capacity(&records).await?;
        let mut tail = self.lock_tail();
        check_entries_follow_tail(&tail, &entries)?;

        let queued = tail.append(entries, records.iter().map(WalRecord::bytes));
        let shared_tail = Arc::clone(&self.0.tail);
        let done = WalJobCallback::new(move |outcome| {
            let outcome = outcome.map(|position| shared_tail.lock().mark_written(queued, position));
            callback.io_completed(outcome);
        });
        self.0.wal.submit(records, permit, done);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first_removed = last.map_or(0, |id| id.index + 1);
        let records = vec![WalRecord::Truncate { next: first_removed }];
        let permit = self.reserve_write_capacity(&records).await?;
        let mut tail = self.lock_tail();
        if tail.purged.as_ref().is_some_and(|purged| first_removed <= purged.index) {
            let why = format!("cannot truncate from {first_removed} on, it is purged to {:?}", tail.purged);
            return Err(io::Error::other(why));
        }
        let removes_entries = tail.next_index().is_some_and(|end| first_removed < end);
        if !removes_entries {
            return Ok(());
        }
        if tail.protects_committed
            && let Some(committed) = tail.committed
            && first_removed <= committed.index
        {
            let why =
                format!("cannot truncate the log from {first_removed} on, because {} is committed", committed.index);
            return Err(io::Error::other(why));
        }
        tail.truncate(first_removed, last);
        self.0.wal.submit(records, permit, WalJobCallback::none());
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        fail::point("purge")?;
        let first = upto.index + 1;
        let records = vec![WalRecord::Purge { first, body: codec::body(&WireLogId::from(&upto))?.into() }];
        let permit = self.reserve_write_capacity(&records).await?;
        // Dropped after the lock is released, because freeing many entries takes a while.
        let _purged = {
            let mut tail = self.lock_tail();
            if tail.purged.as_ref().is_some_and(|purged| upto.index <= purged.index) {
                return Ok(());
            }
            self.0.wal.submit(records, permit, WalJobCallback::none());
            tail.purge(upto)
        };
        Ok(())
    }
}

fn check_entries_follow_tail(tail: &LogTail, entries: &[LogEntry]) -> io::Result<()> {
    let mut next_index = tail.next_index();
    for entry in entries {
        if next_index.is_some_and(|next| next != entry.log_id.index) {
            let why = format!("a hole: entries after {:?} that do not follow it", tail.last_log_id());
            return Err(io::Error::other(why));
        }
        next_index = Some(entry.log_id.index + 1);
    }
    Ok(())
}

fn decode_log_id(body: &[u8]) -> Result<LogId> {
    Ok(codec::from_body::<WireLogId>(body)?.into())
}

fn encode_log_entry(entry: &LogEntry) -> Result<WalRecord<'static>> {
    let body = codec::body(&WireEntry::from(entry))?;
    if body.len() > codec::ENVELOPE_BODY_BYTES_MAX {
        return Err(Error::refused(format!("entry {} has {} bytes, too many for the log", entry.log_id, body.len())));
    }
    Ok(WalRecord::Entry { index: entry.log_id.index, body: body.into() })
}

fn decode_log_entry(record: &WalRecord<'_>) -> Result<LogEntry> {
    let WalRecord::Entry { index, body } = record else {
        return Err(Error::fatal(format!("found {record:?} where an entry was expected")));
    };
    let entry: LogEntry = codec::from_body::<WireEntry>(body)?.try_into()?;
    if entry.log_id.index == *index {
        Ok(entry)
    } else {
        Err(Error::refused(format!("found entry {} at index {index}", entry.log_id)))
    }
}

fn half_open_range(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}
