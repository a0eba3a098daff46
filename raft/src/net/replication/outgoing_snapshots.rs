//! Tracks the snapshots that this node is sending: their shared rate limit, the log that must be kept for them, and
//! files that may be damaged.
//!
//! A node that has installed a snapshot continues with the log from there. The log is therefore not purged beyond
//! [`OutgoingSnapshots::oldest_index`] during a transfer, nor for `SNAPSHOT_TRANSFER_LINGER` afterwards, because a
//! broken transfer is retried and openraft learns of a finished one slightly late.
//!
//! A *transfer* is a series of *attempts* to one node. It ends when a snapshot arrives, or when no attempt follows
//! within the linger time. It makes *progress* when an attempt gets further than all earlier ones with that snapshot.
//! Only progress restarts its timeout, so a slow transfer holds the log until it ends, and endless retries do not.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::raft::NodeId;

/// The rate limit for all of this node's snapshots together. It leaves spare bandwidth on a gigabit link and a disk.
pub const SNAPSHOT_BYTES_PER_SECOND: u64 = 50 << 20;
const SNAPSHOT_TRANSFER_LINGER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct OutgoingSnapshots(Mutex<OutgoingSnapshotsState>);

#[derive(Default)]
struct OutgoingSnapshotsState {
    attempts: Vec<SnapshotSendAttempt>,
    last_attempt_id: u64,
    /// When the bytes reserved so far will have been sent at the allowed rate.
    busy_until: Option<Instant>,
    /// Last index covered by a snapshot whose file may be damaged.
    maybe_damaged_index: Option<u64>,
}

struct SnapshotSendAttempt {
    id: u64,
    target: NodeId,
    /// Last index covered by the snapshot.
    index: u64,
    /// The highest offset in this snapshot that any attempt has reached.
    furthest: u64,
    /// The time of the transfer's last progress, or else of its start.
    progressed_at: Instant,
    ended: Option<Instant>,
    arrived: bool,
}

/// One running attempt of a transfer. Dropping it records the attempt's end, whatever the outcome.
pub struct RunningTransfer {
    transfers: Arc<OutgoingSnapshots>,
    attempt_id: u64,
}

impl OutgoingSnapshots {
    pub fn begin(self: &Arc<Self>, target: NodeId, index: u64) -> RunningTransfer {
        let attempt_id = self.0.lock().begin_attempt(target, index, Instant::now());
        RunningTransfer { transfers: Arc::clone(self), attempt_id }
    }

    /// The index of the oldest snapshot being sent, or just sent. One without progress for `timeout` does not count.
    pub fn oldest_index(&self, timeout: Duration) -> Option<u64> {
        self.0.lock().oldest_index(timeout, Instant::now())
    }

    /// The nodes whose transfers have made progress within `timeout`.
    pub(crate) fn receivers(&self, timeout: Duration) -> Vec<NodeId> {
        let mut state = self.0.lock();
        let started = state.progressing(timeout, Instant::now()).filter(|attempt| attempt.furthest > 0);
        started.map(|attempt| attempt.target).collect()
    }

    /// The last index of a snapshot that was unreadable, or that its receiver rejected. It is returned only once.
    pub fn take_rejected_index(&self) -> Option<u64> {
        self.0.lock().maybe_damaged_index.take()
    }

    pub async fn throttle(&self, bytes: u64) {
        let at = self.0.lock().reserve_bandwidth(bytes, Instant::now());
        sleep_until(at).await;
    }
}

impl OutgoingSnapshotsState {
    /// Records a new attempt and returns its id. The new attempt replaces the earlier ones of the same transfer.
    fn begin_attempt(&mut self, target: NodeId, index: u64, now: Instant) -> u64 {
        self.forget_attempts_past_linger(now);
        let replaced = self.attempts.extract_if(.., |attempt| attempt.target == target && !attempt.arrived);
        let previous = replaced.last();
        let progressed_at = previous.as_ref().map_or(now, |attempt| attempt.progressed_at);
        let furthest = previous.filter(|attempt| attempt.index == index).map_or(0, |attempt| attempt.furthest);
        self.last_attempt_id += 1;
        let id = self.last_attempt_id;
        self.attempts.push(SnapshotSendAttempt {
            id,
            target,
            index,
            furthest,
            progressed_at,
            ended: None,
            arrived: false,
        });
        id
    }

    fn record_progress(&mut self, id: u64, reached: u64, now: Instant) {
        if let Some(attempt) = self.attempt_mut(id)
            && reached > attempt.furthest
        {
            attempt.furthest = reached;
            attempt.progressed_at = now;
        }
    }

    fn end_attempt(&mut self, id: u64, now: Instant) {
        if let Some(attempt) = self.attempt_mut(id) {
            attempt.ended = Some(now);
        }
    }

    /// `None` once another attempt has replaced this one.
    fn attempt_mut(&mut self, id: u64) -> Option<&mut SnapshotSendAttempt> {
        self.attempts.iter_mut().find(|attempt| attempt.id == id)
    }

    fn forget_attempts_past_linger(&mut self, now: Instant) {
        self.attempts
            .retain(|attempt| attempt.ended.is_none_or(|at| now.duration_since(at) < SNAPSHOT_TRANSFER_LINGER));
    }

    fn progressing(&mut self, timeout: Duration, now: Instant) -> impl Iterator<Item = &SnapshotSendAttempt> {
        self.forget_attempts_past_linger(now);
        self.attempts.iter().filter(move |attempt| now.duration_since(attempt.progressed_at) < timeout)
    }

    fn oldest_index(&mut self, timeout: Duration, now: Instant) -> Option<u64> {
        self.progressing(timeout, now).map(|attempt| attempt.index).min()
    }

    /// Reserves bandwidth for `bytes`, and returns when they may be sent.
    fn reserve_bandwidth(&mut self, bytes: u64, now: Instant) -> Instant {
        let at = self.busy_until.map_or(now, |busy| busy.max(now));
        self.busy_until = Some(at + Duration::from_secs_f64(bytes as f64 / SNAPSHOT_BYTES_PER_SECOND as f64));
        at
    }
}

impl RunningTransfer {
    pub(super) async fn throttle(&self, bytes: u64) {
        self.transfers.throttle(bytes).await;
    }

    /// Records how far this attempt has come: the offset in the file, or more while the receiver installs it.
    pub(super) fn record_progress(&self, reached: u64) {
        self.transfers.0.lock().record_progress(self.attempt_id, reached, Instant::now());
    }

    /// Records that the snapshot has arrived, so that the next one to this node counts as a new transfer.
    pub fn mark_arrived(self) {
        if let Some(attempt) = self.transfers.0.lock().attempt_mut(self.attempt_id) {
            attempt.arrived = true;
        }
    }

    pub fn mark_file_maybe_damaged(self) {
        let mut state = self.transfers.0.lock();
        if let Some(index) = state.attempt_mut(self.attempt_id).map(|attempt| attempt.index) {
            state.maybe_damaged_index = Some(index);
        }
    }
}

impl Drop for RunningTransfer {
    fn drop(&mut self) {
        self.transfers.0.lock().end_attempt(self.attempt_id, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const LINGER: Duration = SNAPSHOT_TRANSFER_LINGER;
    const TIMEOUT: Duration = LINGER.saturating_mul(10);
    const NODE_A: NodeId = 1;
    const NODE_B: NodeId = 2;

    #[test]
    fn an_ended_transfer_counts_for_the_linger_time() {
        let transfers = Arc::new(OutgoingSnapshots::default());
        let ending = transfers.begin(NODE_A, 7);
        let _running = transfers.begin(NODE_B, 9);
        assert_eq!(transfers.oldest_index(HOUR), Some(7));
        drop(ending);
        let ended = Instant::now();
        let within_linger = ended + LINGER / 2;
        let after_linger = ended + LINGER * 3 / 2;
        let oldest_index = |timeout, now| transfers.0.lock().oldest_index(timeout, now);
        assert_eq!(oldest_index(HOUR, within_linger), Some(7));
        assert_eq!(oldest_index(HOUR, after_linger), Some(9));
        let short_timeout = LINGER;
        assert_eq!(oldest_index(short_timeout, after_linger), None, "the running transfer has timed out");
    }

    /// Retries snapshot 7 to `NODE_A` until `TIMEOUT` has passed. Returns the last, still running attempt and the time.
    fn retry_until_timeout(state: &mut OutgoingSnapshotsState) -> (u64, Instant) {
        let attempt_time = LINGER / 3;
        let retry_delay = LINGER / 3;
        let began = Instant::now();
        let mut now = began;
        while now.duration_since(began) < TIMEOUT {
            let failing = state.begin_attempt(NODE_A, 7, now);
            assert_eq!(state.oldest_index(TIMEOUT, now), Some(7));
            now += attempt_time;
            state.end_attempt(failing, now);
            now += retry_delay;
        }
        (state.begin_attempt(NODE_A, 7, now), now)
    }

    #[test]
    fn consecutive_retries_to_one_node_share_a_timeout() {
        let mut state = OutgoingSnapshotsState::default();
        let (_last_retry, now) = retry_until_timeout(&mut state);
        assert_eq!(state.oldest_index(TIMEOUT, now), None, "the retries have used up the timeout");
        state.begin_attempt(NODE_B, 8, now);
        assert_eq!(state.oldest_index(TIMEOUT, now), Some(8), "a transfer to another node is timed separately");
    }

    #[test]
    fn a_transfer_holds_the_log_for_as_long_as_it_gets_further() {
        let mut state = OutgoingSnapshotsState::default();
        let mut now = Instant::now();
        let slow = state.begin_attempt(NODE_A, 7, now);
        for offset in 1..=100 {
            now += TIMEOUT / 2;
            state.record_progress(slow, offset, now);
        }
        assert_eq!(state.oldest_index(TIMEOUT, now), Some(7));

        let retry = state.begin_attempt(NODE_A, 7, now);
        now += TIMEOUT;
        state.record_progress(retry, 100, now);
        assert_eq!(state.oldest_index(TIMEOUT, now), None, "sending the same bytes again is no progress");
        state.record_progress(retry, 101, now);
        assert_eq!(state.oldest_index(TIMEOUT, now), Some(7));
    }

    #[test]
    fn the_timeout_restarts_after_an_arrival() {
        let mut state = OutgoingSnapshotsState::default();
        let (last_retry, now) = retry_until_timeout(&mut state);
        state.attempt_mut(last_retry).unwrap().arrived = true;
        state.end_attempt(last_retry, now);
        let within_linger = now + LINGER / 2;
        state.begin_attempt(NODE_A, 9, within_linger);
        assert_eq!(state.oldest_index(TIMEOUT, now + LINGER * 2), Some(9), "snapshot 9 is a new transfer");
    }

    #[test]
    fn the_timeout_restarts_after_a_long_pause() {
        let mut state = OutgoingSnapshotsState::default();
        let (last_retry, now) = retry_until_timeout(&mut state);
        state.end_attempt(last_retry, now);
        let after_linger = now + LINGER * 2;
        state.begin_attempt(NODE_A, 10, after_linger);
        let just_before_timeout = after_linger + TIMEOUT - LINGER;
        assert_eq!(state.oldest_index(TIMEOUT, just_before_timeout), Some(10));
    }

    #[test]
    fn a_possibly_damaged_snapshot_is_reported_once() {
        let transfers = Arc::new(OutgoingSnapshots::default());
        transfers.begin(NODE_A, 7).mark_arrived();
        assert_eq!(transfers.take_rejected_index(), None);
        transfers.begin(NODE_A, 8).mark_file_maybe_damaged();
        drop(transfers.begin(NODE_A, 9));
        assert_eq!((transfers.take_rejected_index(), transfers.take_rejected_index()), (Some(8), None));
    }

    #[test]
    fn all_transfers_share_one_rate_limit() {
        let mut state = OutgoingSnapshotsState::default();
        let began = Instant::now();
        let last = (0..200).map(|_| state.reserve_bandwidth(1 << 20, began)).last().unwrap();
        let seconds = (last - began).as_secs_f64();
        assert!((3.9..4.0).contains(&seconds), "at 50 MiB/s, the 200th MiB started after {seconds} s");
        let later = last + HOUR;
        assert_eq!(state.reserve_bandwidth(1, later), later, "unused bandwidth is not saved up");
    }
}
