//! `GET /v1/cluster/history`: number of clients of each node in the last minutes.

use std::{sync::Arc, time::Duration};

use tokio::time::{MissedTickBehavior, interval};

use crate::{
    admin::{
        common::request_response::{AdminReadRequest, AdminReadResponse},
        peers::node_reports,
    },
    node::Node,
    observe::{
        client_count_timeline::{ClusterTimelineResponse, NodeTimelineSample},
        health,
    },
};

const TIMELINE_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// `GET /v1/cluster/history`
pub async fn get_client_count_history(read: AdminReadRequest) -> AdminReadResponse<ClusterTimelineResponse> {
    let history = read.node.timeline.history();
    read.read_state(|_| history)
}

/// Records the states that the nodes report every two seconds, for the timeline and for the service monitor. Never ends.
pub async fn record_cluster_timeline(node: &Arc<Node>) {
    let mut tick = interval(TIMELINE_SAMPLE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let status = node.store.status();
        let reports = node_reports::fetch_node_reports(node, status.peers.iter().map(|(id, _)| *id)).await;
        let others = status.peers.iter().filter(|(id, _)| *id != status.node);
        node.update_other_nodes(others.map(|(id, _)| (*id, reports.get(id).map(|it| it.as_other_node(*id, node)))));
        let leader = health::recently_seen_leader(&status);
        let voters = status.peers.iter().filter(|(id, _)| status.voters.contains(id));
        let voters = voters.map(|(_, peer)| peer.name.clone()).collect();
        let seen = status
            .peers
            .into_iter()
            .map(|(id, peer)| {
                let about = reports.get(&id);
                NodeTimelineSample {
                    name: peer.name,
                    leader: leader == Some(id),
                    sockets: about.map(|about| about.sockets),
                    draining: about.map(|about| about.draining),
                    ready: about.map(|about| about.is_ready_for_clients()),
                }
            })
            .collect();
        node.timeline.add_sample_with_voters(seen, voters);
    }
}
