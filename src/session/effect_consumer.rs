//! Lets the player, which delivers the log's effects to sockets, reach namespaces that the chat does not own.

use std::sync::Arc;

use moim_raft::command::{Effect, Position};

use super::seat::Seat;

/// Plays the log to the workers' seats.
pub trait EffectConsumer: Send + Sync {
    /// Handles an effect. Returns true if no other owner needs to see it.
    fn consume(&self, position: Position, effect: &Effect) -> bool;
    /// Called when a snapshot has replaced the state.
    fn skip_to_snapshot(&self);
    /// Takes the seats whose queue has become half full. The player waits for them.
    fn take_half_full(&self) -> Vec<Arc<Seat>>;
}
