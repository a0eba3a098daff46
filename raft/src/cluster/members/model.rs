//! A model test of moving votes to *spares*, the learners that stand by to replace a voter. It runs the real membership
//! decisions on a toy Raft with seeded faults.
//!
//! Each node has its own log and commit index, and therefore its own configuration. Entries travel one at a time to
//! randomly chosen nodes, and failures are noticed late. The model omits clients, snapshots and `drain.deadline`, and
//! its leader applies an entry as soon as it commits it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    local_view::{LocalMember, LocalView},
    next_step::{MemberStatus, MembershipStep, MembershipView, next_membership_step},
};
use crate::{cluster::majority, command::Availability, disk::role_file::Role, raft::NodeId, seeded_rng::FaultRng};

const SEEDS: u64 = 100;
const NIGHTLY_SEEDS: u64 = 5000;
/// Stops and faults begin within `FAULT_TICKS`, and the cluster must have settled after `TICKS`. A tick lasts 1 ms.
const FAULT_TICKS: u64 = 600;
const TICKS: u64 = 4000;
/// The others notice a failure after `DETECTION_TICKS`. `TIMEOUT_TICKS` stands for `node.timeout`.
const DETECTION_TICKS: u64 = 60;
const TIMEOUT_TICKS: u64 = 300;
/// The nodes below this id, *blue*, begin as voters. The others, *green*, have `node.take-votes`.
const FIRST_SPARE: NodeId = 4;

/// One set, or the old and the new one while the configuration is joint.
type VoterSets = Vec<BTreeSet<NodeId>>;

#[derive(Clone, Debug, PartialEq)]
enum Payload {
    Blank,
    Voters(VoterSets),
    /// A new incarnation, with its first declaration.
    Start(NodeId, Option<Availability>),
    Announce(NodeId, Availability),
    Down(NodeId),
}

#[derive(Clone, Debug, PartialEq)]
struct Entry {
    term: u64,
    payload: Payload,
}

#[derive(Clone)]
struct Node {
    log: Vec<Entry>,
    /// Number of entries that the node knows to be committed.
    committed_len: usize,
    term: u64,
    has_exited: bool,
    is_stopping: bool,
    silent_since_tick: Option<u64>,
    highest_role: Role,
    takes_votes: bool,
    /// Number of times that the node has been started again.
    restarts: usize,
}

/// The rules by which a node exits and takes votes. The deliberately wrong ones show that the model can fail.
#[derive(Clone, Copy, PartialEq)]
enum Rules {
    Real,
    ExitsAtOnce,
    TrustsUncommittedConfig,
    TakesNoVoteBack,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// A graceful shutdown.
    Stop(NodeId),
    Crash(NodeId),
    CrashLeader,
    Disconnect(NodeId),
    Reconnect(NodeId),
    /// Cancels the events that have not begun, starts blue again, and then stops green.
    Abort(AbortPace),
    /// A rejected design: a withdrawn node fails `/livez` if it seems dispensable, and its group terminates it at once.
    FailLiveness {
        node: NodeId,
        needs_spare: bool,
        drains: bool,
    },
}

/// When an abort stops green.
#[derive(Clone, Copy, Debug)]
enum AbortPace {
    /// Together, once blue has started, but perhaps before it is ready.
    Hasty,
    /// Together, once blue is ready.
    Together,
    /// One node after another, once blue is ready.
    OneByOne,
}

struct Model {
    nodes: BTreeMap<NodeId, Node>,
    leader: Option<NodeId>,
    rules: Rules,
    random: FaultRng,
    now: u64,
    swaps: usize,
    abort: Option<AbortPace>,
    /// The longest log that any leader has committed.
    committed: Vec<Entry>,
}

fn newest_config_index_and_sets(log: &[Entry]) -> (usize, &VoterSets) {
    let configs = log.iter().enumerate().rev();
    let mut configs = configs.filter_map(|(at, entry)| match &entry.payload {
        Payload::Voters(sets) => Some((at, sets)),
        _ => None,
    });
    configs.next().unwrap()
}

fn newest_voter_sets(log: &[Entry]) -> &VoterSets {
    let (_, sets) = newest_config_index_and_sets(log);
    sets
}

fn all_voters(sets: &VoterSets) -> BTreeSet<NodeId> {
    sets.iter().flatten().copied().collect()
}

fn is_quorum(sets: &VoterSets, agrees: impl Fn(NodeId) -> bool) -> bool {
    sets.iter().all(|set| set.iter().filter(|id| agrees(**id)).count() >= majority(set.len()))
}

impl Payload {
    fn is_start_of(&self, id: NodeId) -> bool {
        matches!(self, Self::Start(node, _) if *node == id)
    }
}

impl Node {
    fn applied(&self) -> impl DoubleEndedIterator<Item = &Payload> {
        self.log[..self.committed_len].iter().map(|entry| &entry.payload)
    }

    fn availability_of(&self, id: NodeId) -> Option<Availability> {
        self.applied().rev().find_map(|payload| match payload {
            Payload::Start(node, availability) if *node == id => Some(*availability),
            Payload::Announce(node, availability) if *node == id => Some(Some(*availability)),
            _ => None,
        })?
    }

    /// True if this node, which is `id`, has applied the start of its current process.
    fn has_applied_own_start(&self, id: NodeId) -> bool {
        self.applied().filter(|payload| payload.is_start_of(id)).count() == self.restarts
    }

    /// False if the leader has declared the node `id` down. To keep the model small, any announcement revives it.
    fn counts_as_started(&self, id: NodeId) -> bool {
        let is_about_node = |payload: &&Payload| match payload {
            Payload::Start(node, _) | Payload::Announce(node, _) | Payload::Down(node) => *node == id,
            Payload::Blank | Payload::Voters(_) => false,
        };
        self.applied().rev().find(is_about_node) != Some(&Payload::Down(id))
    }

    fn is_changing(&self) -> bool {
        let (config_index, sets) = newest_config_index_and_sets(&self.log);
        let is_uncommitted = config_index >= self.committed_len;
        let is_joint = sets.len() > 1;
        is_uncommitted || is_joint
    }

    fn last_term_and_log_len(&self) -> (u64, usize) {
        (self.log.last().unwrap().term, self.log.len())
    }
}

impl Model {
    fn new(seed: u64, spares: u64, rules: Rules) -> Self {
        let announcements = (FIRST_SPARE..FIRST_SPARE + spares).map(|id| Payload::Announce(id, Availability::Spare));
        let payloads = [Payload::Voters(vec![[1, 2, 3].into()])].into_iter().chain(announcements);
        let log: Vec<_> = payloads.map(|payload| Entry { term: 1, payload }).collect();
        let node = |id| Node {
            committed_len: log.len(),
            log: log.clone(),
            term: 1,
            has_exited: false,
            is_stopping: false,
            silent_since_tick: None,
            highest_role: if id < FIRST_SPARE { Role::Voter } else { Role::Spare },
            takes_votes: id >= FIRST_SPARE,
            restarts: 0,
        };
        let mut random = FaultRng::new(seed);
        let nodes = (1..FIRST_SPARE + spares).map(|id| (id, node(id))).collect();
        Self { nodes, leader: Some(random.between(1, 3)), rules, random, now: 0, swaps: 0, abort: None, committed: log }
    }

    /// Picks the tick of each event. Stops often come close together, as in a deploy, while faults come at any time.
    fn schedule(&mut self, events: &[Event]) -> Vec<u64> {
        let stop_spread = self.random.pick(&[1, FAULT_TICKS / 10, FAULT_TICKS]);
        let stop_times: Vec<_> = events.iter().map(|_| self.random.below(stop_spread)).collect();
        let time_of = |(event, stop_time): (&Event, u64)| match event {
            Event::Stop(_) => stop_time,
            Event::Abort(_) => self.random.below(2 * FAULT_TICKS),
            _ => self.random.below(FAULT_TICKS),
        };
        events.iter().zip(stop_times).map(time_of).collect()
    }

    fn run(&mut self, events: &[Event]) {
        let times = self.schedule(events);
        for now in 0..TICKS {
            self.now = now;
            for (event, _) in events.iter().zip(&times).filter(|(_, time)| **time == now) {
                if self.abort.is_none() {
                    self.begin(*event);
                }
            }
            if let Some(pace) = self.abort {
                self.continue_abort(pace);
            }
            let id = self.random.between(1, self.nodes.len() as u64);
            match self.random.below(6) {
                0 => self.campaign(id),
                1 => self.lead(),
                2 => self.announce_or_exit(id),
                _ => self.replicate(id),
            }
        }
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn begin(&mut self, event: Event) {
        match event {
            Event::Stop(id) => self.node(id).is_stopping = true,
            Event::Crash(id) => self.exit(id),
            Event::CrashLeader => {
                if let Some(leader) = self.leader {
                    self.exit(leader);
                }
            }
            Event::Disconnect(id) => self.silence(id),
            Event::Reconnect(id) if !self.nodes[&id].has_exited => self.node(id).silent_since_tick = None,
            Event::Reconnect(_) => {}
            Event::Abort(pace) => self.abort = Some(pace),
            Event::FailLiveness { node, needs_spare, drains } => {
                if self.seems_dispensable(node, needs_spare) {
                    self.begin(if drains { Event::Stop(node) } else { Event::Crash(node) });
                }
            }
        }
    }

    /// True if the node sees all voters up and staying, no change under way, and a spare if it needs one.
    fn seems_dispensable(&self, id: NodeId, needs_spare: bool) -> bool {
        let LocalView { voters, members, is_changing, .. } = self.local_view(id);
        let is_staying = |voter| members[voter].is_up && members[voter].availability != Some(Availability::Leaving);
        let is_spare = |(id, member): (&NodeId, &LocalMember)| {
            !voters.contains(id) && member.is_up && member.availability == Some(Availability::Spare)
        };
        !is_changing && voters.iter().all(is_staying) && (!needs_spare || members.iter().any(is_spare))
    }

    fn continue_abort(&mut self, pace: AbortPace) {
        for (_, node) in self.nodes.range_mut(..FIRST_SPARE).filter(|(_, node)| node.has_exited) {
            node.has_exited = false;
            node.is_stopping = false;
            node.silent_since_tick = None;
            node.takes_votes = false;
            node.restarts += 1;
        }
        let is_back = |(id, node): (&NodeId, &Node)| {
            let is_ready = || self.local_view(*id).unready_reason(self.takes_votes(*id)).is_none();
            !node.is_stopping && node.has_applied_own_start(*id) && (matches!(pace, AbortPace::Hasty) || is_ready())
        };
        let has_green_begun_to_stop = self.nodes[&FIRST_SPARE].is_stopping;
        if has_green_begun_to_stop || self.nodes.range(..FIRST_SPARE).all(is_back) {
            for (_, node) in self.nodes.range_mut(FIRST_SPARE..) {
                node.is_stopping = true;
                if matches!(pace, AbortPace::OneByOne) && !node.has_exited {
                    break;
                }
            }
        }
    }

    fn exit(&mut self, id: NodeId) {
        self.node(id).has_exited = true;
        self.silence(id);
    }

    fn silence(&mut self, id: NodeId) {
        let now = self.now;
        self.node(id).silent_since_tick.get_or_insert(now);
        self.leader.take_if(|leader| *leader == id);
    }

    fn is_connected(&self, id: NodeId) -> bool {
        self.nodes[&id].silent_since_tick.is_none()
    }

    fn silent_ticks(&self, id: NodeId) -> u64 {
        self.nodes[&id].silent_since_tick.map_or(0, |since| self.now - since)
    }

    fn seems_up(&self, id: NodeId) -> bool {
        self.silent_ticks(id) < DETECTION_TICKS
    }

    /// Elects a node if there is no leader. As in openraft, it may stand until its demotion is committed.
    fn campaign(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let sets = newest_voter_sets(&node.log);
        let committed_sets = newest_voter_sets(&node.log[..node.committed_len]);
        let may_stand = all_voters(sets).contains(&id) || all_voters(committed_sets).contains(&id);
        let grants = |voter| {
            self.is_connected(voter) && self.nodes[&voter].last_term_and_log_len() <= node.last_term_and_log_len()
        };
        if self.leader.is_some() || !self.is_connected(id) || !may_stand || !is_quorum(sets, grants) {
            return;
        }
        assert!(node.log.starts_with(&self.committed), "the leader {id} lacks a committed entry");
        self.node(id).term = self.nodes.values().map(|node| node.term).max().unwrap() + 1;
        self.leader = Some(id);
        self.append(Payload::Blank);
    }

    fn append(&mut self, payload: Payload) {
        let leader = self.node(self.leader.unwrap());
        leader.log.push(Entry { term: leader.term, payload });
    }

    /// Sends the next entry and the commit index to a node.
    fn replicate(&mut self, id: NodeId) {
        let Some(leader) = self.leader.filter(|leader| *leader != id && self.is_connected(id)) else { return };
        if self.nodes[&id].committed_len == self.nodes[&leader].log.len() {
            return;
        }
        let leader = self.nodes[&leader].clone();
        let node = self.node(id);
        let shared_len = node.log.iter().zip(&leader.log).take_while(|(own, leaders)| own == leaders).count();
        node.log = leader.log.into_iter().take(shared_len + 1).collect();
        node.committed_len = node.committed_len.max(leader.committed_len.min(node.log.len()));
        node.term = leader.term;
    }

    fn lead(&mut self) {
        let Some(id) = self.leader else { return };
        if let Some(len) = self.committable_len(id) {
            self.node(id).committed_len = len;
            self.committed = self.nodes[&id].log[..len].to_vec();
        } else if let Some(down) = self.node_to_declare_down(id) {
            self.append(Payload::Down(down));
        } else if self.may_change_membership(id) {
            self.take_membership_step(id);
        }
    }

    /// The longest uncommitted prefix of the leader's log that a quorum stores and that ends in the leader's term.
    fn committable_len(&self, leader: NodeId) -> Option<usize> {
        let Node { log, committed_len, term, .. } = &self.nodes[&leader];
        let sets = newest_voter_sets(log);
        let is_stored = |len: &usize| is_quorum(sets, |voter| self.nodes[&voter].log.starts_with(&log[..*len]));
        let ends_in_this_term = |len: &usize| log[len - 1].term == *term;
        (committed_len + 1..=log.len()).rev().filter(ends_in_this_term).find(is_stored)
    }

    fn node_to_declare_down(&self, leader: NodeId) -> Option<NodeId> {
        let leader = &self.nodes[&leader];
        if leader.committed_len != leader.log.len() {
            return None;
        }
        self.nodes.keys().copied().find(|id| self.silent_ticks(*id) >= TIMEOUT_TICKS && leader.counts_as_started(*id))
    }

    /// openraft refuses a change until the previous one and an entry of this term are committed.
    fn may_change_membership(&self, leader: NodeId) -> bool {
        let Node { log, committed_len, term, .. } = &self.nodes[&leader];
        let (config_index, _) = newest_config_index_and_sets(log);
        config_index < *committed_len && log[committed_len - 1].term == *term
    }

    fn take_membership_step(&mut self, leader: NodeId) {
        let sets = newest_voter_sets(&self.nodes[&leader].log).clone();
        let has_lost_its_vote = !all_voters(&sets).contains(&leader);
        if has_lost_its_vote {
            self.leader = None;
            return;
        }
        match next_membership_step(&self.membership_view(leader)) {
            None => {}
            Some(MembershipStep::LeaveJoint) => {
                let new_voters = sets[1].clone();
                self.append(Payload::Voters(vec![new_voters]));
            }
            Some(MembershipStep::TransferLeadership) => self.leader = None,
            Some(MembershipStep::Swap { old, new }) => {
                let old_voters = sets[0].clone();
                let new_voters = old_voters.iter().copied().filter(|voter| *voter != old).chain([new]).collect();
                self.append(Payload::Voters(vec![old_voters, new_voters]));
                self.swaps += 1;
            }
            Some(step) => panic!("a transfer of votes needs no {step:?}"),
        }
    }

    fn membership_view(&self, me: NodeId) -> MembershipView {
        let leader = &self.nodes[&me];
        let member = |id: NodeId| {
            let silent_for = Duration::from_millis(self.silent_ticks(id));
            let status = MemberStatus {
                name: format!("n{id}"),
                lag: Some(0),
                caught_up: false,
                up: self.seems_up(id),
                silent_for,
                down_for: silent_for,
                unreachable_for: silent_for,
                started: leader.counts_as_started(id),
                availability: leader.availability_of(id),
            };
            (id, status)
        };
        MembershipView {
            me,
            voter_sets: newest_voter_sets(&leader.log).clone(),
            members: self.nodes.keys().copied().map(member).collect(),
            removed: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            may_forget: true,
            expected_voters: Some(3),
            draining: None,
            replace_after: Duration::MAX,
            node_timeout: Duration::from_millis(TIMEOUT_TICKS),
        }
    }

    fn announce_or_exit(&mut self, id: NodeId) {
        if !self.is_connected(id) {
            return;
        }
        let takes_votes = self.takes_votes(id);
        self.node(id).takes_votes = takes_votes;
        let node = &self.nodes[&id];
        if !node.has_applied_own_start(id) {
            return self.announce_start(id);
        }
        if !node.is_stopping {
            let is_known_as_spare = node.counts_as_started(id) && node.availability_of(id) == Some(Availability::Spare);
            if takes_votes && !is_known_as_spare {
                self.announce(id, Availability::Spare);
            }
            return;
        }
        // The leader may give a spare a vote just before it applies that spare's first `Leaving`. The second `Leaving`
        // follows any such swap in the log, so a spare that has applied both knows whether it votes.
        let announcements_needed = if takes_votes { 2 } else { 1 };
        let leaving = Payload::Announce(id, Availability::Leaving);
        let times_announced = node
            .applied()
            .rev()
            .take_while(|payload| !payload.is_start_of(id))
            .filter(|payload| **payload == leaving)
            .count();
        if times_announced < announcements_needed {
            self.announce(id, Availability::Leaving);
        } else if self.may_exit(id) {
            self.exit(id);
        }
    }

    fn takes_votes(&self, id: NodeId) -> bool {
        let node = &self.nodes[&id];
        let may_take_vote_back = !node.is_stopping && self.rules != Rules::TakesNoVoteBack;
        node.takes_votes || (may_take_vote_back && self.local_view(id).is_former_voter(node.highest_role))
    }

    /// Logs the start of a node's current process, once the node has caught up.
    fn announce_start(&mut self, id: NodeId) {
        let Some(leader) = self.leader else { return };
        let node = &self.nodes[&id];
        if node.committed_len == self.nodes[&leader].log.len() {
            self.append(Payload::Start(id, node.takes_votes.then_some(Availability::Unfit)));
        }
    }

    fn announce(&mut self, id: NodeId, availability: Availability) {
        let Some(leader) = self.leader else { return };
        let announcement = Payload::Announce(id, availability);
        let not_applied_by_node = &self.nodes[&leader].log[self.nodes[&id].committed_len..];
        let is_in_flight = not_applied_by_node.iter().any(|entry| entry.payload == announcement);
        if !is_in_flight {
            self.append(announcement);
        }
    }

    fn local_view(&self, me: NodeId) -> LocalView {
        let node = &self.nodes[&me];
        let member = |id: NodeId| {
            let member = LocalMember {
                name: format!("n{id}"),
                is_reachable: self.seems_up(id),
                is_up: self.seems_up(id),
                started: node.counts_as_started(id),
                availability: node.availability_of(id),
                can_move_votes: true,
            };
            (id, member)
        };
        LocalView {
            me,
            voters: all_voters(newest_voter_sets(&node.log)),
            committed_voters: all_voters(newest_voter_sets(&node.log[..node.committed_len])),
            is_changing: node.is_changing(),
            can_move_votes: true,
            members: self.nodes.keys().copied().map(member).collect(),
        }
    }

    fn may_exit(&self, me: NodeId) -> bool {
        let view = self.local_view(me);
        match self.rules {
            Rules::Real | Rules::TakesNoVoteBack => view.reason_to_stay().is_none(),
            Rules::ExitsAtOnce => true,
            Rules::TrustsUncommittedConfig => {
                LocalView { committed_voters: view.voters.clone(), ..view }.reason_to_stay().is_none()
            }
        }
    }

    /// The voters, if a leader has committed its whole log in a uniform configuration and still has a quorum.
    fn settled_voters(&self) -> Option<BTreeSet<NodeId>> {
        let leader = &self.nodes[&self.leader?];
        let sets = newest_voter_sets(&leader.log);
        let is_settled = leader.committed_len == leader.log.len() && sets.len() == 1;
        (is_settled && is_quorum(sets, |id| self.is_connected(id))).then(|| all_voters(sets))
    }

    fn has_finished_stops(&self) -> bool {
        self.nodes.values().all(|node| node.has_exited || !node.is_stopping)
    }
}

fn stops(ids: impl IntoIterator<Item = NodeId>) -> Vec<Event> {
    ids.into_iter().map(Event::Stop).collect()
}

/// Runs three voters and `spares` spares with each seed, and returns the first seed whose final state fails `is_right`.
fn failing_seed(
    spares: u64,
    rules: Rules,
    events: impl Fn(&mut FaultRng) -> Vec<Event>,
    is_right: impl Fn(&Model) -> bool,
) -> Option<u64> {
    let seeds = if std::env::var_os("MOIM_TEST_NIGHTLY").is_some() { NIGHTLY_SEEDS } else { SEEDS };
    (0..seeds).find(|seed| {
        let mut model = Model::new(*seed, spares, rules);
        let events = events(&mut model.random);
        model.run(&events);
        !is_right(&model)
    })
}

fn keeps_quorum(model: &Model) -> bool {
    model.settled_voters().is_some_and(|voters| voters.len() == 3) && model.has_finished_stops()
}

/// A blue-green deploy: stops all three voters. One node with an id up to `nodes`, or the leader, also crashes.
fn blue_green_with_crash(nodes: u64) -> impl Fn(&mut FaultRng) -> Vec<Event> {
    move |random| {
        let victim = random.between(1, nodes);
        [stops(1..=3), vec![random.pick(&[Event::Crash(victim), Event::CrashLeader])]].concat()
    }
}

/// A blue-green deploy in which one blue node may crash instead of stopping, and which is aborted at any moment.
fn aborted_blue_green(random: &mut FaultRng) -> Vec<Event> {
    let first = random.pick(&[Event::Stop(1), Event::Crash(1)]);
    let pace = random.pick(&[AbortPace::Hasty, AbortPace::Together, AbortPace::OneByOne]);
    [vec![first, Event::Abort(pace)], stops(2..=3)].concat()
}

fn blue_has_all_votes(model: &Model) -> bool {
    let has_green_exited = model.nodes.range(FIRST_SPARE..).all(|(_, node)| node.has_exited);
    has_green_exited && model.settled_voters() == Some([1, 2, 3].into())
}

#[test]
fn blue_takes_its_votes_back_after_an_abort_at_any_step() {
    assert_eq!(failing_seed(3, Rules::Real, aborted_blue_green, blue_has_all_votes), None);
    assert!(failing_seed(3, Rules::TakesNoVoteBack, aborted_blue_green, keeps_quorum).is_some());
}

#[test]
fn each_stop_moves_one_vote() {
    for count in 1..=3 {
        // The first `count` voters stop and as many spares take over, so the voters' ids shift by `count`.
        let is_right = |model: &Model| {
            model.settled_voters() == Some((1..=3).map(|id| id + count).collect()) && model.has_finished_stops()
        };
        assert_eq!(failing_seed(count, Rules::Real, |_| stops(1..=count), is_right), None, "{count} stops");
    }
}

#[test]
fn blue_green_survives_one_crash() {
    let spares = 3;
    assert_eq!(failing_seed(spares, Rules::Real, blue_green_with_crash(3 + spares), keeps_quorum), None);
}

#[test]
fn spares_may_stop_together_with_the_voters() {
    let spares = 5;
    let deploy = blue_green_with_crash(3 + spares);
    let events = |random: &mut FaultRng| [deploy(random), stops([FIRST_SPARE, FIRST_SPARE + 1])].concat();
    assert_eq!(failing_seed(spares, Rules::Real, events, keeps_quorum), None);
}

#[test]
fn flapping_node_costs_at_most_one_swap() {
    let spares = 2;
    let events = |random: &mut FaultRng| {
        let victim = random.between(1, 3 + spares);
        [[Event::Disconnect(victim), Event::Reconnect(victim)]; 3].concat()
    };
    let is_right = |model: &Model| keeps_quorum(model) && model.swaps <= 1;
    assert_eq!(failing_seed(spares, Rules::Real, events, is_right), None);
}

#[test]
fn no_vote_moves_without_a_spare() {
    assert_eq!(failing_seed(0, Rules::Real, blue_green_with_crash(3), |model| model.swaps == 0), None);
}

/// Enough faults may break the quorum, but `campaign` asserts that no committed entry is ever lost.
#[test]
fn committed_entries_survive_any_faults() {
    let spares = 3;
    let events = |random: &mut FaultRng| {
        let event = |_| {
            let id = random.between(1, 3 + spares);
            let reconnect = Event::Reconnect(id);
            random.pick(&[Event::Stop(id), Event::Crash(id), Event::Disconnect(id), reconnect, reconnect])
        };
        (0..8).map(event).collect()
    };
    let has_three_voters = |model: &Model| newest_voter_sets(&model.committed).iter().all(|set| set.len() == 3);
    assert_eq!(failing_seed(spares, Rules::Real, events, has_three_voters), None);
}

/// In each trace, the cluster survives the other events, but not together with the failed check.
#[test]
fn failing_liveness_on_a_withdrawn_node_would_lose_the_quorum() {
    let fails = |node, needs_spare, drains| Event::FailLiveness { node, needs_spare, drains };
    let traces = [
        ("a voter crashes before the replacement is up", 0, vec![Event::Crash(1)], fails(3, false, true)),
        ("the refresh takes the same spare, and does not drain", 1, vec![Event::Crash(1)], fails(3, true, false)),
        (
            "the refresh takes the same spare, and a voter crashes",
            1,
            vec![Event::Stop(1), Event::Crash(2)],
            fails(3, true, true),
        ),
        ("two withdrawn nodes count on one spare", 1, vec![fails(2, true, false)], fails(3, true, false)),
    ];
    let has_running_majority =
        |model: &Model| is_quorum(newest_voter_sets(&model.committed), |id| !model.nodes[&id].has_exited);
    for (name, spares, others, failed_check) in traces {
        assert_eq!(failing_seed(spares, Rules::Real, |_| others.clone(), keeps_quorum), None, "{name}");
        let all = [others, vec![failed_check]].concat();
        assert!(failing_seed(spares, Rules::Real, |_| all.clone(), has_running_majority).is_some(), "{name}");
    }
}

#[test]
fn weaker_exit_rules_lose_the_quorum() {
    let spares = 3;
    for rule in [Rules::ExitsAtOnce, Rules::TrustsUncommittedConfig] {
        assert!(failing_seed(spares, rule, blue_green_with_crash(3 + spares), keeps_quorum).is_some());
    }
}
