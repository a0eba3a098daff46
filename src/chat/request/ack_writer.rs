//! Writes the acks of one client's events.
//!
//! An event with an ack id always gets an ack. If an event without one is refused, the client gets `moim:error`, so
//! that a developer sees the reason. These errors are rate-limited, because a client may send any number of invalid
//! events.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::value::RawValue;

use crate::{
    chat::{
        delivery::seat::{CommandTurn, Seat},
        wire::{
            refusal::{RATE_LIMITED, Refused},
            server_events,
        },
    },
    socketio::Ack,
};

/// Maximum number of `moim:error` events that one client gets within [`ERROR_WINDOW`].
const ERRORS_MAX: u32 = 5;
const PERIOD: Duration = Duration::from_secs(1);

/// Writes the acks of one client's events.
pub struct AnswerWriter {
    seat: Arc<Seat>,
    errors: Mutex<Errors>,
}

/// Counts the `moim:error` events of the current window.
struct Errors {
    since: Instant,
    count: u32,
}

impl AnswerWriter {
    pub fn new(seat: Arc<Seat>) -> Self {
        Self { seat, errors: Mutex::new(Errors { since: Instant::now(), count: 0 }) }
    }

    /// Acks an event as soon as all earlier ones have been acked.
    pub fn answer(&self, turn: CommandTurn, event: &str, ack: Ack, answer: Result<Box<RawValue>, Refused>) {
        let answer = answer.unwrap_or_else(|refused| self.refusal(event, &ack, &refused));
        self.seat.answer(turn, ack, answer);
    }

    /// Refuses an event that was not queued, because the queue is full or the client sends too fast. Such an event has
    /// no ack slot, so its ack does not wait for earlier ones.
    pub fn turn_away(&self, event: &str, ack: Ack) {
        let answer = self.refusal(event, &ack, &RATE_LIMITED);
        // An error means that the seat is gone, so nobody waits for the ack.
        _ = self.seat.ack(ack, answer);
    }

    fn refusal(&self, event: &str, ack: &Ack, refused: &Refused) -> Box<RawValue> {
        // The refusal of a `moim:error` event is not reported: a client that sends back every event would cause an
        // endless loop.
        if !ack.is_wanted() && event != server_events::ERROR && self.may_send_error() {
            _ = self.seat.live(&server_events::error(Some(event), refused));
        }
        server_events::refused(refused)
    }

    fn may_send_error(&self) -> bool {
        let mut errors = self.errors.lock();
        if errors.since.elapsed() >= PERIOD {
            *errors = Errors { since: Instant::now(), count: 0 };
        }
        errors.count += 1;
        errors.count <= ERRORS_MAX
    }
}
