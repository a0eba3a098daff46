//! Runs the log under `strace`, to check the order of its writes and syncs and to inject errors into them.

use std::{
    collections::{HashMap, HashSet},
    env,
    path::Path,
    process::{Command, Output},
};

use moim_raft::disk::log::Log;
use openraft::storage::RaftLogStorage;

use crate::{
    log_test_rig::{self, LogContents, LogTestRig, options, queue_append},
    temp_directory,
};

/// Small enough that files are constantly created and removed.
const SEGMENT_BYTES: u64 = 300;
const ENTRY_COUNT: u64 = 40;
const FATAL_ERROR_PREFIX: &str = "final: ";

/// The tests below run this under `strace`. It appends and purges until it is done or fails.
#[tokio::test]
#[ignore = "a child of other tests"]
async fn child_that_writes() {
    let Some(dir) = env::var_os("MOIM_TEST_DIR") else { return };
    let mut log = match Log::open(Path::new(&dir), options(SEGMENT_BYTES)) {
        Ok(log) => log,
        Err(e) => return println!("did not open: {e}"),
    };
    let next = log.get_log_state().await.unwrap().last_log_id.map_or(0, |id| id.index + 1);
    for index in next..ENTRY_COUNT {
        let outcome = match queue_append(&mut log, 1, index..index + 1).await {
            Ok(outcome) => outcome.await.expect("every append completes"),
            Err(e) => Err(e),
        };
        if let Err(e) = outcome {
            println!("{FATAL_ERROR_PREFIX}{e}");
            log.wait_for_failure().await;
            assert!(queue_append(&mut log, 1, index..index + 1).await.is_err());
            return;
        }
        println!("acknowledged {index}");
        let is_purge_due = index % 16 == 15;
        if is_purge_due {
            log.purge(log_test_rig::log_id(1, index - 8)).await.unwrap();
        }
    }
    let _ = log.close().await;
}

fn run_under_strace(args: &[&str], dir: &Path) -> Output {
    Command::new("strace")
        .args(["-f", "-y"]) // Follow threads, and show the path of each file descriptor.
        .args(args)
        .arg(env::current_exe().unwrap())
        .args(["syscalls::child_that_writes", "--exact", "--ignored", "--nocapture"])
        .env("MOIM_TEST_DIR", dir)
        .output()
        .expect("strace runs")
}

#[tokio::test]
#[ignore = "needs strace"]
async fn an_error_at_the_nth_write_or_sync_is_final_and_loses_nothing_acknowledged() {
    let mut stopped_runs_per_fault = HashMap::new();
    for fault in ["pwrite64:error=EIO", "pwrite64:error=ENOSPC", "fdatasync:error=EIO", "fsync:error=EIO"] {
        // For a large `n`, the nth call may never happen, or happen only after the last ack.
        for n in (1..6).chain([9, 14, 23]) {
            let dir = temp_directory::temp_dir();
            let log_dir = dir.path().join("log");
            let inject = format!("inject={fault}:when={n}");
            let acknowledged = count_acks_under_fault(&inject, &log_dir);
            let stopped_runs = stopped_runs_per_fault.entry(fault).or_insert(0);
            if acknowledged < ENTRY_COUNT {
                *stopped_runs += 1;
            }
            assert_log_is_complete_and_writable(&log_dir, acknowledged, &inject).await;
        }
    }
    assert!(stopped_runs_per_fault.values().all(|runs| *runs >= 4), "the faults must hit: {stopped_runs_per_fault:?}");
}

fn count_acks_under_fault(inject: &str, log_dir: &Path) -> u64 {
    let child = run_under_strace(&["-e", "trace=pwrite64,fdatasync,fsync", "-e", inject], log_dir);
    let stdout = String::from_utf8_lossy(&child.stdout).into_owned();
    assert!(child.status.success(), "{inject}: {stdout}{}", String::from_utf8_lossy(&child.stderr));
    // An error's text may contain the word "acknowledged" too.
    let is_ack = |line: &&str| line.contains("acknowledged ") && !line.contains(FATAL_ERROR_PREFIX);
    stdout.lines().filter(is_ack).count() as u64
}

async fn assert_log_is_complete_and_writable(log_dir: &Path, acknowledged: u64, case: &str) {
    let mut rig = LogTestRig::new(Log::open(log_dir, options(SEGMENT_BYTES)).expect(case));
    let contents = LogContents::read_from(&rig.log).await;
    let state = rig.log.get_log_state().await.unwrap();
    let next = state.last_log_id.map_or(0, |id| id.index + 1);
    assert!(next >= acknowledged, "{case}: {next} of {acknowledged}");
    let first = state.last_purged_log_id.map_or(0, |id| id.index + 1);
    assert_eq!(contents.entries.len() as u64, next - first, "{case}: the log has a gap");
    rig.append(2, next..next + 3).await;
}

/// The number in the name of a *segment*, which is one of the log's files.
type SegmentNumber = String;

/// A write is recorded when it begins and a sync when it returns, so a write during a sync counts as coming before it.
#[derive(Debug)]
enum TracedSyscall {
    Created(SegmentNumber),
    Wrote(SegmentNumber),
    Synced(SegmentNumber),
    DirectorySynced,
    Removed,
    Acknowledged,
}

/// How `strace` shows the write of zeros that preallocates space. In a write of records, the fifth byte is never 0.
const ZERO_WRITE_PREFIX: &str = r#", "\0\0\0\0\0"#;

/// Reads the output of `strace -f -y`. A call that another thread interrupts begins on one line and returns on another.
fn parse_strace_output(trace: &str) -> Vec<TracedSyscall> {
    let mut unfinished_by_pid: HashMap<&str, &str> = HashMap::new();
    let mut out = Vec::new();
    for line in trace.lines() {
        let Some((pid, call)) = line.strip_prefix("[pid ").and_then(|line| line.split_once("] ")) else { continue };
        let returns = !call.ends_with("<unfinished ...>");
        let begins = !call.starts_with("<... ");
        // Only the first of two lines shows the arguments.
        let call = if begins { call } else { unfinished_by_pid.remove(pid).unwrap_or_default() };
        if !returns {
            unfinished_by_pid.insert(pid, call);
        }

        out.extend(classify_call(call, CallProgress { begins, returns }));
    }
    out
}

/// Which ends of a call one line of the trace shows. An uninterrupted call has both on the same line.
#[derive(Clone, Copy)]
struct CallProgress {
    begins: bool,
    returns: bool,
}

fn classify_call(call: &str, progress: CallProgress) -> Option<TracedSyscall> {
    let CallProgress { begins, returns } = progress;
    let segment = call.split('/').find_map(|part| part.split_once(".wal").map(|(number, _)| number.to_owned()));
    let is_create = call.starts_with("openat") && call.contains("O_CREAT");
    let is_write = call.starts_with("pwrite64");
    let is_preallocation = is_write && call.contains(ZERO_WRITE_PREFIX);
    let is_sync = call.starts_with("fdatasync") || call.starts_with("fsync");
    let is_on_log_directory = call.contains("/log>");
    let is_ack_on_stdout = call.starts_with("write(1") && call.contains("acknowledged");
    match segment {
        Some(segment) if is_create && begins => Some(TracedSyscall::Created(segment)),
        Some(_) if is_preallocation => None, // Nobody waits for these zeros.
        Some(segment) if is_write && begins => Some(TracedSyscall::Wrote(segment)),
        Some(segment) if is_sync && returns => Some(TracedSyscall::Synced(segment)),
        Some(_) if call.starts_with("unlink") && returns => Some(TracedSyscall::Removed),
        None if is_sync && returns && is_on_log_directory => Some(TracedSyscall::DirectorySynced),
        None if is_ack_on_stdout && begins => Some(TracedSyscall::Acknowledged),
        _ => None,
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn files_and_directory_are_synced_in_order_and_nothing_is_acknowledged_before_its_sync() {
    let dir = temp_directory::temp_dir();
    let calls = "trace=openat,pwrite64,fdatasync,fsync,unlink,write";
    let child = run_under_strace(&["-e", calls], &dir.path().join("log"));
    assert!(child.status.success());
    let trace = String::from_utf8_lossy(&child.stderr).into_owned();
    let mut unsynced_segments = HashSet::new();
    let mut is_directory_synced = true;
    let mut segment_awaiting_header = None;
    let mut created = 0;
    let mut removed = 0;
    let mut acknowledged = 0;
    for (at, syscall) in parse_strace_output(&trace).into_iter().enumerate() {
        match syscall {
            TracedSyscall::Created(file) => {
                assert!(unsynced_segments.is_empty(), "{at}: {file} is created before {unsynced_segments:?} is synced");
                is_directory_synced = false;
                segment_awaiting_header = Some(file);
                created += 1;
            }
            TracedSyscall::Wrote(file) => {
                // Only a new segment's header may be written before the directory is synced.
                if !is_directory_synced {
                    assert_eq!(
                        segment_awaiting_header.take(),
                        Some(file.clone()),
                        "{at}: records are written before the directory's sync"
                    );
                }
                let are_others_synced = unsynced_segments.iter().all(|other| *other == file);
                assert!(are_others_synced, "{at}: {file} is written before {unsynced_segments:?} is synced");
                unsynced_segments.insert(file);
            }
            TracedSyscall::Synced(file) => _ = unsynced_segments.remove(&file),
            TracedSyscall::DirectorySynced => is_directory_synced = true,
            TracedSyscall::Removed => {
                is_directory_synced = false;
                removed += 1;
            }
            TracedSyscall::Acknowledged => {
                assert!(unsynced_segments.is_empty(), "{at}: acknowledged before {unsynced_segments:?} is synced");
                acknowledged += 1;
            }
        }
    }
    assert!(is_directory_synced, "the last removal is not synced");
    assert!(created > 5 && removed > 2, "{created} created, {removed} removed\n{trace}");
    assert_eq!(acknowledged, ENTRY_COUNT, "{trace}");
}

/// After a failed sync, the kernel may treat the pages as clean, so that the next sync succeeds without writing them.
#[tokio::test]
#[ignore = "needs strace"]
async fn data_of_a_failed_sync_is_rewritten_at_reopening() {
    let dir = temp_directory::temp_dir();
    let log = dir.path().join("log");
    let child = run_under_strace(&["-e", "trace=fdatasync", "-e", "inject=fdatasync:error=EIO:when=4"], &log);
    assert!(String::from_utf8_lossy(&child.stdout).contains(FATAL_ERROR_PREFIX), "the fault must hit");
    let again = run_under_strace(&["-e", "trace=pwrite64,fdatasync,fsync"], &log);
    let trace = String::from_utf8_lossy(&again.stderr).into_owned();
    let first = parse_strace_output(&trace).into_iter().next();
    assert!(matches!(first, Some(TracedSyscall::Wrote(_))), "a write must precede any sync: {first:?}\n{trace}");
}
