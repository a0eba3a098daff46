//! Blocks each kind of slow work for as long as the test wants, and checks that heartbeats continue. All nodes share one
//! store thread here, so work that blocked it would stop the whole cluster.

use std::{
    sync::{Arc, mpsc},
    thread,
};

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::build_store_runtime;
use crate::{
    Store,
    test_cluster::{InProcessCluster, TEST_WAIT_TIMEOUT, publish_command, wait_until},
};

const HEARTBEATS: usize = 5;

struct Rig {
    cluster: InProcessCluster,
    leader: usize,
    runtime: Runtime,
}

/// The test's end of some work that blocks until this is dropped.
struct Blocked {
    has_begun: mpsc::Receiver<()>,
    _release: mpsc::Sender<()>,
}

fn blocking_work() -> (impl Fn() + Send + Sync + 'static, Blocked) {
    let (begin, has_begun) = mpsc::channel();
    let (_release, released) = mpsc::channel();
    let released = Mutex::new(released);
    let work = move || {
        _ = begin.send(());
        _ = released.lock().recv();
    };
    (work, Blocked { has_begun, _release })
}

impl Rig {
    fn start() -> Self {
        let runtime = build_store_runtime().unwrap();
        let cluster = runtime.block_on(InProcessCluster::with_long_lease(3, 3));
        let leader = runtime.block_on(cluster.leader_index());
        Self { cluster, leader, runtime }
    }

    fn leader_and_follower(&self) -> [Store; 2] {
        [self.leader, (self.leader + 1) % 3].map(|node| self.cluster.store(node))
    }

    /// Waits for the work to begin, and then for the leader to get several responses from a quorum.
    fn assert_heartbeats_continue(&self, blocked: Blocked) {
        blocked.has_begun.recv_timeout(TEST_WAIT_TIMEOUT).expect("the work begins");
        let consensus = self.cluster.store(self.leader).membership_manager().consensus.clone();
        let (finish, finished) = mpsc::channel();
        let _counting = self.runtime.spawn(async move {
            for _ in 0..HEARTBEATS {
                let last_ack = consensus.metrics().last_quorum_acked;
                wait_until(|| consensus.metrics().last_quorum_acked > last_ack).await;
            }
            finish.send(()).unwrap();
        });
        finished.recv_timeout(TEST_WAIT_TIMEOUT).expect("heartbeats continue");
    }
}

#[test]
fn heartbeats_continue_while_readers_hold_the_state_of_every_node() {
    let rig = Rig::start();
    let stores = [0, 1, 2].map(|node| rig.cluster.store(node));
    let (work, blocked) = blocking_work();
    let reader = thread::spawn(move || stores[0].read(|_| stores[1].read(|_| stores[2].read(|_| work()))));
    rig.assert_heartbeats_continue(blocked);
    reader.join().unwrap();
}

#[test]
fn heartbeats_continue_while_a_large_entry_is_applied() {
    let rig = Rig::start();
    let [leader, _] = rig.leader_and_follower();
    let session = rig.runtime.block_on(rig.cluster.node(rig.leader).open_lobby_session("ada"));
    let (work, blocked) = blocking_work();
    // The observer runs inside apply.
    leader.set_cost_observer(move |_user, _cost| work());
    let long_message = publish_command(&session, format!(r#""{}""#, "x".repeat(10_000)));
    let applied = rig.runtime.spawn(async move { leader.propose_and_wait(long_message).await.map(drop) });
    rig.assert_heartbeats_continue(blocked);
    rig.runtime.block_on(applied).unwrap().unwrap();
}

#[test]
fn heartbeats_continue_while_the_layers_above_handle_a_request() {
    let rig = Rig::start();
    let [leader, follower] = rig.leader_and_follower();
    let (work, blocked) = blocking_work();
    let work = Arc::new(work);
    leader.set_request_handler(Box::new(move |request| {
        let work = work.clone();
        async move {
            work();
            request
        }
        .boxed()
    }));
    let response =
        rig.runtime.spawn(async move { follower.request_node(leader.node(), Bytes::new(), TEST_WAIT_TIMEOUT).await });
    rig.assert_heartbeats_continue(blocked);
    rig.runtime.block_on(response).unwrap().unwrap();
}
