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
        let recorded = seat.gap.and_then(|gap| seat.made.checked_sub(gap));
        let (is_incarnation_over, is_draining) = self.store.read(|state| {
            let is_draining = state.drain_token().is_some_and(|held| held.node == before.node);
            (!state.is_live(before.node, before.incarnation), is_draining)
        });
        let died = self.dead_node_last_activity(before, is_incarnation_over);
        match (recorded, died) {
            // The node recorded the loss or is still running, so it was alive when the transport was lost.
            (Some(since), _) if before.lost_at.is_some() || !is_incarnation_over => TransportLoss {
                since,
                cause: if is_draining { ReconnectGapCause::Drain } else { ReconnectGapCause::Lost },
            },
            (Some(since), died) => {
                TransportLoss { since: died.map_or(since, |died| died.min(since)), cause: ReconnectGapCause::Killed }
            }
            (None, Some(since)) => TransportLoss { since, cause: ReconnectGapCause::Killed },
            (None, None) => TransportLoss { since: arrived_at, cause: ReconnectGapCause::Takeover },
        }
    }

    /// When the session's node was last active, if it is another node and seems to be dead.
    fn dead_node_last_activity(&self, session: &Session, is_incarnation_over: bool) -> Option<Instant> {
        if session.node == self.store.node() {
            return None;
        }
        let liveness = self.store.peer_liveness(session.node);
        let ago = match (liveness.heard, liveness.gone) {
            // The node has restarted, so the closed connection belonged to its old process.
            (Some(heard), Some(gone)) if is_incarnation_over && heard < gone => gone,
            (Some(_), Some(gone)) if liveness.is_gone() => gone,
            (Some(heard), _) if is_incarnation_over || heard >= DEAD_NODE_TIMEOUT => heard,
            _ => return None,
        };
        Instant::now().checked_sub(ago)
    }
}
