//! Writes the acks of one client's events.
//!
//! An event with an ack id is always acked. If an event without one is refused, the client receives `moim:error`, so
//! that its developer can see why. These errors are rate-limited, because a client may send any number of invalid
//! events.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::value::RawValue;

use super::write_witness::{MESSAGE_EVENT, WriteWitness};
use crate::{
    chat::wire::{
        refusal::{BACKEND_UNAVAILABLE, ChatRefusal, RATE_LIMITED_REFUSAL},
        server_events,
    },
    limits::outcomes::BACKEND_EVENT_CAUSE,
    session::seat::{AckOrderSlot, Seat},
    socketio::AckHandle,
};

/// Maximum number of `moim:error` events per client within [`ERROR_EVENT_RATE_WINDOW`].
const ERROR_EVENTS_PER_WINDOW_MAX: u32 = 5;
const ERROR_EVENT_RATE_WINDOW: Duration = Duration::from_secs(1);

pub struct AckWriter {
    seat: Arc<Seat>,
    errors: Mutex<ErrorEventCounter>,
    pub witness: WriteWitness,
}

struct ErrorEventCounter {
    since: Instant,
    count: u32,
}

impl AckWriter {
    pub fn new(seat: Arc<Seat>, witness: WriteWitness) -> Self {
        Self { seat, witness, errors: Mutex::new(ErrorEventCounter { since: Instant::now(), count: 0 }) }
    }

    pub fn record_accepted(&self, event: &str) {
        self.witness.record_accepted(&self.seat.user, event);
    }

    /// Acks an event as soon as all earlier ones have been acked.
    pub fn write_ack(&self, slot: AckOrderSlot, event: &str, ack: AckHandle, body: Result<Box<RawValue>, ChatRefusal>) {
        let body = body.unwrap_or_else(|refused| self.report_refusal(event, &ack, &refused));
        self.seat.ack_command(slot, ack, body);
    }

    pub fn reject_rate_limited(&self, event: &str, ack: AckHandle) {
        self.reject(event, ack, &RATE_LIMITED_REFUSAL);
    }

    /// Refuses an event that has no ack slot, so its ack does not wait for earlier ones.
    pub fn reject(&self, event: &str, ack: AckHandle, refused: &ChatRefusal) {
        let body = self.report_refusal(event, &ack, refused);
        // An error means that the seat is gone, so nobody is waiting for the ack.
        _ = self.seat.write_ack(ack, body);
    }

    /// Counts a refusal and returns its ack body. Sends `moim:error` if the client did not request an ack.
    pub fn report_refusal(
        &self,
        event: &str,
        ack: &AckHandle,
        refused: &ChatRefusal<impl AsRef<str>>,
    ) -> Box<RawValue> {
        let is_backend_failure = refused.message == BACKEND_UNAVAILABLE.message;
        let cause = if is_backend_failure { BACKEND_EVENT_CAUSE } else { refused.code.as_ref() };
        self.witness.sessions.metrics.outcomes.count_refused_event(cause);
        if event == MESSAGE_EVENT {
            self.witness.record_refusal(&self.seat.user, refused.code.as_ref());
        }
        // Never answer `moim:error` with `moim:error`, or a client that echoes every event would loop forever.
        let needs_error_event = !ack.is_requested() && event != server_events::ERROR_EVENT;
        if needs_error_event && self.try_count_error_event() {
            _ = self.seat.write_unlogged(&server_events::error(Some(event), refused));
        }
        server_events::refusal_ack(refused)
    }

    fn try_count_error_event(&self) -> bool {
        let mut errors = self.errors.lock();
        if errors.since.elapsed() >= ERROR_EVENT_RATE_WINDOW {
            *errors = ErrorEventCounter { since: Instant::now(), count: 0 };
        }
        errors.count += 1;
        errors.count <= ERROR_EVENTS_PER_WINDOW_MAX
    }
}
