//! Read barriers put the result of a read in the right order among a seat's events.
//!
//! The *player* writes applied commands to each socket's queue, its *seat*. The state is ahead of the player, and the
//! player continues while the result is being encoded. A read therefore leaves a barrier at the state's position. When
//! the player reaches it, it pauses the seat, and the reader writes the result and resumes the seat.
//!
//! Invariants:
//! - The result comes after all of the seat's events up to its position, and before all later ones.
//! - A seat has at most one barrier, because its client's requests are processed one at a time.

use std::{collections::VecDeque, sync::Arc};

use moim_raft::{command::Position, state::State};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::session::seat::{PausedSeat, Seat};

#[derive(Default)]
pub struct ReadBarriers(Mutex<BarrierQueue>);

#[derive(Default)]
struct BarrierQueue {
    played: Position,
    /// Barriers above `played`, in order of position.
    waiting: VecDeque<WaitingBarrier>,
    /// Tasks waiting for a position above `played`. Dropping a sender wakes its task.
    position_waiters: Vec<(Position, oneshot::Sender<()>)>,
}

struct WaitingBarrier {
    position: Position,
    seat: Arc<Seat>,
    reached: oneshot::Sender<PausedSeat>,
}

/// Resolves when the player reaches the barrier. The seat resumes when the receiver or its value is dropped.
pub type ReadBarrier = oneshot::Receiver<PausedSeat>;

impl ReadBarriers {
    /// Adds a barrier at the state's position. The player cannot be past it, because nothing is applied during a read.
    pub fn add(&self, state: &State, seat: &Arc<Seat>) -> ReadBarrier {
        let (reached, barrier) = oneshot::channel();
        let mut queue = self.0.lock();
        queue.waiting.push_back(WaitingBarrier { position: state.position(), seat: seat.clone(), reached });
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

    /// Lets all current and future reads through. Called when the player stops.
    pub fn close(&self) {
        self.advance(Position(u64::MAX));
    }
}

impl BarrierQueue {
    fn pause_reached_seats(&mut self) {
        while let Some(barrier) = self.waiting.pop_front_if(|barrier| barrier.position <= self.played) {
            // An error means that the reader is gone. The seat then resumes at once.
            _ = barrier.reached.send(barrier.seat.pause());
        }
    }

    /// Wakes the tasks whose position has been played, and removes any that have stopped waiting.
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
