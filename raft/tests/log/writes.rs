//! Tests writing to the log: group commit, fatal errors, conflicts, purges, and random operations against a model.
//! Helpers take a term and then indexes, and `options` takes the size of a segment (a log file).

use std::{
    env,
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
};

use moim_raft::{
    disk::log::{Log, WalOptions},
    error::Error,
    wire::WireVote,
};
use openraft::storage::{RaftLogReader, RaftLogStorage};

use crate::{
    log_test_rig::{self, LogContents, LogTestRig, entry, options, queue_append, segments},
    temp_directory,
};

fn options_with_sync_hook(
    segment_bytes: u64,
    before_sync: impl Fn(&File) -> io::Result<()> + Send + Sync + 'static,
) -> WalOptions {
    WalOptions {
        sync: Arc::new(move |file| before_sync(file).and_then(|()| file.sync_data())),
        ..options(segment_bytes)
    }
}

#[tokio::test]
async fn appends_queued_during_a_sync_are_batched_and_complete_in_order() {
    const APPEND_COUNT: u64 = 100;
    let dir = temp_directory::temp_dir();
    let (unblock_syncs, gate) = mpsc::channel::<()>();
    let gate = std::sync::Mutex::new(gate);
    let syncs = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&syncs);
    // The first sync blocks until `unblock_syncs` is dropped, when everything is queued.
    let options = options_with_sync_hook(1 << 20, move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        let _ = gate.lock().unwrap().recv();
        Ok(())
    });
    let mut log = Log::open(dir.path(), options).unwrap();
    let mut outcomes = Vec::new();
    for index in 0..APPEND_COUNT {
        let mut outcome = queue_append(&mut log, 1, index..index + 1).await.unwrap();
        assert!(outcome.try_recv().is_err(), "completed before its sync");
        assert_eq!(log.try_get_log_entries(index..=index).await.unwrap(), [entry(1, index)], "readable at once");
        outcomes.push(outcome);
    }
    drop(unblock_syncs);

    outcomes.pop().unwrap().await.unwrap().unwrap();
    for outcome in &mut outcomes {
        outcome.try_recv().expect("completed before the last one").unwrap();
    }
    let syncs = syncs.load(Ordering::SeqCst);
    assert!(syncs <= 3, "{syncs} syncs for {APPEND_COUNT} appends");
}

#[tokio::test]
async fn first_failed_sync_fails_all_pending_and_later_writes() {
    let dir = temp_directory::temp_dir();
    let syncs = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&syncs);
    // Only the second sync fails, so a log that retried would succeed.
    let options = options_with_sync_hook(1 << 20, move |_| match counted.fetch_add(1, Ordering::SeqCst) {
        1 => Err(io::Error::other("no more disk")),
        _ => Ok(()),
    });
    let mut rig = LogTestRig::new(Log::open(dir.path(), options).unwrap());
    rig.append(1, 0..5).await;
    let mut waiting = Vec::new();
    for index in 5..50 {
        match queue_append(&mut rig.log, 1, index..index + 1).await {
            Ok(outcome) => waiting.push(outcome),
            Err(e) => assert!(e.to_string().contains("no more disk"), "{e}"),
        }
    }
    for outcome in waiting {
        let error = outcome.await.expect("every append completes").unwrap_err();
        assert!(error.to_string().contains("no more disk"), "{error}");
    }
    assert!(matches!(rig.log.wait_for_failure().await, Error::Fatal(why) if why.contains("no more disk")));

    let vote = WireVote { term: 2, node: 1, committed: false }.into();
    assert!(rig.log.save_vote(&vote).await.is_err());
    assert!(queue_append(&mut rig.log, 1, 50..51).await.is_err());
    assert!(rig.log.truncate_after(None).await.is_err());
    assert!(matches!(rig.log.close().await, Err(Error::Fatal(_))));
    assert_eq!(syncs.load(Ordering::SeqCst), 2, "nothing is retried");

    let LogTestRig { log, expected: written } = rig;
    drop(log);
    let recovered = LogContents::read_from(&Log::open(dir.path(), log_test_rig::options(1 << 20)).unwrap()).await;
    assert!(written.is_prefix_of(&recovered), "{recovered:?}");
}

#[tokio::test]
async fn a_panic_of_the_syncing_thread_fails_all_pending_writes() {
    let dir = temp_directory::temp_dir();
    // Dropping the log waits for the blocked sync, so a failing test would hang unless `unblock_syncs` is dropped
    // first. Variables are dropped in reverse order, which is why `log` is declared here.
    let mut log;
    let (unblock_syncs, gate) = mpsc::channel::<()>();
    let gate = std::sync::Mutex::new(gate);
    let options = options_with_sync_hook(1 << 20, move |_| {
        let _ = gate.lock().unwrap().recv();
        panic!("the flusher dies")
    });
    log = Log::open(dir.path(), options).unwrap();
    let mut waiting = Vec::new();
    for index in 0..20 {
        waiting.push(queue_append(&mut log, 1, index..index + 1).await.unwrap());
    }
    drop(unblock_syncs);
    for outcome in waiting {
        outcome.await.expect("every append completes").unwrap_err();
    }
    assert!(matches!(log.wait_for_failure().await, Error::Fatal(why) if why.contains("panicked")));
    assert!(queue_append(&mut log, 1, 20..21).await.is_err());
}

#[tokio::test]
async fn writes_to_a_closed_log_fail() {
    let dir = temp_directory::temp_dir();
    let mut log = Log::open(dir.path(), options(1 << 20)).unwrap();
    log.close().await.unwrap();
    log.close().await.expect("closing is idempotent");
    let outcome = queue_append(&mut log, 1, 0..1).await.unwrap().await.unwrap();
    assert!(outcome.unwrap_err().to_string().contains("closed"));
}

/// The tests below run this in a child process. It writes until it fails.
#[tokio::test]
#[ignore = "a child of other tests"]
async fn child_that_writes() {
    let Some(dir) = env::var_os("MOIM_TEST_DIR") else { return };
    let mut log = Log::open(Path::new(&dir), options(1 << 20)).unwrap();
    for index in 0.. {
        let outcome = match queue_append(&mut log, 1, index..index + 1).await {
            Ok(outcome) => outcome.await.unwrap(),
            Err(e) => Err(e),
        };
        match outcome {
            Ok(()) => println!("acknowledged {index}"),
            Err(_) => break,
        }
    }
    log.wait_for_failure().await;
    assert!(queue_append(&mut log, 1, 0..1).await.is_err());
}

/// With a file size limit, the kernel writes what fits and then fails, leaving a torn write as a full disk does.
#[tokio::test]
async fn a_full_disk_stops_the_log_and_loses_nothing_acknowledged() {
    let dir = temp_directory::temp_dir();
    let limit_file_size_without_signal = "trap '' XFSZ; ulimit -f 16";
    let run_child = "exec \"$0\" writes::child_that_writes --exact --ignored --nocapture";
    let child = Command::new("sh")
        .args(["-c", &format!("{limit_file_size_without_signal}; {run_child}")])
        .arg(env::current_exe().unwrap())
        .env("MOIM_TEST_DIR", dir.path())
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&child.stdout).into_owned();
    assert!(child.status.success(), "{stdout}{}", String::from_utf8_lossy(&child.stderr));
    let acknowledged = stdout.lines().filter(|line| line.contains("acknowledged ")).count() as u64;
    assert!(acknowledged > 20, "{stdout}");

    let mut rig = LogTestRig::new(Log::open(dir.path(), options(1 << 20)).unwrap());
    let recovered = LogContents::read_from(&rig.log).await.entries.len() as u64;
    assert!(recovered >= acknowledged, "{recovered} of {acknowledged}");
    rig.append(2, recovered..recovered + 3).await;
}

#[tokio::test]
async fn a_killed_process_loses_nothing_acknowledged() {
    let dir = temp_directory::temp_dir();
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["writes::child_that_writes", "--exact", "--ignored", "--nocapture"])
        .env("MOIM_TEST_DIR", dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let stdout = BufReader::new(child.stdout.take().unwrap()).lines().map(|line| line.unwrap());
    let acknowledged = stdout.filter(|line| line.contains("acknowledged ")).take(300).count();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(acknowledged, 300);
    let recovered = LogContents::read_from(&Log::open(dir.path(), options(1 << 20)).unwrap()).await;
    assert!(recovered.entries.len() >= acknowledged, "{}", recovered.entries.len());
}

/// Entries of an older term replace those of a newer term, also across a segment boundary.
#[tokio::test]
async fn entries_that_replace_a_longer_conflicting_tail_are_readable() {
    for segment_bytes in [1, 300, 1 << 20] {
        for cache_bytes in [0, 700, 1 << 20] {
            assert_replacing_entries_are_readable(|| WalOptions { cache_bytes, ..options(segment_bytes) }).await;
        }
    }
}

async fn assert_replacing_entries_are_readable(options: impl Fn() -> WalOptions) {
    let dir = temp_directory::temp_dir();
    let mut rig = LogTestRig::new(Log::open(dir.path(), options()).unwrap());
    rig.append(2, 0..10).await;
    for index in 10..22 {
        rig.append(3, index..index + 1).await;
    }
    rig.truncate(10).await;
    rig.append(2, 10..13).await;
    rig.append(4, 13..16).await;
    let written = rig.expected.clone();
    assert_eq!(LogContents::read_from(&rig.log).await, written);
    assert_eq!(rig.log.try_get_log_entries(8..15).await.unwrap().len(), 7);

    rig.log.close().await.unwrap();
    drop(rig);
    let mut log = Log::open(dir.path(), options()).unwrap();
    assert_eq!(LogContents::read_from(&log).await, written);
    assert_eq!(log.try_get_log_entries(8..15).await.unwrap().len(), 7);
}

#[tokio::test]
async fn purge_removes_segments_and_keeps_the_vote() {
    let dir = temp_directory::temp_dir();
    let mut rig = LogTestRig::new(Log::open(dir.path(), options(300)).unwrap());
    rig.vote(7).await;
    for index in 0..100 {
        rig.append(7, index..index + 1).await;
    }
    rig.purge(98).await;
    rig.append(7, 100..101).await;
    let written = rig.expected.clone();
    rig.log.close().await.unwrap();
    assert!(segments(dir.path()).len() <= 2, "{:?}", segments(dir.path()));
    let on_disk: u64 = segments(dir.path()).iter().map(|path| path.metadata().unwrap().len()).sum();
    assert_eq!(rig.log.size_bytes(), on_disk);
    drop(rig);
    assert_eq!(LogContents::read_from(&Log::open(dir.path(), options(300)).unwrap()).await, written);
}

#[tokio::test]
async fn a_purge_beyond_the_last_entry_advances_the_logs_end() {
    let dir = temp_directory::temp_dir();
    let mut rig = LogTestRig::new(Log::open(dir.path(), options(100)).unwrap());
    rig.append(1, 0..5).await;
    rig.purge(40).await;
    let term_of_purge = 9;
    assert!(queue_append(&mut rig.log, term_of_purge, 5..6).await.is_err(), "the next index is 41, no longer 5");
    rig.append(term_of_purge, 41..43).await;
    let written = rig.expected.clone();
    drop(rig);
    assert_eq!(LogContents::read_from(&Log::open(dir.path(), options(100)).unwrap()).await, written);
}

#[tokio::test]
async fn commit_point_survives_reopening_and_costs_no_sync() {
    let dir = temp_directory::temp_dir();
    let syncs = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&syncs);
    let options = options_with_sync_hook(1 << 20, move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        Ok(())
    });
    let mut log = Log::open(dir.path(), options).unwrap();
    let synced = queue_append(&mut log, 1, 0..9).await.unwrap();
    synced.await.unwrap().unwrap();
    for index in 0..9 {
        log.save_committed(Some(log_test_rig::log_id(1, index))).await.unwrap();
    }
    let synced = queue_append(&mut log, 1, 9..10).await.unwrap();
    synced.await.unwrap().unwrap();
    assert_eq!(syncs.load(Ordering::SeqCst), 2, "one sync for each append");
    drop(log);
    let mut log = Log::open(dir.path(), log_test_rig::options(1 << 20)).unwrap();
    assert_eq!(log.read_committed().await.unwrap(), Some(log_test_rig::log_id(1, 8)));
}

#[tokio::test]
async fn one_read_is_bounded_in_bytes_but_never_empty() {
    let dir = temp_directory::temp_dir();
    let mut log = Log::open(dir.path(), options(64 << 20)).unwrap();
    let big = |index| {
        let payload = moim_raft::wire::WirePayload::Normal(vec![7; 1536 << 10].into());
        let id = moim_raft::wire::WireLogId { term: 1, node: 1, index };
        moim_raft::wire::WireEntry { id, payload }.try_into().unwrap()
    };
    log.append([0, 1, 2, 3].map(big), openraft::storage::IOFlushed::noop()).await.unwrap();
    assert_eq!(
        log.limited_get_log_entries(0, 4).await.unwrap().len(),
        2,
        "two entries of 1.5 MiB fit the limit of 4 MiB"
    );
    assert_eq!(log.limited_get_log_entries(3, 4).await.unwrap().len(), 1);
    assert_eq!(log.try_get_log_entries(0..4).await.unwrap().len(), 4);
}

struct LinearCongruentialRng(u64);

impl LinearCongruentialRng {
    fn next_below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

#[derive(Clone, Copy)]
enum Operation {
    Vote,
    Truncate,
    Purge,
    Reopen,
    Append,
}

impl Operation {
    fn draw(rng: &mut LinearCongruentialRng, entry_count: u64) -> Self {
        match rng.next_below(10) {
            0 => Self::Vote,
            1 if entry_count > 0 => Self::Truncate,
            2 if entry_count > 0 => Self::Purge,
            3 => Self::Reopen,
            _ => Self::Append,
        }
    }
}

#[tokio::test]
async fn random_log_operations_agree_with_the_model() {
    for seed in 0..20 {
        let dir = temp_directory::temp_dir();
        let mut rng = LinearCongruentialRng(seed);
        let cache_bytes = [0, 400, 1 << 20, 1500][seed as usize % 4];
        let segment_bytes = [1, 200, 2000][seed as usize % 3];
        let options = || WalOptions { cache_bytes, ..options(segment_bytes) };
        let mut rig = LogTestRig::new(Log::open(dir.path(), options()).unwrap());
        let mut term = 1;
        // The log holds the indexes `first..next`.
        let mut first = 0;
        let mut next = 0;
        for step in 0..120 {
            match Operation::draw(&mut rng, next - first) {
                Operation::Vote => {
                    term += 1;
                    rig.vote(term).await;
                }
                Operation::Truncate => {
                    next = first + rng.next_below(next - first);
                    if first == 0 {
                        next += 1; // Never truncate entry 0.
                    }
                    rig.truncate(next).await;
                }
                Operation::Purge => {
                    let last_purged = first + rng.next_below(next - first);
                    rig.purge(last_purged).await;
                    first = last_purged + 1;
                }
                Operation::Reopen => {
                    let closes_cleanly = rng.next_below(2) == 0;
                    if closes_cleanly {
                        rig.log.close().await.unwrap();
                    }
                    let LogTestRig { log, expected: written } = rig;
                    drop(log);
                    rig = LogTestRig { log: Log::open(dir.path(), options()).unwrap(), expected: written };
                }
                Operation::Append => {
                    let count = 1 + rng.next_below(4);
                    rig.append(term, next..next + count).await;
                    next += count;
                }
            }
            assert_eq!(LogContents::read_from(&rig.log).await, rig.expected, "seed {seed} step {step}");
        }
    }
}
