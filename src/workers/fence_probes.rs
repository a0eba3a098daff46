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

    pub fn record_ack(&mut self, id: RequestId) {
        self.last_acked = self.last_acked.max(id);
        self.in_flight.take_if(|(probe, _)| *probe <= id);
    }

    pub fn is_awaited_by(&self, fence: RequestId) -> bool {
        fence <= self.last_fence
    }

    pub fn owes_ack_for(&self, fence: RequestId) -> bool {
        self.is_awaited_by(fence) && self.last_acked < fence
    }

    pub fn is_overdue(&self, timeout: Duration) -> bool {
        self.in_flight.is_some_and(|(_, sent_at)| sent_at.elapsed() > timeout)
    }
}
