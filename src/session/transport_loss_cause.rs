//! Determines the time and the cause of the loss of a resumed session's transport.
//!
//! If the loss was recorded, the log has its time. A node that dies cannot record any loss, and is declared down only
//! seconds later. Its sessions count as lost since the last activity that this node saw from it. A node that has just
//! started may have seen none: it counts such a session as taken over.

use std::time::{Duration, Instant};

use moim_raft::{cluster::limits::DEAD_NODE_TIMEOUT, state::Session};

use super::{Sessions, seat::Seat};
use crate::observe::metrics::ReconnectGapCause;

/// Time and cause of the loss of a session's transport.
#[derive(Clone, Copy, Debug)]
pub struct TransportLoss {
    pub since: Instant,
    pub cause: ReconnectGapCause,
}

impl Sessions {
    /// Determines when and why a session lost its transport. `before` is the session before it was resumed, and
    /// `arrived_at` is the time at which the client connected.
    pub(crate) fn transport_loss(&self, seat: &Seat, before: &Session, arrived_at: Instant) -> TransportLoss {
        self.classify_loss(seat.gap.map(|gap| seat.made - gap), before, arrived_at)
    }

    /// Counts the recovery of a session that has no seat.
    pub(crate) fn record_recovery(&self, before: &Session, gap_ms: Option<u64>, arrived_at: Instant, replayed: usize) {
        let recorded = gap_ms.and_then(|gap| Instant::now().checked_sub(Duration::from_millis(gap)));
        let loss = self.classify_loss(recorded, before, arrived_at);
        self.metrics.record_session_resumed(loss.cause, loss.since.elapsed(), replayed);
    }

    /// `recorded` is the time of the loss according to the log.
    fn classify_loss(&self, recorded: Option<Instant>, before: &Session, arrived_at: Instant) -> TransportLoss {
        let (over, draining) = self.store.read(|state| {
            let draining = state.drain_token().is_some_and(|held| held.node == before.node);
            (!state.is_live(before.node, before.incarnation), draining)
        });
        let died = self.dead_node_last_activity(before, over);
        match (recorded, died) {
            // The node recorded the loss, or its process has not ended. So it was alive when the transport was lost.
            (Some(since), _) if before.lost_at.is_some() || !over => TransportLoss {
                since,
                cause: if draining { ReconnectGapCause::Drain } else { ReconnectGapCause::Lost },
            },
            (Some(since), died) => {
                TransportLoss { since: died.map_or(since, |died| died.min(since)), cause: ReconnectGapCause::Killed }
            }
            (None, Some(since)) => TransportLoss { since, cause: ReconnectGapCause::Killed },
            (None, None) => TransportLoss { since: arrived_at, cause: ReconnectGapCause::Takeover },
        }
    }

    /// Time of the last activity of a session's node, if that is another node and seems to be dead.
    fn dead_node_last_activity(&self, session: &Session, over: bool) -> Option<Instant> {
        let liveness = self.store.peer_liveness(session.node);
        let ago = match (liveness.heard, liveness.gone) {
            // The node is back: the connection that ended belonged to its old process.
            (Some(heard), Some(gone)) if over && heard < gone => gone,
            (Some(_), Some(gone)) if liveness.is_gone() => gone,
            (Some(heard), _) if over || heard >= DEAD_NODE_TIMEOUT => heard,
            _ => return None,
        };
        Instant::now().checked_sub(ago).filter(|_| session.node != self.store.node())
    }
}
