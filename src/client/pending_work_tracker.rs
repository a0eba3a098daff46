//! Tracks work in progress that something else must wait for, such as handlers before a planned stop, or a commit
//! before the next packet.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{Acquire, Release},
        },
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// Tracks running jobs, so that others can wait for them. Cheap to clone.
#[derive(Clone, Default)]
pub struct JobTracker(Arc<JobTrackerInner>);

#[derive(Default)]
struct JobTrackerInner {
    jobs: Mutex<RunningJobs>,
    /// True while any job is running. Every write to a client reads this without taking the lock.
    is_busy: AtomicBool,
    ended: Notify,
}

#[derive(Default)]
struct RunningJobs {
    next_number: u64,
    running: BTreeSet<u64>,
}

/// Counts a job as running until dropped.
pub struct JobGuard {
    tracker: JobTracker,
    number: u64,
}

impl JobTracker {
    pub fn begin(&self) -> JobGuard {
        let mut jobs = self.0.jobs.lock();
        let number = jobs.next_number;
        jobs.next_number += 1;
        jobs.running.insert(number);
        self.0.is_busy.store(true, Release);
        JobGuard { tracker: self.clone(), number }
    }

    pub fn is_idle(&self) -> bool {
        !self.0.is_busy.load(Acquire)
    }

    /// Waits for the jobs that are running now, ignoring any that begin later.
    pub fn wait_for_current_jobs(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        self.clone().wait_for_jobs_below(self.0.jobs.lock().next_number)
    }

    pub async fn wait_until_idle(&self) {
        self.clone().wait_for_jobs_below(u64::MAX).await;
    }

    async fn wait_for_jobs_below(self, number: u64) {
        loop {
            let ended = self.0.ended.notified();
            if self.0.jobs.lock().running.first().is_none_or(|oldest| *oldest >= number) {
                return;
            }
            ended.await;
        }
    }
}

impl Drop for JobGuard {
    fn drop(&mut self) {
        let Self { tracker: JobTracker(tracker), number } = self;
        let mut jobs = tracker.jobs.lock();
        jobs.running.remove(number);
        tracker.is_busy.store(!jobs.running.is_empty(), Release);
        drop(jobs);
        tracker.ended.notify_waiters();
    }
}

/// The application's work in progress for one client.
#[derive(Default)]
pub struct ClientAppWork {
    /// The client's events whose handlers have not returned, and acks that the client owes.
    pub handlers: JobTracker,
    /// The client's events that are waiting for the application's backend.
    pub hooks: JobTracker,
    /// Changes to the client's sockets that are not in the log yet, and CONNECTs that socketioxide has not finished.
    /// Packets emitted after such a job wait for it.
    pub commits: JobTracker,
    /// The deadline and the job in `handlers` of each ack that the client owes, sorted by deadline.
    acks: Mutex<Vec<(Instant, JobGuard)>>,
    is_closing: AtomicBool,
}

impl ClientAppWork {
    /// Records that an ack is requested from the client.
    pub fn expect_ack(&self, timeout: Duration) {
        const CLIENT_ACK_TIMEOUT_MAX: Duration = Duration::from_secs(86_400);
        let now = Instant::now();
        self.expire_acks(now);
        let mut acks = self.acks.lock();
        let deadline = now + timeout.min(CLIENT_ACK_TIMEOUT_MAX);
        let index = acks.partition_point(|(other, _)| *other <= deadline);
        acks.insert(index, (deadline, self.handlers.begin()));
    }

    /// Records acks from the client. Only socketioxide knows their ids, so they are matched to the nearest deadlines.
    pub(in crate::client) fn record_acks(&self, count: usize) {
        if count > 0 {
            self.expire_acks(Instant::now());
            let mut acks = self.acks.lock();
            let count = count.min(acks.len());
            acks.drain(..count);
        }
    }

    pub fn expire_acks(&self, now: Instant) {
        let mut acks = self.acks.lock();
        let expired = acks.partition_point(|(deadline, _)| *deadline <= now);
        acks.drain(..expired);
    }

    /// Records that the connection is about to be closed, so that no further event can be acked.
    pub fn mark_closing(&self) {
        self.is_closing.store(true, Release);
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing.load(Acquire)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn later_jobs_do_not_make_a_wait_longer() {
        let work = JobTracker::default();
        let first = work.begin();
        let second = work.begin();
        let mut running = Box::pin(work.wait_for_current_jobs());
        let _later = work.begin();
        drop(second);
        assert_eq!((&mut running).now_or_never(), None);
        drop(first);
        assert_eq!(running.now_or_never(), Some(()));
        assert_eq!(work.wait_until_idle().now_or_never(), None, "the later job is still running");
    }

    #[test]
    fn ack_is_pending_until_it_arrives_or_times_out() {
        const HOUR: Duration = Duration::from_secs(3600);
        let work = ClientAppWork::default();
        [HOUR * 3, HOUR].into_iter().for_each(|timeout| work.expect_ack(timeout));
        work.record_acks(1);
        work.expire_acks(Instant::now() + HOUR * 2);
        assert!(!work.handlers.is_idle(), "the ack was matched to the nearer deadline, so the later one remains");
        work.expire_acks(Instant::now() + HOUR * 3);
        assert!(work.handlers.is_idle());
    }
}
