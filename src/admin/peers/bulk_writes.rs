//! Backpressure for bulk writes, such as an import or a large deletion.
//!
//! A node's checkpoints fall behind while it writes a snapshot. If a bulk write continued at full speed, that node
//! would have to stop applying the log, and its clients would be disconnected.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{
    node::Node,
    peer::{self, extension},
};

/// Maximum delay per command. This slows a bulk write down without failing it.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits, up to the timeout, until no live node is behind with its checkpoints.
pub async fn wait_for_capacity_of_all_nodes(node: &Node) {
    let request = extension::Request::AwaitBulkWriteCapacity;
    let peers = peer::live_peers(&node.store);
    let others = peers.iter().map(|peer| extension::count(&node.store, peer.id, &request, BACKPRESSURE_TIMEOUT));
    tokio::join!(wait_for_own_capacity(node), join_all(others));
}

pub(super) async fn wait_for_own_capacity(node: &Node) {
    _ = timeout(BACKPRESSURE_TIMEOUT, node.store.wait_for_bulk_write_capacity()).await;
}
