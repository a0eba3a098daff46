//! Read barriers: they give the result of a read its position among the events of a seat.
//!
//! The state is ahead of the player when it is read, and the player goes on while the result is encoded. So a read leaves
//! a barrier at the state's position. The player pauses the seat when it gets there. The reader then writes the result,
//! and resumes the seat.
//!
//! Invariants:
//! - The result comes after all of the seat's events up to its position, and before all later ones.
//! - A seat has at most one barrier, because its events are processed one by one.

use std::{collections::VecDeque, sync::Arc};

use moim_raft::{command::Position, state::State};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::session::seat::{PausedSeat, Seat};

/// The barriers of this node's seats.
#[derive(Default)]
pub struct ReadBarriers(Mutex<BarrierQueue>);

#[derive(Default)]
struct BarrierQueue {
    played: Position,
    /// Barriers above `played`, in order of position.
    waiting: VecDeque<(Position, Arc<Seat>, oneshot::Sender<PausedSeat>)>,
    /// Tasks that wait for a position above `played`. Dropping a sender wakes its task.
    position_waiters: Vec<(Position, oneshot::Sender<()>)>,
}

/// Resolves when the player has reached the barrier. The seat resumes when this or its value is dropped.
pub type ReadBarrier = oneshot::Receiver<PausedSeat>;

impl ReadBarriers {
    /// Adds a barrier at the state's position. The player cannot be beyond it, because nothing is applied during a read.
    pub fn add(&self, state: &State, seat: &Arc<Seat>) -> ReadBarrier {
        let (reached, barrier) = oneshot::channel();
        let mut queue = self.0.lock();
        queue.waiting.push_back((state.position(), seat.clone(), reached));
        queue.pause_reached_seats();
        barrier
    }

    /// Records that the player has written everything up to this position.
    pub fn advance(&self, played: Position) {
        let mut queue = self.0.lock();
        queue.played = played;
        queue.pause_reached_seats();
        queue.wake_position_waiters();
    }

    /// Waits until the player has written everything up to this position, or has stopped.
    pub async fn wait_until_played(&self, position: Position) {
        let (waiter, woken) = oneshot::channel();
        {
            let mut queue = self.0.lock();
            queue.position_waiters.push((position, waiter));
            queue.wake_position_waiters();
        }
        _ = woken.await;
    }

    /// Lets all reads pass from now on, because the player has stopped.
    pub fn close(&self) {
        self.advance(Position(u64::MAX));
    }
}

impl BarrierQueue {
    fn pause_reached_seats(&mut self) {
        while let Some((_, seat, reached)) = self.waiting.pop_front_if(|(position, ..)| *position <= self.played) {
            // An error means that the reader is gone. The seat then resumes at once.
            _ = reached.send(seat.pause());
        }
    }

    /// Wakes the tasks whose position is played, and removes those that have stopped waiting.
    fn wake_position_waiters(&mut self) {
        self.position_waiters.retain(|(position, waiter)| *position > self.played && !waiter.is_closed());
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn wait_ends_when_its_position_is_played() {
        let barriers = ReadBarriers::default();
        let mut wait = pin!(barriers.wait_until_played(Position(2)));
        assert!(wait.as_mut().now_or_never().is_none());
        barriers.advance(Position(1));
        assert!(wait.as_mut().now_or_never().is_none());
        barriers.advance(Position(2));
        assert!(wait.now_or_never().is_some());
        assert!(barriers.wait_until_played(Position(2)).now_or_never().is_some());
    }
}
