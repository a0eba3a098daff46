//! The interface through which the player reaches an owner other than the chat.

use futures_util::future::BoxFuture;
use moim_raft::command::{Effect, Position};

/// Plays the log to sockets that have no seat: those of workers.
pub(crate) trait EffectConsumer: Send + Sync {
    /// Returns true if the effect concerns no seat.
    fn consume(&self, position: Position, effect: &Effect) -> bool;
    /// Called when a snapshot has replaced the state.
    fn skip_to_snapshot(&self);
    /// A wait for the sockets whose queues have become half full, if there are any.
    fn backpressure(&self) -> Option<BoxFuture<'_, ()>>;
}
