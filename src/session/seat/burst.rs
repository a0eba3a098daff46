//! Lets a client that keeps reading exceed its queue's limit by [`SeatPolicy::burst_bytes`](super::SeatPolicy).
//!
//! A *backlog* lasts until the transport's queue is empty again. Backpressure begins only when it is large, so that a
//! client on a slow network does not delay the others. A client that has stopped reading causes no backpressure, and is
//! cut off at the ordinary limit.

use std::time::{Duration, Instant};

use super::{LiveSeatSocket, Seat, SeatStage, SeatWriteOutcome};
use crate::socketio::service::SEND_QUEUE_PACKETS_MAX;

/// Backpressure begins well below the limit, because a writer may add further packets before it waits.
const BACKPRESSURE_PACKETS: usize = SEND_QUEUE_PACKETS_MAX / 4;
/// After this long without reading, a client causes no more backpressure.
const BACKPRESSURE_STALL_MAX: Duration = Duration::from_secs(1);
/// After this long without reading, a client must be within its queue's limit.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Backlog {
    /// The packets written since the queue was last empty.
    packets: usize,
    /// The size of the queue when it was last seen.
    bytes: usize,
    last_read_at: Instant,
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
        if backlog.last_read_at.elapsed() > BACKPRESSURE_STALL_MAX {
            return SeatWriteOutcome::Unchanged;
        }
        self.burst_outcome(backlog.bytes, backlog.packets)
    }

    /// Cuts off a client that has stopped reading while its queue exceeds the limit. Call this periodically.
    pub(crate) fn cut_if_stalled(&self) {
        let mut stage = self.stage.lock();
        let SeatStage::Live(live) = &mut *stage else { return };
        live.update_backlog();
        let is_stalled = |backlog: &Backlog| {
            backlog.bytes > self.bounds.queue_bytes_max && backlog.last_read_at.elapsed() > STALL_TIMEOUT
        };
        if live.backlog.as_deref().is_some_and(is_stalled) {
            self.cut_slow_client("it has stopped reading, and its queue exceeds limits.queue-bytes");
            self.mark_gone(stage);
        }
    }
}

impl LiveSeatSocket {
    /// Records whether the client has read anything since the last call or write.
    pub(super) fn update_backlog(&mut self) {
        let bytes = self.sink.transport().queued_bytes();
        match &mut self.backlog {
            _ if bytes == 0 => self.backlog = None,
            None => self.backlog = Some(Box::new(Backlog { packets: 0, bytes, last_read_at: Instant::now() })),
            Some(backlog) => {
                if bytes < backlog.bytes {
                    backlog.last_read_at = Instant::now();
                }
                backlog.bytes = bytes;
            }
        }
    }
}
