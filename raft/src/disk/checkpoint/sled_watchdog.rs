//! Exits the process when sled hangs.
//!
//! sled can search damaged files forever for a leaf that does not exist. The searching thread holds locks that all
//! others need, and only exiting stops it. A watchdog thread therefore checks that calls into sled return. If one does
//! not, it logs why, marks the checkpoint as damaged and exits, and the next start rebuilds the checkpoint.
//!
//! A slow machine must never trigger this. Shared storage or CPUs can stall for a minute, which would kill many healthy
//! nodes at once. Time therefore does not count while the disk is stalled, the writer thread waits for a CPU, or the
//! process is paused. Since that can delay the exit by minutes, the watchdog warns early about any slow call.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use super::{SledHealth, state_directory};

#[derive(Clone, Copy, Debug)]
pub struct SledTimeouts {
    /// For reading one pair. That touches at most one page, so only a broken disk takes this long.
    pub read: Duration,
    /// For writing a checkpoint, or one part of a snapshot.
    pub write: Duration,
}

impl Default for SledTimeouts {
    fn default() -> Self {
        Self { read: Duration::from_secs(20), write: Duration::from_secs(60) }
    }
}

/// A disk counts as stalled if one small write takes this long.
const DISK_STALL_THRESHOLD: Duration = Duration::from_secs(1);
const DISK_PROBE_FILE: &str = "scratch";

const SLED_FAILURE_EXIT_CODE: i32 = 1;
/// Gives a logging thread time to write before the exit, since a library cannot flush the logger.
const LOG_FLUSH_DELAY: Duration = Duration::from_millis(200);

/// Shows the watchdog whether the reader or the writer is in a call to sled. The counter is odd during a call.
#[derive(Clone, Debug, Default)]
pub struct SledCallHeartbeat(Arc<AtomicU64>);

impl SledCallHeartbeat {
    pub fn watch_call<T>(&self, call: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Ordering::Relaxed);
        let result = call();
        self.0.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Suspends the watch inside a watched call. The nested increment makes the counter even, as it is between calls.
    pub fn run_unwatched<T>(&self, part: impl FnOnce() -> T) -> T {
        self.watch_call(part)
    }

    /// Reports that a long call is making progress. Adding two changes the counter but keeps it odd.
    pub fn report_progress(&self) {
        self.0.fetch_add(2, Ordering::Relaxed);
    }

    fn counter_value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Polls the reader's and writer's heartbeats until the sender of `closed` is dropped.
pub fn run_sled_watchdog(dir: &Path, health: &SledHealth, timeouts: SledTimeouts, closed: &Receiver<()>) {
    let poll_interval = timeouts.read / 8;
    // Each heartbeat has two timers. An exit timer ignores time lost to a slow machine, but a warning timer counts it.
    let mut exit_timers = [
        CallTimer::new(&health.read_heartbeat, timeouts.read),
        CallTimer::new(&health.write_heartbeat, timeouts.write),
    ];
    let warning_timer_for = |exit_timer: &CallTimer| CallTimer::new(&exit_timer.heartbeat, exit_timer.timeout / 4);
    let mut warning_timers = exit_timers.each_ref().map(warning_timer_for);
    let mut last_cpu_wait = health.cpu_wait.total();
    while let Err(RecvTimeoutError::Timeout) = closed.recv_timeout(poll_interval) {
        for slow_for in warning_timers.iter_mut().filter_map(|timer| timer.advance_and_report_once(poll_interval)) {
            tracing::warn!(
                "the checkpoint in {} has been unresponsive for {slow_for:?}. Keep this node running: it continues if \
                 the machine is only slow, and exits automatically if the checkpoint is damaged",
                dir.display()
            );
        }
        // Count poll intervals, because a clock keeps running while the process is paused. The writer's CPU wait is
        // subtracted for readers too, because they may need a lock that the writer holds.
        let cpu_wait = health.cpu_wait.total();
        let new_cpu_wait = cpu_wait.saturating_sub(last_cpu_wait);
        last_cpu_wait = cpu_wait;
        let elapsed = poll_interval.saturating_sub(new_cpu_wait);
        if advance_exit_timers(&mut exit_timers, elapsed, || is_disk_responsive(dir)).is_some() {
            // Report the whole wait, which only the warning timers have counted.
            let hang = warning_timers.iter().map(|timer| timer.stuck_for).max().unwrap_or_default();
            let path = state_directory::current_sled_dir_path(dir).ok().flatten().unwrap_or_else(|| PathBuf::from(dir));
            health.report_damage(&path, &format!("sled has not responded for {hang:.0?}"));
            std::thread::sleep(LOG_FLUSH_DELAY);
            std::process::exit(SLED_FAILURE_EXIT_CODE);
        }
    }
}

/// Returns how long a call has been stuck, if it has timed out. Once a timer is halfway to its timeout, the disk is
/// probed. A stalled disk resets all timers, because a call that waits for the disk is not stuck.
fn advance_exit_timers(
    timers: &mut [CallTimer],
    elapsed: Duration,
    disk_responds: impl FnOnce() -> bool,
) -> Option<Duration> {
    timers.iter_mut().for_each(|timer| timer.advance(elapsed));
    if timers.iter().any(|timer| timer.stuck_for >= timer.timeout / 2) && !disk_responds() {
        timers.iter_mut().for_each(|timer| timer.stuck_for = Duration::ZERO);
    }
    // Check the heartbeats again, because a call may have returned or made progress during the probe.
    timers.iter_mut().for_each(|timer| timer.advance(Duration::ZERO));
    timers.iter().find(|timer| timer.stuck_for >= timer.timeout).map(|timer| timer.stuck_for)
}

/// True if the disk completes a small write in time. An error counts as a response.
fn is_disk_responsive(dir: &Path) -> bool {
    let scratch = dir.join(DISK_PROBE_FILE);
    let began = Instant::now();
    if let Ok(mut file) = File::create(&scratch)
        && file.write_all(b"?").is_ok()
    {
        _ = file.sync_all();
    }
    _ = fs::remove_file(&scratch);
    began.elapsed() < DISK_STALL_THRESHOLD
}

struct CallTimer {
    heartbeat: SledCallHeartbeat,
    timeout: Duration,
    last_count: u64,
    /// Time since the current call last made progress.
    stuck_for: Duration,
}

impl CallTimer {
    fn new(heartbeat: &SledCallHeartbeat, timeout: Duration) -> Self {
        Self { heartbeat: heartbeat.clone(), timeout, last_count: heartbeat.counter_value(), stuck_for: Duration::ZERO }
    }

    /// Adds `elapsed` to `stuck_for`, or resets it if the call has made progress or returned.
    fn advance(&mut self, elapsed: Duration) {
        let count = self.heartbeat.counter_value();
        let is_in_call = !count.is_multiple_of(2);
        let is_stuck = is_in_call && count == self.last_count;
        self.last_count = count;
        self.stuck_for = if is_stuck { self.stuck_for + elapsed } else { Duration::ZERO };
    }

    /// Like `advance`, but returns `stuck_for` if it has just reached the timeout.
    fn advance_and_report_once(&mut self, elapsed: Duration) -> Option<Duration> {
        let was_in_time = self.stuck_for < self.timeout;
        self.advance(elapsed);
        (was_in_time && self.stuck_for >= self.timeout).then_some(self.stuck_for)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::{
            checkpoint::{AppliedPoint, Checkpoints, LoadedCheckpoint, sled_directory::SLED_BATCH_PAIRS},
            snapshot::Snapshots,
        },
        wire::{WireMembership, WireStoredMembership},
    };

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn healthy_disk() -> bool {
        true
    }

    fn stalled_disk() -> bool {
        false
    }

    #[test]
    fn a_call_is_stuck_when_it_makes_no_progress_within_the_limit() {
        let heartbeat = SledCallHeartbeat::default();
        let mut timers = [CallTimer::new(&heartbeat, TIMEOUT)];
        let mut after = |elapsed| advance_exit_timers(&mut timers, elapsed, healthy_disk);
        assert_eq!([after(TIMEOUT), after(TIMEOUT)], [None; 2], "there is no call");
        heartbeat.watch_call(|| {
            assert_eq!(after(TIMEOUT), None, "the call has just begun");
            assert_eq!(after(TIMEOUT / 2), None);
            heartbeat.report_progress();
            assert_eq!(after(TIMEOUT), None, "the call made progress");
            heartbeat.run_unwatched(|| {
                assert_eq!([after(TIMEOUT), after(TIMEOUT)], [None; 2], "this part may take any time")
            });
            assert_eq!(after(TIMEOUT), None, "the first poll only notes the new counter");
            assert_eq!(after(TIMEOUT / 2), None);
            assert_eq!(after(TIMEOUT / 2), Some(TIMEOUT));
        });
        assert_eq!(after(TIMEOUT), None, "the call has ended");
    }

    #[test]
    fn a_call_that_waits_for_a_stalled_disk_is_not_stuck() {
        let heartbeat = SledCallHeartbeat::default();
        let mut timers = [CallTimer::new(&heartbeat, TIMEOUT), CallTimer::new(&heartbeat, TIMEOUT)];
        heartbeat.watch_call(|| {
            assert_eq!(advance_exit_timers(&mut timers, TIMEOUT, healthy_disk), None, "the calls have just begun");
            assert_eq!(advance_exit_timers(&mut timers, TIMEOUT, stalled_disk), None, "the disk has stalled");
            let progress_during_probe = || {
                heartbeat.report_progress();
                true
            };
            assert_eq!(
                advance_exit_timers(&mut timers, TIMEOUT, progress_during_probe),
                None,
                "the calls made progress during the probe"
            );
            assert_eq!(advance_exit_timers(&mut timers, TIMEOUT, healthy_disk), Some(TIMEOUT));
        });
    }

    #[test]
    fn each_slow_call_gets_one_warning() {
        let heartbeat = SledCallHeartbeat::default();
        let mut timer = CallTimer::new(&heartbeat, TIMEOUT);
        let mut four_polls = || [TIMEOUT / 2; 4].map(|elapsed| timer.advance_and_report_once(elapsed));
        for _ in 0..2 {
            let warnings = heartbeat.watch_call(&mut four_polls);
            assert_eq!(
                warnings,
                [None, None, Some(TIMEOUT), None],
                "one poll notices the call, and two add up to the timeout"
            );
        }
        assert_eq!(four_polls(), [None; 4], "there is no call");
    }

    #[test]
    fn disk_probe_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(is_disk_responsive(dir.path()));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn checkpoint_reports_progress_with_each_batch() {
        const TEST_CHECKPOINT_BATCHES: u64 = 4;
        const ANY_TABLE: u8 = 0x30;
        let dir = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
        let (mut checkpoints, LoadedCheckpoint { mut kv, .. }) =
            Checkpoints::open(&dir.path().join("state"), &snapshots).unwrap();
        let health = checkpoints.health();
        health.progress.subscribe().wait_for(|progress| progress.verified).await.unwrap();
        let before = health.write_heartbeat.counter_value();
        for n in 0..TEST_CHECKPOINT_BATCHES * SLED_BATCH_PAIRS as u64 {
            kv.put([&[ANY_TABLE][..], &n.to_be_bytes()].concat().into(), [].into());
        }
        let membership =
            WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
        let point = AppliedPoint { applied: None, membership, hash: kv.sum().hash, pairs: kv.sum().pairs };
        checkpoints.checkpoint(kv.freeze(), point);
        checkpoints.wait_idle().await.unwrap();
        let increments_per_report = 2;
        let progress_reports = (health.write_heartbeat.counter_value() - before) / increments_per_report;
        assert!(progress_reports >= TEST_CHECKPOINT_BATCHES);
    }
}
