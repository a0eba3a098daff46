//! Determines when and why a resumed session lost its transport, for the reconnect metrics.
//!
//! If the loss was recorded, the log has its time. A node that dies cannot record anything, and is declared down only
//! seconds later, so its sessions count as lost since this node last heard from it. A node that has just started may
//! never have heard from it, and counts such a session as taken over.

use std::time::Instant;

use moim_raft::{cluster::limits::DEAD_NODE_TIMEOUT, state::Session};

use super::{Sessions, seat::Seat};
use crate::observe::metrics::ReconnectGapCause;

#[derive(Clone, Copy, Debug)]
pub struct TransportLoss {
    pub since: Instant,
    pub cause: ReconnectGapCause,
}

impl Sessions {
    /// `before` is the session as it was before it was resumed, and `arrived_at` is when the client connected.
    pub(super) fn transport_loss(&self, seat: &Seat, before: &Session, arrived_at: Instant) -> TransportLoss {
        let recorded_loss_at = seat.gap.and_then(|gap| seat.made.checked_sub(gap));
        let (is_incarnation_over, is_draining) = self.store.read(|state| {
            let is_draining = state.drain_token().is_some_and(|token| token.node == before.node);
            (!state.is_live(before.node, before.incarnation), is_draining)
        });
        let died_at = self.dead_node_last_activity(before, is_incarnation_over);
        // The node recorded the loss or is still running, so it was alive when the transport was lost.
        let was_node_alive = before.lost_at.is_some() || !is_incarnation_over;
        let (since, cause) = match (recorded_loss_at, died_at) {
            (Some(recorded_at), _) if was_node_alive && is_draining => (recorded_at, ReconnectGapCause::Drain),
            (Some(recorded_at), _) if was_node_alive => (recorded_at, ReconnectGapCause::Lost),
            (Some(recorded_at), Some(died_at)) => (died_at.min(recorded_at), ReconnectGapCause::Killed),
            (Some(since), None) | (None, Some(since)) => (since, ReconnectGapCause::Killed),
            (None, None) => (arrived_at, ReconnectGapCause::Takeover),
        };
        TransportLoss { since, cause }
    }

    /// When the session's node was last active, if it is another node and seems to be dead.
    fn dead_node_last_activity(&self, session: &Session, is_incarnation_over: bool) -> Option<Instant> {
        if session.node == self.store.node() {
            return None;
        }
        let liveness = self.store.peer_liveness(session.node);
        let idle_for = match (liveness.heard, liveness.gone) {
            // A connection closed, and the node was heard again after a restart, so its old process died at the close.
            (Some(since_heard), Some(since_closed)) if is_incarnation_over && since_heard < since_closed => {
                since_closed
            }
            (Some(_), Some(since_closed)) if liveness.is_gone() => since_closed,
            (Some(since_heard), _) if is_incarnation_over || since_heard >= DEAD_NODE_TIMEOUT => since_heard,
            _ => return None,
        };
        Instant::now().checked_sub(idle_for)
    }
}
