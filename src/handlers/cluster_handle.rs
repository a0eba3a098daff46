//! The cluster, for application code that handles no socket: a game loop, an HTTP route, a command line.

use std::{
    convert::Infallible,
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use socketioxide::socket::Socket;
use tokio::{sync::watch, time::timeout};

use super::{CallError, Handlers, Namespace, SocketIo, extractor_macro::from_socket, server_side_emit::Answers};
use crate::{
    chat::{Chat, ChatState, app::SocketHandlers},
    socketio::PeerAdapter,
};

/// Timeout for the node to start in its cluster.
const NODE_START_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster to which this program's node belongs. It may be kept from before the node runs: calls wait up to 5
/// seconds for it. Cheap to clone.
#[derive(Clone, Default)]
pub struct Cluster(Arc<watch::Sender<AttachedNodeState>>);

#[derive(Default)]
struct AttachedNodeState {
    chat: Weak<ChatState>,
    /// Reason why the node has ended, if it has failed.
    failure: Option<String>,
}

impl Handlers {
    /// The cluster of the node that runs these handlers, for all other code of the program. If several nodes run in one
    /// process, each needs handlers of its own.
    pub fn cluster(&self) -> Cluster {
        self.cluster.clone()
    }

    /// Connects the handlers with the node that runs them. Call it when the node has started in its cluster, because its
    /// copy of the state may be old before that.
    pub(crate) fn attach_node(&self, chat: &Chat) {
        self.cluster_handles().for_each(|cluster| cluster.set_node(chat));
        chat.hub.on_server_side(self.server_side.clone());
        if let Some(state) = self.duplicate_state {
            tracing::warn!(
                "{state} was given twice, and all handlers get the second value. Give each value a type of its own"
            );
        }
    }

    /// Notifies all that wait for the node of its failure. `None` clears the failure at a new start.
    pub(crate) fn report_node_failure(&self, failure: Option<String>) {
        self.cluster_handles().for_each(|cluster| cluster.0.send_modify(|node| node.failure.clone_from(&failure)));
    }

    fn cluster_handles(&self) -> impl Iterator<Item = &Cluster> {
        self.merged.iter().chain([&self.cluster])
    }
}

impl Cluster {
    /// The rooms and users of a namespace.
    pub fn namespace(&self, ns: &str) -> Namespace {
        Namespace::new(self.clone(), ns)
    }

    /// The server, as handlers get it: its emits reach the sockets of all nodes.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # fn f(server: moim::Server) {
    /// let cluster = server.cluster();
    /// tokio::spawn(async move {
    ///     cluster.started().await;
    ///     let Ok(io) = cluster.io().await else { return };
    ///     for second in 1.. {
    ///         tokio::time::sleep(Duration::from_secs(1)).await;
    ///         io.emit("tick", &second).await.ok();
    ///     }
    /// });
    /// # }
    /// ```
    ///
    /// # Errors
    /// If this node is not in its cluster.
    pub async fn io(&self) -> Result<SocketIo, CallError> {
        let io = self.wait_for_chat().await?.hub.io().ok_or_else(|| CallError::transient("this node is stopping"))?;
        Ok(SocketIo::new(io, self.clone()))
    }

    /// Sends an event to all other nodes, and returns the responses of their handlers
    /// ([`Handlers::on_server_side`](super::Handlers::on_server_side)) within 5 seconds. The event is not stored.
    ///
    /// ```no_run
    /// # async fn f(cluster: moim::handlers::Cluster) -> Result<(), moim::handlers::CallError> {
    /// let players = cluster.server_side_emit::<u32>("players", &()).await?;
    /// let elsewhere: u32 = players.answers.iter().map(|(_, count)| count).sum();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If the data is not JSON or larger than 1 MiB, or this node is not in its cluster.
    pub async fn server_side_emit<A: DeserializeOwned>(
        &self,
        event: &str,
        data: &(impl Serialize + ?Sized),
    ) -> Result<Answers<A>, CallError> {
        let data = serde_json::to_string(data).map_err(|why| CallError::refused("bad_request", why))?;
        Answers::collect_from_other_nodes(&self.wait_for_chat().await?, event, data).await
    }

    /// The cluster of a socket's node.
    pub(super) fn of_socket(socket: &Socket<PeerAdapter>) -> Self {
        let cluster = Self::default();
        if let Some(handlers) = SocketHandlers::of(socket) {
            cluster.set_node(&handlers.chat);
        }
        cluster
    }

    /// Sets the node that runs the calls.
    pub(super) fn set_node(&self, chat: &Chat) {
        self.0.send_replace(AttachedNodeState { chat: Arc::downgrade(&chat.0), failure: None });
    }

    /// Waits until this program's node has started in its cluster. Reads of a [`Namespace`] find nothing before that, so a
    /// loop that begins with one waits here first.
    ///
    /// # Panics
    /// If the node fails first, with its reason. A test would otherwise wait for ever.
    pub async fn started(&self) {
        if let Err(why) = self.try_started().await {
            panic!("{why}");
        }
    }

    /// The same as [`started`](Self::started), without a panic.
    ///
    /// # Errors
    /// If the node fails first, with its reason.
    pub async fn try_started(&self) -> Result<(), CallError> {
        self.wait_for_node().await.map(drop)
    }

    /// Waits until this node begins to shut down. The shutdown waits for running handlers and requests up to
    /// `drain.deadline`, so one that never ends by itself should end when this returns.
    pub async fn stopping(&self) {
        if let Ok(stop_requested) = self.wait_for_node().await.map(|chat| chat.told_to_stop.clone()) {
            stop_requested.cancelled().await;
        }
    }

    /// The node, without waiting; `None` before it has started in its cluster.
    pub(super) fn chat_if_started(&self) -> Option<Chat> {
        self.0.borrow().chat.upgrade().map(Chat)
    }

    /// The node, once it has started in its cluster.
    pub(crate) async fn wait_for_chat(&self) -> Result<Chat, CallError> {
        let not_running = |_| CallError::transient("this node is not running, or has not joined its cluster yet");
        timeout(NODE_START_TIMEOUT, self.wait_for_node()).await.map_err(not_running)?
    }

    /// Waits until the node takes part in its cluster, or has failed.
    async fn wait_for_node(&self) -> Result<Chat, CallError> {
        let mut node = self.0.subscribe();
        loop {
            if let Some(why) = &node.borrow_and_update().failure {
                return Err(CallError::refused("unavailable", format!("this node has stopped: {why}")));
            }
            let started = async {
                let chat = self.chat_if_started()?;
                chat.store.started().wait_for(|started| *started).await.ok()?;
                Some(chat)
            };
            tokio::select! {
                biased;
                Some(chat) = started => return Ok(chat),
                // No error is possible, because `self` has the sender.
                _ = node.changed() => {}
            }
        }
    }
}

from_socket!({} Cluster, Infallible, socket => Ok(Self::of_socket(socket)));

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("runs", &self.chat_if_started().is_some()).finish()
    }
}
