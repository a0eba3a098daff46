//! Ensures that revoking a user's access has taken effect on all nodes before the request returns.
//!
//! Volatile emits and relayed events bypass the log, so a lagging node could otherwise deliver later ones to the removed user.

use std::time::Duration;

use futures_util::future::join_all;
use moim_raft::command::{Command, Position};
use tokio::time::timeout;

use crate::{
    admin::common::{mutation_helpers::propose_and_await_play, request_response::AdminFailure},
    node::Node,
    peer::{self, PeerRequest, PeerResponse},
};

/// How long to wait for another node. The removal is already committed, so the request succeeds either way.
const PLAY_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes a command to the log, and [waits for the other nodes](wait_for_other_nodes).
pub async fn propose_removal(node: &Node, command: Command) -> Result<(), AdminFailure> {
    wait_for_other_nodes(node, propose_and_await_play(node, command).await?.position).await;
    Ok(())
}

/// Waits, up to the timeout, until every live node has played this position, i.e. applied it to its sockets.
pub async fn wait_for_other_nodes(node: &Node, position: Position) {
    let request = PeerRequest::AwaitPlay(position);
    let others = node.sessions.hub.others().into_iter();
    join_all(others.map(|id| peer::send_peer_request(&node.store, id, &request, PLAY_TIMEOUT))).await;
}

/// Responds when this node has played the position, or the sender has stopped waiting.
pub(super) async fn await_play(node: &Node, position: Position) -> PeerResponse {
    _ = timeout(PLAY_TIMEOUT, node.chat.seats.read_barriers.wait_until_played(position)).await;
    PeerResponse::Done
}
