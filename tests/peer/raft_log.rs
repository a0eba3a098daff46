//! Runs the same random operations on moim's log and on the independent `raft-log` crate, and compares their states
//! after each step.
//!
//! `raft-log` is configured never to evict from its cache, which avoids its known bugs. `MOIM_TEST_SEED=<n>` runs one
//! seed.

#[path = "../../raft/tests/log/log_test_rig.rs"]
mod common;

use std::{
    env, io,
    path::Path,
    sync::{
        Arc,
        mpsc::{SyncSender, sync_channel},
    },
};

use common::{entry, log_id, options, queue_append};
use moim_raft::{
    disk::log::{Log, WalOptions},
    raft::{EncodedBatch, LogEntry, LogId},
    wire::WireVote,
};
use openraft::{
    EntryPayload,
    storage::{RaftLogReader, RaftLogStorage},
};
use raft_log::{
    Config, RaftLog,
    api::{raft_log_writer::RaftLogWriter, types::Types},
};

const RANDOM_SEED_COUNT: u64 = 9;
const LOG_OPERATIONS_PER_SEED: usize = 150;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ReferenceLogTypeConfig;

impl Types for ReferenceLogTypeConfig {
    type LogId = TermAndIndex;
    type LogPayload = String;
    type Vote = TermAndNode;
    type UserData = String;
    type Callback = SyncSender<io::Result<()>>;

    fn log_index((_, index): &Self::LogId) -> u64 {
        *index
    }

    fn payload_size(payload: &String) -> u64 {
        payload.len() as u64
    }
}

type TermAndIndex = (u64, u64);
type TermAndNode = (u64, u64);

fn index_after(id: Option<TermAndIndex>) -> u64 {
    id.map_or(0, |(_, index)| index + 1)
}

#[derive(Debug, PartialEq, Eq)]
struct RaftLogContents {
    entries: Vec<(TermAndIndex, String)>,
    last: Option<TermAndIndex>,
    purged: Option<TermAndIndex>,
    committed: Option<TermAndIndex>,
    vote_term: Option<u64>,
}

struct OurAndReferenceLog {
    dir: tempfile::TempDir,
    options: WalOptions,
    ours: Log,
    reference: RaftLog<ReferenceLogTypeConfig>,
}

fn open_reference_log(dir: &Path) -> RaftLog<ReferenceLogTypeConfig> {
    let mut config = Config::new(dir.to_str().unwrap());
    config.wal.chunk_max_records = Some(23);
    config.wal.flush_batch_wait = Some(std::time::Duration::ZERO);
    config.log_cache_max_items = Some(usize::MAX);
    config.log_cache_capacity = Some(usize::MAX);
    RaftLog::open(Arc::new(config)).unwrap()
}

impl OurAndReferenceLog {
    fn new(options: WalOptions) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("theirs")).unwrap();
        let ours = Log::open(&dir.path().join("ours"), options.clone()).unwrap();
        let reference = open_reference_log(&dir.path().join("theirs"));
        Self { dir, options, ours, reference }
    }

    async fn save_vote(&mut self, term: u64) {
        let vote = WireVote { term, node: 1, committed: true }.into();
        self.ours.save_vote(&vote).await.unwrap();
        self.reference.save_vote((term, 1)).unwrap();
    }

    async fn append(&mut self, term: u64, indexes: std::ops::Range<u64>) {
        let flushed = queue_append(&mut self.ours, term, indexes.clone()).await.unwrap();
        flushed.await.unwrap().unwrap();
        let reference_entry = |index| ((term, index), log_entry_payload_text(entry(term, index)));
        self.reference.append(indexes.map(reference_entry)).unwrap();
    }

    async fn truncate(&mut self, first_removed: u64, last_kept: Option<TermAndIndex>) {
        self.ours.truncate_after(last_kept.map(|(term, index)| log_id(term, index))).await.unwrap();
        self.reference.truncate(first_removed).unwrap();
    }

    async fn purge(&mut self, (term, index): TermAndIndex) {
        self.ours.purge(log_id(term, index)).await.unwrap();
        self.reference.purge((term, index)).unwrap();
    }

    async fn commit(&mut self, (term, index): TermAndIndex) {
        self.ours.save_committed(Some(log_id(term, index))).await.unwrap();
        self.reference.commit((term, index)).unwrap();
    }

    async fn reopen(self) -> Self {
        let Self { dir, options, ours, mut reference } = self;
        ours.close().await.unwrap();
        drop(ours);
        let (flushed, done) = sync_channel(1);
        reference.flush(true, Some(flushed)).unwrap();
        done.recv().unwrap().unwrap();
        drop(reference);
        let ours = Log::open(&dir.path().join("ours"), options.clone()).unwrap();
        let reference = open_reference_log(&dir.path().join("theirs"));
        Self { dir, options, ours, reference }
    }

    async fn our_contents(&mut self) -> RaftLogContents {
        let state = self.ours.get_log_state().await.unwrap();
        let entries = self.ours.try_get_log_entries(..).await.unwrap();
        RaftLogContents {
            entries: entries
                .into_iter()
                .map(|entry| (term_and_index(entry.log_id), log_entry_payload_text(entry)))
                .collect(),
            last: state.last_log_id.map(term_and_index),
            purged: state.last_purged_log_id.map(term_and_index),
            committed: self.ours.read_committed().await.unwrap().map(term_and_index),
            vote_term: self.ours.read_vote().await.unwrap().map(|vote| vote.leader_id.term),
        }
    }

    fn reference_contents(&self) -> RaftLogContents {
        let state = self.reference.log_state();
        let first = index_after(state.purged().copied());
        let end = index_after(state.last().copied());
        let entries =
            if first < end { self.reference.read(first, end).collect::<Result<_, _>>().unwrap() } else { vec![] };
        RaftLogContents {
            entries,
            last: state.last().copied(),
            purged: state.purged().copied(),
            committed: state.committed().copied(),
            vote_term: state.vote().map(|(term, _)| *term),
        }
    }
}

fn term_and_index(id: LogId) -> TermAndIndex {
    (id.leader_id.term, id.index)
}

fn log_entry_payload_text(entry: LogEntry) -> String {
    match entry.payload {
        EntryPayload::Normal(EncodedBatch(bytes)) => String::from_utf8(bytes.to_vec()).unwrap(),
        other => panic!("{other:?} was never written"),
    }
}

struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

async fn compare_with_reference_log(seed: u64) {
    let mut rng = SeededRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let cache_bytes = [0, 700, 1 << 20][rng.below(3) as usize];
    let segment_bytes = [1, 300, 3000][rng.below(3) as usize];
    let mut logs = OurAndReferenceLog::new(WalOptions { cache_bytes, ..options(segment_bytes) });
    let mut term = 1;
    for step in 0..LOG_OPERATIONS_PER_SEED {
        let state = logs.reference_contents();
        let next_index = index_after(state.last);
        let first_uncommitted = index_after(state.committed).max(index_after(state.purged));
        let has_uncommitted = next_index > first_uncommitted;
        // An index without an entry has been purged, and maps to the last purged id.
        let id_at = |wanted: u64| {
            let mut ids = state.entries.iter().map(|(id, _)| *id);
            ids.find(|(_, index)| *index == wanted).or(state.purged)
        };
        // Draw an operation. A draw whose guard fails becomes an append.
        match rng.below(12) {
            0 => {
                term += 1;
                logs.save_vote(term).await;
            }
            // Simulate a conflict: replace uncommitted entries with entries of an older or newer term.
            1 | 2 if has_uncommitted => {
                let from = first_uncommitted + rng.below(next_index - first_uncommitted);
                let last_kept = from.checked_sub(1).and_then(id_at);
                logs.truncate(from, last_kept).await;
                let older_term = last_kept.map_or(1, |(term, _)| term);
                let count = 1 + rng.below(4);
                let new_entries_term = if rng.below(2) == 0 { older_term } else { term };
                logs.append(new_entries_term, from..from + count).await;
            }
            3 if first_uncommitted > 0 => {
                if let Some(upto) = id_at(rng.below(first_uncommitted))
                    && state.purged.is_none_or(|purged| upto > purged)
                {
                    logs.purge(upto).await;
                }
            }
            // Simulate installing a snapshot that reaches beyond the end of the log.
            4 if rng.below(4) == 0 => {
                let upto = (term, next_index + rng.below(20));
                logs.purge(upto).await;
                logs.commit(upto).await;
            }
            5 => logs = logs.reopen().await,
            6 | 7 if has_uncommitted => {
                let upto = id_at(first_uncommitted + rng.below(next_index - first_uncommitted)).unwrap();
                logs.commit(upto).await;
            }
            _ => {
                let count = 1 + rng.below(6);
                logs.append(term, next_index..next_index + count).await;
            }
        }
        assert_eq!(logs.our_contents().await, logs.reference_contents(), "MOIM_TEST_SEED={seed}, step {step}");
    }
    logs = logs.reopen().await;
    assert_eq!(logs.our_contents().await, logs.reference_contents(), "MOIM_TEST_SEED={seed}, at the end");
}

#[tokio::test]
async fn a_random_history_leaves_the_same_state_as_in_an_independent_log() {
    let given = env::var("MOIM_TEST_SEED").ok().map(|seed| seed.parse().expect("a number"));
    for seed in given.map_or(0..RANDOM_SEED_COUNT, |seed| seed..seed + 1) {
        eprintln!("MOIM_TEST_SEED={seed}");
        compare_with_reference_log(seed).await;
    }
}
