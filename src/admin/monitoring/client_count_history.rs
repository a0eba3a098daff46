//! `GET /v1/cluster/history`: each node's client count over the last few minutes, and the task that samples it.

use std::{sync::Arc, time::Duration};

use moim_raft::NodeId;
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

pub async fn get_client_count_history(read: AdminReadRequest) -> AdminReadResponse<ClusterTimelineResponse> {
    let history = read.node.timeline.history();
    read.response_at_current_index(history)
}

/// Collects all nodes' reports forever, for the timeline and for this node's comparison with the others in a deploy.
pub async fn record_cluster_timeline(node: &Arc<Node>) {
    let mut tick = interval(TIMELINE_SAMPLE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = node.service.needs_reports.notified() => {}
        }
        let status = node.store.status();
        let reports = node_reports::fetch_node_reports(node, status.peers.iter().map(|(id, _)| *id)).await;

        let others = status.peers.iter().filter(|(id, _)| *id != status.node);
        let other_node = |id: NodeId| reports.get(&id).map(|report| report.as_other_node(id, node));
        node.update_other_nodes(others.map(|(id, _)| (*id, other_node(*id))).collect());

        let leader = health::recently_seen_leader(&status);
        let voters = status.peers.iter().filter(|(id, _)| status.voters.contains(id));
        let voter_names = voters.map(|(_, peer)| peer.name.clone()).collect();
        let samples = status
            .peers
            .into_iter()
            .map(|(id, peer)| {
                let report = reports.get(&id);
                NodeTimelineSample {
                    name: peer.name,
                    leader: leader == Some(id),
                    sockets: report.map(|report| report.sockets),
                    draining: report.map(|report| report.draining),
                    ready: report.map(|report| report.is_ready_for_clients()),
                }
            })
            .collect();
        node.timeline.add_sample_with_voters(samples, voter_names);
    }
}
