//! The cluster's periodic work. Every node times out old proposals, and refuses new ones while it is cut off or out of
//! space. The leader also declares nodes down and users offline, expires sessions and mutes, agrees on limits, raises
//! the level, sweeps expired data, follows jumps of the wall clocks and keeps backfills going.
//!
//! All times are measured on the deciding node's monotonic clock. A session's TTL counts from when the leader applied
//! its loss or was elected, whichever is later, so a leader change can only lengthen its life. Each decision is fenced:
//! its command names the incarnation, generation or session attach that it concerns, and does nothing if that is stale.

mod expired_row_scan;
mod limit_agreement;
mod session_expiry;

use std::{future, sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};

pub(crate) use self::limit_agreement::LimitAgreement;
use self::{expired_row_scan::ExpiredRowScan, session_expiry::SessionExpiryQueue};
use super::{clock::Clock, condition_timer::ConditionTimer, limits::NO_QUORUM_TIMEOUT, raft_handle::RaftHandle};
use crate::{
    command::{AwayUser, Command, Incarnation, NodeId, SessionEpoch, User},
    level,
    machine::Replica,
    net::{LocalNode, PeerClientFactory, Peers},
    propose::{PendingTicketCounter, Proposals, Ticket},
    state::RoomName,
    tick::Ticker,
};

const TIMER_TICK_INTERVAL: Duration = Duration::from_millis(100);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Most lost sessions that one check scans for *away* users: online, but without any transport.
const AWAY_USER_SCAN_MAX: usize = 4 * AWAY_USER_SCAN_SESSIONS_PER_LOCK;
const AWAY_USER_SCAN_SESSIONS_PER_LOCK: usize = 1000;
/// Most users that one check declares offline, and most rooms that they may be in together. The rest follow later,
/// because messages wait while the command is applied.
const OFFLINE_USERS_PER_CHECK_MAX: usize = 1000;
const OFFLINE_ROOMS_PER_CHECK_MAX: usize = 30_000;

pub(crate) struct ClusterTimers {
    pub local: Arc<LocalNode>,
    pub consensus: RaftHandle,
    pub clock: Arc<Clock>,
    pub replica: Arc<Replica>,
    pub proposals: Arc<Proposals>,
    pub peers: Arc<Peers>,
    pub network: PeerClientFactory,
    pub started: watch::Receiver<bool>,
    /// When a leader was last known to have a quorum.
    pub last_contact: watch::Sender<Option<Instant>>,
    pub node_timeout: Duration,
    pub session_ttl: Duration,
    pub presence_grace: Duration,
    pub limits: LimitAgreement,
}

#[derive(PartialEq, Eq)]
enum ProposalIntake {
    Open,
    /// The node is cut off, or has not started.
    NoQuorum,
    NoSpace {
        why: String,
    },
}

/// The state of one term as leader. The `pending_` counters keep a command from being repeated while it is in flight.
struct LeaderTimers {
    term: u64,
    /// How long this leader has watched each live incarnation. The silence of a node's previous process must not
    /// count, or the node would be declared down just after starting.
    incarnations: ConditionTimer<(NodeId, Incarnation)>,
    lost_sessions: ConditionTimer<SessionEpoch>,
    away_users: ConditionTimer<AwayUser>,
    last_check: Instant,
    /// Last session that was scanned for away users. The next check continues after it.
    away_cursor: Option<SessionEpoch>,
    expiry: SessionExpiryQueue,
    old_entry_scan: ExpiredRowScan<RoomName>,
    old_mid_scan: ExpiredRowScan<User>,
    pending_backfill_steps: PendingTicketCounter,
    pending_mute_expiries: PendingTicketCounter,
    pending_node_commands: PendingTicketCounter,
}

impl ClusterTimers {
    pub async fn run(mut self) {
        let mut ticker = Ticker::new(TIMER_TICK_INTERVAL);
        let mut leading: Option<LeaderTimers> = None;
        let mut intake = ProposalIntake::NoQuorum;
        let pending_declarations = PendingTicketCounter::default();
        loop {
            let now = tokio::select! {
                now = ticker.tick() => now,
                // Send the next batch of expiries as soon as the previous one is resolved, without waiting for a tick.
                () = wait_for_expiry_batch(leading.as_ref()) => {
                    if let Some(leading) = &mut leading {
                        self.expire_sessions(leading);
                    }
                    continue;
                }
            };
            self.proposals.time_out(now);
            self.share_members_and_level();

            let has_quorum = self.refresh_last_contact().is_some_and(|at| now.duration_since(at) < NO_QUORUM_TIMEOUT);
            let leading_term = self.consensus.leading_term();
            let no_space_reason = self.no_space_reason(leading_term.is_some());
            let can_commit = has_quorum && *self.started.borrow_and_update();
            let next_intake = match no_space_reason {
                Some(why) => ProposalIntake::NoSpace { why },
                None if can_commit => ProposalIntake::Open,
                None => ProposalIntake::NoQuorum,
            };
            self.switch_intake(&intake, &next_intake);
            intake = next_intake;
            // `now` is when the tick was due. A leader that was paused has watched nobody, like one that was cut off.
            let was_paused = now.elapsed() >= NO_QUORUM_TIMEOUT;
            if intake != ProposalIntake::Open || was_paused {
                leading = None;
                continue;
            }

            self.declare_own_limits(&pending_declarations);
            let has_stopped_leading = leading.as_ref().is_some_and(|timers| Some(timers.term) != leading_term);
            if has_stopped_leading {
                leading = None;
            }
            if let Some(term) = leading_term {
                let timers = leading.get_or_insert_with(|| LeaderTimers::new(term, now));
                self.run_leader_timers(timers, now);
            }
        }
    }

    fn switch_intake(&self, from: &ProposalIntake, to: &ProposalIntake) {
        let was_open = *from == ProposalIntake::Open;
        match to {
            // Repeated at each tick, because starting a new incarnation also calls `accept`.
            ProposalIntake::NoSpace { why } => {
                self.proposals
                    .refuse(&format!("no space is left even for a deletion, so remove other files first; {why}"));
            }
            ProposalIntake::NoQuorum if was_open => self.proposals.refuse("there is no quorum"),
            ProposalIntake::Open if !was_open => self.proposals.accept(),
            ProposalIntake::NoQuorum | ProposalIntake::Open => {}
        }
    }

    fn share_members_and_level(&self) {
        let members = self.consensus.members();
        self.network.set_addrs(members.iter().cloned());
        self.peers.set_peers(members);
        let level = self.replica.read(|state| state.level());
        self.proposals.set_level(level.unwrap_or(level::BASE));
    }

    /// Updates and returns `last_contact`. It never goes back, because a node that has just become leader or follower
    /// has had no contact in its new role yet.
    fn refresh_last_contact(&self) -> Option<Instant> {
        let contact = self.consensus.last_quorum_contact().max(*self.last_contact.borrow());
        self.last_contact.send_replace(contact);
        contact
    }

    /// The reason to refuse all proposals, if not even deletions fit on the disk.
    fn no_space_reason(&self, is_leader: bool) -> Option<String> {
        // While the cluster commits, a follower stores the other nodes' entries anyway, so refusing saves it nothing.
        let is_follower_of_committing_cluster = || !is_leader && self.proposals.stuck_for().is_none();
        if !self.consensus.space.is_exhausted() || is_follower_of_committing_cluster() {
            return None;
        }
        self.consensus.space.full_reason()
    }

    /// Proposes this node's configured limits. First it records the cluster's limits, before the proposal changes them.
    fn declare_own_limits(&self, pending: &PendingTicketCounter) {
        self.replica.limits_at_start.get_or_init(|| self.replica.read(|state| state.limit_schedule()));
        if pending.is_empty()
            && let Some(declaration) = self.replica.read(|state| self.limits.due_declaration(state))
        {
            self.proposals.push(declaration, pending.new_ticket());
        }
    }

    /// Makes the leader's decisions. A proposal that gets lost is made again later.
    fn run_leader_timers(&mut self, leading: &mut LeaderTimers, now: Instant) {
        if now.duration_since(leading.last_check) >= LEADER_CHECK_INTERVAL {
            leading.last_check = now;
            self.run_leader_check(leading, now);
        }
        if let Some(shift) = self.clock.due_shift_command() {
            // All wall clocks have jumped, and the cluster's time follows. Repeating the command is harmless.
            self.proposals.push(shift, Ticket::fire_and_forget());
        }
        self.expire_sessions(leading);
        self.sweep_old_entries_and_mids(leading);
        self.expire_mutes(leading);
        if leading.pending_backfill_steps.is_empty() && self.replica.read(|state| state.is_backfill_due()) {
            // Each applied batch advances the backfill of a new table, so an idle cluster needs empty batches.
            self.proposals.push(Command::Noop, leading.pending_backfill_steps.new_ticket());
        }
    }

    fn run_leader_check(&mut self, leading: &mut LeaderTimers, now: Instant) {
        self.propose_limits();
        self.raise_feature_level();
        if leading.pending_node_commands.is_empty() {
            self.declare_nodes_down(leading, now);
            self.clean_up_after_absent_nodes(leading);
        }
        let lost = self.replica.read(|state| state.lost_sessions());
        self.scan_for_away_users(leading, &lost, now);
        self.declare_users_offline(leading, now);
        leading.lost_sessions.set_holding(lost, now);
        if leading.expiry.is_done() {
            let outlived_ttl = leading.lost_sessions.held_at_least(self.session_ttl, now);
            leading.expiry.set_due(outlived_ttl);
        }
    }

    /// Proposes the limits derived from the voters' settings, because all nodes must apply the same ones.
    fn propose_limits(&mut self) {
        let voters = self.consensus.voters().into_iter().map(|(id, _)| id);
        let now = self.clock.batch_stamp();
        if let Some(change) = self.replica.read(|state| self.limits.due_change(state, voters, now)) {
            self.proposals.push(change, Ticket::fire_and_forget());
        }
    }

    /// Raises the cluster's level as soon as all members have announced support for a higher one.
    fn raise_feature_level(&self) {
        let members = self.consensus.members();
        let (level, common) = self.replica.read(|state| {
            let announced = |id| state.node(id).filter(|node| !node.removed).map(|node| node.info.levels);
            (state.level(), level::common(members.iter().map(|(id, _)| announced(*id))))
        });
        if let Some(common) = common
            && level.is_none_or(|level| level < common)
        {
            tracing::info!(
                level = common,
                "all nodes support this level. The cluster uses it from now on, and versions of moim that do not \
                 support it can no longer join"
            );
            self.proposals.push(Command::SetLevel(common), Ticket::fire_and_forget());
        }
    }

    fn declare_nodes_down(&self, leading: &mut LeaderTimers, now: Instant) {
        let Some(liveness_of) = self.consensus.liveness_in_term(leading.term) else { return };
        let mut others = self.replica.read(|state| state.live_nodes());
        others.retain(|node| node.id != self.local.node());
        leading.incarnations.set_holding(others.iter().map(|node| (node.id, node.incarnation)), now);
        for node in others {
            let watched_for = leading.incarnations.held_for(&(node.id, node.incarnation), now);
            if let Some(fault) = liveness_of(node.id).fault(self.node_timeout, watched_for) {
                tracing::warn!(
                    node = %node.info.name,
                    incarnation = node.incarnation,
                    "a node {fault} and is considered down. Its clients can continue on other nodes"
                );
                let down = Command::Down { node: node.id, incarnation: node.incarnation };
                self.proposals.push(down, leading.pending_node_commands.new_ticket());
            }
        }
    }

    /// Cleans up after nodes that may never return to do it themselves. A down learner loses the drain token, which
    /// lets one node at a time drain, and a former member loses the settings that it has declared.
    fn clean_up_after_absent_nodes(&self, leading: &LeaderTimers) {
        let commands = self.replica.read(|state| {
            let ended_incarnation = |id| state.node(id).filter(|node| !node.live).map(|node| node.incarnation);
            let mut commands = Vec::new();
            if let Some(node) = state.drain_token().map(|held| held.node)
                && !self.consensus.is_voter(node)
                && let Some(incarnation) = ended_incarnation(node)
            {
                commands.push(Command::Undrain { node, incarnation });
            }
            for node in state.nodes_with_declarations() {
                if self.consensus.member_by_id(node).is_none()
                    && let Some(incarnation) = ended_incarnation(node)
                {
                    commands.push(Command::Forget { node, incarnation });
                }
            }
            commands
        });
        for command in commands.into_iter().filter(|command| self.proposals.cluster_supports(command.level())) {
            self.proposals.push(command, leading.pending_node_commands.new_ticket());
        }
    }

    /// Starts a timer for each away user. Checking a user costs several reads, so each call scans only part of the
    /// sorted `lost` sessions.
    fn scan_for_away_users(&self, leading: &mut LeaderTimers, lost: &[SessionEpoch], now: Instant) {
        let begin = leading.away_cursor.as_ref().map_or(0, |cursor| lost.partition_point(|epoch| epoch <= cursor));
        let end = lost.len().min(begin + AWAY_USER_SCAN_MAX);
        let to_scan = &lost[begin..end];
        leading.away_cursor = if end == lost.len() { None } else { to_scan.last().cloned() };
        for batch in to_scan.chunks(AWAY_USER_SCAN_SESSIONS_PER_LOCK) {
            for away in self.replica.read(|state| state.away_users(batch)) {
                leading.away_users.add_holding(away, now);
            }
        }
    }

    fn declare_users_offline(&self, leading: &mut LeaderTimers, now: Instant) {
        let mut offline = leading.away_users.held_at_least(self.presence_grace, now);
        offline.truncate(OFFLINE_USERS_PER_CHECK_MAX);
        let mut rooms = 0;
        offline.retain(|away| {
            let has_capacity = rooms < OFFLINE_ROOMS_PER_CHECK_MAX;
            if has_capacity {
                rooms += self.replica.read(|state| state.rooms_of_user(&away.ns, &away.user).len());
            }
            has_capacity
        });
        for away in &offline {
            // If this proposal gets lost, a later scan finds the user again.
            leading.away_users.forget(away);
        }
        self.replica.read(|state| offline.retain(|away| state.is_still_away(away)));
        if !offline.is_empty() {
            self.proposals.push(Command::Offline(offline), Ticket::fire_and_forget());
        }
    }

    fn expire_sessions(&self, leading: &mut LeaderTimers) {
        if let Some((expire, ticket)) = leading.expiry.next_batch() {
            self.proposals.push(expire, ticket);
        }
    }

    fn expire_mutes(&self, leading: &LeaderTimers) {
        let stamp = self.clock.batch_stamp();
        if leading.pending_mute_expiries.is_empty() && self.replica.read(|state| state.has_expired_mute_at(stamp)) {
            self.proposals.push(Command::ExpireMutes, leading.pending_mute_expiries.new_ticket());
        }
    }

    /// Removes old data from idle rooms and users. Normally a new message trims its room and its sender's `mid`s.
    fn sweep_old_entries_and_mids(&self, leading: &mut LeaderTimers) {
        let stamp = self.clock.batch_stamp();
        leading.old_entry_scan.advance(
            |after| {
                self.replica.read(|state| {
                    let (stale, next) = state.stale_rooms_at(stamp, after, expired_row_scan::TABLE_SCAN_BATCH_ROWS);
                    // Stay on a room with more to trim, which would otherwise get one sweep per pass over the table.
                    let has_backlog = stale.iter().any(|(ns, room)| state.has_sweep_backlog(ns, room));
                    let next_cursor = if has_backlog { after.cloned() } else { next };
                    (stale, next_cursor)
                })
            },
            |rooms, ticket| self.proposals.push(Command::Sweep(rooms), ticket),
        );
        if self.proposals.cluster_supports(level::MID_EXPIRY) {
            leading.old_mid_scan.advance(
                |after| {
                    self.replica.read(|state| state.users_with_old_mids(after, expired_row_scan::TABLE_SCAN_BATCH_ROWS))
                },
                |users, ticket| self.proposals.push(Command::ForgetMids(users), ticket),
            );
        }
    }
}

async fn wait_for_expiry_batch(leading: Option<&LeaderTimers>) {
    match leading {
        Some(leading) => leading.expiry.wait_for_batch().await,
        None => future::pending().await,
    }
}

impl LeaderTimers {
    fn new(term: u64, now: Instant) -> Self {
        // The first check is made at once, so that the cluster gets its limits immediately.
        let last_check = now.checked_sub(LEADER_CHECK_INTERVAL).unwrap_or(now);
        Self {
            term,
            incarnations: ConditionTimer::default(),
            lost_sessions: ConditionTimer::default(),
            away_users: ConditionTimer::default(),
            last_check,
            away_cursor: None,
            expiry: SessionExpiryQueue::default(),
            old_entry_scan: ExpiredRowScan::default(),
            old_mid_scan: ExpiredRowScan::default(),
            pending_backfill_steps: PendingTicketCounter::default(),
            pending_mute_expiries: PendingTicketCounter::default(),
            pending_node_commands: PendingTicketCounter::default(),
        }
    }
}
