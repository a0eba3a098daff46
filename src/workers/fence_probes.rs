//! Decides when to probe a worker for fences (see `router::fences`).
//!
//! One such probe is in flight at a time, and all fences that arrive meanwhile share the next one.

use std::time::{Duration, Instant};

use super::message::RequestId;

/// Fences and probes take their ids from one counter.
#[derive(Default)]
pub struct FenceProbes {
    /// The last fence that awaits this worker.
    last_fence: RequestId,
    /// The last probe that the worker has acked.
    pub last_acked: RequestId,
    in_flight: Option<(RequestId, Instant)>,
    /// The last probe whose ack was not *partial*. A partial ack follows only the joins and leaves, and so is not
    /// enough for a query.
    last_fully_acked: RequestId,
    /// The worker's last operation that is a change, as of its last ack.
    pub last_change: u64,
}

impl FenceProbes {
    pub fn record_fence(&mut self, id: RequestId) {
        self.last_fence = id;
    }

    pub fn needs_probe(&self) -> bool {
        self.in_flight.is_none() && self.last_acked < self.last_fence
    }

    pub fn record_probe(&mut self, id: RequestId) {
        self.in_flight = Some((id, Instant::now()));
    }

    pub fn record_ack(&mut self, id: RequestId, is_partial: bool) {
        self.last_acked = self.last_acked.max(id);
        self.in_flight.take_if(|(probe, _)| *probe <= id);
        if !is_partial {
            self.last_fully_acked = self.last_fully_acked.max(id);
        }
    }

    /// A worker that has paused its link has sent everything, and acks no more probes.
    pub fn pause(&mut self) {
        let is_partial = false;
        self.record_ack(RequestId::MAX, is_partial);
    }

    pub fn resume(&mut self) {
        if self.last_acked == RequestId::MAX {
            *self = Self::default();
        }
    }

    pub fn is_awaited_by(&self, fence: RequestId) -> bool {
        fence <= self.last_fence
    }

    pub fn owes_ack_for(&self, fence: RequestId) -> bool {
        self.is_awaited_by(fence) && self.last_acked < fence
    }

    pub fn owes_full_ack_for(&self, fence: RequestId) -> bool {
        self.is_awaited_by(fence) && self.last_fully_acked < fence
    }

    pub fn is_overdue(&self, timeout: Duration) -> bool {
        self.in_flight.is_some_and(|(_, sent_at)| sent_at.elapsed() > timeout)
    }
}
