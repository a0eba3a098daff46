//! `GET /v1/cluster/history`: number of clients of each node in the last minutes.

use std::{sync::Arc, time::Duration};

use tokio::time::{MissedTickBehavior, interval};

use super::{
    peer_requests,
    request_response::{ReadRequest, ReadResponse},
};
use crate::{
    node::Node,
    observe::{
        health,
        timeline::{ClusterHistory, NodeSample},
    },
};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// `GET /v1/cluster/history`
pub async fn cluster_history(read: ReadRequest) -> ReadResponse<ClusterHistory> {
    let history = read.node.timeline.history();
    read.read_state(|_| history)
}

/// Records the states that the nodes report, every two seconds. Never ends.
pub async fn record_timeline(node: &Arc<Node>) {
    let mut tick = interval(SAMPLE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let status = node.store.status();
        let reports = peer_requests::fetch_node_reports(node, status.peers.iter().map(|(id, _)| *id)).await;
        let leader = health::live_leader(&status);
        let seen = status
            .peers
            .into_iter()
            .map(|(id, peer)| {
                let about = reports.get(&id);
                NodeSample {
                    name: peer.name,
                    leader: leader == Some(id),
                    sockets: about.map(|about| about.sockets),
                    draining: about.map(|about| about.draining),
                    ready: about.map(|about| about.ready),
                }
            })
            .collect();
        node.timeline.add(seen);
    }
}
