//! The watchdog that exits the process when sled hangs.
//!
//! sled was seen to search damaged files forever for a leaf that does not exist, without an error. The thread that
//! searches holds locks that all other threads need, and only the end of the process stops it. So a watchdog thread
//! checks that calls into sled return. If one does not, it logs why, marks the checkpoint as damaged and exits the
//! process. The next start rebuilds the checkpoint.
//!
//! Invariants: a slow machine ends no process. Storage or processors that many nodes share may stall for a minute, and
//! all of the nodes would end at once, each with an intact checkpoint. So a call is not charged with the time in which
//! the disk has stalled, the writing thread waits for a processor, or the process is paused.

use std::{
    fs::{self, File},
    io::Write,
    mem,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use super::{SledHealth, directory};

/// Timeouts for calls into sled.
#[derive(Clone, Copy, Debug)]
pub struct SledPatience {
    /// Timeout for reading one pair. That reads at most one page from the disk, so only a broken disk takes this long.
    pub read: Duration,
    /// Timeout for a checkpoint, or for a part of a snapshot.
    pub write: Duration,
}

impl Default for SledPatience {
    fn default() -> Self {
        Self { read: Duration::from_secs(20), write: Duration::from_secs(60) }
    }
}

/// A disk that takes longer than this for one small write has stalled.
const STALLED: Duration = Duration::from_secs(1);
/// File that is written to probe the disk.
const SCRATCH: &str = "scratch";

/// Exit code of a process that is ended because of sled.
const EXIT_CODE: i32 = 1;

/// Heartbeat of one user of sled: a counter that is odd during a call.
#[derive(Clone, Debug, Default)]
pub struct Pulse(Arc<AtomicU64>);

impl Pulse {
    pub fn within<T>(&self, call: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Ordering::Relaxed);
        let done = call();
        self.0.fetch_add(1, Ordering::Relaxed);
        done
    }

    /// Runs a part of a call that may take any time. The counter is even meanwhile, as it is between two calls.
    pub fn unwatched<T>(&self, part: impl FnOnce() -> T) -> T {
        self.within(part)
    }

    /// Reports that a long call makes progress.
    pub fn step(&self) {
        self.0.fetch_add(2, Ordering::Relaxed);
    }

    fn now(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Polls the heartbeats of sled's users until the other end of `closed` is dropped.
pub fn run(dir: &Path, health: &SledHealth, patience: SledPatience, closed: &Receiver<()>) {
    let tick = patience.read / 8;
    let mut users =
        [WatchedCall::new(&health.reading, patience.read), WatchedCall::new(&health.writing, patience.write)];
    let mut waited = health.cpu_wait.total();
    while let Err(RecvTimeoutError::Timeout) = closed.recv_timeout(tick) {
        // Poll intervals are counted instead of reading a clock, which keeps running while the process is paused. The
        // writer thread's wait is subtracted for readers too, because they may need a lock that it holds.
        let before = mem::replace(&mut waited, health.cpu_wait.total());
        let passed = tick.saturating_sub(waited.saturating_sub(before));
        if let Some(stuck) = look(&mut users, passed, || answers(dir)) {
            let path = directory::current(dir).ok().flatten().unwrap_or_else(|| PathBuf::from(dir));
            health.damaged(&path, &format!("sled has not responded for {stuck:?}"));
            std::process::exit(EXIT_CODE);
        }
    }
}

/// Adds `elapsed` to the calls, and returns the duration of one that has timed out. The disk is probed from half of the
/// timeout on. If it has stalled, the durations of all calls are reset: so a call that waited for a disk which has just
/// recovered does not count as stuck.
fn look(users: &mut [WatchedCall], passed: Duration, disk_answers: impl FnOnce() -> bool) -> Option<Duration> {
    users.iter_mut().for_each(|user| user.add(passed));
    if users.iter().any(|user| user.inside >= user.patience / 2) && !disk_answers() {
        users.iter_mut().for_each(|user| user.inside = Duration::ZERO);
    }
    // A call may have ended while the disk was probed.
    users.iter_mut().for_each(|user| user.add(Duration::ZERO));
    users.iter().find(|user| user.inside >= user.patience).map(|user| user.inside)
}

/// True if the disk completes a small write in time. An error counts as a response.
fn answers(dir: &Path) -> bool {
    let (scratch, began) = (dir.join(SCRATCH), Instant::now());
    _ = File::create(&scratch).and_then(|mut file| file.write_all(b"?").and_then(|()| file.sync_all()));
    _ = fs::remove_file(&scratch);
    began.elapsed() < STALLED
}

struct WatchedCall {
    pulse: Pulse,
    patience: Duration,
    seen: u64,
    /// Duration of the current call since its last progress.
    inside: Duration,
}

impl WatchedCall {
    fn new(pulse: &Pulse, patience: Duration) -> Self {
        Self { pulse: pulse.clone(), patience, seen: pulse.now(), inside: Duration::ZERO }
    }

    /// Adds time to the current call. Its duration is reset if it has made progress or has ended.
    fn add(&mut self, passed: Duration) {
        let now = self.pulse.now();
        let is_waiting = mem::replace(&mut self.seen, now) == now && !now.is_multiple_of(2);
        self.inside = if is_waiting { self.inside + passed } else { Duration::ZERO };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::{
            checkpoint::{Checkpoints, Found, Point, directory::BATCH_PAIRS},
            snapshot::Snapshots,
        },
        wire::{WireMembership, WireStoredMembership},
    };

    const LIMIT: Duration = Duration::from_secs(60);

    #[test]
    fn a_call_is_stuck_when_it_makes_no_progress_within_the_limit() {
        let pulse = Pulse::default();
        let mut users = [WatchedCall::new(&pulse, LIMIT)];
        let mut after = |passed| look(&mut users, passed, || true);
        assert_eq!([after(LIMIT), after(LIMIT)], [None; 2], "there is no call");
        pulse.within(|| {
            assert_eq!(after(LIMIT), None, "the call has just begun");
            assert_eq!(after(LIMIT / 2), None);
            pulse.step();
            assert_eq!(after(LIMIT), None, "the call made progress");
            pulse.unwatched(|| assert_eq!([after(LIMIT), after(LIMIT)], [None; 2], "this part may take any time"));
            assert_eq!([after(LIMIT), after(LIMIT / 2), after(LIMIT / 2)], [None, None, Some(LIMIT)]);
        });
        assert_eq!(after(LIMIT), None, "the call has ended");
    }

    #[test]
    fn a_call_that_waits_for_a_stalled_disk_is_not_stuck() {
        let pulse = Pulse::default();
        let mut users = [WatchedCall::new(&pulse, LIMIT), WatchedCall::new(&pulse, LIMIT)];
        pulse.within(|| {
            assert_eq!(look(&mut users, LIMIT, || true), None, "the calls have just begun");
            assert_eq!(look(&mut users, LIMIT, || false), None, "the disk has stalled");
            let comes_back = || {
                pulse.step();
                true
            };
            assert_eq!(look(&mut users, LIMIT, comes_back), None, "the calls made progress during the test");
            assert_eq!(look(&mut users, LIMIT, || true), Some(LIMIT));
        });
    }

    #[test]
    fn a_disk_that_answers_is_left_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        assert!(answers(dir.path()));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_checkpoint_gets_on_with_each_batch() {
        const BATCHES: u64 = 4;
        let dir = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
        let (mut checkpoints, Found { mut kv, .. }) = Checkpoints::open(&dir.path().join("state"), &snapshots).unwrap();
        let health = checkpoints.health();
        health.progress.subscribe().wait_for(|progress| progress.verified).await.unwrap();
        let before = health.writing.now();
        for n in 0..BATCHES * BATCH_PAIRS as u64 {
            kv.put([&[0x30][..], &n.to_be_bytes()].concat().into(), [].into());
        }
        let membership =
            WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
        let point = Point { applied: None, membership, hash: kv.sum().hash, pairs: kv.sum().pairs };
        checkpoints.checkpoint(kv.freeze(), point);
        checkpoints.idle().await.unwrap();
        assert!(health.writing.now() - before >= 2 * BATCHES);
    }
}
