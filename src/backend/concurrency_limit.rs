//! Decides how many requests a node may have at one backend, and how long each is awaited.
//!
//! **Slow start.** A queue and a long distance look alike until responses arrive. So a node sends a small initial
//! number of requests, plus as many as the latest *timely* response (within the timeout) shows that the backend can
//! complete in time (Little's law). A backend that responds well within the timeout gets the maximum after one round
//! trip.
//!
//! **A queue at the backend takes all slots,** because its responses prove less and less. Requests that are slow
//! because of their own data leave slots free, and so are not taken for a queue.
//!
//! **The limit** stays at its maximum until all slots are taken and most responses are late. It then falls to what the
//! backend completes for this node in half a timeout, and grows again with timely responses. Each node sees the queue
//! that all of them cause, so they need no coordination.
//!
//! **Suspects** are senders whose last request took longer than the timeout. They share at most half of the slots, and
//! fewer if few responses are timely. Users who keep sending slow requests therefore never take all slots.
//!
//! **The timeout** of a request restarts on *progress*, which is a response to a request that was ahead of it. The
//! logins that overran the backend before the limit fell are therefore finished, instead of being sent again. Events
//! also have a fixed deadline (`event_hooks`).
//!
//! **A request that has timed out** is still work for the backend, and keeps its slot until it is answered or *lost*.
//! It is lost after a long time without progress, or once it is *overtaken*: a later request gets a timely response. If
//! no request makes progress, one more is allowed as a probe, so that a backend that has returned is noticed. If all
//! slots were held by requests that got lost in silence, they may be in a very long queue, so only probes are sent
//! until one is answered.
//!
//! The limit on handshakes (`client::admission`) cannot be used here. It steers towards a fixed delay, which a distant
//! backend never meets.
//!
//! This module does no I/O and reads no clock. The simulations in its tests are its specification.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// The limit grows quickly while the latency is below this fraction of the timeout, and slowly above it.
const TARGET_LATENCY: f64 = 0.8;
/// Slow growth, in slots per round trip. It evens out the limits of the nodes.
const LINEAR_GROWTH: f64 = 0.25;
/// Requests that are sent within this fraction of the timeout may reach the backend in any order.
const REORDERING: f64 = 0.2;
/// Timeouts without progress that a request is given if the backend is known to have a queue.
const QUEUED_TIMEOUTS: u32 = 3;
/// Timeouts that a full initial burst is given, which may have caused a queue before there is any evidence of one.
const BURST_TIMEOUTS: u32 = 2;
/// Timeouts without progress after which a request is lost.
const LOST_TIMEOUTS: u32 = 10;
/// Timeouts without any request after which the limit returns to its maximum.
const IDLE_TIMEOUTS: u32 = 2;

/// The bounds on the requests that a node may have in flight: before any response, and at most.
#[derive(Clone, Copy)]
pub struct Concurrency {
    pub initial: usize,
    pub max: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SenderClass {
    Regular,
    /// The sender's last request took longer than the timeout.
    Suspect,
}

pub struct SlotCounts {
    pub total: usize,
    /// The part of `total` that suspects may take.
    pub suspects: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestState {
    Awaited,
    /// The request's client is told of the timeout, but the request keeps its slot.
    TimedOut,
    /// The request must be ended, which frees its slot.
    Lost,
}

struct Request {
    class: SenderClass,
    sent_at: Instant,
    /// The number of responses to other requests since this one was sent.
    later_responses: u32,
    first_progress_at: Option<Instant>,
    progress_at: Option<Instant>,
    is_overtaken: bool,
    state: RequestState,
}

impl Request {
    fn time_without_progress(&self, now: Instant) -> Duration {
        now - self.progress_at.unwrap_or(self.sent_at)
    }
}

struct Response {
    arrived_at: Instant,
    is_timely: bool,
}

pub struct ConcurrencyLimit {
    timeout: Duration,
    initial: usize,
    max: f64,
    limit: f64,
    /// The slots beyond `initial` that the latest timely response justifies.
    proven: usize,
    sends_only_probes: bool,
    next_id: u64,
    in_flight: BTreeMap<RequestId, Request>,
    /// The latest responses, oldest first.
    responses: VecDeque<Response>,
    last_request_ended_at: Option<Instant>,
    saturated_at: Option<Instant>,
}

impl ConcurrencyLimit {
    pub fn new(Concurrency { initial, max }: Concurrency, timeout: Duration) -> Self {
        Self {
            timeout,
            initial,
            max: max as f64,
            limit: max as f64,
            proven: 0,
            sends_only_probes: false,
            next_id: 0,
            in_flight: BTreeMap::new(),
            responses: VecDeque::new(),
            last_request_ended_at: None,
            saturated_at: None,
        }
    }

    /// How many requests may be in flight now.
    pub fn slots(&self, now: Instant) -> SlotCounts {
        let mut slots = SlotCounts { total: self.total_slots(), suspects: self.suspect_slots(now) };
        let needs_probe = self.in_flight.values().all(|request| request.time_without_progress(now) >= self.timeout);
        if needs_probe {
            slots.total = slots.total.max(self.in_flight.len() + 1);
            slots.suspects = slots.suspects.max(self.suspect_requests().count() + 1);
        }
        slots
    }

    fn window(&self) -> usize {
        if self.sends_only_probes { 1 } else { (self.limit as usize).min(self.initial + self.proven) }
    }

    /// Half of the window remains for regular senders, even if it has shrunk while suspects' requests were in flight.
    fn total_slots(&self) -> usize {
        self.window() + self.suspect_requests().count().saturating_sub(self.window() / 2)
    }

    /// The quota is what the backend completes in time in half a timeout. Overtaken requests do not count towards it.
    fn suspect_slots(&self, now: Instant) -> usize {
        let overtaken = self.suspect_requests().filter(|request| request.is_overtaken).count();
        (1 + self.timely_responses(now) / 2 + overtaken).min(self.window().div_ceil(2))
    }

    fn suspect_requests(&self) -> impl Iterator<Item = &Request> {
        self.in_flight.values().filter(|request| request.class == SenderClass::Suspect)
    }

    fn is_full(&self) -> bool {
        self.in_flight.len() >= self.total_slots()
    }

    fn assumes_queue(&self) -> bool {
        self.is_full() || self.is_reduced()
    }

    /// The number of timely responses within the last timeout.
    fn timely_responses(&self, now: Instant) -> usize {
        let recent = self.responses.iter().filter(|response| now - response.arrived_at <= self.timeout);
        recent.filter(|response| response.is_timely).count()
    }

    /// The age of the oldest request that is still awaited in the backend's queue after its first timeout, or zero.
    pub fn overdue_age(&self, now: Instant) -> Duration {
        if !self.assumes_queue() {
            return Duration::ZERO;
        }
        let oldest = self.in_flight.values().find(|request| request.state == RequestState::Awaited);
        oldest.map(|request| now - request.sent_at).filter(|age| *age >= self.timeout).unwrap_or_default()
    }

    pub fn last_response_at(&self) -> Option<Instant> {
        self.responses.back().map(|response| response.arrived_at)
    }

    /// When the backend was last seen to respond steadily, but to fewer requests than there are.
    pub fn saturated_at(&self) -> Option<Instant> {
        self.saturated_at
    }

    /// True if requests time out and none is answered.
    pub fn is_stalled(&self, now: Instant) -> bool {
        self.last_response_at().is_none_or(|at| now - at >= self.timeout)
            && self.in_flight.values().next().is_some_and(|oldest| oldest.state != RequestState::Awaited)
    }

    pub fn begin(&mut self, class: SenderClass, now: Instant) -> RequestId {
        let has_been_idle = self.in_flight.is_empty()
            && self.last_request_ended_at.is_some_and(|at| now - at >= self.timeout * IDLE_TIMEOUTS);
        if has_been_idle {
            self.limit = self.max;
            self.sends_only_probes = false;
        }
        let id = RequestId(self.next_id);
        self.next_id += 1;
        let request = Request {
            class,
            sent_at: now,
            later_responses: 0,
            first_progress_at: None,
            progress_at: None,
            is_overtaken: false,
            state: RequestState::Awaited,
        };
        self.in_flight.insert(id, request);
        id
    }

    /// Updates and returns a request's state. Call it periodically once the request is one timeout old.
    pub fn check(&mut self, id: RequestId, now: Instant) -> RequestState {
        let timeout = self.timeout * self.timeouts_allowed(id, now);
        let Some(request) = self.in_flight.get_mut(&id) else { return RequestState::Lost };
        let waited = request.time_without_progress(now);
        if waited >= self.timeout * LOST_TIMEOUTS || (waited >= timeout && request.is_overtaken) {
            request.state = RequestState::Lost;
        } else if waited >= timeout && request.state == RequestState::Awaited {
            request.state = RequestState::TimedOut;
        }
        request.state
    }

    /// The number of timeouts that a request may go without progress. In a queue, other nodes' requests may be ahead of
    /// it, and this node does not see their responses.
    fn timeouts_allowed(&self, id: RequestId, now: Instant) -> u32 {
        if !self.assumes_queue() {
            return 1;
        }
        if self.last_response_at().is_some_and(|at| now - at < self.timeout * QUEUED_TIMEOUTS) {
            return QUEUED_TIMEOUTS;
        }
        // The newest request is exempt, so that its client's next attempt probes a backend that is down.
        let is_newest = self.in_flight.keys().next_back() == Some(&id);
        if is_newest { 1 } else { BURST_TIMEOUTS }
    }

    pub fn end_without_response(&mut self, id: RequestId, now: Instant) {
        let was_full = self.is_full();
        let Some(request) = self.in_flight.remove(&id) else { return };
        self.last_request_ended_at = Some(now);
        let is_silent = self.last_response_at().is_none_or(|at| now - at >= self.timeout * LOST_TIMEOUTS);
        if request.state == RequestState::Lost && is_silent && was_full {
            self.sends_only_probes = true;
        }
    }

    pub fn end_with_response(&mut self, id: RequestId, now: Instant) {
        let was_full = self.is_full();
        let concurrency = self.in_flight.len();
        let Some(answered) = self.in_flight.remove(&id) else { return };
        let latency = now - answered.sent_at;
        let is_timely = latency < self.timeout;
        self.last_request_ended_at = Some(now);
        self.sends_only_probes = false;
        self.record_response(Response { arrived_at: now, is_timely });

        let reordering = self.timeout.mul_f64(REORDERING);
        let mut overtaken = 0;
        for other in self.in_flight.values_mut() {
            other.later_responses += 1;
            if other.sent_at + reordering >= answered.sent_at {
                other.first_progress_at.get_or_insert(now);
                other.progress_at = Some(now);
            } else if is_timely {
                other.is_overtaken = true;
                overtaken += 1;
            }
        }

        let completed_in_half_a_timeout = self.responses.len() as f64 / 2.0;
        if is_timely {
            let is_limiting = self.is_reduced() && was_full;
            if is_limiting && self.saturated_at.is_some_and(|at| now - at < self.timeout * LOST_TIMEOUTS) {
                self.saturated_at = Some(now);
            }
            // The requests that this one has overtaken did not delay it, so the backend can take them in addition.
            self.proven = self.capacity_shown_by(&answered, latency) + overtaken;
            self.limit =
                (self.limit + self.growth(latency, concurrency)).max(completed_in_half_a_timeout).min(self.max);
        } else if was_full && 2 * self.timely_responses(now) < self.responses.len() {
            self.limit = completed_in_half_a_timeout.clamp(1.0, self.max);
            // A backend that hung and has returned responds late too, but to all requests at once.
            if answered.first_progress_at.is_some_and(|at| now - at > reordering) {
                self.saturated_at = Some(now);
            }
        }
    }

    fn is_reduced(&self) -> bool {
        self.limit < self.max
    }

    /// Keeps the responses of the last timeout, but no more than can affect the limit.
    fn record_response(&mut self, response: Response) {
        let now = response.arrived_at;
        self.responses.push_back(response);
        while self.responses.len() as f64 > 2.0 * self.max
            || self.responses.front().is_some_and(|oldest| now - oldest.arrived_at > self.timeout)
        {
            self.responses.pop_front();
        }
    }

    /// The number of requests that the backend can complete in time, at the rate at which it responded during this one.
    /// If the request took long, that understates what a backend without a queue can do, so the responses of the last
    /// timeout count as well.
    fn capacity_shown_by(&self, answered: &Request, latency: Duration) -> usize {
        let rate = f64::from(answered.later_responses + 1) / latency.div_duration_f64(self.timeout);
        ((rate * TARGET_LATENCY).min(self.max) as usize).max(self.responses.len())
    }

    /// The slots that one timely response adds. One slot for each doubles the limit in a round trip.
    fn growth(&self, latency: Duration, concurrency: usize) -> f64 {
        let is_mostly_unused = (2 * concurrency) < self.limit as usize;
        if is_mostly_unused {
            return 1.0;
        }
        let gradient = TARGET_LATENCY * self.timeout.div_duration_f64(latency);
        (gradient - 1.0).clamp(LINEAR_GROWTH / self.limit, 1.0)
    }
}
