//! Tells a delay that a snapshot causes from a fault. Does no I/O.
//!
//! No entries reach a node while it receives a snapshot, so its link seems stalled. So does the leader's, if it needs
//! that node for a quorum. Such a node still counts as stalled, because it can serve nobody. But the operator is told
//! of the snapshot, and is not sent to look for a fault.

use tokio::time::Instant;

use crate::net::{SNAPSHOT_PROGRESS_TIMEOUT, SnapshotStage, Stall, StallCause};

/// Follows a node from the transfer of a snapshot until it has caught up.
#[derive(Default)]
pub struct SnapshotCatchUp {
    applied: u64,
    was_transferring: bool,
    /// The time of the last applied entry, if the node has been stalled ever since it installed a snapshot.
    progressed_at: Option<Instant>,
}

impl SnapshotCatchUp {
    /// Returns the stage of the `transfer`. After it, a stalled node is catching up for as long as it applies entries.
    pub fn stage(
        &mut self,
        transfer: Option<SnapshotStage>,
        applied: u64,
        is_stalled: bool,
        now: Instant,
    ) -> Option<SnapshotStage> {
        if applied > self.applied && (self.was_transferring || self.progressed_at.is_some()) {
            self.progressed_at = Some(now);
        }
        self.progressed_at.take_if(|at| !is_stalled || now - *at >= SNAPSHOT_PROGRESS_TIMEOUT);
        self.applied = applied;
        self.was_transferring = transfer.is_some();
        transfer.or(self.progressed_at.map(|_| SnapshotStage::CatchingUp))
    }
}

/// The part of a stall that no snapshot explains. `receivers` names the nodes to which this one is sending a snapshot.
pub fn unexplained_stall(stall: &Stall, own: Option<SnapshotStage>, receivers: &[String]) -> Option<Stall> {
    if own.is_some() && stall.cause != StallCause::Disk {
        return None;
    }
    let peers: Vec<String> = stall.peers.iter().filter(|peer| !receivers.contains(peer)).cloned().collect();
    let waits_only_for_receivers = peers.is_empty() && !stall.peers.is_empty();
    (!waits_only_for_receivers).then_some(Stall { peers, ..*stall })
}

/// An explained stall as other nodes learn of it. They must know that it exists, but must not blame the link.
pub fn as_apply_stall(stall: &Stall) -> Stall {
    Stall { cause: StallCause::Apply, age: stall.age, peers: Vec::new() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const INSTALLING: Option<SnapshotStage> = Some(SnapshotStage::Installing);

    #[test]
    fn a_snapshot_explains_only_the_delay_that_it_causes() {
        let names = |names: &[&str]| Vec::from_iter(names.iter().map(|name| name.to_string()));
        let blamed = |cause, peers, own, receivers| {
            let stall = Stall { cause, age: Duration::from_secs(5), peers: names(peers) };
            unexplained_stall(&stall, own, &names(receivers)).map(|stall| stall.peers)
        };
        assert_eq!(blamed(StallCause::Link, &["a"], None, &[]), Some(names(&["a"])));
        assert_eq!(blamed(StallCause::Link, &["a"], INSTALLING, &[]), None);
        assert_eq!(blamed(StallCause::Disk, &[], INSTALLING, &[]), Some(names(&[])));
        assert_eq!(blamed(StallCause::Link, &["b", "c"], None, &["c"]), Some(names(&["b"])));
        assert_eq!(blamed(StallCause::Link, &["c"], None, &["c"]), None);
    }

    #[test]
    fn a_node_is_catching_up_after_a_snapshot_while_it_applies_entries() {
        let catching_up = Some(SnapshotStage::CatchingUp);
        let began = Instant::now();
        let at = |half_timeouts: u32| began + SNAPSHOT_PROGRESS_TIMEOUT / 2 * half_timeouts;
        let mut node = SnapshotCatchUp::default();
        let is_stalled = true;
        assert_eq!(node.stage(None, 1, is_stalled, at(0)), None, "there was no snapshot");
        assert_eq!(node.stage(INSTALLING, 1, is_stalled, at(1)), INSTALLING);
        assert_eq!(node.stage(None, 1, is_stalled, at(2)), None, "the transfer has broken off");
        assert_eq!(node.stage(INSTALLING, 1, is_stalled, at(3)), INSTALLING);
        assert_eq!(node.stage(None, 50, is_stalled, at(4)), catching_up);
        assert_eq!(node.stage(None, 60, is_stalled, at(5)), catching_up);
        assert_eq!(node.stage(None, 60, is_stalled, at(6)), catching_up);
        assert_eq!(node.stage(None, 60, is_stalled, at(7)), None, "the link has failed after all");

        node.stage(INSTALLING, 60, is_stalled, at(8));
        assert_eq!(node.stage(None, 70, !is_stalled, at(9)), None, "it has caught up");
    }
}
