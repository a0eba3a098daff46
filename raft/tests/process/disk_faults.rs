//! Tests disk faults. A node whose disk fails or fills up reports it and exits. Its callers get responses, the other
//! nodes continue, and no acknowledged write is lost. A slow disk has no noticeable effect.
//!
//! The request `arm POINT NTH ACTION` makes a node's `NTH` pass through a failpoint fail, or pause until `go`.

use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::{
    child_handle::{NodeProcess, WAIT_TIMEOUT},
    load_generator::WriteLoadOptions,
    process_cluster::{FleetOptions, ProcessFleet},
    seeded_rng::FaultRng,
    test_file_systems::Mount,
};

const EIO_TEXT: &str = "os error 5";
const ENOSPC_TEXT: &str = "os error 28";

fn disk_fault_fleet_options() -> FleetOptions {
    let load = WriteLoadOptions { proposers: 2, pause_ms: 30, ..WriteLoadOptions::default() };
    FleetOptions { load, snapshot_every: 50, ..FleetOptions::default() }
}

/// Waits for the node to exit, and checks that it responded to all its callers and reported `why` in a single line.
async fn assert_exited_with_reason(fleet: &mut ProcessFleet, victim: usize, why: &str) {
    let status = fleet.wait_for_exit(victim).await;
    let reported = std::mem::take(&mut fleet.ledger.lock().unwrap().fatal);
    assert_eq!(status.code(), Some(1), "{status}: {reported:?}");
    let [(who, line)] = &reported[..] else { panic!("one line, not {reported:?}") };
    assert!(*who == victim && line.contains(why), "{reported:?}, not {why}");
    let answered_callers = std::mem::take(&mut fleet.ledger.lock().unwrap().answered_callers);
    assert_eq!(answered_callers, [victim], "all of its callers got responses");
}

/// Retries a write until the node accepts it or exits. A node whose log has failed never accepts one.
async fn accepts_write_before_exiting(fleet: &mut ProcessFleet, i: usize) -> bool {
    let began = Instant::now();
    loop {
        let Err(why) = fleet.node(i).request("write").await else { return true };
        if fleet.nodes[i].as_mut().is_some_and(NodeProcess::has_exited) {
            return false;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "it neither writes nor ends: {why}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Only one write or sync fails, so a node that wrongly retried it would stay up and fail this test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_or_sync_ends_the_node_and_loses_nothing() {
    let mut fleet = ProcessFleet::new(disk_fault_fleet_options()).await;
    let mut random = FaultRng::new(0);
    for (point, error, passes_max) in [
        ("log-before-write", "enospc", 60),
        ("log-before-write", "eio", 60),
        ("log-after-write", "eio", 60), // This simulates a failed sync.
        ("vote-before-save", "eio", 1),
        ("checkpoint-before-batch", "enospc", 1),
        ("checkpoint-after-flush", "eio", 1),
        ("snapshot-before-rename", "eio", 1),
    ] {
        fleet.start_all_loads().await;
        fleet.wait_for_acks(20).await;
        let leader = fleet.leader().await;
        // Pick the leader or a follower at random. Only a follower can be made to save a vote, by letting it take over.
        let is_vote = point.starts_with("vote");
        let fails_leader = random.below(2) == 0 && !is_vote;
        let victim = if fails_leader { leader } else { (leader + 1) % 3 };
        let nth = 1 + random.below(passes_max);

        fleet.node(victim).request(&format!("arm {point} {nth} {error}")).await.unwrap();
        if is_vote {
            let victim_id = fleet.ids[victim];
            _ = fleet.node(leader).request(&format!("transfer {victim_id}")).await;
        }
        assert_exited_with_reason(&mut fleet, victim, if error == "eio" { EIO_TEXT } else { ENOSPC_TEXT }).await;
        let hits = std::mem::take(&mut fleet.ledger.lock().unwrap().failpoint_hits);
        assert_eq!(hits, [(victim, point.to_owned())]);
        fleet.wait_for_acks(50).await;

        fleet.start_node(victim).await.unwrap_or_else(|why| panic!("{point} {error}: does not start: {why}"));
        let healed = fleet.wait_started().await;
        fleet.stop_all_loads().await;
        fleet.assert_converged().await;
        let role = if victim == leader { "leader" } else { "follower" };
        eprintln!("{point} {error}, {role}, time {nth}: recovered after {healed:?}");
    }
    fleet.close().await;
}

/// A snapshot only shortens the log, so the node continues without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_on_a_full_disk_stops_no_node_and_leaves_no_file() {
    let mut fleet = ProcessFleet::new(disk_fault_fleet_options()).await;
    let victim = fleet.leader().await;
    fleet.node(victim).request("arm snapshot-before-rename 1 enospc").await.unwrap();
    fleet.start_all_loads().await;
    let began = Instant::now();
    while fleet.ledger.lock().unwrap().failpoint_hits.is_empty() {
        assert!(began.elapsed() < WAIT_TIMEOUT, "no snapshot is written");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    fleet.wait_for_acks(50).await;
    assert!(accepts_write_before_exiting(&mut fleet, victim).await, "the node has exited");
    let leftovers: Vec<_> = std::fs::read_dir(fleet.data_dirs[victim].join("snapshots")).unwrap().collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
    fleet.stop_all_loads().await;
    fleet.assert_converged().await;
    let reported = std::mem::take(&mut fleet.ledger.lock().unwrap().fatal);
    assert!(reported.is_empty(), "{reported:?}");
    fleet.ledger.lock().unwrap().failpoint_hits.clear();
    fleet.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_concurrent_checkpoints_block_no_commit() {
    let never = 1 << 30;
    let mut fleet = ProcessFleet::new(FleetOptions { snapshot_every: never, ..disk_fault_fleet_options() }).await;
    fleet.start_all_loads().await;
    // Stall the next checkpoint of each node, and expect acks while all three are stalled.
    for i in 0..3 {
        fleet.node(i).request("arm checkpoint-before-batch 1 pause").await.unwrap();
    }
    let began = Instant::now();
    while fleet.ledger.lock().unwrap().failpoint_hits.len() < 3 {
        assert!(began.elapsed() < WAIT_TIMEOUT, "not all of them write a checkpoint");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    fleet.wait_for_acks(200).await;
    for i in 0..3 {
        fleet.node(i).request("go").await.unwrap();
    }
    fleet.ledger.lock().unwrap().failpoint_hits.clear();
    fleet.stop_all_loads().await;
    fleet.assert_converged().await;
    fleet.close().await;
}

/// A fleet under load, whose node 0 has a small disk that a ballast file fills to over 90 %, but not completely.
struct NearlyFullFleet {
    fleet: ProcessFleet,
    disk: Mount,
    _dir: TempDir,
}

impl NearlyFullFleet {
    /// Node 0 is the leader when its disk fills up.
    async fn new(nodes: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let disk = Mount::tmpfs(dir.path().join("full"), "256m").unwrap();
        let ballast_bytes = 242 << 20;
        let mut data_dirs = vec![disk.path.join("data")];
        data_dirs.extend((1..nodes).map(|i| dir.path().join(format!("n{i}"))));
        let options = FleetOptions { nodes, data_dirs: Some(data_dirs), ..disk_fault_fleet_options() };
        let mut fleet = ProcessFleet::new(options).await;
        fleet.make_leader(0).await;
        fleet.start_all_loads().await;
        fleet.wait_for_acks(50).await;
        std::fs::write(disk.path.join("ballast"), vec![1; ballast_bytes]).unwrap();
        Self { fleet, disk, _dir: dir }
    }

    async fn free_space_and_assert_recovery(mut self) {
        std::fs::remove_file(self.disk.path.join("ballast")).unwrap();
        self.fleet.poll_until_ok(0, "write", Instant::now()).await;
        self.fleet.make_leader(0).await;
        self.fleet.wait_for_acks(50).await;
        self.fleet.stop_all_loads().await;
        self.fleet.assert_converged().await;
        assert!(self.fleet.ledger.lock().unwrap().fatal.is_empty(), "no node may exit");
        self.fleet.close().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount"]
async fn a_leader_whose_disk_fills_up_transfers_leadership_and_recovers_once_there_is_space() {
    let nearly_full = NearlyFullFleet::new(3).await;
    let fleet = &nearly_full.fleet;
    let began = Instant::now();
    while fleet.is_leader(0).await {
        assert!(began.elapsed() < WAIT_TIMEOUT, "it still leads");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    fleet.wait_for_acks(50).await;
    // The full node still serves its clients, since their messages enter the log whichever node they use.
    fleet.poll_until_ok(0, "write", Instant::now()).await;
    nearly_full.free_space_and_assert_recovery().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount"]
async fn a_single_node_whose_disk_fills_up_refuses_writes_until_there_is_space() {
    let nearly_full = NearlyFullFleet::new(1).await;
    let began = Instant::now();
    let refusal = loop {
        match nearly_full.fleet.node(0).request("write").await {
            Err(why) if why.contains("full") => break why,
            other => assert!(began.elapsed() < WAIT_TIMEOUT, "{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    for part in ["disk full", "disk.stop", "nothing was stored"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    nearly_full.free_space_and_assert_recovery().await;
}

/// Another process suddenly fills a 64 MiB disk, leaving no space for the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount"]
async fn a_node_with_a_full_disk_exits_and_catches_up_once_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Mount::tmpfs(dir.path().join("full"), "64m").unwrap();
    let data = vec![disk.path.join("data"), dir.path().join("n1"), dir.path().join("n2")];
    let mut fleet = ProcessFleet::new(FleetOptions { data_dirs: Some(data), ..disk_fault_fleet_options() }).await;
    for full_node_leads in [true, false] {
        disk.resize("64m");
        fleet.start_all_loads().await;
        fleet.wait_for_acks(50).await;
        fleet.make_leader(if full_node_leads { 0 } else { 1 }).await;

        let ballast = disk.path.join("ballast");
        let filled = std::process::Command::new("dd")
            .args(["if=/dev/zero", &format!("of={}", ballast.display()), "bs=4k"])
            .stderr(std::process::Stdio::null())
            .status();
        assert!(!filled.unwrap().success(), "dd writes until the disk is full");
        // The log fails only after using half of its preallocated space, so write large messages to get there sooner.
        let began = Instant::now();
        while !fleet.nodes[0].as_mut().is_some_and(NodeProcess::has_exited) {
            let written = fleet.node(1).request("fill 65536 8192").await; // 64 KiB in messages of 8 KiB.
            assert!(began.elapsed() < WAIT_TIMEOUT, "the node does not exit: {written:?}");
        }
        assert_exited_with_reason(&mut fleet, 0, ENOSPC_TEXT).await;
        fleet.wait_for_acks(50).await;

        // Restart the node on the full disk, and only then free space. The start may fail, or the node may use up its
        // reserve of disk space before more is freed. In both cases it must report the full disk, and then start again.
        let started = fleet.start_node(0).await;
        std::fs::remove_file(&ballast).unwrap();
        disk.resize("128m");
        if let Err(why) = started {
            assert!(why.contains(ENOSPC_TEXT), "{why}");
            fleet.start_node(0).await.expect("there is free space");
        } else if !accepts_write_before_exiting(&mut fleet, 0).await {
            assert_exited_with_reason(&mut fleet, 0, ENOSPC_TEXT).await;
            fleet.start_node(0).await.expect("there is free space");
        }
        fleet.wait_started().await;
        fleet.stop_all_loads().await;
        fleet.assert_converged().await;
        eprintln!("full, {}: caught up", if full_node_leads { "leader" } else { "follower" });
    }
    fleet.close().await;
    drop(disk);
}
