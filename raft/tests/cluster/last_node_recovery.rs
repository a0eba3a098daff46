//! Tests recovery from a cluster's last node, which makes its data the start of a new cluster. None of that data is
//! lost, and there are never two live clusters.

use std::{fs, path::Path};

use moim_raft::{Error, Result, backup::SurvivingNode, command::SessionEpoch, state::AppliedCommand};
use tokio::task::JoinHandle;

use crate::harness::{InProcessCluster, publish_command, wait_until};

async fn three_nodes_led_by_node_0() -> InProcessCluster {
    let c = InProcessCluster::new(3).await;
    wait_until(|| c.store(0).status().level == Some(moim_raft::level::KNOWN.max)).await;
    let first = c.store(0).node();
    while c.leader_index().await != 0 {
        c.store(c.leader_index().await).transfer_leadership_to(first).await;
    }
    c
}

async fn recover_as_last_node(data: &Path) {
    SurvivingNode::open(data).await.unwrap().recover().await.unwrap();
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(|file| file.unwrap().path()) {
        let to = to.join(file.file_name().unwrap());
        if file.is_dir() { copy_dir(&file, &to) } else { _ = fs::copy(&file, &to).unwrap() }
    }
}

/// With node 2 already stopped, stops node 1 and gets a message into node 0's log only. Returns the pending proposal.
/// The text must be large, so that the log's size shows when it has arrived.
async fn publish_without_quorum(
    c: &mut InProcessCluster,
    by: &SessionEpoch,
    text: &str,
) -> JoinHandle<Result<AppliedCommand>> {
    loop {
        c.stop_node(1).await;
        let leader = c.store(0);
        let publish = publish_command(by, text);
        let log_bytes = || c.store(0).status().log_bytes;
        let log_bytes_with_message = log_bytes() + text.len() as u64;
        let pending = tokio::spawn(async move { leader.propose_and_wait(publish).await });
        wait_until(|| log_bytes() >= log_bytes_with_message || pending.is_finished()).await;
        if !pending.is_finished() {
            return pending;
        }
        // On a busy machine the leader may notice first that it is alone, and refuse the message. Then try again.
        c.reopen_node(1).await;
        c.wait_started().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_recovered_last_node_keeps_its_whole_log_and_the_others_join_it() {
    let mut c = three_nodes_led_by_node_0().await;
    let ann = c.node(0).open_lobby_session("ann").await;
    c.node(0).execute_with_retry(publish_command(&ann, "1")).await;
    c.stop_node(2).await;
    // Recovery must keep an uncommitted message, because the lost nodes could have acknowledged it.
    let uncommitted_text = "2".repeat(10_000);
    let pending = publish_without_quorum(&mut c, &ann, &uncommitted_text).await;

    // Node 1 loses its disk. It finds the old cluster, and must later switch to the recovered one.
    fs::remove_dir_all(c.data_dir(1)).unwrap();
    c.reopen_node(1).await;
    let old_cluster = c.store(0).cluster();
    let wiped = c.store(1);
    wait_until(|| wiped.cluster() == old_cluster).await;
    c.stop_node(0).await;
    assert!(pending.await.unwrap().is_err(), "the message was never committed");

    // Recover node 0.
    let copy_before_recovery = c.data_dir(0).with_file_name("aside");
    copy_dir(&c.data_dir(0), &copy_before_recovery);
    let node = SurvivingNode::open(&c.data_dir(0)).await.unwrap();
    assert_eq!(node.others.len(), 2);
    assert!(node.reachable_nodes().await.is_empty(), "the wiped node has a new id, so it is not the old node 1");
    node.recover().await.unwrap();
    c.reopen_node(0).await;
    c.wait_started().await;
    assert_eq!(c.node(0).lobby_texts(), ["1", &uncommitted_text]);
    assert_ne!(c.store(0).cluster(), old_cluster);
    wait_until(|| wiped.cluster() == c.store(0).cluster()).await;

    // Node 2 returns with its old disk, and is refused until it is wiped.
    c.reopen_node(2).await;
    let why = c.wait_for_refusal(2).await;
    assert!(
        why.contains("has recovered cluster") && why.contains("Move its data directory aside and start it again"),
        "{why}"
    );
    c.wipe_and_restart(2).await;
    c.wait_started().await;
    c.wait_for_voters(c.running_nodes().map(|node| node.store.node()).collect::<Vec<_>>()).await;
    c.assert_converged().await;

    // A copy of node 0 from before the recovery cannot be recovered again.
    c.stop_node(0).await;
    fs::remove_dir_all(c.data_dir(0)).unwrap();
    fs::rename(&copy_before_recovery, c.data_dir(0)).unwrap();
    let Err(Error::Refused(why)) = SurvivingNode::open(&c.data_dir(0)).await.map(|_| ()) else {
        panic!("it must be refused")
    };
    assert!(why.contains("is a copy of an abandoned node"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_not_recovered_while_it_runs_or_another_voter_does() {
    let mut c = three_nodes_led_by_node_0().await;
    let refused = async |data: &Path| match SurvivingNode::open(data).await {
        Ok(node) => node.recover().await.unwrap_err().to_string(),
        Err(e) => e.to_string(),
    };
    assert!(refused(&c.data_dir(0)).await.contains("another process is using the data directory"));
    let old = c.store(0).cluster();
    c.stop_node(0).await;
    c.stop_node(1).await;
    assert!(refused(&c.data_dir(0)).await.contains("is up and is a voter"));
    assert!(refused(&c.data_dir(0).with_file_name("nowhere")).await.contains("there is no node in"));
    c.reopen_node(0).await;
    c.wait_started().await;
    assert_eq!(c.store(0).cluster(), old, "nothing has changed");
}

/// The majority was only down, not lost, and comes back. Only one of the two clusters may serve clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_node_yields_to_a_live_majority() {
    let mut c = three_nodes_led_by_node_0().await;
    for i in 0..3 {
        c.stop_node(i).await;
    }
    recover_as_last_node(&c.data_dir(0)).await;
    c.reopen_node(1).await;
    c.reopen_node(2).await;
    c.store(1).started().wait_for(|started| *started).await.unwrap();
    c.reopen_node(0).await;
    wait_until(|| c.store(0).status().elsewhere.contains("split brain")).await;
    let majority_node = c.node(1);
    majority_node.open_lobby_session("ann").await;
}
