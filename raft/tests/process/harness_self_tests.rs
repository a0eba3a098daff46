//! Tests the process harness itself, including that a cluster without faults passes its checks.

use std::time::{Duration, Instant};

use crate::{
    child_handle::{NodeProcess, WAIT_TIMEOUT, parse_key_value},
    child_node::NO_LEADER,
    fault_proxy::LinkMode,
    load_generator::WriteLoadOptions,
    process_cluster::{FleetOptions, ProcessFleet},
    signals::Signal,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_processes_keep_what_they_acknowledged() {
    let mut fleet = ProcessFleet::new(FleetOptions::default()).await;
    fleet.start_all_loads().await;
    fleet.wait_for_acks(200).await;
    fleet.stop_all_loads().await;
    fleet.assert_converged().await;
    fleet.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_restarts_with_its_id_and_a_higher_incarnation() {
    let mut fleet = ProcessFleet::new(FleetOptions::default()).await;
    fleet.start_all_loads().await;
    fleet.wait_for_acks(100).await;
    let leader = fleet.leader().await;
    fleet.kill(leader).await;
    fleet.wait_for_acks(100).await;
    fleet.start_node(leader).await.unwrap();
    // `assert_converged` also checks the incarnation, and `start_node` the id.
    fleet.stop_all_loads().await;
    fleet.assert_converged().await;
    fleet.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_a_fault_proxy_restart_at_the_same_address() {
    let load = WriteLoadOptions { proposers: 8, joins: true, acks: false, ..WriteLoadOptions::default() };
    let mut fleet = ProcessFleet::new(FleetOptions { links: false, load, ..FleetOptions::default() }).await;
    fleet.start_load(0).await;
    fleet.kill(1).await;
    fleet.start_node(1).await.unwrap();
    fleet.poll_until(0, "acked", |words| parse_key_value::<u64>(words, "acked") > 100, Instant::now()).await;
    let stats = fleet.node(0).request("unload").await.unwrap();
    assert!(parse_key_value::<u64>(&stats, "acked") > 100, "{stats}");
    fleet.assert_converged().await;
    fleet.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_direction_of_a_link_can_be_cut_separately() {
    let mut fleet = ProcessFleet::new(FleetOptions::default()).await;
    for mode in [LinkMode::Hold, LinkMode::Drop, LinkMode::Reset] {
        let leader = fleet.leader().await;
        // The leader can receive but not send, so another node is elected.
        for other in (0..3).filter(|i| *i != leader) {
            fleet.links().set(leader, other, mode);
        }
        let began = Instant::now();
        let other = (leader + 1) % 3;
        let old_leader_id = fleet.ids[leader];
        loop {
            let status = fleet.node(other).request("status").await.unwrap();
            let leader_id: u64 = parse_key_value(&status, "leader");
            if leader_id != NO_LEADER && leader_id != old_leader_id {
                break;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "{mode:?}: {status}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        fleet.links().heal();
        fleet.assert_converged().await;
    }
    fleet.close().await;
}

/// A paused leader is replaced, and is asked for linearizable reads (`fresh`) before it finds out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_paused_serves_no_stale_read() {
    let fleet = ProcessFleet::new(FleetOptions::default()).await;
    for _ in 0..3 {
        let old = fleet.leader().await;
        let other = (old + 1) % 3;
        fleet.node(old).signal(Signal::STOP);
        fleet.poll_until_ok(other, "write", Instant::now()).await;
        let written: u64 = parse_key_value(&fleet.node(other).request("status").await.unwrap(), "applied");
        // The reads are already queued when the old leader resumes, so it would serve them if it trusted a lease.
        let requests = (0..5).map(|_| fleet.node(old).request("fresh"));
        let waking = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            fleet.node(old).signal(Signal::CONT);
        };
        let (responses, ()) = tokio::join!(futures_util::future::join_all(requests), waking);
        let successful_responses = responses.into_iter().filter_map(Result::ok);
        for response in successful_responses {
            let read: u64 = parse_key_value(&response, "applied");
            assert!(read >= written, "{read} is read, {written} was acknowledged before");
        }
        fleet.poll_until_ok(old, "fresh", Instant::now()).await;
    }
    fleet.close().await;
}

const PARENT_MODE_VAR: &str = "MOIM_PROCESS_PARENT";

/// The next test runs this in a separate process. It starts a node, optionally pauses it, and exits without closing it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a child of other tests"]
async fn process_parent() {
    let Ok(mode) = std::env::var(PARENT_MODE_VAR) else { return };
    let node = NodeProcess::spawn("127.0.0.1:0", |_| {}).await;
    if mode == "stop" {
        node.signal(Signal::STOP);
        // The kernel ends a stopped orphan with `SIGHUP`, but only if all its threads stopped before the parent exits.
        let threads = || std::fs::read_dir(format!("/proc/{}/task", node.pid)).expect("it is there").flatten();
        let stat = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        let stopped_state = ") T ";
        let is_stopped = |thread| stat(thread).contains(stopped_state);
        while !threads().all(is_stopped) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    println!("\npid {}", node.pid);
    std::process::exit(0);
}

#[test]
fn a_node_dies_with_its_parent_also_while_it_is_stopped() {
    for mode in ["leave", "stop"] {
        let parent = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "harness_self_tests::process_parent", "--ignored", "--nocapture"])
            .env(PARENT_MODE_VAR, mode)
            // The node inherits stderr, so a pipe would stay open for as long as the node lives.
            .stderr(std::process::Stdio::inherit())
            .output()
            .unwrap();
        let stdout = String::from_utf8(parent.stdout).unwrap();
        let pid = stdout.lines().find_map(|line| line.strip_prefix("pid ")).expect("it started a node");
        let stat = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let is_zombie = || stat().contains(") Z ");
        let is_alive = || !stat().is_empty() && !is_zombie();
        let began = Instant::now();
        while is_alive() && began.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(!is_alive(), "{mode}: {}", stat());
    }
}
