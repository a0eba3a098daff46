//! This node's part in moving votes to *spares*, the learners that stand by to replace a voter. It declares its
//! availability in the log, and delays its exit until its vote is no longer needed. `local_view` makes the decisions.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use super::local_view::{LocalMember, LocalView};
use crate::{
    cluster::{
        clock::CLOCK_SKEW_MAX_MS,
        leadership::Leadership,
        limits::{CAUGHT_UP_LAG_MAX, LEARNER_PROMOTION_DELAY, LOST_CLUSTER_TIMEOUT, READY_WITHOUT_LEADER_TIMEOUT},
    },
    command::{Availability, Command},
    disk::role_file::{Role, RoleFile},
    level,
    propose::{PendingTicketCounter, Proposals},
    raft::{NodeId, Peer},
    tick::next_tick,
};

const DECLARATION_INTERVAL: Duration = Duration::from_millis(250);
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct OwnVote {
    leadership: Arc<Leadership>,
    proposals: Arc<Proposals>,
    role_file: Arc<RoleFile>,
    /// The `node.take-votes` setting.
    has_setting: bool,
    /// Stays set if the node gets a vote back, because a declaration lasts until the next start.
    has_lost_vote: AtomicBool,
    is_leaving: AtomicBool,
}

/// Whether this node has once stayed near the end of the log for [`LEARNER_PROMOTION_DELAY`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchUp {
    Behind,
    NearLogEnd {
        since: Instant,
    },
    /// Later lag is ignored: the leader checks it anyway, and a deploy's load must not disqualify all spares.
    Done,
}

impl OwnVote {
    pub fn new(
        leadership: Arc<Leadership>,
        proposals: Arc<Proposals>,
        role_file: Arc<RoleFile>,
        has_setting: bool,
    ) -> Self {
        Self {
            leadership,
            proposals,
            role_file,
            has_setting,
            has_lost_vote: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
        }
    }

    /// True if this node offers itself as a spare: it has the setting, or is a former voter that is staying.
    fn takes_votes(&self, view: &LocalView) -> bool {
        if view.is_former_voter(self.highest_role()) && !self.is_leaving.load(Ordering::Relaxed) {
            self.has_lost_vote.store(true, Ordering::Relaxed);
        }
        self.may_have_been_spare()
    }

    fn may_have_been_spare(&self) -> bool {
        self.has_setting || self.has_lost_vote.load(Ordering::Relaxed)
    }

    fn highest_role(&self) -> Role {
        self.role_file.highest().unwrap_or(Role::Learner)
    }

    /// True if this node was started to take votes, and has never been able to. The cluster does not rely on it yet.
    pub fn is_on_probation(&self) -> bool {
        self.has_setting && self.highest_role() == Role::Learner
    }

    /// The declaration that accompanies the start of an incarnation. Without it, a stopping voter could take this node
    /// for one that never takes a vote, and exit without waiting for it.
    pub fn first_declaration(&self) -> Option<Command> {
        let is_supported = self.leadership.replica.read(|state| state.cluster_supports(level::VOTE_TRANSFER));
        if !is_supported {
            return None;
        }
        let is_fit = false;
        self.availability_to_declare(self.takes_votes(&self.view()), is_fit).map(Command::DeclareAvailability)
    }

    fn availability_to_declare(&self, takes_votes: bool, is_fit: bool) -> Option<Availability> {
        if self.is_leaving.load(Ordering::Relaxed) {
            Some(Availability::Leaving)
        } else if takes_votes {
            Some(if is_fit { Availability::Spare } else { Availability::Unfit })
        } else {
            None
        }
    }

    /// Keeps this node's declaration and its role file up to date. Never returns.
    pub async fn run(self: Arc<Self>, tasks: TaskTracker) {
        let pending_declarations = PendingTicketCounter::default();
        let mut catch_up = CatchUp::Behind;
        loop {
            next_tick(DECLARATION_INTERVAL).await;
            let view = self.view();
            let role = view.role();
            if role > self.highest_role() {
                let file = self.role_file.clone();
                _ = tasks.spawn_blocking(move || file.raise(role)).await;
            }

            let takes_votes = self.takes_votes(&view);
            if takes_votes {
                catch_up = self.advance_catch_up(catch_up);
            }
            let is_fit =
                catch_up == CatchUp::Done && self.has_sound_disk_clock_and_state() && view.reaches_live_voters();
            let Some(availability) = self.availability_to_declare(takes_votes, is_fit) else { continue };
            if self.declared() != Some(availability) && pending_declarations.is_empty() && self.can_move_votes() {
                self.proposals.push(Command::DeclareAvailability(availability), pending_declarations.new_ticket());
            }
        }
    }

    fn advance_catch_up(&self, catch_up: CatchUp) -> CatchUp {
        match catch_up {
            CatchUp::Done => CatchUp::Done,
            _ if !self.is_near_log_end() => CatchUp::Behind,
            CatchUp::Behind => CatchUp::NearLogEnd { since: Instant::now() },
            CatchUp::NearLogEnd { since } if since.elapsed() >= LEARNER_PROMOTION_DELAY => CatchUp::Done,
            CatchUp::NearLogEnd { .. } => catch_up,
        }
    }

    fn is_near_log_end(&self) -> bool {
        let Leadership { consensus, replica, progress, .. } = &*self.leadership;
        let lag = consensus.leader_commit_index().saturating_sub(*replica.applied().borrow());
        consensus.last_cluster_contact().is_some_and(|at| at.elapsed() < READY_WITHOUT_LEADER_TIMEOUT)
            && lag < CAUGHT_UP_LAG_MAX
            && progress.verdict().stall.is_none()
    }

    fn has_sound_disk_clock_and_state(&self) -> bool {
        let Leadership { consensus, clock, divergence, .. } = &*self.leadership;
        consensus.space.full_reason().is_none()
            && clock.skew_ms().is_some_and(|skew| skew.abs() <= CLOCK_SKEW_MAX_MS)
            && !divergence.has_node_diverged(self.id())
    }

    /// Declares that this node is shutting down, and waits until that is applied or has failed.
    pub async fn declare_leaving(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
        if self.can_move_votes() {
            // `run` repeats a declaration that has failed.
            _ = self.proposals.push_and_wait(Command::DeclareAvailability(Availability::Leaving)).await;
        }
    }

    /// Delays the exit while this node's vote could still move to a spare. Gives up if the cluster has lost its quorum.
    pub async fn hold(&self) {
        // A spare declares `Leaving` even if it already has. The leader may have given it a vote just before applying
        // the earlier `Leaving`, and this node may not have received that swap yet. A new declaration follows any such
        // swap in the log, so once it is applied, this node knows whether it votes.
        if self.may_have_been_spare() || self.declared() != Some(Availability::Leaving) {
            tokio::select! {
                () = self.declare_leaving() => {}
                () = self.wait_for_loss_of_contact(READY_WITHOUT_LEADER_TIMEOUT) => {}
            }
        }
        let Some(why) = self.view().reason_to_stay() else { return };
        tracing::info!("this voter keeps running, because {why}");
        let released = async {
            while self.is_held() {
                sleep(HOLD_POLL_INTERVAL).await;
            }
        };
        // An election under load must not end the wait, so the timeout is long.
        tokio::select! {
            () = released => {}
            () = self.wait_for_loss_of_contact(LOST_CLUSTER_TIMEOUT) => {}
        }
    }

    /// Waits until this node has had no contact with a leader that has a quorum for `timeout`, counted from now.
    async fn wait_for_loss_of_contact(&self, timeout: Duration) {
        let mut last_contact = Instant::now();
        while last_contact.elapsed() < timeout {
            sleep(HOLD_POLL_INTERVAL).await;
            if let Some(contact) = self.leadership.consensus.last_cluster_contact() {
                last_contact = last_contact.max(contact);
            }
        }
    }

    /// True if [`OwnVote::hold`] would wait now.
    pub fn is_held(&self) -> bool {
        self.view().reason_to_stay().is_some()
    }

    /// Why the cluster cannot yet afford to lose a voter, even with this node running; `None` if it can.
    pub fn unready_reason(&self) -> Option<String> {
        let view = self.view();
        // The role is stored first, so that a node that has been ready is never on probation, not even after a crash.
        let is_recording = self.is_on_probation() && view.role() > Role::Learner;
        view.unready_reason(self.has_setting || view.is_former_voter(self.highest_role()))
            .or_else(|| is_recording.then(|| "this node is storing its role".to_owned()))
    }

    /// If this node's exit would break the quorum, names the voters that are down, stalled or leaving.
    pub fn voters_missing_for_stop(&self) -> Vec<String> {
        self.view().voters_missing_for_stop()
    }

    fn id(&self) -> NodeId {
        self.leadership.local.node()
    }

    fn can_move_votes(&self) -> bool {
        self.proposals.cluster_supports(level::VOTE_TRANSFER)
    }

    fn declared(&self) -> Option<Availability> {
        self.leadership.replica.read(|state| state.availabilities().get(&self.id()).copied())
    }

    fn view(&self) -> LocalView {
        let (availabilities, can_move_votes) = self
            .leadership
            .replica
            .read(|state| (state.availabilities(), state.cluster_supports(level::VOTE_TRANSFER)));
        let metrics = self.leadership.consensus.metrics();
        let newest = &metrics.membership_config;
        let committed = &metrics.committed_membership_config;
        let member = |(id, peer): (&NodeId, &Peer)| (*id, self.member(*id, peer, availabilities.get(id).copied()));
        LocalView {
            me: self.id(),
            voters: newest.membership().voter_ids().collect(),
            committed_voters: committed.membership().voter_ids().collect(),
            is_changing: newest.log_id() != committed.log_id() || newest.membership().get_joint_config().len() > 1,
            can_move_votes,
            members: newest.membership().nodes().map(member).collect(),
        }
    }

    fn member(&self, id: NodeId, peer: &Peer, availability: Option<Availability>) -> LocalMember {
        let Leadership { consensus, replica, .. } = &*self.leadership;
        let node_record = replica.read(|state| state.node(id));
        let liveness = consensus.liveness(id);
        LocalMember {
            name: peer.name.clone(),
            is_reachable: !liveness.fails_probes(),
            is_up: liveness.is_presumed_up(),
            started: node_record.as_ref().is_some_and(|node| node.live),
            availability,
            can_move_votes: node_record.is_some_and(|node| node.info.levels.supports(level::VOTE_TRANSFER)),
        }
    }
}
