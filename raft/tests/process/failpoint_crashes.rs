//! Crashes a leader or follower at each *failpoint*, a named place in the store's code, and checks that the node comes
//! back and loses no acknowledged write.
//!
//! `MOIM_TEST_NIGHTLY=1 cargo test --test process crash` tries each point in both roles.

use std::{os::unix::process::ExitStatusExt, time::Instant};

use crate::{
    child_handle::parse_key_value,
    load_generator::WriteLoadOptions,
    process_cluster::{FleetOptions, ProcessFleet},
    seeded_rng::FaultRng,
    test_size::test_size,
};

const SIGABRT: i32 = 6;
/// Small enough to get a snapshot about every two seconds.
const ENTRIES_PER_SNAPSHOT: u64 = 50;
/// A crash happens on a random pass through its failpoint, up to this one.
const FREQUENT_POINT_PASSES_MAX: u64 = 40;
const RARE_POINT_PASSES_MAX: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq)]
enum CrashVictimRole {
    Leader,
    Follower,
}

struct FailpointCrashRun {
    fleet: ProcessFleet,
    random: FaultRng,
}

impl FailpointCrashRun {
    async fn new() -> Self {
        let load = WriteLoadOptions { proposers: 2, pause_ms: 30, ..WriteLoadOptions::default() };
        let fleet =
            ProcessFleet::new(FleetOptions { load, snapshot_every: ENTRIES_PER_SNAPSHOT, ..FleetOptions::default() })
                .await;
        Self { fleet, random: FaultRng::new(0) }
    }

    async fn pick_victim(&mut self, role: CrashVictimRole) -> usize {
        let leader = self.fleet.leader().await;
        match role {
            CrashVictimRole::Leader => leader,
            CrashVictimRole::Follower => self.random.pick(&[(leader + 1) % 3, (leader + 2) % 3]),
        }
    }

    async fn arm_crash(&self, i: usize, point: &str, nth: u64) {
        self.fleet.node(i).request(&format!("arm {point} {nth} kill")).await.expect("it accepts the request");
    }

    async fn crash_one_node(&mut self, point: &str, role: CrashVictimRole, passes_max: u64) {
        self.fleet.start_all_loads().await;
        self.fleet.wait_for_acks(20).await;
        let victim = self.pick_victim(role).await;
        let nth = 1 + self.random.below(passes_max);
        self.arm_crash(victim, point, nth).await;
        self.restart_after_crash(victim, point, &format!("{role:?}, time {nth}")).await;
    }

    /// Crashes two nodes and then kills the third, so that the acknowledged writes exist only on disk.
    async fn crash_all_nodes(&mut self, point: &str) {
        self.fleet.start_all_loads().await;
        self.fleet.wait_for_acks(20).await;
        let killed_last = self.random.below(3) as usize;
        let victims: Vec<usize> = (0..3).filter(|i| *i != killed_last).collect();
        for victim in &victims {
            let nth = 1 + self.random.below(FREQUENT_POINT_PASSES_MAX);
            self.arm_crash(*victim, point, nth).await;
        }
        for victim in &victims {
            self.assert_crashed_at(*victim, point, "All").await;
        }
        self.fleet.kill(killed_last).await;
        for i in 0..3 {
            self.fleet.start_node(i).await.unwrap_or_else(|why| panic!("{point} All: does not start: {why}"));
        }
        self.assert_recovered(point, "All").await;
    }

    /// Crashes a follower while it votes during a leadership transfer. `role` is the role that it would have had next.
    async fn crash_during_vote(&mut self, point: &str, role: CrashVictimRole) {
        self.fleet.start_all_loads().await;
        self.fleet.wait_for_acks(20).await;
        let leader = self.fleet.leader().await;
        let victim = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        self.arm_crash(victim, point, 1).await;
        let next_leader = match role {
            CrashVictimRole::Leader => victim,
            CrashVictimRole::Follower => other,
        };
        // The response depends on when the victim dies.
        _ = self.fleet.node(leader).request(&format!("transfer {}", self.fleet.ids[next_leader])).await;
        self.restart_after_crash(victim, point, &format!("{role:?}")).await;
    }

    /// Crashes a node while it installs a snapshot. The node first stays down until the log has moved past it.
    async fn crash_during_install(&mut self, point: &str) {
        let leader = self.fleet.leader().await;
        let victim = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        self.fleet.kill(victim).await;
        self.fleet.start_all_loads().await;
        let status = self.fleet.node(leader).request("status").await.unwrap();
        let goal = parse_key_value::<u64>(&status, "committed") + 4 * ENTRIES_PER_SNAPSHOT;
        self.fleet
            .poll_until(leader, "status", |status| parse_key_value::<u64>(status, "committed") >= goal, Instant::now())
            .await;
        // A leader keeps the entries that an absent node needs, so let a follower lead, which has purged them.
        self.fleet.node(leader).request(&format!("transfer {}", self.fleet.ids[other])).await.unwrap();
        self.fleet.spawn_process(victim).await;
        self.arm_crash(victim, point, 1).await;
        self.fleet.open_node_store(victim).await.expect("it opens");
        self.restart_after_crash(victim, point, "Follower").await;
    }

    async fn restart_after_crash(&mut self, victim: usize, point: &str, scenario: &str) {
        self.assert_crashed_at(victim, point, scenario).await;
        self.fleet.wait_for_acks(50).await;
        self.fleet.start_node(victim).await.unwrap_or_else(|why| panic!("{point} {scenario}: does not start: {why}"));
        self.assert_recovered(point, scenario).await;
    }

    async fn assert_crashed_at(&mut self, victim: usize, point: &str, scenario: &str) {
        let status = self.fleet.wait_for_exit(victim).await;
        let hits = std::mem::take(&mut self.fleet.ledger.lock().unwrap().failpoint_hits);
        let hit = hits.contains(&(victim, point.to_owned()));
        assert!(hit && status.signal() == Some(SIGABRT), "{point} {scenario}: {status}, hit: {hits:?}");
        let hits_of_other_victims = hits.into_iter().filter(|(i, _)| *i != victim);
        self.fleet.ledger.lock().unwrap().failpoint_hits.extend(hits_of_other_victims);
    }

    async fn assert_recovered(&mut self, point: &str, scenario: &str) {
        let healed = self.fleet.wait_started().await;
        self.fleet.stop_all_loads().await;
        self.fleet.assert_converged().await;
        eprintln!("{point} {scenario}: {} acknowledged, recovered after {healed:?}", self.fleet.ack_count());
    }
}

/// Leader and follower alternate, unless `MOIM_TEST_NIGHTLY` asks for both. Only followers install snapshots.
fn roles_for_failpoint(point_index: usize, point: &str) -> Vec<CrashVictimRole> {
    if point.starts_with("install-") {
        vec![CrashVictimRole::Follower]
    } else if is_nightly() {
        vec![CrashVictimRole::Leader, CrashVictimRole::Follower]
    } else if point_index.is_multiple_of(2) {
        vec![CrashVictimRole::Leader]
    } else {
        vec![CrashVictimRole::Follower]
    }
}

fn is_nightly() -> bool {
    test_size(false, true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_killed_at_a_failpoint_loses_nothing() {
    let mut crashes = FailpointCrashRun::new().await;
    for (point_index, point) in moim_raft::fail::FAILPOINTS.into_iter().enumerate() {
        for role in roles_for_failpoint(point_index, point) {
            match point {
                "vote-before-save" | "vote-after-save" => crashes.crash_during_vote(point, role).await,
                "install-before-current" | "install-after-current" => crashes.crash_during_install(point).await,
                "checkpoint-before-batch"
                | "checkpoint-after-flush"
                | "snapshot-before-rename"
                | "snapshot-after-rename"
                | "purge" => crashes.crash_one_node(point, role, RARE_POINT_PASSES_MAX).await,
                _ => crashes.crash_one_node(point, role, FREQUENT_POINT_PASSES_MAX).await,
            }
        }
        // Crashing all nodes would lose any entry that is acknowledged before it is synced.
        if point == "log-after-write" || (is_nightly() && point.starts_with("log-")) {
            crashes.crash_all_nodes(point).await;
        }
    }
    crashes.fleet.close().await;
}
