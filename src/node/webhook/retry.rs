//! Decides what follows a failed webhook request: the backoff, the size of the next batch, and which event to blame.

use std::time::{Duration, UNIX_EPOCH};

use moim_raft::command::{EventId, Stamp};

const BATCH_EVENTS_MAX: usize = 500;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Longest delay that a backend can request with `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// An event is reported once it has failed this many times. Fewer failures may be chance.
const EVENT_FAILURES_MIN: u32 = 3;

/// Whether the batch itself may have caused a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// A timeout, or a status saying that the batch is too large.
    TooLarge,
    /// No connection, or a status for rate limiting or downtime. A smaller batch would only mean more requests.
    Unrelated,
    Other,
}

/// What has failed since the last delivery, not counting `Unrelated` failures.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Failed {
    Nothing,
    OnlyBatchesOfSeveralEvents,
    SingleEvent,
}

/// The event that is being sent alone, and how often it has failed.
#[derive(Clone, Copy)]
struct SuspectEvent {
    id: EventId,
    failures: u32,
}

/// Tracks the failures since the last delivery, and adapts the batch size. That way, a backend that cannot take a whole
/// batch still makes progress, and an event that it refuses ends up alone in its batch.
pub(super) struct RetryPolicy {
    events_max: usize,
    delay: Duration,
    failed: Failed,
    suspect: Option<SuspectEvent>,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self { events_max: BATCH_EVENTS_MAX, delay: RETRY_DELAY_MIN, failed: Failed::Nothing, suspect: None }
    }
}

impl RetryPolicy {
    pub fn events_max(&self) -> usize {
        self.events_max
    }

    pub fn record_delivery(&mut self) {
        let events_max = if self.failed == Failed::SingleEvent {
            // If even a single event failed, the size was not the cause.
            BATCH_EVENTS_MAX
        } else {
            let growth = self.events_max / 16 + 1;
            (self.events_max + growth).min(BATCH_EVENTS_MAX)
        };
        *self = Self { events_max, ..Self::default() };
    }

    /// Records the failure of a batch that ends with the event `last`, and returns the backoff. The batch is halved if
    /// it is too large, or if this is not the first failure since the last delivery.
    pub fn record_failure(&mut self, kind: FailureKind, batch_len: usize, last: EventId) -> Duration {
        if kind == FailureKind::Unrelated {
            return self.advance_backoff();
        }
        if batch_len == 1 {
            self.failed = Failed::SingleEvent;
            self.suspect = Some(SuspectEvent { id: last, failures: self.failures_of(last).saturating_add(1) });
            return self.advance_backoff();
        }

        self.suspect = None;
        if self.failed == Failed::Nothing {
            self.failed = Failed::OnlyBatchesOfSeveralEvents;
            if kind != FailureKind::TooLarge {
                return self.advance_backoff();
            }
        }
        // A smaller batch is a new request, so its backoff starts over.
        self.events_max = batch_len / 2;
        self.delay = RETRY_DELAY_MIN;
        self.delay
    }

    fn advance_backoff(&mut self) -> Duration {
        let delay = self.delay;
        self.delay = (delay * 2).min(RETRY_DELAY_MAX);
        delay
    }

    /// Returns how often this event has failed alone, if that is often enough to report.
    pub fn repeated_failures_of(&self, event: EventId) -> Option<u32> {
        Some(self.failures_of(event)).filter(|failures| *failures >= EVENT_FAILURES_MIN)
    }

    fn failures_of(&self, event: EventId) -> u32 {
        self.suspect.filter(|suspect| suspect.id == event).map_or(0, |suspect| suspect.failures)
    }
}

/// Parses a `Retry-After` value, which is either seconds or a date. Returns zero if it is neither.
pub(super) fn parse_retry_after(value: &str, now: Stamp) -> Duration {
    let until_date = || {
        let now = UNIX_EPOCH + Duration::from_millis(now);
        httpdate::parse_http_date(value).ok()?.duration_since(now).ok()
    };
    // Some frameworks send fractional seconds.
    let seconds = value.trim().parse::<f64>().ok().filter(|seconds| *seconds >= 0.0);
    let delay = seconds.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX));
    delay.or_else(until_date).unwrap_or_default().min(RETRY_AFTER_MAX)
}

#[cfg(test)]
mod tests {
    use moim_raft::command::Position;

    use super::{FailureKind::*, *};

    const EVENT: EventId = EventId { position: Position(7), index: 0 };
    /// The first failure keeps the batch size, and eight more halve it from 500 to 1.
    const FAILURES_UNTIL_ALONE: usize = 9;

    /// Fails a full batch once for each of `kinds`. Returns the next batch size and the backoff in ms after each.
    fn fail(policy: &mut RetryPolicy, kinds: &[FailureKind]) -> Vec<(usize, u128)> {
        let fail_once = |kind| {
            let delay = policy.record_failure(kind, policy.events_max(), EVENT);
            (policy.events_max(), delay.as_millis())
        };
        kinds.iter().copied().map(fail_once).collect()
    }

    #[test]
    fn any_repeated_failure_halves_a_batch_that_the_backend_has_seen() {
        let mut policy = RetryPolicy::default();
        let steps = fail(&mut policy, &[Unrelated, Unrelated, Other, Other, Other]);
        assert_eq!(steps, [(500, 250), (500, 500), (500, 1000), (250, 250), (125, 250)]);
        policy.record_delivery();
        assert_eq!(fail(&mut policy, &[TooLarge]), [(66, 250)], "125 grew to 133, which is halved at once");
    }

    #[test]
    fn an_event_is_reported_after_three_failures_alone() {
        let mut policy = RetryPolicy::default();
        assert_eq!(fail(&mut policy, &[Other; FAILURES_UNTIL_ALONE + 2]).last(), Some(&(1, 500)));
        assert_eq!(policy.repeated_failures_of(EVENT), None);

        // An event may crash the backend, which then refuses connections for a while.
        assert_eq!(fail(&mut policy, &[Unrelated, Other, Other, Other, Other]).last(), Some(&(1, 10_000)));
        assert_eq!(policy.repeated_failures_of(EVENT), Some(2 + 4));
        assert_eq!(policy.repeated_failures_of(EventId::default()), None, "other events are not blamed");
        fail(&mut policy, &[Unrelated]);
        assert_eq!(policy.repeated_failures_of(EVENT), Some(2 + 4), "an unrelated failure leaves the count alone");
    }

    #[test]
    fn a_delivery_clears_the_blame_and_restores_the_batch_size() {
        let mut policy = RetryPolicy::default();
        fail(&mut policy, &[Other; FAILURES_UNTIL_ALONE + 6]);
        fail(&mut policy, &[Unrelated]);
        assert_eq!((policy.repeated_failures_of(EVENT), policy.events_max()), (Some(6), 1));
        policy.record_delivery();
        assert_eq!((policy.repeated_failures_of(EVENT), policy.events_max()), (None, 500));
    }

    #[test]
    fn unrelated_failures_after_a_delivery_only_lengthen_the_backoff() {
        let mut policy = RetryPolicy::default();
        fail(&mut policy, &[Other; FAILURES_UNTIL_ALONE + 6]);
        policy.record_delivery();
        assert_eq!(fail(&mut policy, &[Unrelated; 20]).last(), Some(&(500, 10_000)));
        assert_eq!(policy.repeated_failures_of(EVENT), None);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date_up_to_a_minute() {
        let new_year_2026_ms = 1_767_225_600_000;
        let delay = |value| parse_retry_after(value, new_year_2026_ms).as_millis();
        assert_eq!(["3", "1.5", "3600", "1e400"].map(delay), [3000, 1500, 60_000, 60_000]);
        assert_eq!(["Thu, 01 Jan 2026 00:00:20 GMT", "Wed, 31 Dec 2025 00:00:00 GMT"].map(delay), [20_000, 0]);
        assert_eq!(["", "-1", "NaN", "soon"].map(delay), [0; 4]);
    }
}
