//! Random faults under load. Nodes are killed, are paused and lose their disks; leadership is transferred; links are
//! cut in one direction or both, and have delays as within a building or between continents. Then all faults are
//! repaired, and every node must hold each acknowledged write, once.
//!
//! The short run has each fault once, with one seed. The long one has episodes of about a minute, each with the next
//! seed. Their rounds have some ten seconds of random faults and a check each:
//!
//! ```text
//! MOIM_TEST_CHAOS_SECONDS=7200 cargo test --test process chaos -- --nocapture
//! MOIM_TEST_CHAOS_SECONDS=0 MOIM_TEST_CHAOS_SEED=812 cargo test --test process chaos -- --nocapture     # one episode again
//! ```

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use crate::{
    fleet::{Fleet, Options},
    load::Load,
    process::parsed,
    proxy::Mode,
    random::Random,
};

/// Duration of one episode.
const EPISODE: Duration = Duration::from_secs(55);
/// Duration of the faults in one round, without the repair and the check.
const ROUND: Duration = Duration::from_secs(9);
/// One-way delays of links, in milliseconds. Loopback alone is so fast that no fault would hit a message in flight.
const WAYS_MS: [u64; 5] = [0, 0, 1, 10, 40];
/// Time after which a silent node is replaced. It is longer than some pauses of a node, and shorter than others.
const REPLACE_AFTER: Duration = Duration::from_secs(2);
/// Smallest number of acks in a round. A round continues until it has that many.
const ACKED_MIN: usize = 100;
/// Smallest number of terms in an episode.
const TERMS_MIN: usize = 5;
/// Time without contact after which a node counts as having lost its leader.
const MISSED: Duration = Duration::from_millis(500);

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} is not a number")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_survives_faults() {
    let seed = number("MOIM_TEST_CHAOS_SEED").unwrap_or(1);
    let Some(seconds) = number("MOIM_TEST_CHAOS_SECONDS") else { return Chaos::new(seed).await.each_once().await };
    let end = Instant::now() + Duration::from_secs(seconds);
    for seed in seed.. {
        eprintln!("MOIM_TEST_CHAOS_SEED={seed}");
        Chaos::new(seed).await.episode().await;
        if Instant::now() >= end {
            break;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    KillAll,
    /// The node is killed, and its disk is replaced by an empty one. A second disk is lost only after the first node
    /// was replaced, because the guarantees depend on two of three disks.
    Lose,
    Pause,
    Transfer,
    CutOneWay,
    CutBothWays,
    Isolate,
}

use Fault::{CutBothWays, CutOneWay, Isolate, Kill, KillAll, Lose, Pause, Transfer};

/// Faults to choose from. One that is listed twice comes twice as often.
const FAULTS: [Fault; 14] = [
    Kill,
    Kill,
    Kill,
    KillAll,
    Lose,
    Pause,
    Pause,
    Transfer,
    Transfer,
    Transfer,
    CutOneWay,
    CutOneWay,
    CutBothWays,
    Isolate,
];

/// The action that ends a fault.
#[derive(Clone, Copy, Debug)]
enum Repair {
    Start(usize),
    Wake(usize),
    Pass(usize, usize),
}

struct Chaos {
    fleet: Fleet,
    random: Random,
    /// Active faults, with the time at which each is repaired.
    repairs: Vec<(Instant, Repair)>,
    paused: [bool; 3],
    /// True if a disk was lost in this round.
    lost: bool,
    /// Faults that are still to come.
    faults: Vec<Fault>,
    counts: BTreeMap<Fault, usize>,
    began: Instant,
}

impl Chaos {
    async fn new(seed: u64) -> Self {
        let load = Load { proposers: 2, pause: 30, ..Load::default() };
        let fleet =
            Fleet::new(Options { load, replace_after: REPLACE_AFTER, snapshot_every: 300, ..Options::default() }).await;
        Self {
            fleet,
            random: Random::new(seed),
            repairs: Vec::new(),
            paused: [false; 3],
            lost: false,
            faults: Vec::new(),
            counts: BTreeMap::new(),
            began: Instant::now(),
        }
    }

    /// Injects each fault at the leader. A fault has had its effect before it is repaired, and the cluster has
    /// recovered before the next one.
    async fn each_once(mut self) {
        self.lengthen_links();
        self.fleet.load_all().await;
        for fault in [Transfer, Kill, Pause, CutOneWay, CutBothWays, Isolate, Lose, KillAll] {
            let (leader, acked) = (self.fleet.leader().await, self.fleet.acked());
            let id = self.fleet.ids[leader];
            self.strike(fault, leader).await;
            if fault != KillAll {
                self.has_effect(leader, id).await;
                self.fleet.acked_more(20).await;
            }
            self.repair_all().await;
            self.fleet.all_vote().await;
            self.log(&format!("recovered, {} acknowledged", self.fleet.acked() - acked));
        }
        self.fleet.unload_all().await;
        self.fleet.agree().await;
        self.fleet.close().await;
    }

    /// Waits until another node has lost contact with this leader, or follows another one.
    async fn has_effect(&self, leader: usize, id: u64) {
        let misses = |status: &str| {
            ![0, id].contains(&parsed::<u64>(status, "leader"))
                || parsed::<u64>(status, "silent") > MISSED.as_millis() as u64
        };
        loop {
            for i in (0..3).filter(|i| *i != leader) {
                if self.fleet.node(i).ask("status").await.is_ok_and(|status| misses(&status)) {
                    return;
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn episode(mut self) {
        let is_done = |chaos: &Self| {
            let terms = chaos.fleet.ledger.lock().unwrap().terms();
            terms >= TERMS_MIN && FAULTS.iter().all(|fault| chaos.counts.contains_key(fault))
        };
        while self.began.elapsed() < EPISODE || !is_done(&self) {
            self.round().await;
        }
        let (acked, unknown) = (self.fleet.acked(), self.fleet.ledger.lock().unwrap().unknown);
        self.log(&format!("{acked} acknowledged, {unknown} unknown, {:?}", self.counts));
        self.fleet.close().await;
    }

    fn lengthen_links(&mut self) {
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            let ms = self.random.of(&WAYS_MS);
            self.log(&format!("{ms} ms between {a} and {b}"));
            self.fleet.links().lengthen(a, b, Duration::from_millis(ms));
        }
    }

    async fn round(&mut self) {
        let acked = self.fleet.acked();
        self.lengthen_links();
        self.fleet.load_all().await;
        let end = Instant::now() + ROUND;
        let mut first = self.missing();
        while Instant::now() < end || self.fleet.acked() - acked < ACKED_MIN {
            // Faults at this rate may leave no quorum for many minutes, above all when a disk is lost. So once the
            // round's duration is over, the cluster is repaired before each further fault.
            if Instant::now() >= end {
                self.repair_all().await;
                self.fleet.acked_more(ACKED_MIN / 5).await;
            }
            let pause = self.random.between(100, 1500);
            sleep(Duration::from_millis(pause)).await;
            self.repair(Instant::now()).await;
            let fault = first.take().unwrap_or_else(|| self.next_fault());
            let awake = self.awake();
            if !awake.is_empty() {
                let victim = self.random.of(&awake);
                if self.strike(fault, victim).await {
                    *self.counts.entry(fault).or_default() += 1;
                }
            }
        }
        self.repair_all().await;
        self.fleet.unload_all().await;
        self.fleet.agree().await;
        self.fleet.all_vote().await;
        self.lost = false;
        self.log(&format!("recovered, {} acknowledged", self.fleet.acked() - acked));
    }

    /// A fault that had no effect in the earlier rounds. A new round begins with it, because every fault can have its
    /// effect while all nodes are healthy.
    fn missing(&self) -> Option<Fault> {
        FAULTS.into_iter().find(|fault| !self.counts.is_empty() && !self.counts.contains_key(fault))
    }

    /// Draws a fault without replacement, so that each one occurs.
    fn next_fault(&mut self) -> Fault {
        if self.faults.is_empty() {
            self.faults = FAULTS.to_vec();
        }
        let at = self.random.below(self.faults.len() as u64) as usize;
        self.faults.swap_remove(at)
    }

    fn log(&self, what: &str) {
        eprintln!("{:8.3} {what}", self.began.elapsed().as_secs_f64());
    }

    /// Ends all faults, and waits until every node is back.
    async fn repair_all(&mut self) {
        self.repair(Instant::now() + Duration::from_secs(3600)).await;
        let healed = self.fleet.all_started().await;
        self.log(&format!("all healed after {healed:?}"));
    }

    /// Ends the faults that are due.
    async fn repair(&mut self, now: Instant) {
        let (due, later) = std::mem::take(&mut self.repairs).into_iter().partition(|(at, _)| *at <= now);
        self.repairs = later;
        let mut due: Vec<(Instant, Repair)> = due;
        due.sort_by_key(|(at, _)| *at);
        for (_, repair) in due {
            self.log(&format!("{repair:?}"));
            match repair {
                Repair::Start(i) => {
                    self.fleet.start(i).await.unwrap_or_else(|why| panic!("node {i} does not start: {why}"));
                    self.fleet.load(i).await;
                }
                Repair::Wake(i) => {
                    self.fleet.node(i).signal("CONT");
                    self.paused[i] = false;
                }
                Repair::Pass(from, to) => self.fleet.links().set(from, to, Mode::Pass),
            }
        }
    }

    fn later(&mut self, from_ms: u64, to_ms: u64, repair: Repair) {
        let at = Instant::now() + Duration::from_millis(self.random.between(from_ms, to_ms));
        self.repairs.push((at, repair));
    }

    /// Nodes that run and are not paused.
    fn awake(&self) -> Vec<usize> {
        self.fleet.running().into_iter().filter(|i| !self.paused[*i]).collect()
    }

    /// Injects a fault at node `i`, which runs and is not paused. Returns false if the fault is not possible now.
    async fn strike(&mut self, fault: Fault, i: usize) -> bool {
        let (awake, mode) = (self.awake(), self.random.of(&[Mode::Hold, Mode::Drop, Mode::Reset]));
        let other = (i + 1 + self.random.below(2) as usize) % 3;
        match fault {
            Kill => self.kill(i).await,
            KillAll => {
                for i in awake {
                    self.kill(i).await;
                }
            }
            Lose if self.lost => return false,
            Lose => {
                self.kill(i).await;
                self.log("its disk is gone");
                self.fleet.lose(i);
                self.lost = true;
            }
            Pause => {
                self.log(&format!("pause {i}"));
                self.fleet.node(i).signal("STOP");
                self.paused[i] = true;
                self.later(1000, 5000, Repair::Wake(i));
            }
            Transfer => {
                let Some(leader) = self.leader(&awake).await else { return false };
                self.log(&format!("transfer from {leader}"));
                self.fleet.node(leader).tell("transfer").await;
            }
            CutOneWay => self.cut(&[(i, other)], mode),
            CutBothWays => self.cut(&[(i, other), (other, i)], mode),
            Isolate => {
                let others = (0..3).filter(|other| *other != i);
                self.cut(&others.flat_map(|other| [(i, other), (other, i)]).collect::<Vec<_>>(), mode);
            }
        }
        true
    }

    async fn kill(&mut self, i: usize) {
        self.log(&format!("kill {i}"));
        self.fleet.kill(i).await;
        self.later(100, 3000, Repair::Start(i));
    }

    fn cut(&mut self, ways: &[(usize, usize)], mode: Mode) {
        self.log(&format!("{mode:?} {ways:?}"));
        let end = Instant::now() + Duration::from_millis(self.random.between(500, 4000));
        for (from, to) in ways {
            self.fleet.links().set(*from, *to, mode);
            self.repairs.push((end, Repair::Pass(*from, *to)));
        }
    }

    /// The node among the active ones that reports itself as leader.
    async fn leader(&self, awake: &[usize]) -> Option<usize> {
        for i in awake {
            if self.fleet.leads(*i).await {
                return Some(*i);
            }
        }
        None
    }
}
