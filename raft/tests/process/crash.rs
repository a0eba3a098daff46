//! A node that dies at a failpoint, as leader or as follower: nothing acknowledged is lost, and the node comes back.
//!
//! `MOIM_TEST_NIGHTLY=1 cargo test --test process crash` tries each point in both roles.

use std::{os::unix::process::ExitStatusExt, time::Instant};

use crate::{
    fleet::{Fleet, Options},
    load::Load,
    process::parsed,
    random::Random,
    size::size,
};

/// Signal that ends a process that aborts.
const SIGABRT: i32 = 6;
/// Number of entries after which a snapshot is written. It is small, so that there is one every other second.
const SNAPSHOT_EVERY: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Leader,
    Follower,
}

/// A fleet in which one node after another dies.
struct Crashes {
    fleet: Fleet,
    random: Random,
}

impl Crashes {
    async fn new() -> Self {
        let load = Load { proposers: 2, pause: 30, ..Load::default() };
        let fleet = Fleet::new(Options { load, snapshot_every: SNAPSHOT_EVERY, ..Options::default() }).await;
        Self { fleet, random: Random::new(0) }
    }

    async fn victim(&mut self, role: Role) -> usize {
        let leader = self.fleet.leader().await;
        match role {
            Role::Leader => leader,
            Role::Follower => (leader + 1 + self.random.below(2) as usize) % 3,
        }
    }

    async fn arm(&self, i: usize, point: &str, nth: u64) {
        self.fleet.node(i).ask(&format!("arm {point} {nth} kill")).await.expect("it accepts the request");
    }

    /// Crashes one node under load.
    async fn at(&mut self, point: &str, role: Role, within: u64) {
        self.fleet.load_all().await;
        self.fleet.acked_more(20).await;
        let (victim, nth) = (self.victim(role).await, 1 + self.random.below(within));
        self.arm(victim, point, nth).await;
        self.dies(victim, point, &format!("{role:?}, time {nth}")).await;
    }

    /// Crashes two nodes, and then kills the third. So the acknowledged writes exist on disks alone.
    async fn at_all(&mut self, point: &str) {
        self.fleet.load_all().await;
        self.fleet.acked_more(20).await;
        let spared = self.random.below(3) as usize;
        let victims: Vec<usize> = (0..3).filter(|i| *i != spared).collect();
        for victim in &victims {
            let nth = 1 + self.random.below(40);
            self.arm(*victim, point, nth).await;
        }
        for victim in &victims {
            self.was_hit(*victim, point, "All").await;
        }
        self.fleet.kill(spared).await;
        for i in 0..3 {
            self.fleet.start(i).await.unwrap_or_else(|why| panic!("{point} All: does not start: {why}"));
        }
        self.is_whole(point, "All").await;
    }

    /// Crashes a node while it votes for itself, as the next leader, or for another node.
    async fn at_vote(&mut self, point: &str, role: Role) {
        self.fleet.load_all().await;
        self.fleet.acked_more(20).await;
        let leader = self.fleet.leader().await;
        let (victim, other) = ((leader + 1) % 3, (leader + 2) % 3);
        self.arm(victim, point, 1).await;
        let to = self.fleet.ids[if role == Role::Leader { victim } else { other }];
        // The response depends on which node dies when.
        _ = self.fleet.node(leader).ask(&format!("transfer {to}")).await;
        self.dies(victim, point, &format!("{role:?}")).await;
    }

    /// Crashes a node while it installs a snapshot.
    async fn at_install(&mut self, point: &str) {
        let leader = self.fleet.leader().await;
        let (victim, other) = ((leader + 1) % 3, (leader + 2) % 3);
        self.fleet.kill(victim).await;
        self.fleet.load_all().await;
        let status = self.fleet.node(leader).ask("status").await.unwrap();
        let goal = parsed::<u64>(&status, "committed") + 4 * SNAPSHOT_EVERY;
        self.fleet.until(leader, "status", |status| parsed::<u64>(status, "committed") >= goal, Instant::now()).await;
        // A leader keeps the log that an absent node needs. A follower has purged it already.
        self.fleet.node(leader).ask(&format!("transfer {}", self.fleet.ids[other])).await.unwrap();
        self.fleet.spawn(victim).await;
        self.arm(victim, point, 1).await;
        self.fleet.open(victim).await.expect("it opens");
        self.dies(victim, point, "Follower").await;
    }

    /// Waits for the victim to crash, continues without it, and restarts it.
    async fn dies(&mut self, victim: usize, point: &str, how: &str) {
        self.was_hit(victim, point, how).await;
        self.fleet.acked_more(50).await;
        self.fleet.start(victim).await.unwrap_or_else(|why| panic!("{point} {how}: does not start: {why}"));
        self.is_whole(point, how).await;
    }

    /// Checks that the node died at this point. Otherwise the run proves nothing.
    async fn was_hit(&mut self, victim: usize, point: &str, how: &str) {
        let status = self.fleet.ended(victim).await;
        let hits = std::mem::take(&mut self.fleet.ledger.lock().unwrap().hits);
        let hit = hits.contains(&(victim, point.to_owned()));
        assert!(hit && status.signal() == Some(SIGABRT), "{point} {how}: {status}, hit: {hits:?}");
        self.fleet.ledger.lock().unwrap().hits.extend(hits.into_iter().filter(|(i, _)| *i != victim));
    }

    async fn is_whole(&mut self, point: &str, how: &str) {
        let healed = self.fleet.all_started().await;
        self.fleet.unload_all().await;
        self.fleet.agree().await;
        eprintln!("{point} {how}: {} acknowledged, recovered after {healed:?}", self.fleet.acked());
    }
}

/// The roles in which a failpoint is tested. Leader and follower alternate, or both are tested at each failpoint if
/// `MOIM_TEST_NIGHTLY` is set. Only a lagging node installs snapshots.
fn roles(nth: usize, point: &str) -> Vec<Role> {
    if point.starts_with("install-") {
        vec![Role::Follower]
    } else if is_long() {
        vec![Role::Leader, Role::Follower]
    } else {
        vec![[Role::Leader, Role::Follower][nth % 2]]
    }
}

fn is_long() -> bool {
    size(false, true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_killed_at_a_named_point_loses_nothing() {
    let mut crashes = Crashes::new().await;
    for (nth, point) in moim_raft::fail::POINTS.into_iter().enumerate() {
        for role in roles(nth, point) {
            match point {
                "vote-before-save" | "vote-after-save" => crashes.at_vote(point, role).await,
                "install-before-current" | "install-after-current" => crashes.at_install(point).await,
                "checkpoint-before-batch"
                | "checkpoint-after-flush"
                | "snapshot-before-rename"
                | "snapshot-after-rename"
                | "purge" => crashes.at(point, role, 1).await,
                _ => crashes.at(point, role, 40).await,
            }
        }
        // An entry that is acknowledged before it is synced is lost here.
        if point == "log-after-write" || is_long() && point.starts_with("log-") {
            crashes.at_all(point).await;
        }
    }
    crashes.fleet.close().await;
}
