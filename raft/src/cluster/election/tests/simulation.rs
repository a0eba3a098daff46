//! A cluster in simulated time. Its nodes run the real election logic. The network, the disks and openraft's part
//! (counting votes, comparing terms and logs) are modelled. As in openraft, a `Vote` is a term and a candidate, and is
//! *committed* once that candidate has won.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    cluster::{
        election::{
            decision::{State, decide},
            failover::LossResponse,
            loss_poll::{dial_timeout, poll_timeout},
            sample::{Action, DialOutcome, Eligibility, Event, LossPoll, Sample},
        },
        latency::Latency,
        leadership::UnfitToLead,
        limits::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL},
        majority,
        raft_handle::should_pause_heartbeats,
    },
    raft::{LogId, NodeId, Vote},
    seeded_rng::FaultRng,
    wire::WireLogId,
};

/// The simulation's time step, and the default duration of a message and of a sync.
pub const STEP: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Link {
    Delays(Duration),
    Drops,
    /// A firewall refuses connections.
    Refuses,
}

#[derive(Clone, Copy)]
enum Message {
    PreVoteRequest {
        vote: Vote,
        last_entry: LogId,
    },
    PreVoteResponse {
        requested: Vote,
        responder_vote: Vote,
        is_granted: bool,
    },
    VoteRequest {
        vote: Vote,
        last_entry: LogId,
    },
    VoteResponse {
        vote: Vote,
        is_granted: bool,
    },
    /// A heartbeat also replicates the leader's whole log.
    Heartbeat {
        vote: Vote,
        last_entry: LogId,
        sent_at: Duration,
    },
    HeartbeatResponse {
        vote: Vote,
        sent_at: Duration,
    },
    /// Asks whether the receiver has lost the leader of this term. The response has an index only if it has.
    HasLost {
        term: u64,
    },
    HasLostResponse {
        last_index: Option<u64>,
    },
    Disconnect,
}

struct InFlight {
    from: NodeId,
    to: NodeId,
    arrives_at: Duration,
    message: Message,
}

pub struct Node {
    pub vote: Vote,
    pub last_entry: LogId,
    pub sync_time: Duration,
    pub unfit: Option<UnfitToLead>,
    /// Replaces the random number in its election timers.
    pub fixed_random: Option<f64>,
    pub is_dead: bool,
    pub is_paused: bool,
    latency: Latency,
    process: Process,
}

/// Everything that a node loses when it is killed.
#[derive(Default)]
struct Process {
    election: State,
    started_at: Duration,
    wakes_at: Duration,
    last_contact_at: Option<Duration>,
    /// In the future while the sync is running.
    vote_synced_at: Option<Duration>,
    leads_since: Option<Duration>,
    disconnected_peers: BTreeSet<NodeId>,
    /// Empty unless a pre-vote is running.
    pre_votes_received: BTreeSet<NodeId>,
    votes_received: BTreeSet<NodeId>,
    /// Send time of the last heartbeat that each follower has acknowledged.
    acks: BTreeMap<NodeId, Duration>,
    poll: Option<RunningPoll>,
}

struct RunningPoll {
    outcome: LossPoll,
    awaited: BTreeSet<NodeId>,
    dial_ends_at: Duration,
    deadline: Duration,
}

struct Dial {
    outcome: DialOutcome,
    time: Duration,
}

pub struct Cluster {
    pub now: Duration,
    pub nodes: BTreeMap<NodeId, Node>,
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// Links by sender and receiver. Any other link delays by one [`STEP`].
    pub links: BTreeMap<(NodeId, NodeId), Link>,
    pub trace: Vec<(Duration, String)>,
    in_flight: Vec<InFlight>,
    rng: FaultRng,
}

pub fn name(id: NodeId) -> char {
    char::from(b'a' + id as u8)
}

fn entry(term: u64, index: u64) -> LogId {
    WireLogId { term, node: 0, index }.into()
}

impl Node {
    pub fn term(&self) -> u64 {
        self.vote.leader_id().term
    }

    pub fn leads(&self) -> bool {
        self.process.leads_since.is_some()
    }
}

impl Cluster {
    /// A cluster that `a` leads in term 1. Its last heartbeat left half an interval ago.
    pub fn new(size: u64, seed: u64) -> Self {
        let term = 1;
        let leader = 0;
        let node = |id| Node {
            vote: Vote::new_committed(term, leader),
            last_entry: entry(term, 1),
            sync_time: STEP,
            unfit: None,
            fixed_random: None,
            is_dead: false,
            is_paused: false,
            latency: Latency::default(),
            process: Process { leads_since: (id == leader).then_some(Duration::ZERO), ..Process::default() },
        };
        let mut cluster = Self {
            now: Duration::ZERO,
            nodes: (0..size).map(|id| (id, node(id))).collect(),
            voter_sets: vec![(0..size).collect()],
            links: BTreeMap::new(),
            trace: Vec::new(),
            in_flight: Vec::new(),
            rng: FaultRng::new(seed),
        };
        cluster.run(HEARTBEAT_INTERVAL * 3 / 2);
        cluster
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    pub fn node_mut(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of the cluster")
    }

    pub fn kill(&mut self, id: NodeId) {
        for to in self.ids() {
            self.disconnect(id, to);
        }
        self.node_mut(id).is_dead = true;
        self.node_mut(id).process = Process::default();
    }

    pub fn start(&mut self, id: NodeId) {
        self.node_mut(id).is_dead = false;
        self.node_mut(id).process.started_at = self.now;
    }

    pub fn disconnect(&mut self, from: NodeId, to: NodeId) {
        self.send(from, to, Message::Disconnect);
    }

    /// Tells each node the current latency of its quorum, as probes eventually would.
    pub fn measure_latency(&mut self) {
        for id in self.ids() {
            let latency_to = |(other, node): (&NodeId, &Node)| {
                let round_trip = if *other == id { Duration::ZERO } else { self.dial(id, *other).time };
                Latency { round_trip, sync: node.sync_time }
            };
            let latencies: Vec<_> = self.nodes.iter().map(latency_to).collect();
            self.node_mut(id).latency = Latency::of_quorum(latencies.len(), &latencies);
        }
    }

    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            while let Some(due) = self.in_flight.iter().position(|message| self.is_deliverable(message)) {
                let InFlight { from, to, message, .. } = self.in_flight.remove(due);
                if !self.nodes[&to].is_dead {
                    self.receive(to, from, message);
                }
            }
            for id in self.ids() {
                if !self.nodes[&id].is_dead && !self.nodes[&id].is_paused {
                    self.run_timers(id);
                }
            }
        }
    }

    /// Messages wait while their receiver is paused. Those that openraft handles also wait while it syncs a vote.
    fn is_deliverable(&self, InFlight { to, arrives_at, message, .. }: &InFlight) -> bool {
        let needs_openraft = matches!(
            message,
            Message::VoteRequest { .. } | Message::VoteResponse { .. } | Message::PreVoteResponse { .. }
        );
        *arrives_at <= self.now && !self.nodes[to].is_paused && (!needs_openraft || self.sync_left(*to).is_zero())
    }

    fn run_timers(&mut self, id: NodeId) {
        let now = self.now;
        let is_tick = |period: Duration| now.as_millis().is_multiple_of(period.as_millis());
        let has_ended =
            |poll: &mut RunningPoll| now >= poll.deadline || (now >= poll.dial_ends_at && poll.awaited.is_empty());
        if let Some(poll) = self.node_mut(id).process.poll.take_if(has_ended) {
            self.decide_and_act(id, Event::Polled(poll.outcome));
        }
        if now >= self.nodes[&id].process.wakes_at || is_tick(ELECTION_TIMEOUT) {
            self.decide_and_act(id, Event::Timeout);
        }
        let Process { leads_since, last_contact_at, .. } = self.nodes[&id].process;
        if let Some(since) = leads_since
            && is_tick(HEARTBEAT_INTERVAL)
            && !should_pause_heartbeats(now - last_contact_at.unwrap_or(since))
        {
            self.send_heartbeats(id);
        }
    }

    fn sample(&mut self, id: NodeId) -> Sample {
        let node = &self.nodes[&id];
        Sample {
            node: id,
            vote: node.vote,
            last_entry: Some(node.last_entry),
            voter_sets: self.voter_sets.clone(),
            is_leader_disconnected: node.process.disconnected_peers.contains(&node.vote.leader_id().voted_for),
            since_contact: node.process.last_contact_at.map(|at| self.now - at),
            since_vote: node.process.vote_synced_at.map(|at| self.now.saturating_sub(at)),
            latency: node.latency,
            base_timeout: ELECTION_TIMEOUT,
            random: node.fixed_random.unwrap_or_else(|| self.rng.below(1000) as f64 / 1000.0),
        }
    }

    fn decide_and_act(&mut self, id: NodeId, event: Event) {
        let sample = self.sample(id);
        let now = self.now;
        let node = self.node_mut(id);
        let eligibility = Eligibility { leads: node.leads(), unfit: node.unfit, has_known_commits: true };
        let process = &mut node.process;
        let (election, decision) = decide(process.election, &sample, eligibility, event, now - process.started_at);
        assert!(!decision.wait.is_zero(), "the election task would spin");
        process.election = election;
        process.wakes_at = now + decision.wait;
        match decision.action {
            Some(Action::PollVoters) => self.poll_voters(&sample),
            // openraft does not let a learner stand.
            Some(_) if !sample.voters().contains(&id) => {}
            Some(Action::RequestPreVotes) => self.request_pre_votes(id),
            Some(Action::RequestVotes) => self.request_votes(id),
            None => {}
        }
    }

    fn poll_voters(&mut self, sample: &Sample) {
        let id = sample.node;
        let leader = sample.vote.leader_id();
        self.record(id, format!("asks who has lost {}", name(leader.voted_for)));
        let mut awaited = sample.voters();
        awaited.retain(|other| {
            let fails_at_once = self.dial(id, *other).outcome == DialOutcome::Lost;
            *other != id && *other != leader.voted_for && !fails_at_once
        });
        for to in &awaited {
            self.send(id, *to, Message::HasLost { term: leader.term });
        }
        let leader_dial = self.dial(id, leader.voted_for);
        self.node_mut(id).process.poll = Some(RunningPoll {
            outcome: LossPoll { dial: leader_dial.outcome, lost_by: Vec::new() },
            awaited,
            dial_ends_at: self.now + leader_dial.time,
            deadline: self.now + poll_timeout(sample.latency).max(leader_dial.time),
        });
    }

    /// Predicts a connection attempt from the current links, without sending a message.
    fn dial(&self, from: NodeId, to: NodeId) -> Dial {
        let target = &self.nodes[&to];
        let (outcome, time) = match (self.link(from, to), self.link(to, from)) {
            (Link::Refuses, _) => (DialOutcome::Lost, STEP),
            (Link::Delays(there), Link::Delays(back)) if target.is_dead => (DialOutcome::Lost, there + back),
            (Link::Delays(there), Link::Delays(back)) if !target.is_paused => (DialOutcome::Alive, there + back),
            _ => (DialOutcome::Unknown, dial_timeout(self.nodes[&from].latency)),
        };
        Dial { outcome, time }
    }

    fn request_pre_votes(&mut self, id: NodeId) {
        self.record(id, "requests pre-votes".to_owned());
        let vote = self.next_vote(id);
        let last_entry = self.nodes[&id].last_entry;
        self.send_to_others(id, Duration::ZERO, Message::PreVoteRequest { vote, last_entry });
        self.node_mut(id).process.pre_votes_received.clear();
        self.count_pre_vote(id, id);
    }

    fn count_pre_vote(&mut self, id: NodeId, voter: NodeId) {
        self.node_mut(id).process.pre_votes_received.insert(voter);
        if self.is_quorum(&self.nodes[&id].process.pre_votes_received) {
            self.request_votes(id);
        }
    }

    fn request_votes(&mut self, id: NodeId) {
        let vote = self.next_vote(id);
        let last_entry = self.nodes[&id].last_entry;
        self.record(id, format!("stands in term {}", vote.leader_id().term));
        self.accept_vote(id, vote);
        self.send_to_others(id, self.sync_left(id), Message::VoteRequest { vote, last_entry });
        // The candidate's own vote arrives like any other, so it counts only once it is synced.
        self.send_after_sync(id, id, Message::VoteResponse { vote, is_granted: true });
    }

    fn count_vote(&mut self, id: NodeId, voter: NodeId) {
        self.node_mut(id).process.votes_received.insert(voter);
        if self.is_quorum(&self.nodes[&id].process.votes_received) {
            self.become_leader(id);
        }
    }

    fn become_leader(&mut self, id: NodeId) {
        let term = self.nodes[&id].term();
        let now = self.now;
        self.record(id, format!("leads in term {term}"));
        self.accept_vote(id, Vote::new_committed(term, id));
        let node = self.node_mut(id);
        node.last_entry = entry(term, node.last_entry.index + 1); // A new leader appends a blank entry.
        node.process.leads_since = Some(now);
        node.process.last_contact_at = None;
        self.send_heartbeats(id);
    }

    fn send_heartbeats(&mut self, id: NodeId) {
        let Node { vote, last_entry, .. } = self.nodes[&id];
        self.send_to_others(id, Duration::ZERO, Message::Heartbeat { vote, last_entry, sent_at: self.now });
    }

    /// A leader's last contact is the send time of the newest heartbeat that a quorum has acknowledged.
    fn count_ack(&mut self, id: NodeId, follower: NodeId, sent_at: Duration) {
        self.node_mut(id).process.acks.insert(follower, sent_at);
        let Process { acks, last_contact_at, .. } = &self.nodes[&id].process;
        let acked = acks.iter().filter(|(_, at)| **at >= sent_at).map(|(other, _)| *other);
        if self.is_quorum(&acked.chain([id]).collect()) {
            let newest_contact = last_contact_at.map_or(sent_at, |at| at.max(sent_at));
            self.node_mut(id).process.last_contact_at = Some(newest_contact);
        }
    }

    fn receive(&mut self, id: NodeId, from: NodeId, message: Message) {
        self.node_mut(id).process.disconnected_peers.remove(&from);
        let sample = self.sample(id);
        match message {
            Message::PreVoteRequest { vote, last_entry } => self.respond_to_pre_vote(&sample, from, vote, last_entry),
            Message::PreVoteResponse { requested, is_granted: true, .. } => {
                let is_pre_voting = !self.nodes[&id].process.pre_votes_received.is_empty();
                if is_pre_voting && requested == self.next_vote(id) {
                    self.count_pre_vote(id, from);
                }
            }
            Message::VoteRequest { vote, last_entry } => self.respond_to_vote(id, from, vote, last_entry),
            Message::VoteResponse { vote, is_granted: true } if vote == sample.vote => self.count_vote(id, from),
            Message::Heartbeat { vote, last_entry, sent_at } => {
                if self.accept_vote(id, vote) {
                    self.node_mut(id).process.election.record_leader_request(vote);
                    self.node_mut(id).process.last_contact_at = Some(self.now);
                    self.node_mut(id).last_entry = last_entry;
                }
                self.send(id, from, Message::HeartbeatResponse { vote: self.nodes[&id].vote, sent_at });
            }
            Message::HeartbeatResponse { vote, sent_at } if vote == sample.vote && self.nodes[&id].leads() => {
                self.count_ack(id, from, sent_at)
            }
            // Any other response is a refusal or is stale, and matters only if it reveals a higher vote.
            Message::PreVoteResponse { responder_vote: vote, .. }
            | Message::VoteResponse { vote, .. }
            | Message::HeartbeatResponse { vote, .. } => {
                if vote.leader_id() > sample.vote.leader_id() {
                    self.accept_vote(id, Vote { committed: false, ..vote });
                }
            }
            Message::HasLost { term } => self.respond_to_poll(&sample, from, term),
            Message::HasLostResponse { last_index } => {
                if let Some(poll) = &mut self.node_mut(id).process.poll
                    && poll.awaited.remove(&from)
                {
                    poll.outcome.lost_by.extend(last_index.map(|index| (from, index)));
                }
            }
            Message::Disconnect => {
                self.node_mut(id).process.disconnected_peers.insert(from);
                self.decide_and_act(id, Event::PeerDisconnected);
            }
        }
    }

    fn respond_to_pre_vote(&mut self, sample: &Sample, candidate: NodeId, requested: Vote, last_entry: LogId) {
        let id = sample.node;
        let is_granted = self.nodes[&id].process.election.grants_pre_vote(sample, requested, Some(last_entry));
        if !is_granted {
            self.record(id, format!("refuses the pre-vote of {}", name(candidate)));
        }
        self.send(id, candidate, Message::PreVoteResponse { requested, responder_vote: sample.vote, is_granted });
    }

    fn respond_to_vote(&mut self, id: NodeId, candidate: NodeId, requested: Vote, last_entry: LogId) {
        let is_log_up_to_date = last_entry >= self.nodes[&id].last_entry;
        let is_granted = is_log_up_to_date && self.accept_vote(id, requested);
        let verb = if is_granted { "votes for" } else { "refuses" };
        self.record(id, format!("{verb} {} in term {}", name(candidate), requested.leader_id().term));
        self.send_after_sync(id, candidate, Message::VoteResponse { vote: self.nodes[&id].vote, is_granted });
    }

    fn respond_to_poll(&mut self, sample: &Sample, poller: NodeId, term: u64) {
        let id = sample.node;
        let (is_lost, delay) = match self.nodes[&id].process.election.loss_response(sample, term) {
            LossResponse::Lost => (true, Duration::ZERO),
            LossResponse::NotLost => (false, Duration::ZERO),
            LossResponse::LostIfDialFails => {
                let dial = self.dial(id, sample.vote.leader_id().voted_for);
                (dial.outcome == DialOutcome::Lost, dial.time)
            }
        };
        let last_index = is_lost.then(|| sample.last_index());
        self.send_after(delay, id, poller, Message::HasLostResponse { last_index });
    }

    /// Stores a vote, or returns false if the node has a higher one, or one for another candidate of that term.
    fn accept_vote(&mut self, id: NodeId, vote: Vote) -> bool {
        let stored = self.nodes[&id].vote;
        if vote > stored {
            self.store_higher_vote(id, vote);
        }
        let is_accepted = vote >= stored;
        if is_accepted {
            self.node_mut(id).process.pre_votes_received.clear();
        }
        is_accepted
    }

    fn store_higher_vote(&mut self, id: NodeId, vote: Vote) {
        let sync_begins = self.now + self.sync_left(id);
        if self.node_mut(id).process.leads_since.take().is_some() {
            self.record(id, "steps down".to_owned());
        }
        let node = self.node_mut(id);
        // Learning that the stored candidate has won needs no sync.
        let sync_time = if vote.leader_id() == node.vote.leader_id() { Duration::ZERO } else { node.sync_time };
        node.vote = vote;
        node.process.vote_synced_at = Some(sync_begins + sync_time);
        node.process.votes_received.clear();
    }

    fn next_vote(&self, id: NodeId) -> Vote {
        Vote::new(self.nodes[&id].term() + 1, id)
    }

    fn sync_left(&self, id: NodeId) -> Duration {
        self.nodes[&id].process.vote_synced_at.unwrap_or_default().saturating_sub(self.now)
    }

    fn is_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.voter_sets.iter().all(|set| set.intersection(nodes).count() >= majority(set.len()))
    }

    fn link(&self, from: NodeId, to: NodeId) -> Link {
        self.links.get(&(from, to)).copied().unwrap_or(Link::Delays(STEP))
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Message) {
        self.send_after(Duration::ZERO, from, to, message);
    }

    fn send_after_sync(&mut self, from: NodeId, to: NodeId, message: Message) {
        self.send_after(self.sync_left(from), from, to, message);
    }

    fn send_after(&mut self, after: Duration, from: NodeId, to: NodeId, message: Message) {
        if let Link::Delays(delay) = self.link(from, to) {
            self.in_flight.push(InFlight { from, to, arrives_at: self.now + after + delay, message });
        }
    }

    fn send_to_others(&mut self, from: NodeId, after: Duration, message: Message) {
        for to in self.ids().into_iter().filter(|to| *to != from) {
            self.send_after(after, from, to, message);
        }
    }

    fn record(&mut self, id: NodeId, what: String) {
        self.trace.push((self.now, format!("{} {what}", name(id))));
    }
}
