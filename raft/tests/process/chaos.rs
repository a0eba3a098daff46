//! Injects random faults under load. Nodes are killed, paused or lose their disks, leadership is transferred, and links
//! are cut in one or both directions, with delays from LAN to intercontinental. After all faults are repaired, every
//! node must hold each acknowledged write exactly once.
//!
//! By default, the test injects each fault once. A long run consists of *episodes* of about a minute, each with the
//! next seed. An episode consists of *rounds*: about ten seconds of faults, then a check. To start a long run, or
//! replay one episode:
//!
//! ```text
//! MOIM_TEST_CHAOS_SECONDS=7200 cargo test --test process chaos -- --nocapture
//! MOIM_TEST_CHAOS_SECONDS=0 MOIM_TEST_CHAOS_SEED=812 cargo test --test process chaos -- --nocapture
//! ```

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use crate::{
    child_handle::parse_key_value,
    child_node::NO_LEADER,
    fault_proxy::LinkMode,
    load_generator::WriteLoadOptions,
    process_cluster::{FleetOptions, ProcessFleet},
    seeded_rng::FaultRng,
    signals::Signal,
};

const CHAOS_EPISODE_DURATION: Duration = Duration::from_secs(55);
/// How long a round injects faults, excluding the repair and the check.
const CHAOS_ROUND_DURATION: Duration = Duration::from_secs(9);
/// One-way delays of links, in milliseconds. Loopback alone is so fast that no fault would hit a message in flight.
const LINK_DELAYS_MS: [u64; 5] = [0, 0, 1, 10, 40];
/// How long a node may be silent before it is replaced. Some pauses are shorter than this, and some longer.
const NODE_REPLACE_DELAY: Duration = Duration::from_secs(2);
const CHAOS_ROUND_ACKS_MIN: usize = 100;
const CHAOS_EPISODE_TERMS_MIN: usize = 5;
/// A node counts as having lost its leader after this long without contact.
const LEADER_LOSS_TIMEOUT: Duration = Duration::from_millis(500);

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} is not a number")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_random_faults() {
    let seed = env_number("MOIM_TEST_CHAOS_SEED").unwrap_or(1);
    let Some(seconds) = env_number("MOIM_TEST_CHAOS_SECONDS") else {
        return ChaosRun::new(seed).await.run_each_fault_once().await;
    };
    let end = Instant::now() + Duration::from_secs(seconds);
    for seed in seed.. {
        eprintln!("MOIM_TEST_CHAOS_SEED={seed}");
        ChaosRun::new(seed).await.run_episode().await;
        if Instant::now() >= end {
            break;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChaosFault {
    Kill,
    KillAll,
    /// Kills the node and empties its disk. The guarantees need two of three disks, so this happens at most once in a
    /// round, and a round ends only after the node has been replaced.
    LoseDisk,
    Pause,
    TransferLeadership,
    CutOneWay,
    CutBothWays,
    Isolate,
}

use ChaosFault::{CutBothWays, CutOneWay, Isolate, Kill, KillAll, LoseDisk, Pause, TransferLeadership};

/// The faults to draw from. Duplicates make a fault more frequent.
const WEIGHTED_FAULTS: [ChaosFault; 14] = [
    Kill,
    Kill,
    Kill,
    KillAll,
    LoseDisk,
    Pause,
    Pause,
    TransferLeadership,
    TransferLeadership,
    TransferLeadership,
    CutOneWay,
    CutOneWay,
    CutBothWays,
    Isolate,
];

#[derive(Clone, Copy, Debug)]
enum FaultRepair {
    Start(usize),
    Resume(usize),
    HealLink { from: usize, to: usize },
}

struct ChaosRun {
    fleet: ProcessFleet,
    random: FaultRng,
    scheduled_repairs: Vec<(Instant, FaultRepair)>,
    paused: [bool; 3],
    disk_lost_this_round: bool,
    undrawn_faults: Vec<ChaosFault>,
    fault_counts: BTreeMap<ChaosFault, usize>,
    began: Instant,
}

impl ChaosRun {
    async fn new(seed: u64) -> Self {
        let load = WriteLoadOptions { proposers: 2, pause_ms: 30, ..WriteLoadOptions::default() };
        let fleet = ProcessFleet::new(FleetOptions {
            load,
            replace_after: NODE_REPLACE_DELAY,
            snapshot_every: 300,
            ..FleetOptions::default()
        })
        .await;
        Self {
            fleet,
            random: FaultRng::new(seed),
            scheduled_repairs: Vec::new(),
            paused: [false; 3],
            disk_lost_this_round: false,
            undrawn_faults: Vec::new(),
            fault_counts: BTreeMap::new(),
            began: Instant::now(),
        }
    }

    /// Injects each fault at the leader, waits for it to take effect, repairs it, and lets the cluster recover.
    async fn run_each_fault_once(mut self) {
        self.set_random_delays();
        self.fleet.start_all_loads().await;
        for fault in [TransferLeadership, Kill, Pause, CutOneWay, CutBothWays, Isolate, LoseDisk, KillAll] {
            let leader = self.fleet.leader().await;
            let acked = self.fleet.ack_count();
            let leader_id = self.fleet.ids[leader];
            self.inject_fault(fault, leader).await;
            if fault != KillAll {
                self.wait_until_a_follower_loses_leader(leader, leader_id).await;
                self.fleet.wait_for_acks(20).await;
            }
            self.repair_all().await;
            self.fleet.wait_all_voters().await;
            self.log(&format!("recovered, {} acknowledged", self.fleet.ack_count() - acked));
        }
        self.fleet.stop_all_loads().await;
        self.fleet.assert_converged().await;
        self.fleet.close().await;
    }

    async fn wait_until_a_follower_loses_leader(&self, leader: usize, leader_id: u64) {
        let has_lost_leader = |status: &str| {
            let followed: u64 = parse_key_value(status, "leader");
            let follows_another = followed != NO_LEADER && followed != leader_id;
            let silence = Duration::from_millis(parse_key_value(status, "silent"));
            follows_another || silence > LEADER_LOSS_TIMEOUT
        };
        loop {
            for i in (0..3).filter(|i| *i != leader) {
                if self.fleet.node(i).request("status").await.is_ok_and(|status| has_lost_leader(&status)) {
                    return;
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn run_episode(mut self) {
        let has_covered_enough = |chaos: &Self| {
            let terms = chaos.fleet.ledger.lock().unwrap().term_count();
            terms >= CHAOS_EPISODE_TERMS_MIN
                && WEIGHTED_FAULTS.iter().all(|fault| chaos.fault_counts.contains_key(fault))
        };
        while self.began.elapsed() < CHAOS_EPISODE_DURATION || !has_covered_enough(&self) {
            self.run_round().await;
        }
        let acked = self.fleet.ack_count();
        let unknown_outcomes = self.fleet.ledger.lock().unwrap().unknown;
        self.log(&format!("{acked} acknowledged, {unknown_outcomes} unknown, {:?}", self.fault_counts));
        self.fleet.close().await;
    }

    fn set_random_delays(&mut self) {
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            let ms = self.random.pick(&LINK_DELAYS_MS);
            self.log(&format!("{ms} ms between {a} and {b}"));
            self.fleet.links().set_delay(a, b, Duration::from_millis(ms));
        }
    }

    async fn run_round(&mut self) {
        let acked_before = self.fleet.ack_count();
        self.set_random_delays();
        self.fleet.start_all_loads().await;
        let end = Instant::now() + CHAOS_ROUND_DURATION;
        let mut first_fault = self.fault_not_yet_injected();
        while Instant::now() < end || self.fleet.ack_count() - acked_before < CHAOS_ROUND_ACKS_MIN {
            // Faults at this rate can prevent a quorum for minutes. A round that is past its end and still lacks acks
            // therefore lets the cluster recover before each further fault.
            if Instant::now() >= end {
                self.repair_all().await;
                self.fleet.wait_for_acks(CHAOS_ROUND_ACKS_MIN / 5).await;
            }
            let delay_ms = self.random.between(100, 1500);
            sleep(Duration::from_millis(delay_ms)).await;
            self.repair_due_faults(Instant::now()).await;
            let fault = first_fault.take().unwrap_or_else(|| self.draw_fault());
            self.inject_at_random_node(fault).await;
        }
        self.repair_all().await;
        self.fleet.stop_all_loads().await;
        self.fleet.assert_converged().await;
        self.fleet.wait_all_voters().await;
        self.disk_lost_this_round = false;
        self.log(&format!("recovered, {} acknowledged", self.fleet.ack_count() - acked_before));
    }

    async fn inject_at_random_node(&mut self, fault: ChaosFault) {
        let active = self.active_nodes();
        if active.is_empty() {
            return;
        }
        let victim = self.random.pick(&active);
        let was_injected = self.inject_fault(fault, victim).await;
        if was_injected {
            *self.fault_counts.entry(fault).or_default() += 1;
        }
    }

    /// Returns a fault that earlier rounds have missed. The next round starts with it, while all nodes are healthy.
    fn fault_not_yet_injected(&self) -> Option<ChaosFault> {
        let is_first_round = self.fault_counts.is_empty();
        if is_first_round {
            return None;
        }
        WEIGHTED_FAULTS.into_iter().find(|fault| !self.fault_counts.contains_key(fault))
    }

    /// Draws a fault without replacement, so that each one occurs.
    fn draw_fault(&mut self) -> ChaosFault {
        if self.undrawn_faults.is_empty() {
            self.undrawn_faults = WEIGHTED_FAULTS.to_vec();
        }
        let at = self.random.below(self.undrawn_faults.len() as u64) as usize;
        self.undrawn_faults.swap_remove(at)
    }

    fn log(&self, what: &str) {
        eprintln!("{:8.3} {what}", self.began.elapsed().as_secs_f64());
    }

    async fn repair_all(&mut self) {
        let after_all_repairs = Instant::now() + Duration::from_secs(3600);
        self.repair_due_faults(after_all_repairs).await;
        let healed = self.fleet.wait_started().await;
        self.log(&format!("all healed after {healed:?}"));
    }

    async fn repair_due_faults(&mut self, now: Instant) {
        let (mut due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.scheduled_repairs).into_iter().partition(|(at, _)| *at <= now);
        self.scheduled_repairs = later;
        due.sort_by_key(|(at, _)| *at);
        for (_, repair) in due {
            self.log(&format!("{repair:?}"));
            match repair {
                FaultRepair::Start(i) => {
                    self.fleet.start_node(i).await.unwrap_or_else(|why| panic!("node {i} does not start: {why}"));
                    self.fleet.start_load(i).await;
                }
                FaultRepair::Resume(i) => {
                    self.fleet.node(i).signal(Signal::CONT);
                    self.paused[i] = false;
                }
                FaultRepair::HealLink { from, to } => self.fleet.links().set(from, to, LinkMode::Pass),
            }
        }
    }

    fn schedule_repair(&mut self, delay_ms: RangeInclusive<u64>, repair: FaultRepair) {
        let at = Instant::now() + Duration::from_millis(self.random.between(*delay_ms.start(), *delay_ms.end()));
        self.scheduled_repairs.push((at, repair));
    }

    fn active_nodes(&self) -> Vec<usize> {
        self.fleet.running_indexes().into_iter().filter(|i| !self.paused[*i]).collect()
    }

    /// Injects a fault and schedules its repair. Returns false if the fault is not possible right now.
    async fn inject_fault(&mut self, fault: ChaosFault, victim: usize) -> bool {
        let active = self.active_nodes();
        let cut_mode = self.random.pick(&[LinkMode::Hold, LinkMode::Drop, LinkMode::Reset]);
        let peer = self.random.pick(&[(victim + 1) % 3, (victim + 2) % 3]);
        match fault {
            Kill => self.kill(victim).await,
            KillAll => {
                for i in active {
                    self.kill(i).await;
                }
            }
            LoseDisk if self.disk_lost_this_round => return false,
            LoseDisk => {
                self.kill(victim).await;
                self.log("its disk is gone");
                self.fleet.wipe_disk(victim);
                self.disk_lost_this_round = true;
            }
            Pause => {
                self.log(&format!("pause {victim}"));
                self.fleet.node(victim).signal(Signal::STOP);
                self.paused[victim] = true;
                self.schedule_repair(1000..=5000, FaultRepair::Resume(victim));
            }
            TransferLeadership => {
                let Some(leader) = self.leader_among(&active).await else { return false };
                self.log(&format!("transfer from {leader}"));
                self.fleet.node(leader).send("transfer").await;
            }
            CutOneWay => self.cut_links(&[(victim, peer)], cut_mode),
            CutBothWays => self.cut_links(&[(victim, peer), (peer, victim)], cut_mode),
            Isolate => {
                let others = (0..3).filter(|other| *other != victim);
                let directions: Vec<_> = others.flat_map(|other| [(victim, other), (other, victim)]).collect();
                self.cut_links(&directions, cut_mode);
            }
        }
        true
    }

    async fn kill(&mut self, i: usize) {
        self.log(&format!("kill {i}"));
        self.fleet.kill(i).await;
        self.schedule_repair(100..=3000, FaultRepair::Start(i));
    }

    fn cut_links(&mut self, directions: &[(usize, usize)], mode: LinkMode) {
        self.log(&format!("{mode:?} {directions:?}"));
        let end = Instant::now() + Duration::from_millis(self.random.between(500, 4000));
        for &(from, to) in directions {
            self.fleet.links().set(from, to, mode);
            self.scheduled_repairs.push((end, FaultRepair::HealLink { from, to }));
        }
    }

    async fn leader_among(&self, active: &[usize]) -> Option<usize> {
        for i in active {
            if self.fleet.is_leader(*i).await {
                return Some(*i);
            }
        }
        None
    }
}
