//! Tests of the harness: it does what it promises, and a cluster of processes without faults passes its checks.

use std::time::{Duration, Instant};

use crate::{
    fleet::{Fleet, Options},
    load::Load,
    process::{PATIENCE, Process, parsed},
    proxy::Mode,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_processes_keep_what_they_acknowledged() {
    let mut fleet = Fleet::new(Options::default()).await;
    fleet.load_all().await;
    fleet.acked_more(200).await;
    fleet.unload_all().await;
    fleet.agree().await;
    fleet.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_comes_back_as_the_same_with_a_higher_incarnation() {
    let mut fleet = Fleet::new(Options::default()).await;
    fleet.load_all().await;
    fleet.acked_more(100).await;
    let leader = fleet.leader().await;
    fleet.kill(leader).await;
    fleet.acked_more(100).await;
    fleet.start(leader).await.unwrap();
    fleet.unload_all().await;
    fleet.agree().await;
    fleet.close().await;
}

/// Benches run without links.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_links_come_back_at_their_address() {
    let load = Load { proposers: 8, joins: true, acks: false, ..Load::default() };
    let mut fleet = Fleet::new(Options { links: false, load, ..Options::default() }).await;
    fleet.load(0).await;
    fleet.kill(1).await;
    fleet.start(1).await.unwrap();
    fleet.until(0, "acked", |words| parsed::<u64>(words, "acked") > 100, Instant::now()).await;
    let stats = fleet.node(0).ask("unload").await.unwrap();
    assert!(parsed::<u64>(&stats, "acked") > 100, "{stats}");
    fleet.agree().await;
    fleet.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_way_of_a_link_is_cut_by_itself() {
    let mut fleet = Fleet::new(Options::default()).await;
    for mode in [Mode::Hold, Mode::Drop, Mode::Reset] {
        let leader = fleet.leader().await;
        // No node receives from the leader, but the leader receives from all. Another node is elected.
        for other in (0..3).filter(|i| *i != leader) {
            fleet.links().set(leader, other, mode);
        }
        let began = Instant::now();
        let other = (leader + 1) % 3;
        let id = fleet.ids[leader];
        loop {
            let status = fleet.node(other).ask("status").await.unwrap();
            if ![0, id].contains(&parsed::<u64>(&status, "leader")) {
                break;
            }
            assert!(began.elapsed() < PATIENCE, "{mode:?}: {status}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        fleet.links().heal();
        fleet.agree().await;
    }
    fleet.close().await;
}

/// A leader was paused and replaced, and gets read requests before it can learn that. A read that trusts a lease would
/// return stale data here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_paused_answers_no_stale_read() {
    let fleet = Fleet::new(Options::default()).await;
    for _ in 0..3 {
        let old = fleet.leader().await;
        let other = (old + 1) % 3;
        fleet.node(old).signal("STOP");
        fleet.until(other, "write", |_| true, Instant::now()).await;
        let written: u64 = parsed(&fleet.node(other).ask("status").await.unwrap(), "applied");
        // The requests are already queued when the node resumes.
        let asked = (0..5).map(|_| fleet.node(old).ask("fresh"));
        let waking = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            fleet.node(old).signal("CONT");
        };
        let (answers, ()) = tokio::join!(futures_util::future::join_all(asked), waking);
        for answer in answers.into_iter().flatten() {
            let read: u64 = parsed(&answer, "applied");
            assert!(read >= written, "{read} is read, {written} was acknowledged before");
        }
        fleet.until(old, "fresh", |_| true, Instant::now()).await;
    }
    fleet.close().await;
}

const PARENT: &str = "MOIM_PROCESS_PARENT";

/// Run by the test below in its own process: starts a node, pauses it if requested, and exits without closing it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn process_parent() {
    let Ok(what) = std::env::var(PARENT) else { return };
    let node = Process::spawn("127.0.0.1:0", |_| {}).await;
    if what == "stop" {
        node.signal("STOP");
        // A process group gets the hang-up at its parent's exit only if all of its threads are stopped by then.
        let threads = || std::fs::read_dir(format!("/proc/{}/task", node.pid)).expect("it is there").flatten();
        let stat = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        while !threads().all(|thread| stat(thread).contains(") T ")) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    println!("\npid {}", node.pid);
    std::process::exit(0);
}

#[test]
fn a_node_dies_with_its_parent_also_while_it_is_stopped() {
    for what in ["leave", "stop"] {
        let parent = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "processes::process_parent", "--nocapture"])
            .env(PARENT, what)
            // The node also has this pipe, so it stays open as long as the node exists.
            .stderr(std::process::Stdio::inherit())
            .output()
            .unwrap();
        let said = String::from_utf8(parent.stdout).unwrap();
        let pid = said.lines().find_map(|line| line.strip_prefix("pid ")).expect("it started a node");
        let stat = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let is_there = || !stat().is_empty() && !stat().contains(") Z ");
        let began = Instant::now();
        while is_there() && began.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(!is_there(), "{what}: {}", stat());
    }
}
