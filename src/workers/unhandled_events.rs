//! Measures how far a worker is behind its clients' events, including those in socket buffers and in its own queue.
//!
//! A worker handles a link's messages in order, but does not report each one. So the node sends a *probe* after the
//! events of each tick, and the response shows that their handlers were called. Whether a handler acks does not matter,
//! and an idle worker gets no probes.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use moim_raft::command::WorkerId;

use super::message::RequestId;

/// With this many probes pending, further events share the next one.
const PENDING_PROBES_MAX: usize = 1024;

pub struct WorkerEventAge {
    pub id: WorkerId,
    pub name: String,
    /// The age of the oldest client event that the worker has not handled, or zero.
    pub age: Duration,
}

/// When the events that were passed to a link arrived at this node.
#[derive(Default)]
pub struct UnhandledEvents {
    /// The oldest arrival since the last probe.
    unprobed: Option<Instant>,
    /// Each pending probe in the order sent, with the oldest arrival that it covers.
    probes: VecDeque<(RequestId, Instant)>,
}

impl UnhandledEvents {
    pub fn record_event(&mut self, arrived_at: Instant) {
        self.unprobed = Some(self.unprobed.map_or(arrived_at, |oldest| oldest.min(arrived_at)));
    }

    pub fn needs_probe(&self) -> bool {
        self.unprobed.is_some() && self.probes.len() < PENDING_PROBES_MAX
    }

    pub fn record_probe(&mut self, id: RequestId) {
        self.probes.extend(self.unprobed.take().map(|oldest| (id, oldest)));
    }

    /// Ids ascend, so a response also covers all earlier probes.
    pub fn record_response(&mut self, id: RequestId) {
        while self.probes.pop_front_if(|(probe, _)| *probe <= id).is_some() {}
    }

    /// For a worker that gets no further probe.
    pub fn forget_unprobed(&mut self) {
        self.unprobed = None;
    }

    /// A later probe may cover an older event, which had waited in its client's inbox.
    pub fn oldest_arrival(&self) -> Option<Instant> {
        self.probes.iter().map(|(_, oldest)| *oldest).chain(self.unprobed).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_unhandled_until_the_response_to_a_later_probe() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut events = UnhandledEvents::default();
        assert!(!events.needs_probe());

        for (probe, arrivals) in [(1, [2, 3]), (2, [4, 1]), (3, [5, 6])] {
            arrivals.into_iter().for_each(|second| events.record_event(at(second)));
            assert!(events.needs_probe());
            events.record_probe(probe);
        }
        events.record_event(at(7));
        let oldest_after_response = |probe| {
            events.record_response(probe);
            events.oldest_arrival()
        };
        assert_eq!([1, 2, 3].map(oldest_after_response), [1, 5, 7].map(|second| Some(at(second))));

        events.record_probe(4);
        events.record_response(4);
        assert_eq!((events.oldest_arrival(), events.needs_probe()), (None, false));
    }
}
