//! Timers. Every node notices when it is cut off. The leader also declares nodes down and users offline, ends sessions
//! that have expired, and removes old data where no command would do it.
//!
//! All times are measured on the monotonic clock of the node that decides. A leader counts from the moment when it
//! applied a loss or became the leader, whichever is later. So a change of leader makes a session live longer, never
//! shorter. Its decisions are fenced: each command names the incarnation, generation or attachment that it is about, so
//! a command that arrives late changes nothing.

mod expiry;
mod round;

use std::{future, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval},
};

use self::{expiry::Expiry, round::Round};
use super::{
    clock::Clock,
    consensus::Consensus,
    lasting::{Lasting, silence},
    limits::REFUSE_AFTER,
};
use crate::{
    command::{Away, Command, Holder, Limits, NodeId, User},
    level,
    machine::Replica,
    net::{Local, Network, Peers},
    propose::{Proposals, Ticket},
    state::RoomName,
};

const TICK: Duration = Duration::from_millis(100);
/// Interval at which a leader checks the nodes and the lost sessions.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Divisor of the timeout for a node whose connections have ended, because a process that is gone cannot merely be
/// slow. So its sessions end no more than 5 s after their lifetime, even with an election in between.
const GONE_SHARE: u32 = 3;
/// Number of lost sessions whose users one check scans, in batches that each take the state's lock once.
const AWAY_LOOK: usize = 4 * AWAY_SLICE;
const AWAY_SLICE: usize = 1000;
/// Number of users that one check declares offline. The rest follow at later checks, so that rooms do not get all of
/// these events at once.
const OFFLINE_MAX: usize = 1000;

pub(crate) struct Duties {
    pub local: Arc<Local>,
    pub consensus: Consensus,
    pub clock: Arc<Clock>,
    pub replica: Arc<Replica>,
    pub proposals: Arc<Proposals>,
    pub peers: Arc<Peers>,
    pub network: Network,
    pub started: watch::Receiver<bool>,
    /// Time at which a leader was last known to have a quorum, as far as this node can tell.
    pub contact: watch::Sender<Option<Instant>>,
    pub node_timeout: Duration,
    pub session_ttl: Duration,
    pub presence_grace: Duration,
    pub limits: Limits,
}

/// Timers and cursors of a leader. They are dropped when it stops leading.
struct Leading {
    term: u64,
    since: Instant,
    lost: Lasting<Holder>,
    away: Lasting<Away>,
    looked: Instant,
    /// Last session that was scanned for absent users. The next check continues after it.
    asked: Option<Holder>,
    expiry: Expiry,
    /// Scans for rooms with old entries, and for users with old `mid`s.
    rooms: Round<RoomName>,
    mids: Round<User>,
}

impl Duties {
    pub async fn run(mut self) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut leading: Option<Leading> = None;
        let mut refusing = true;
        loop {
            let now = tokio::select! {
                now = tick.tick() => now,
                () = expired(leading.as_ref()) => {
                    if let Some(leading) = &mut leading {
                        self.expire(leading);
                    }
                    continue;
                }
            };
            self.proposals.time_out(now);
            let members = self.consensus.members();
            self.network.set_addrs(members.iter().cloned());
            self.peers.set_peers(members);
            let level = self.replica.read(|state| state.level());
            self.proposals.set_level(level.unwrap_or(level::BASE));
            // The time from before a change of role counts, because a new leader or follower has had no contact in that
            // role yet.
            let contact = self.consensus.last_contact().max(*self.contact.borrow());
            self.contact.send_replace(contact);
            let silent = contact.is_none_or(|at| now.duration_since(at) >= REFUSE_AFTER);
            // A message adds to the log of every node, whichever node its client is on. So a node with a full disk
            // refuses proposals only if it leads, or if the leader accepts none either.
            let leads = self.consensus.leading_term();
            let full = self.consensus.space.full().filter(|_| leads.is_some() || self.proposals.stuck_for().is_some());
            let refuse = silent || !*self.started.borrow_and_update() || full.is_some();
            if let Some(why) = &full {
                // Repeated at each tick, because the start of an incarnation accepts proposals again.
                self.proposals.refuse(why);
            } else if refuse && !refusing {
                self.proposals.refuse("there is no quorum");
            } else if refusing && !refuse {
                self.proposals.accept();
            }
            refusing = refuse;
            match leads.filter(|_| !refuse) {
                None => leading = None,
                Some(term) => {
                    if leading.as_ref().is_none_or(|leading| leading.term != term) {
                        leading = Some(Leading::new(term, now));
                    }
                    if let Some(leading) = &mut leading {
                        self.lead(leading, now);
                    }
                }
            }
        }
    }

    /// Makes the leader's decisions. A proposal that gets lost is retried at the next check.
    fn lead(&self, leading: &mut Leading, now: Instant) {
        if now.duration_since(leading.looked) >= LOOK_EVERY {
            leading.looked = now;
            self.set_limits();
            self.raise_level();
            self.declare_down(leading, now);
            let lost = self.replica.read(|state| state.lost_sessions());
            self.find_offline(leading, &lost, now);
            leading.lost.note(lost, now);
            if leading.expiry.is_over() {
                leading.expiry.begin(leading.lost.for_at_least(self.session_ttl, now));
            }
        }
        if let Some(shift) = self.clock.shift() {
            // The command is idempotent, so it may be proposed repeatedly.
            self.proposals.push(shift, Ticket::nobody());
        }
        self.expire(leading);
        self.sweep(leading);
    }

    /// Stores this leader's limits for the whole cluster, because nodes with different settings must still agree. The
    /// first leader always stores its own: a state without limits trims nothing.
    fn set_limits(&self) {
        if self.replica.read(|state| *state.limits() != self.limits) {
            self.proposals.push(Command::SetLimits(self.limits.clone()), Ticket::nobody());
        }
    }

    /// Raises the cluster's level as soon as all members have announced that they know a higher one.
    fn raise_level(&self) {
        let members = self.consensus.members();
        let (level, common) = self.replica.read(|state| {
            let announced = |id| state.node(id).filter(|node| !node.removed).map(|node| node.info.levels);
            (state.level(), level::common(members.iter().map(|(id, _)| announced(*id))))
        });
        if let Some(common) = common.filter(|common| level.is_none_or(|level| level < *common)) {
            tracing::info!(
                level = common,
                "all nodes know this level. The cluster uses it from now on, and versions of moim that do not know it can no longer join"
            );
            self.proposals.push(Command::SetLevel(common), Ticket::nobody());
        }
    }

    fn declare_down(&self, leading: &Leading, now: Instant) {
        for node in self.replica.read(|state| state.nodes()) {
            if node.id == self.local.node() || !node.live {
                continue;
            }
            let heard = self.consensus.heard_of(node.id);
            let patience = self.node_timeout / if self.is_gone(node.id, heard, now) { GONE_SHARE } else { 1 };
            if silence(heard, leading.since, now) >= patience {
                tracing::warn!(
                    node = %node.info.name,
                    incarnation = node.incarnation,
                    "a node does not respond and counts as down. Its clients can continue on other nodes"
                );
                let down = Command::Down { node: node.id, incarnation: node.incarnation };
                self.proposals.push(down, Ticket::nobody());
            }
        }
    }

    /// True if a node's connections ended after its last response. Then it was killed or is restarting, and is not
    /// merely slow.
    fn is_gone(&self, node: NodeId, heard: Option<Instant>, now: Instant) -> bool {
        let signs = self.local.signs(node);
        signs.is_gone() && heard.is_none_or(|at| signs.gone <= Some(now.saturating_duration_since(at)))
    }

    /// Declares users offline whose sessions are all lost for long enough. Checking a user costs several reads, so each
    /// call scans some of the lost sessions and the next one continues. The time counts from when a user was first
    /// found absent, and the user is checked once more at its end.
    fn find_offline(&self, leading: &mut Leading, lost: &[Holder], now: Instant) {
        let begin = lost.partition_point(|holder| leading.asked.as_ref().is_some_and(|asked| holder <= asked));
        let asked = &lost[begin..lost.len().min(begin + AWAY_LOOK)];
        leading.asked = asked.last().filter(|last| lost.last() != Some(last)).cloned();
        for slice in asked.chunks(AWAY_SLICE) {
            let away = self.replica.read(|state| state.away(slice));
            away.into_iter().for_each(|away| leading.away.add(away, now));
        }
        let mut offline = leading.away.for_at_least(self.presence_grace, now);
        offline.truncate(OFFLINE_MAX);
        for away in &offline {
            // If this proposal gets lost, a later scan finds the user again.
            leading.away.forget(away);
        }
        self.replica.read(|state| offline.retain(|away| state.is_still(away)));
        if !offline.is_empty() {
            self.proposals.push(Command::Offline(offline), Ticket::nobody());
        }
    }

    fn expire(&self, leading: &mut Leading) {
        if let Some((expire, ticket)) = leading.expiry.next() {
            self.proposals.push(expire, ticket);
        }
    }

    /// Removes old data that no command would remove. A room is trimmed when it gets a message, and a user's `mid`s
    /// when the next one comes; this finds the rooms and users that are idle.
    fn sweep(&self, leading: &mut Leading) {
        leading.rooms.step(
            |after| self.replica.read(|state| state.stale_rooms(after, round::SLICE)),
            |rooms, ticket| self.proposals.push(Command::Sweep(rooms), ticket),
        );
        if self.proposals.supports(level::MID_EXPIRY) {
            leading.mids.step(
                |after| self.replica.read(|state| state.users_with_old_mids(after, round::SLICE)),
                |users, ticket| self.proposals.push(Command::ForgetMids(users), ticket),
            );
        }
    }
}

/// Waits until the leader may propose that more sessions expire.
async fn expired(leading: Option<&Leading>) {
    match leading {
        Some(leading) => leading.expiry.landed().await,
        None => future::pending().await,
    }
}

impl Leading {
    fn new(term: u64, now: Instant) -> Self {
        // The first check is made at once, so that the cluster gets its limits immediately.
        let looked = now.checked_sub(LOOK_EVERY).unwrap_or(now);
        Self {
            term,
            since: now,
            lost: Lasting::default(),
            away: Lasting::default(),
            looked,
            asked: None,
            expiry: Expiry::default(),
            rooms: Round::default(),
            mids: Round::default(),
        }
    }
}
