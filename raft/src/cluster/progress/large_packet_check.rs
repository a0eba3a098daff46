//! Checks whether large packets reach the leader whenever another node reports a slow link.
//!
//! A link that drops large packets works until somebody sends one. Without this check, the first follower to do so
//! would blame itself for a fault in the leader's link, because the others seem healthy.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    cluster::{leader_client::LeaderClient, limits::LINK_STALL_AGE, probes::ProbedNode},
    error::Error,
    net::CallRequest,
    raft::NodeId,
    tick::next_tick,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Bytes that fill a packet even with jumbo frames.
static PADDING: [u8; 9000] = [0; 9000];

/// The leader that large requests are failing to reach, and the time of the first attempt.
#[derive(Default)]
pub struct LargePacketCheck(Mutex<Option<(NodeId, Instant)>>);

impl LargePacketCheck {
    pub fn failing_since(&self, leader: NodeId) -> Option<Instant> {
        let (checked, since) = (*self.0.lock())?;
        (checked == leader).then_some(since)
    }

    /// Never returns.
    pub async fn run(&self, LeaderClient { consensus, peers }: &LeaderClient) {
        let reports_slow_link =
            |node: &ProbedNode| node.report().is_some_and(|report| report.ages.link >= LINK_STALL_AGE / 4);
        let request = CallRequest::Padding(Bytes::from_static(&PADDING));
        loop {
            next_tick(CHECK_INTERVAL).await;
            let leader = consensus.leader().filter(|(id, _)| *id != consensus.own_node_id());
            if let Some((id, peer)) = leader
                && consensus.probes.all().values().any(reports_slow_link)
            {
                // The request counts as failing until it gets a response.
                let since = self.failing_since(id).unwrap_or_else(Instant::now);
                *self.0.lock() = Some((id, since));
                // Even an older version's refusal shows that the request has arrived.
                let response = peers.call(id, &peer.addr, &request, LINK_STALL_AGE).await;
                let is_still_failing = matches!(response, Err(Error::Unavailable(_)));
                if is_still_failing {
                    continue;
                }
            }
            *self.0.lock() = None;
        }
    }
}
