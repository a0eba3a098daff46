//! The interface through which the player reaches an owner other than the chat.

use std::sync::Arc;

use moim_raft::command::{Effect, Position};

use super::seat::Seat;

/// Plays the log to the seats of workers.
pub trait EffectConsumer: Send + Sync {
    /// Returns true if the effect concerns no other owner.
    fn consume(&self, position: Position, effect: &Effect) -> bool;
    /// Called when a snapshot has replaced the state.
    fn skip_to_snapshot(&self);
    /// Takes the seats whose queue has become half full. The player waits for them.
    fn take_half_full(&self) -> Vec<Arc<Seat>>;
}
