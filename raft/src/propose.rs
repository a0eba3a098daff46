//! Proposals: how a command gets from any node into the log, in order and exactly once, or is refused.
//!
//! ```text
//! push(command, ticket) ─▶ queue ─▶ batches in flight ─▶ leader ─▶ log ─▶ this node's apply ─▶ player ─▶ ticket
//! ```
//!
//! A [`Ticket`] receives the command's outcome. A batch is *in flight* from leaving the queue until it is applied here.
//!
//! Invariants:
//! - A node's batches have consecutive sequence numbers, and `apply` executes only the next one. A retry is therefore
//!   idempotent, and a batch that overtakes another has no effect until it is resent.
//! - A ticket is resolved exactly once: by the player when it reaches the command, or with `unavailable`. In that case
//!   the command may still take effect, unless it never left the queue.
//! - A reply is computed by this node's own `apply`, so a proposer reads its own writes.
//! - When the node's incarnation ends, its queue is dropped, and the node continues under the next incarnation.

mod queue;
mod ticket;

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU16, AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};

use self::queue::ProposalQueue;
pub(crate) use self::ticket::PendingTicketCounter;
pub use self::{queue::TEXT_BYTES_MAX, ticket::Ticket};
use crate::{
    command::{Batch, Command, Incarnation},
    error::{Error, Result},
    level::{self, Level},
    observe::{MetricsObserverHandle, Observation},
    state::{AppliedCommand, BatchOutcome, BatchSkipReason},
};

#[doc(hidden)]
pub use crate::aliases::propose::*;

pub const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

struct InFlightBatch {
    incarnation: Incarnation,
    sequence: u64,
    tickets: Vec<Ticket>,
    started_at: Instant,
    /// True once the leader has reported that the batch is committed.
    is_committed: bool,
}

/// The last of this node's batches that was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnBatchProgress {
    pub incarnation: Incarnation,
    pub sequence: u64,
    /// True if the incarnation has ended.
    pub over: bool,
}

/// The queue, the batches in flight and the last applied batch. Shared by proposers, the batch sender and apply.
pub struct Proposals {
    queue: Mutex<ProposalQueue>,
    command_queued: Notify,
    /// Oldest first.
    in_flight: Mutex<VecDeque<InFlightBatch>>,
    progress: watch::Sender<OwnBatchProgress>,
    /// The incarnation that this process proposes in. `progress` shows an older one until its first batch is applied.
    incarnation: AtomicU64,
    level: AtomicU16,
    pub(crate) observer: MetricsObserverHandle,
}

impl Default for Proposals {
    fn default() -> Self {
        Self {
            queue: Mutex::new(ProposalQueue::refusing("this node has not started yet")),
            command_queued: Notify::new(),
            in_flight: Mutex::default(),
            progress: watch::channel(OwnBatchProgress::default()).0,
            incarnation: AtomicU64::new(0),
            level: level::BASE.into(),
            observer: MetricsObserverHandle::default(),
        }
    }
}

impl Proposals {
    pub fn begin_incarnation(&self, incarnation: Incarnation) {
        self.incarnation.store(incarnation, Ordering::Release);
    }

    /// This node's current incarnation; 0 before the first.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation.load(Ordering::Acquire)
    }

    pub fn set_level(&self, level: Level) {
        self.level.store(level, Ordering::Relaxed);
    }

    /// The cluster's [level](mod@level). Commands of a higher level are refused.
    pub fn level(&self) -> Level {
        self.level.load(Ordering::Relaxed)
    }

    /// True if the commands of this [feature](level) are accepted.
    pub fn cluster_supports(&self, feature: Level) -> bool {
        self.level() >= feature
    }

    /// Queues a command. The ticket gets `unavailable` at once if the queue is full or there is no quorum.
    pub fn push(&self, command: Command, ticket: Ticket) {
        let level = self.level();
        let mut queue = self.queue.lock();
        if let Some(why) = queue.refusal_reason(&command, level) {
            drop(queue);
            ticket.resolve(Err(why));
            return;
        }
        queue.push(command, ticket);
        drop(queue);
        self.command_queued.notify_one();
    }

    /// Queues a command, and waits until this node has played it.
    pub(crate) async fn push_and_wait(&self, command: Command) -> Result<AppliedCommand> {
        let (sender, receiver) = oneshot::channel();
        self.push(command, Ticket::with_result_channel(sender));
        receiver.await.unwrap_or_else(|_| Err(Error::unavailable("the store is closing")))
    }

    pub fn queued(&self) -> usize {
        self.queue.lock().len()
    }

    /// Refuses all proposals until [`Proposals::accept`], and fails those in the queue with `unavailable`.
    pub fn refuse(&self, why: &str) {
        let waiting = self.queue.lock().start_refusing(why);
        for ticket in waiting {
            ticket.resolve(Err(Error::unavailable(why)));
        }
    }

    pub fn accept(&self) {
        self.queue.lock().start_accepting();
    }

    /// Permanently fails all waiting and future proposals with `unavailable`, even after [`Proposals::accept`].
    pub fn close(&self, why: &str) {
        self.queue.lock().close(why);
        self.refuse(why);
        self.fail_in_flight(|_| true);
    }

    /// Waits for commands, and puts them in flight as the batch that follows `after`, which need not be applied yet.
    pub async fn next_batch(&self, node: u64, after: OwnBatchProgress) -> Batch {
        loop {
            if let Some(batch) = self.try_start_batch(node, after) {
                return batch;
            }
            self.command_queued.notified().await;
        }
    }

    pub(crate) async fn wait_for_commands(&self) {
        while self.queued() == 0 {
            self.command_queued.notified().await;
        }
    }

    fn try_start_batch(&self, node: u64, after: OwnBatchProgress) -> Option<Batch> {
        let (commands, tickets) = self.queue.lock().pop_batch();
        (!commands.is_empty()).then(|| self.start_batch(node, after.incarnation, after.sequence + 1, commands, tickets))
    }

    /// Puts a batch in flight, behind the earlier ones of its incarnation. Any other batch in flight fails.
    pub fn start_batch(
        &self,
        node: u64,
        incarnation: Incarnation,
        sequence: u64,
        commands: Vec<Command>,
        tickets: Vec<Ticket>,
    ) -> Batch {
        self.observer.notify(Observation::Batch(commands.len()));
        let is_predecessor = |flight: &InFlightBatch| flight.incarnation == incarnation && flight.sequence < sequence;
        self.fail_in_flight(|flight| !is_predecessor(flight));
        self.in_flight.lock().push_back(InFlightBatch {
            incarnation,
            sequence,
            tickets,
            started_at: Instant::now(),
            is_committed: false,
        });
        Batch { node, incarnation, sequence, stamp: 0, commands } // The leader sets the stamp.
    }

    /// Removes batches and drops them, which fails their tickets. The tickets' callbacks run outside the lock.
    fn fail_in_flight(&self, should_fail: impl Fn(&InFlightBatch) -> bool) {
        drop(self.take_in_flight(should_fail));
    }

    fn take_in_flight(&self, is_taken: impl Fn(&InFlightBatch) -> bool) -> VecDeque<InFlightBatch> {
        let mut in_flight = self.in_flight.lock();
        let (taken, kept) = in_flight.drain(..).partition(is_taken);
        *in_flight = kept;
        taken
    }

    /// Fails all timed-out proposals with `unavailable`. A batch stays in flight without its tickets, because no later
    /// batch can be applied before it.
    pub fn time_out(&self, now: Instant) {
        let is_late = |since: Instant| now.saturating_duration_since(since) >= PROPOSAL_TIMEOUT;
        let mut timed_out = self.queue.lock().pop_expired(is_late);
        for flight in self.in_flight.lock().iter_mut().filter(|flight| is_late(flight.started_at)) {
            timed_out.append(&mut flight.tickets);
        }
        for ticket in timed_out {
            ticket.resolve(Err(Error::unavailable("no quorum responded in time; the outcome is not known")));
        }
    }

    /// Records that the batches up to this sequence number are committed, and that later ones are not known to be.
    pub(crate) fn mark_committed_up_to(&self, sequence: u64) {
        self.in_flight.lock().iter_mut().for_each(|flight| flight.is_committed = flight.sequence <= sequence);
    }

    /// Age of the oldest batch in flight, if it has timed out and is not known to be committed.
    pub fn stuck_for(&self) -> Option<Duration> {
        self.uncommitted_for().filter(|time| *time >= PROPOSAL_TIMEOUT)
    }

    /// Age of the oldest batch in flight, unless it is known to be committed.
    pub(crate) fn uncommitted_for(&self) -> Option<Duration> {
        self.in_flight.lock().front().filter(|flight| !flight.is_committed).map(|flight| flight.started_at.elapsed())
    }

    /// Records that apply has reached a batch of this node. Returns its tickets in order, or none if it was skipped.
    pub fn complete_batch(&self, batch: &Batch, outcome: &BatchOutcome) -> Vec<Ticket> {
        match outcome {
            BatchOutcome::Applied(_) => {
                let progress =
                    OwnBatchProgress { incarnation: batch.incarnation, sequence: batch.sequence, over: false };
                self.record_progress(progress)
            }
            BatchOutcome::Skipped(BatchSkipReason::NotLive) => {
                self.end_incarnation(batch.incarnation);
                Vec::new()
            }
            // This process has not seen the batch applied, yet its sequence number is taken. Another process must
            // have used that number before the data directory was restored from an older state.
            BatchOutcome::Skipped(BatchSkipReason::Repeated) if self.is_in_flight(batch) => {
                self.end_incarnation(batch.incarnation);
                Vec::new()
            }
            BatchOutcome::Skipped(BatchSkipReason::Repeated | BatchSkipReason::TooEarly) => Vec::new(),
        }
    }

    fn is_in_flight(&self, batch: &Batch) -> bool {
        self.in_flight
            .lock()
            .iter()
            .any(|flight| flight.incarnation == batch.incarnation && flight.sequence == batch.sequence)
    }

    /// True if another process runs as this node: the log contains `incarnation`, which is later than our live one.
    pub fn is_superseded_by(&self, incarnation: Incarnation) -> bool {
        self.is_incarnation_live() && incarnation > self.incarnation()
    }

    /// True if the start of this process's incarnation was applied, and not its end.
    fn is_incarnation_live(&self) -> bool {
        let progress = *self.progress.borrow();
        progress.incarnation > 0 && progress.incarnation == self.incarnation() && !progress.over
    }

    /// Continues from what an installed snapshot records about this node: its last batch, and whether it is `live`.
    ///
    /// A snapshot skips commands without reporting their outcomes. If this process was already live, those commands may
    /// have given it sessions that it does not know of, so it ends its incarnation even if the snapshot says `live`.
    pub fn resume_from_snapshot(&self, incarnation: Incarnation, sequence: u64, live: bool) {
        let was_live_before_snapshot = self.is_incarnation_live();
        let has_ended_in_log = !live;
        let tickets_without_outcome = self.record_progress(OwnBatchProgress { incarnation, sequence, over: false });
        drop(tickets_without_outcome);
        if was_live_before_snapshot || has_ended_in_log {
            self.end_incarnation(incarnation);
        }
    }

    /// Takes the batches up to `progress` out of flight, and returns the tickets of the newest. Only a snapshot
    /// completes several batches at once, and the tickets of the older ones then fail.
    fn record_progress(&self, progress: OwnBatchProgress) -> Vec<Ticket> {
        let is_complete =
            |flight: &InFlightBatch| flight.incarnation == progress.incarnation && flight.sequence <= progress.sequence;
        let completed = self.take_in_flight(is_complete).pop_back();
        self.progress.send_replace(progress);
        let Some(InFlightBatch { tickets, started_at, .. }) = completed else { return Vec::new() };
        self.observer.notify(Observation::Commit(started_at.elapsed()));
        tickets
    }

    /// Records that an incarnation of this node has ended, and fails its batches in flight and any older ones.
    pub fn end_incarnation(&self, incarnation: Incarnation) {
        self.fail_in_flight(|flight| flight.incarnation <= incarnation);
        self.progress.send_if_modified(|progress| {
            let is_recorded =
                progress.incarnation > incarnation || (progress.incarnation == incarnation && progress.over);
            if is_recorded {
                return false;
            }
            *progress = OwnBatchProgress { incarnation, sequence: progress.sequence, over: true };
            true
        });
    }

    pub fn watch_batch_progress(&self) -> watch::Receiver<OwnBatchProgress> {
        self.progress.subscribe()
    }
}

#[cfg(test)]
mod tests;
