//! Leadership: which nodes may lead, and leadership transfer.
//!
//! A leader timestamps the log, and sends its own state to nodes that are far behind, so a node can be *unfit* to lead:
//!
//! | unfit because | detected by | stands for election |
//! | --- | --- | --- |
//! | it was removed from the cluster | the state, or another node's report | never |
//! | its state differs from the majority's | [`divergence`](crate::cluster::divergence) | never |
//! | its wall clock is wrong | [`clock`](crate::cluster::clock) | only after the cluster had no leader for a while |
//! | only it has stalled | [`progress`](crate::cluster::progress) | yes: it may have the longest log |
//!
//! Invariants:
//! - Leadership is transferred only to fit nodes, whether a drain, an operator or a membership change requests it. The
//!   old leader checks this, because openraft lets a node take over even when its elections are disabled.
//! - A leader transfers leadership when it becomes unfit, or is no longer a voter, since openraft would let it keep
//!   leading. It also does when its disk is fuller than the quorum's (`disk_quorum`), and when no voter confirms its
//!   new address (`members`), because it cannot start until then, and so runs no timers.
//! - A cluster is never left without a node that may lead. If a node with a wrong clock has the longest log, it leads
//!   until another has caught up.

use std::{fmt, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::{
    clock::Clock,
    condition_timer::ConditionTimer,
    divergence::DivergenceChecker,
    progress::{ProgressMonitor, ServiceLevel, StallCause},
    raft_handle::RaftHandle,
};
use crate::{
    command::{Availability, NodeId},
    error::{Error, Result},
    machine::Replica,
    net::LocalNode,
    tick::next_tick,
};

const LEADER_FITNESS_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before an unfit leader that found no successor, or was elected again, retries the transfer.
const UNFIT_LEADER_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Timeout for a voter to confirm the leader's new address. Older versions check it only once they lead.
const ADDRESS_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
const FIND_SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnfitToLead {
    Removed,
    Diverged,
    WrongClock,
    Stalled,
}

impl UnfitToLead {
    /// True if the node may nevertheless stand for election. `leaderless` means there has been no leader for a while.
    pub fn may_campaign(self, leaderless: bool) -> bool {
        self == Self::Stalled || (self == Self::WrongClock && leaderless)
    }
}

impl fmt::Display for UnfitToLead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removed => "it was removed from the cluster",
            Self::Diverged => "its state differs from that of the majority",
            Self::WrongClock => "its wall clock is wrong",
            Self::Stalled => "it has stalled",
        })
    }
}

fn may_stand_after_failed_transfer(unfit: Option<UnfitToLead>) -> bool {
    let leaderless = true;
    unfit.is_none_or(|why| why.may_campaign(leaderless))
}

pub(crate) struct Leadership {
    pub local: Arc<LocalNode>,
    pub consensus: RaftHandle,
    pub clock: Arc<Clock>,
    pub divergence: Arc<DivergenceChecker>,
    pub replica: Arc<Replica>,
    pub progress: Arc<ProgressMonitor>,
}

impl Leadership {
    /// Why `node` must not lead, as far as this node knows; `None` if it may.
    pub fn unfit_reason(&self, node: NodeId) -> Option<UnfitToLead> {
        if self.is_removed(node) {
            return Some(UnfitToLead::Removed);
        }
        if self.divergence.has_node_diverged(node) {
            return Some(UnfitToLead::Diverged);
        }
        if self.clock.is_voter_skewed(node) {
            return Some(UnfitToLead::WrongClock);
        }
        self.has_stalled(node).then_some(UnfitToLead::Stalled)
    }

    fn has_stalled(&self, node: NodeId) -> bool {
        let has_this_node_stalled = self.progress.verdict().service != ServiceLevel::Serve;
        if node == self.local.node() {
            return has_this_node_stalled;
        }
        let Some(report) = self.progress.report_of(node) else { return false };
        let Some(stall) = report.stall else { return false };
        // If this node has stalled too, it may be what the other node's link is waiting for.
        let is_caused_by_this_node = has_this_node_stalled && stall.cause == StallCause::Link;
        report.is_degraded && !is_caused_by_this_node
    }

    pub fn is_removed(&self, node: NodeId) -> bool {
        (node == self.local.node() && *self.local.expelled().borrow())
            || self.replica.read(|state| state.is_removed(node))
    }

    /// Transfers leadership when another node should lead. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut last_transfer: Option<Instant> = None;
        let mut unconfirmed_terms = ConditionTimer::default();
        loop {
            let unfit = self.unfit_reason(self.local.node());
            let leads = self.consensus.leading_term().is_some();
            self.enable_openraft_election_timer(leads && may_stand_after_failed_transfer(unfit));

            let now = Instant::now();
            unconfirmed_terms.set_holding(self.term_with_unconfirmed_address(), now);
            let is_unconfirmed = !unconfirmed_terms.held_at_least(ADDRESS_CONFIRMATION_TIMEOUT, now).is_empty();

            if let Some(why) = self.transfer_reason(unfit, leads, is_unconfirmed)
                && leads
                && last_transfer.is_none_or(|at| at.elapsed() >= UNFIT_LEADER_RETRY_DELAY)
            {
                last_transfer = Some(Instant::now());
                tracing::warn!("this node is the leader but should not be: {why}. Transferring leadership");
                self.transfer_leadership().await;
            }
            next_tick(LEADER_FITNESS_INTERVAL).await;
        }
    }

    /// The current term, if this node leads although the cluster has not recorded its new address.
    fn term_with_unconfirmed_address(&self) -> Option<u64> {
        let has_moved = self.consensus.has_other_address(self.local.node(), &self.local.peer.addr);
        if has_moved { self.consensus.leading_term() } else { None }
    }

    fn transfer_reason(&self, unfit: Option<UnfitToLead>, leads: bool, is_unconfirmed: bool) -> Option<String> {
        if let Some(why) = unfit {
            return Some(why.to_string());
        }
        if is_unconfirmed {
            return Some(format!("no other voter has confirmed its new address {}", self.local.peer.addr));
        }
        if leads && !self.consensus.is_voter(self.local.node()) {
            return Some("it is no longer a voter".to_owned());
        }
        self.consensus.space.full_reason().filter(|_| self.consensus.is_fuller_than_quorum())
    }

    /// A failed transfer leaves the cluster without a leader: this node accepts no writes until it is elected again,
    /// and may be the only one that can win. Only openraft's timer can make a leader stand, so it runs on a leader.
    fn enable_openraft_election_timer(&self, enabled: bool) {
        let settings = self.consensus.raft.runtime_config();
        if settings.is_elect_enabled() != enabled {
            settings.elect(enabled);
        }
    }

    /// If this node leads, transfers leadership to the fit voter with the longest log. Keeps leading if there is none.
    pub async fn transfer_leadership(&self) {
        if self.consensus.is_only_voter() {
            return;
        }
        if let Some(to) = self.wait_for_successor(|| self.best_successor()).await {
            self.transfer_unchecked(to).await;
        }
    }

    /// Briefly polls `find` for a node, because the next heartbeat may show that one is up.
    async fn wait_for_successor(&self, find: impl Fn() -> Option<NodeId>) -> Option<NodeId> {
        let deadline = Instant::now() + FIND_SUCCESSOR_TIMEOUT;
        loop {
            let successor = find();
            if successor.is_some() || self.consensus.leading_term().is_none() || Instant::now() >= deadline {
                return successor;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// If this node leads, transfers leadership to that voter and waits up to three seconds for another node to lead.
    ///
    /// # Errors
    /// `Refused` with the reason when that node must not lead.
    pub async fn transfer_leadership_to(&self, to: NodeId) -> Result<()> {
        self.check_may_lead(to)?;
        let liveness = self.consensus.liveness(to);
        let is_silent = liveness.fails_probes() && !liveness.can_take_over();
        // A silent node is refused at once, but one that seems killed may be restarting, and gets a moment to respond.
        let once_alive = || if self.consensus.liveness(to).seems_killed() { None } else { Some(to) };
        if is_silent || self.wait_for_successor(once_alive).await.is_none() {
            return Err(Error::refused(format!("{} does not respond", self.consensus.name_of(to))));
        }
        self.transfer_unchecked(to).await;
        Ok(())
    }

    /// Like [`Self::unfit_reason`], as an error for an operator.
    ///
    /// # Errors
    /// `Refused` with the reason when that node must not lead.
    pub fn check_may_lead(&self, node: NodeId) -> Result<()> {
        match self.unfit_reason(node) {
            Some(why) => Err(Error::refused(format!("{} must not lead: {why}", self.consensus.name_of(node)))),
            None => Ok(()),
        }
    }

    /// Explains to an operator, whose change needs another leader, why no other node could take over.
    pub fn why_no_successor(&self) -> String {
        let others = self.consensus.voters().into_iter().filter(|(id, _)| *id != self.local.node());
        let unfit = others.filter_map(|(id, _)| self.check_may_lead(id).err());
        let why: String = unfit.map(|e| format!("; {}", e.why())).collect();
        format!("it is the leader, and no other voter could take over{why}")
    }

    /// Stops writes and heartbeats, and notifies the successor. If the successor cannot get the end of the log, the
    /// followers time out and elect a leader, so this also makes a stalled leader step down.
    async fn transfer_unchecked(&self, to: NodeId) {
        if let Err(e) = self.consensus.raft.trigger().transfer_leader(to).await {
            return tracing::warn!("leadership was not transferred: {e}");
        }
        let me = self.local.node();
        let mut leaders = self.consensus.watch_leader();
        let moved = leaders.wait_for(|leader| leader.is_some_and(|leader| leader != me));
        if timeout(LEADERSHIP_TRANSFER_TIMEOUT, moved).await.is_err() && self.consensus.leading_term().is_some() {
            tracing::warn!("the leadership transfer timed out: no other node took over");
        }
    }

    /// The first fit voter in succession order, preferably one that is not shutting down, and then one with space.
    fn best_successor(&self) -> Option<NodeId> {
        let me = self.local.node();
        let lags = self.consensus.replication_lags();
        let voters = self.consensus.voters().into_iter().map(|(id, _)| id);
        let is_fit = |id| self.consensus.liveness(id).can_take_over() && self.unfit_reason(id).is_none();
        let candidates = voters.filter(|id| *id != me && is_fit(*id));
        let availabilities = self.replica.read(|state| state.availabilities());
        let (leaving, staying): (Vec<_>, Vec<_>) =
            candidates.partition(|id| availabilities.get(id) == Some(&Availability::Leaving));
        let mut preferred = if staying.is_empty() { leaving } else { staying };
        let least_full = preferred.iter().map(|id| self.consensus.fullness_of(*id)).min()?;
        preferred.retain(|id| self.consensus.fullness_of(*id) <= least_full);
        first_in_succession_order(me, preferred.into_iter().map(|id| (id, lags.get(&id).copied())))
    }
}

fn first_in_succession_order(leader: NodeId, voters: impl Iterator<Item = (NodeId, Option<u64>)>) -> Option<NodeId> {
    voters.min_by_key(|(id, lag)| leader_succession_sort_key(leader, *id, lag.unwrap_or(u64::MAX))).map(|(id, _)| id)
}

/// Orders the successors of `leader`, least lag first. Among equals, leadership rotates by id, so that each is tried if
/// those before it fail.
pub(super) fn leader_succession_sort_key(leader: NodeId, voter: NodeId, lag: u64) -> (u64, NodeId) {
    let distance_after_leader = voter.wrapping_sub(leader);
    (lag, distance_after_leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_successor_has_the_least_lag_and_then_the_next_id() {
        let next = |leader, voters: &[(NodeId, Option<u64>)]| {
            first_in_succession_order(leader, voters.iter().copied().filter(|(id, _)| *id != leader))
        };
        let equal = [(2, Some(0)), (5, Some(0)), (NodeId::MAX, Some(0))];
        assert_eq!(next(2, &equal), Some(5));
        assert_eq!(next(5, &equal), Some(NodeId::MAX));
        assert_eq!(next(NodeId::MAX, &equal), Some(2), "the ids wrap around");
        let lagging = [(5, None), (7, Some(3)), (8, Some(1))];
        assert_eq!(next(2, &lagging), Some(8), "an unknown lag counts as the greatest");
        assert_eq!(next(2, &[]), None);
    }

    #[test]
    fn a_node_with_a_wrong_clock_campaigns_only_if_nobody_leads() {
        for leaderless in [false, true] {
            assert_eq!(UnfitToLead::WrongClock.may_campaign(leaderless), leaderless);
            assert!(!UnfitToLead::Removed.may_campaign(leaderless));
            assert!(!UnfitToLead::Diverged.may_campaign(leaderless));
        }
    }
}
