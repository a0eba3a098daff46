//! Node-to-node events, like `io.serverSideEmit` in Socket.IO's own server.

use std::{collections::BTreeMap, time::Duration};

use moim_raft::NodeId;
use serde::{Serialize, de::DeserializeOwned};

use super::{CallError, Handlers};
use crate::{
    chat::Chat,
    peer::{PeerRequest, PeerResponse, live_peers},
    socketio::TargetNodes,
};

const SERVER_SIDE_EMIT_TIMEOUT: Duration = Duration::from_secs(5);
const SERVER_SIDE_EMIT_BYTES_MAX: usize = 1 << 20;

impl Handlers {
    /// Responds to an event that other nodes send with [`Cluster::server_side_emit`](super::Cluster::server_side_emit).
    ///
    /// ```no_run
    /// # let players = std::sync::Arc::new(std::sync::atomic::AtomicU32::new(0));
    /// # use {moim::handlers::Handlers, std::sync::atomic::Ordering::Relaxed};
    /// let handlers = Handlers::default().on_server_side("players", move |(): ()| {
    ///     let players = players.clone();
    ///     async move { players.load(Relaxed) }
    /// });
    /// ```
    pub fn on_server_side<D, A, F, Fut>(mut self, event: &str, handler: F) -> Self
    where
        D: DeserializeOwned,
        A: Serialize,
        F: Fn(D) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = A> + Send + 'static,
    {
        self.server_side.on(event, handler);
        self
    }
}

/// The other nodes' responses to an event, sorted by node name. A node without a handler for the event, such as one
/// running an older binary, is in neither list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answers<A> {
    /// Each node's name and its response.
    pub answers: Vec<(String, A)>,
    /// The nodes that should have responded but did not.
    pub missing: Vec<String>,
}

impl<A: DeserializeOwned> Answers<A> {
    /// Sends an event to all other live nodes. `data` is JSON.
    pub(super) async fn collect_from_other_nodes(chat: &Chat, event: &str, data: String) -> Result<Self, CallError> {
        if data.len() > SERVER_SIDE_EMIT_BYTES_MAX {
            let why =
                format!("the data is {} bytes as JSON, but the limit is {SERVER_SIDE_EMIT_BYTES_MAX}", data.len());
            return Err(CallError::refused("too_large", why));
        }

        let nodes = live_peers(&chat.store);
        let request = PeerRequest::ServerSide { event: event.to_owned(), data };
        let responses = chat.hub.ask_within(TargetNodes::Everywhere, request, SERVER_SIDE_EMIT_TIMEOUT).await;
        let mut responses: BTreeMap<NodeId, PeerResponse> = responses.into_iter().collect();

        let mut answers = Vec::new();
        let mut missing = Vec::new();
        for node in nodes {
            let name = node.info.name;
            match responses.remove(&node.id) {
                // The node has no handler for the event.
                Some(PeerResponse::Unknown) => {}
                Some(PeerResponse::ServerSide(Some(json))) => match serde_json::from_str::<A>(&json) {
                    Ok(response) => answers.push((name, response)),
                    Err(why) => {
                        tracing::warn!(
                            event, node = name, %why,
                            "another node's response does not have the type that the caller expects"
                        );
                        missing.push(name);
                    }
                },
                _ => missing.push(name),
            }
        }
        answers.sort_by(|(a, _), (b, _)| a.cmp(b));
        missing.sort_unstable();
        Ok(Self { answers, missing })
    }
}
