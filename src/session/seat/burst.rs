//! Lets a client that keeps reading exceed its queue's limit by [`SeatPolicy::burst_bytes`](super::SeatPolicy).
//!
//! A *backlog* lasts until the transport's queue is empty again. Backpressure begins only when it is large, and ends
//! when the client proves slow, so that such a client does not delay the others. A client that has stopped reading is
//! cut off at the ordinary limit.

use std::time::{Duration, Instant};

use super::{LiveSeatSocket, Seat, SeatStage, SeatWriteOutcome};
use crate::socketio::service::SEND_QUEUE_PACKETS_MAX;

/// Backpressure begins well below the limit, because a writer may add further packets before it waits.
const BACKPRESSURE_PACKETS: usize = SEND_QUEUE_PACKETS_MAX / 4;
/// A client is *slow* if it reads less than this in each second of its backlog, after the first.
const FAST_BYTES_PER_SECOND: usize = 4 << 20;
/// After this long without progress, a client must be within its queue's limit. The kernel takes data in steps of up to
/// a megabyte, so a client on a slow network shows none for seconds.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Backlog {
    since: Instant,
    /// The packets written since then.
    packets: usize,
    read_bytes: usize,
    last_read_at: Instant,
    /// The size of the queue when it was last seen.
    bytes: usize,
}

pub(crate) struct SlowBacklog {
    pub bytes: usize,
    pub is_stalled: bool,
}

impl Backlog {
    fn is_slow(&self) -> bool {
        self.read_bytes < FAST_BYTES_PER_SECOND.saturating_mul(self.since.elapsed().as_secs() as usize)
    }
}

impl Seat {
    pub(super) fn allows_bursts(&self) -> bool {
        self.policy.burst_bytes > 0
    }

    pub(super) fn burst_limit(&self) -> usize {
        self.bounds.queue_bytes_max + self.policy.burst_bytes
    }

    /// The outcome of a write that leaves this much queued.
    pub(super) fn burst_outcome(&self, bytes: usize, packets: usize) -> SeatWriteOutcome {
        let is_half_full = self.allows_bursts() && (bytes > self.burst_limit() / 2 || packets > BACKPRESSURE_PACKETS);
        if is_half_full { SeatWriteOutcome::HalfFull } else { SeatWriteOutcome::Unchanged }
    }

    /// Counts a packet that was written after [`LiveSeatSocket::update_backlog`].
    pub(super) fn add_to_backlog(&self, live: &mut LiveSeatSocket) -> SeatWriteOutcome {
        let Some(backlog) = &mut live.backlog else { return SeatWriteOutcome::Unchanged };
        backlog.packets += 1;
        backlog.bytes = live.sink.transport().queued_bytes();
        if backlog.is_slow() {
            return SeatWriteOutcome::Unchanged;
        }
        self.burst_outcome(backlog.bytes, backlog.packets)
    }

    /// Returns the backlog of a slow client that exceeds its queue's limit. Call this periodically.
    pub(crate) fn slow_backlog(&self) -> Option<SlowBacklog> {
        let SeatStage::Live(live) = &mut *self.stage.lock() else { return None };
        live.update_backlog();
        let backlog = live.backlog.as_deref().filter(|backlog| backlog.bytes > self.bounds.queue_bytes_max)?;
        let is_stalled = backlog.last_read_at.elapsed() > STALL_TIMEOUT;
        (is_stalled || backlog.is_slow()).then_some(SlowBacklog { bytes: backlog.bytes, is_stalled })
    }

    pub(crate) fn evict_as_slow(&self, why: &str) {
        self.cut_slow_client(why);
        self.vacate();
    }
}

impl LiveSeatSocket {
    /// Records whether the client has read anything since the last call or write.
    pub(super) fn update_backlog(&mut self) {
        let bytes = self.sink.transport().queued_bytes();
        match &mut self.backlog {
            _ if bytes == 0 => self.backlog = None,
            None => {
                let now = Instant::now();
                self.backlog =
                    Some(Box::new(Backlog { since: now, packets: 0, read_bytes: 0, last_read_at: now, bytes }));
            }
            Some(backlog) => {
                if bytes < backlog.bytes {
                    backlog.read_bytes += backlog.bytes - bytes;
                    backlog.last_read_at = Instant::now();
                }
                backlog.bytes = bytes;
            }
        }
    }
}
