//! Disk faults. A node whose disk fails or is full reports that and exits. Its callers get responses, the other nodes
//! continue, and nothing that was acknowledged is lost. A slow disk has no noticeable effect.

use std::time::{Duration, Instant};

use crate::{
    fleet::{Fleet, Options},
    load::Load,
    mount::{self, Mount},
    process::{PATIENCE, Process},
    random::Random,
};

fn options() -> Options {
    let load = Load { proposers: 2, pause: 30, ..Load::default() };
    Options { load, snapshot_every: 50, ..Options::default() }
}

/// Checks that the node has exited with one line that gives the reason, after it had responded to all callers.
async fn has_failed(fleet: &mut Fleet, victim: usize, why: &str) {
    let status = fleet.ended(victim).await;
    let said = std::mem::take(&mut fleet.ledger.lock().unwrap().fatal);
    assert_eq!(status.code(), Some(1), "{said:?}");
    let [(who, line)] = &said[..] else { panic!("one line, not {said:?}") };
    assert!(*who == victim && line.contains(why), "{said:?}, not {why}");
    let answered = std::mem::take(&mut fleet.ledger.lock().unwrap().answered);
    assert_eq!(answered, [victim], "all of its callers got responses");
}

/// Waits until the node has accepted a write, which a node with a failed log never does. Returns false if it has
/// exited.
async fn writes_again(fleet: &mut Fleet, i: usize) -> bool {
    let began = Instant::now();
    loop {
        let Err(why) = fleet.node(i).ask("write").await else { return true };
        if fleet.nodes[i].as_mut().is_some_and(Process::has_ended) {
            return false;
        }
        assert!(began.elapsed() < PATIENCE, "it neither writes nor ends: {why}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// One random write or sync fails, and no other. A retry would succeed, and this test would notice it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_or_sync_ends_the_node_and_loses_nothing() {
    let mut fleet = Fleet::new(options()).await;
    let mut random = Random::new(0);
    for (point, what, within) in [
        // The errors come before the write, and between it and the sync, as if the sync had failed.
        ("log-before-write", "enospc", 60),
        ("log-before-write", "eio", 60),
        ("log-after-write", "eio", 60),
        ("vote-before-save", "eio", 1),
        ("checkpoint-before-batch", "enospc", 1),
        ("checkpoint-after-flush", "eio", 1),
        ("snapshot-before-rename", "eio", 1),
    ] {
        fleet.load_all().await;
        fleet.acked_more(20).await;
        let leader = fleet.leader().await;
        // The leader or a follower fails, at random. A vote is saved by the node that stands for election.
        let is_vote = point.starts_with("vote");
        let victim = if random.below(2) == 0 && !is_vote { leader } else { (leader + 1) % 3 };
        let nth = 1 + random.below(within);
        fleet.node(victim).ask(&format!("arm {point} {nth} {what}")).await.unwrap();
        if is_vote {
            let to = fleet.ids[victim];
            _ = fleet.node(leader).ask(&format!("transfer {to}")).await;
        }
        has_failed(&mut fleet, victim, if what == "eio" { "os error 5" } else { "os error 28" }).await;
        let hits = std::mem::take(&mut fleet.ledger.lock().unwrap().hits);
        assert_eq!(hits, [(victim, point.to_owned())]);
        fleet.acked_more(50).await;
        fleet.start(victim).await.unwrap_or_else(|why| panic!("{point} {what}: does not start: {why}"));
        let healed = fleet.all_started().await;
        fleet.unload_all().await;
        fleet.agree().await;
        let role = if victim == leader { "leader" } else { "follower" };
        eprintln!("{point} {what}, {role}, time {nth}: recovered after {healed:?}");
    }
    fleet.close().await;
}

/// The snapshot would only have shortened the log, so the node continues.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_finds_no_room_ends_nobody_and_leaves_nothing_behind() {
    let mut fleet = Fleet::new(options()).await;
    let victim = fleet.leader().await;
    fleet.node(victim).ask("arm snapshot-before-rename 1 enospc").await.unwrap();
    fleet.load_all().await;
    let began = Instant::now();
    while fleet.ledger.lock().unwrap().hits.is_empty() {
        assert!(began.elapsed() < PATIENCE, "no snapshot is written");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    fleet.acked_more(50).await;
    assert!(writes_again(&mut fleet, victim).await, "it has ended");
    let left: Vec<_> = std::fs::read_dir(fleet.data[victim].join("snapshots")).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
    fleet.unload_all().await;
    fleet.agree().await;
    let said = std::mem::take(&mut fleet.ledger.lock().unwrap().fatal);
    assert!(said.is_empty(), "{said:?}");
    fleet.ledger.lock().unwrap().hits.clear();
    fleet.close().await;
}

/// All three nodes write a checkpoint at the same moment, to disks that stall.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_checkpoints_at_once_hold_up_no_commit() {
    let mut fleet = Fleet::new(Options { snapshot_every: 1 << 30, ..options() }).await;
    fleet.load_all().await;
    for i in 0..3 {
        fleet.node(i).ask("arm checkpoint-before-batch 1 pause").await.unwrap();
    }
    let began = Instant::now();
    while fleet.ledger.lock().unwrap().hits.len() < 3 {
        assert!(began.elapsed() < PATIENCE, "not all of them write a checkpoint");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    fleet.acked_more(200).await;
    for i in 0..3 {
        fleet.node(i).ask("go").await.unwrap();
    }
    fleet.ledger.lock().unwrap().hits.clear();
    fleet.unload_all().await;
    fleet.agree().await;
    fleet.close().await;
}

/// A disk fills up slowly. Nothing is lost, no node exits, and the operator only has to free some space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_fills_up_hands_over_says_why_and_is_back_when_there_is_room() {
    if let Some(why) = mount::unavailable() {
        return eprintln!("{why}");
    }
    for nodes in [3, 1] {
        let dir = tempfile::tempdir().unwrap();
        let disk = Mount::tmpfs(dir.path().join("full"), "256m").unwrap();
        let data = (0..nodes).map(|i| if i == 0 { disk.path.join("data") } else { dir.path().join(format!("n{i}")) });
        let mut fleet = Fleet::new(Options { nodes, data: Some(data.collect()), ..options() }).await;
        fleet.lead(0).await;
        fleet.load_all().await;
        fleet.acked_more(50).await;

        let ballast = disk.path.join("ballast");
        std::fs::write(&ballast, vec![1; 242 << 20]).unwrap();
        let began = Instant::now();
        if nodes > 1 {
            while fleet.leads(0).await {
                assert!(began.elapsed() < PATIENCE, "it still leads");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            fleet.acked_more(50).await;
            // The clients of the full node are served: the log grows by their messages whichever node they are on.
            fleet.until(0, "write", |_| true, Instant::now()).await;
        } else {
            let full = loop {
                match fleet.node(0).ask("write").await {
                    Err(why) if why.contains("full") => break why,
                    said => assert!(began.elapsed() < PATIENCE, "{said:?}"),
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            };
            assert!(
                full.contains("unavailable") && full.contains("more than 90 % full") && full.contains("make room"),
                "{full}"
            );
        }
        std::fs::remove_file(&ballast).unwrap();
        fleet.until(0, "write", |_| true, Instant::now()).await;
        fleet.lead(0).await;
        fleet.acked_more(50).await;
        fleet.unload_all().await;
        fleet.agree().await;
        assert!(fleet.ledger.lock().unwrap().fatal.is_empty());
        fleet.close().await;
        drop(disk);
    }
}

/// A disk of 64 MiB is filled at once by another program, and no space is left for the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_ends_and_catches_up_when_there_is_room() {
    if let Some(why) = mount::unavailable() {
        return eprintln!("{why}");
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = Mount::tmpfs(dir.path().join("full"), "64m").unwrap();
    let data = vec![disk.path.join("data"), dir.path().join("n1"), dir.path().join("n2")];
    let mut fleet = Fleet::new(Options { data: Some(data), ..options() }).await;
    for leads in [true, false] {
        disk.resize("64m");
        fleet.load_all().await;
        fleet.acked_more(50).await;
        fleet.lead(if leads { 0 } else { 1 }).await;

        let ballast = disk.path.join("ballast");
        let filled = std::process::Command::new("dd")
            .args(["if=/dev/zero", &format!("of={}", ballast.display()), "bs=4k"])
            .stderr(std::process::Stdio::null())
            .status();
        assert!(!filled.unwrap().success(), "dd writes until the disk is full");
        has_failed(&mut fleet, 0, "os error 28").await;
        fleet.acked_more(50).await;

        // The node starts on its reserve, or reports why it cannot. When there is free space again it continues by
        // itself, unless the reserve was used up before; then it has exited as above.
        let started = fleet.start(0).await;
        std::fs::remove_file(&ballast).unwrap();
        disk.resize("128m");
        if let Err(why) = started {
            assert!(why.contains("os error 28"), "{why}");
            fleet.start(0).await.expect("there is free space");
        } else if !writes_again(&mut fleet, 0).await {
            has_failed(&mut fleet, 0, "os error 28").await;
            fleet.start(0).await.expect("there is free space");
        }
        fleet.all_started().await;
        fleet.unload_all().await;
        fleet.agree().await;
        eprintln!("full, {}: caught up", if leads { "leader" } else { "follower" });
    }
    fleet.close().await;
    drop(disk);
}
