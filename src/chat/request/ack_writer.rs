//! Answers to one client's events.
//!
//! An event with an ack id is always answered. If an event without one is refused, the client gets `moim:error`, so
//! that a developer sees the reason. The number of these per second is limited, because a client may send any number of
//! wrong events.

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

/// Largest number of `moim:error` events that one client gets within [`PERIOD`].
const ERRORS_MAX: u32 = 5;
const PERIOD: Duration = Duration::from_secs(1);

/// Writes the answers to one client's events.
pub struct AnswerWriter {
    seat: Arc<Seat>,
    errors: Mutex<Errors>,
}

/// The `moim:error` events of the current period.
struct Errors {
    since: Instant,
    count: u32,
}

impl AnswerWriter {
    pub fn new(seat: Arc<Seat>) -> Self {
        Self { seat, errors: Mutex::new(Errors { since: Instant::now(), count: 0 }) }
    }

    /// Answers an event as soon as all earlier ones have been answered.
    pub fn answer(&self, turn: CommandTurn, event: &str, ack: Ack, answer: Result<Box<RawValue>, Refused>) {
        let answer = answer.unwrap_or_else(|refused| self.refusal(event, &ack, &refused));
        self.seat.answer(turn, ack, answer);
    }

    /// Refuses an event that was not queued, because the queue is full or the client sends too fast. Such an event has
    /// no turn, so its answer does not wait for earlier ones.
    pub fn turn_away(&self, event: &str, ack: Ack) {
        let answer = self.refusal(event, &ack, &RATE_LIMITED);
        // An error means that the seat is gone, so nobody waits for the answer.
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
