//! Counts the clients that a rolling restart moved without recovering their missed events. The cluster's deploy record
//! does not track them, so this sums each node's counters.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;

use crate::cli::admin_client::{ClusterStatus, NodeStatus};

/// The field names match those in a node's `vitals`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Unrecovered {
    /// Clients that reconnected but got a new session.
    pub replays_refused: u64,
    /// Sockets of workers that have recovery disabled. They have no session, so it is unknown whether they reconnected.
    pub moved_without_recovery: u64,
}

impl Unrecovered {
    pub fn add(&mut self, other: Self) {
        self.replays_refused += other.replays_refused;
        self.moved_without_recovery += other.moved_without_recovery;
    }

    fn of(node: &NodeStatus) -> Option<Self> {
        serde_json::from_value(json!(node.vitals)).ok()
    }
}

/// Each node's last seen counters, keyed by id and incarnation because a restarted node counts from zero.
pub struct UnrecoveredCursor(BTreeMap<(String, Option<u64>), Unrecovered>);

impl UnrecoveredCursor {
    pub fn new(cluster: &ClusterStatus) -> Self {
        let mut cursor = Self(BTreeMap::new());
        cursor.advance(cluster);
        cursor
    }

    /// Returns the increase since the previous status.
    pub fn advance(&mut self, cluster: &ClusterStatus) -> Unrecovered {
        let mut growth = Unrecovered::default();
        for node in &cluster.nodes {
            let Some(now) = Unrecovered::of(node) else { continue };
            let last = self.0.insert((node.id.clone(), node.incarnation), now).unwrap_or_default();
            growth.replays_refused += now.replays_refused.saturating_sub(last.replays_refused);
            growth.moved_without_recovery += now.moved_without_recovery.saturating_sub(last.moved_without_recovery);
        }
        growth
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(incarnation: u64, replays_refused: Option<u64>) -> ClusterStatus {
        let vitals =
            replays_refused.map(|n| json!({ "replays_refused": n, "commit_ms": 0, "sync_ms": 0, "slow_clients": 0 }));
        let nodes = [json!({ "id": "a", "incarnation": incarnation, "vitals": vitals })];
        serde_json::from_value(json!({ "nodes": nodes })).expect("a response")
    }

    #[test]
    fn each_refused_replay_counts_once_across_a_silence_and_a_restart() {
        let mut cursor = UnrecoveredCursor::new(&cluster(1, Some(5)));
        let statuses = [cluster(1, Some(7)), cluster(1, None), cluster(1, Some(8)), cluster(2, Some(3))];
        assert_eq!(statuses.map(|status| cursor.advance(&status).replays_refused), [2, 0, 1, 3]);
    }
}
