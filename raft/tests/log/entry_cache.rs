//! Tests that the log caches only its newest entries, and reads and verifies the others from disk. Helpers take a term,
//! then indexes.

use std::{fs, ops::Range, path::Path, sync::mpsc};

use futures_util::TryStreamExt;
use moim_raft::{
    disk::log::{Log, WalOptions},
    error::Error,
    raft::LogEntry,
};
use openraft::storage::{RaftLogReader, RaftLogStorage};

use crate::{
    log_test_rig::{self, LogContents, LogTestRig, entry, options, queue_append, segments},
    temp_directory,
};

const ENTRY_CACHE_BYTES: usize = 4 << 10;

fn small_cache_options() -> WalOptions {
    let segment_bytes = 2000;
    WalOptions { cache_bytes: ENTRY_CACHE_BYTES, ..options(segment_bytes) }
}

async fn append_and_sync(log: &mut Log, term: u64, indexes: Range<u64>) {
    let synced = queue_append(log, term, indexes).await.unwrap();
    synced.await.unwrap().unwrap();
}

fn expected_entries(term: u64, indexes: Range<u64>) -> Vec<LogEntry> {
    indexes.map(|index| entry(term, index)).collect()
}

#[tokio::test]
async fn memory_is_bounded_and_evicted_entries_are_read_back() {
    let dir = temp_directory::temp_dir();
    let mut log = Log::open(dir.path(), small_cache_options()).unwrap();
    for index in 0..1000 {
        append_and_sync(&mut log, 1, index..index + 1).await;
    }
    let (cached, all) = log.counts();
    assert_eq!(all, 1000);
    let bytes_per_entry_min = 40;
    assert!((1..ENTRY_CACHE_BYTES / bytes_per_entry_min).contains(&cached), "{cached} entries in memory");
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), expected_entries(1, 0..1000));
    for start in (0..1000).step_by(77) {
        assert_eq!(
            log.try_get_log_entries(start..start + 90).await.unwrap(),
            expected_entries(1, start..(start + 90).min(1000))
        );
        assert_eq!(log.limited_get_log_entries(start, start + 1).await.unwrap(), expected_entries(1, start..start + 1));
    }
}

#[tokio::test]
async fn reopened_log_indexes_all_entries_but_caches_none() {
    let dir = temp_directory::temp_dir();
    let mut log = Log::open(dir.path(), small_cache_options()).unwrap();
    for index in 0..300 {
        append_and_sync(&mut log, 1, index..index + 1).await;
    }
    drop(log);
    let mut log = Log::open(dir.path(), small_cache_options()).unwrap();
    let (cached, all) = log.counts();
    assert_eq!((cached, all), (0, 300));
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_test_rig::log_id(1, 299)));
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), expected_entries(1, 0..300));
}

/// A reopened log caches nothing, so it must read the term of its last remaining entry from the file.
#[tokio::test]
async fn a_log_that_ends_in_a_truncation_knows_its_last_id_after_a_start() {
    let dir = temp_directory::temp_dir();
    let mut rig = LogTestRig::new(Log::open(dir.path(), small_cache_options()).unwrap());
    rig.append(2, 0..5).await;
    rig.append(7, 5..90).await;
    rig.truncate(5).await;
    rig.vote(8).await;
    assert_eq!(rig.log.get_log_state().await.unwrap().last_log_id, Some(log_test_rig::log_id(2, 4)));
    let LogTestRig { log, expected: written } = rig;
    drop(log);
    let mut log = Log::open(dir.path(), small_cache_options()).unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_test_rig::log_id(2, 4)));
    assert_eq!(LogContents::read_from(&log).await, written);
}

#[tokio::test]
async fn a_log_too_long_for_one_read_is_streamed_in_full() {
    let dir = temp_directory::temp_dir();
    let mut log = Log::open(dir.path(), WalOptions { segment_bytes: 3 << 20, ..small_cache_options() }).unwrap();
    let one_mib_entry = |index| {
        let payload = moim_raft::wire::WirePayload::Normal(vec![index as u8; 1 << 20].into());
        let id = moim_raft::wire::WireLogId { term: 1, node: 1, index };
        moim_raft::wire::WireEntry { id, payload }.try_into().unwrap()
    };
    for index in 0..14 {
        log.append([one_mib_entry(index)], openraft::storage::IOFlushed::noop()).await.unwrap();
    }
    assert!(log.limited_get_log_entries(3, 14).await.unwrap().len() < 5, "one read is limited to 4 MiB");
    let all: Vec<LogEntry> = log.entries_stream(3..14).await.try_collect().await.unwrap();
    assert!(all == (3..14).map(one_mib_entry).collect::<Vec<LogEntry>>());
    let none: Vec<LogEntry> = log.entries_stream(14..).await.try_collect().await.unwrap();
    assert!(none.is_empty());
}

#[tokio::test]
async fn entries_that_replace_queued_entries_are_read_from_the_file() {
    let dir = temp_directory::temp_dir();
    // Dropping the log waits for the blocked sync, so a failing test would hang unless `unblock_syncs` is dropped
    // first. Variables are dropped in reverse order, which is why `log` is declared here.
    let mut log;
    let (unblock_syncs, gate) = mpsc::channel::<()>();
    let gate = std::sync::Mutex::new(gate);
    let sync = move |file: &fs::File| {
        let _ = gate.lock().unwrap().recv();
        file.sync_data()
    };
    let options = WalOptions { cache_bytes: 0, sync: std::sync::Arc::new(sync), ..options(300) };
    log = Log::open(dir.path(), options).unwrap();

    // Nothing is synced until `unblock_syncs` is dropped, so both truncations remove entries that are still queued.
    drop(queue_append(&mut log, 1, 0..4).await.unwrap());
    drop(queue_append(&mut log, 3, 4..20).await.unwrap());
    log.truncate_after(Some(log_test_rig::log_id(3, 8))).await.unwrap();
    drop(queue_append(&mut log, 2, 9..12).await.unwrap());
    log.truncate_after(Some(log_test_rig::log_id(3, 5))).await.unwrap();
    let last = queue_append(&mut log, 4, 6..15).await.unwrap();
    let whole = [expected_entries(1, 0..4), expected_entries(3, 4..6), expected_entries(4, 6..15)].concat();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), whole, "from memory");

    drop(unblock_syncs);
    last.await.unwrap().unwrap();
    let (cached, all) = log.counts();
    assert_eq!((cached, all), (0, 15));
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), whole, "from the file");
}

/// Flips every bit of an entry in the middle of an open log.
#[tokio::test]
async fn a_stored_entry_that_is_not_what_was_written_is_fatal() {
    let dir = temp_directory::temp_dir();
    let log_dir = dir.path().join("log");
    let mut log = Log::open(&log_dir, options(1 << 20)).unwrap();
    append_and_sync(&mut log, 1, 0..10).await;
    log.close().await.unwrap();
    drop(log);

    let file = segments(&log_dir).remove(0);
    let whole = fs::read(&file).unwrap();
    let payload = b"1/5 "; // Term 1, index 5.
    let bytes_before_payload = 26;
    let payload_start = whole.windows(payload.len()).position(|bytes| bytes == payload).unwrap();
    let record_start = payload_start - bytes_before_payload;
    let record_end = payload_start + payload.len();

    for bit in record_start * 8..record_end * 8 {
        let mut log = Log::open(&log_dir, options(1 << 20)).unwrap();
        assert_eq!(log.try_get_log_entries(5..6).await.unwrap(), expected_entries(1, 5..6));
        flip_bit_in_file(&file, &whole, bit);
        let error = log.try_get_log_entries(3..8).await.unwrap_err();
        assert!(error.to_string().contains("cannot be read back"), "bit {bit}: {error}");
        assert!(matches!(log.wait_for_failure().await, Error::Fatal(why) if why.contains("damaged")));
        assert!(queue_append(&mut log, 1, 10..11).await.is_err(), "nothing is written after it");
        drop(log);
        fs::write(&file, &whole).unwrap();
    }
}

fn flip_bit_in_file(file: &Path, whole: &[u8], bit: usize) {
    let mut damaged = whole.to_vec();
    damaged[bit / 8] ^= 1 << (bit % 8);
    fs::write(file, damaged).unwrap();
}
