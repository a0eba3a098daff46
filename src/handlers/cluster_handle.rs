//! The [`Cluster`] handle, for application code that runs outside a handler, such as a game loop or an HTTP route.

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

/// How long a call waits for the node to join its cluster.
const NODE_START_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to the cluster that this process's node belongs to. It can be obtained before the node runs; calls wait up
/// to 5 seconds for it. Cheap to clone.
#[derive(Clone, Default)]
pub struct Cluster(Arc<watch::Sender<AttachedNodeState>>);

#[derive(Default)]
struct AttachedNodeState {
    /// Dangling until a node is attached, and again once that node is gone.
    chat: Weak<ChatState>,
    /// Why the node failed, if it has.
    failure: Option<String>,
}

impl Handlers {
    /// A handle to the cluster that runs these handlers, for use by the rest of the application. If several nodes run
    /// in one process, each needs its own `Handlers`.
    pub fn cluster(&self) -> Cluster {
        self.cluster.clone()
    }

    /// Attaches the handlers to the node that runs them. Call this only after the node has joined its cluster, because
    /// its state may be stale until then.
    pub(crate) fn attach_node(&self, chat: &Chat) {
        self.cluster_handles().for_each(|cluster| cluster.set_node(chat));
        chat.hub.on_server_side(self.server_side.clone());
        if let Some(state) = self.duplicate_state {
            tracing::warn!(
                "{state} was given twice, and all handlers get the second value. Give each value a type of its own"
            );
        }
    }

    /// Reports the node's failure to everyone waiting for it. `None` clears the failure on a restart.
    pub(crate) fn report_node_failure(&self, failure: Option<String>) {
        self.cluster_handles().for_each(|cluster| cluster.0.send_modify(|node| node.failure.clone_from(&failure)));
    }

    fn cluster_handles(&self) -> impl Iterator<Item = &Cluster> {
        self.merged_clusters.iter().chain([&self.cluster])
    }
}

impl Cluster {
    /// The rooms and users of a namespace.
    pub fn namespace(&self, ns: &str) -> Namespace {
        Namespace::new(self.clone(), ns)
    }

    /// The same server handle that handlers receive. Its emits reach sockets on all nodes.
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

    pub(super) fn of_socket(socket: &Socket<PeerAdapter>) -> Self {
        let cluster = Self::default();
        if let Some(handlers) = SocketHandlers::of(socket) {
            cluster.set_node(&handlers.chat);
        }
        cluster
    }

    pub(super) fn set_node(&self, chat: &Chat) {
        self.0.send_replace(AttachedNodeState { chat: Arc::downgrade(&chat.0), failure: None });
    }

    /// Waits until the node has joined its cluster. Until then, [`Namespace`] reads return nothing, so a loop that
    /// starts with a read should wait here first.
    ///
    /// # Panics
    /// If the node fails first, because a test would otherwise wait forever.
    pub async fn started(&self) {
        if let Err(why) = self.try_started().await {
            panic!("{why}");
        }
    }

    /// Like [`started`](Self::started), but returns an error instead of panicking.
    ///
    /// # Errors
    /// If the node fails first.
    pub async fn try_started(&self) -> Result<(), CallError> {
        self.wait_for_node().await.map(drop)
    }

    /// Waits until this node begins to shut down. The shutdown waits up to `drain.deadline` for running handlers and
    /// requests, so any that run indefinitely should exit when this returns.
    pub async fn stopping(&self) {
        if let Ok(stop_requested) = self.wait_for_node().await.map(|chat| chat.told_to_stop.clone()) {
            stop_requested.cancelled().await;
        }
    }

    /// The node's chat, or `None` if the node has not joined its cluster yet or is gone.
    pub(super) fn chat_if_started(&self) -> Option<Chat> {
        self.0.borrow().chat.upgrade().map(Chat)
    }

    pub(crate) async fn wait_for_chat(&self) -> Result<Chat, CallError> {
        let not_running = |_| CallError::transient("this node is not running, or has not joined its cluster yet");
        timeout(NODE_START_TIMEOUT, self.wait_for_node()).await.map_err(not_running)?
    }

    /// Waits, without a timeout, until the node has joined its cluster or has failed.
    async fn wait_for_node(&self) -> Result<Chat, CallError> {
        let mut node = self.0.subscribe();
        loop {
            if let Some(why) = &node.borrow_and_update().failure {
                return Err(CallError::refused("unavailable", format!("this node has stopped: {why}")));
            }
            // Without an attached node, this yields `None`, and `select!` then waits only for a change.
            let started = async {
                let chat = self.chat_if_started()?;
                chat.store.started().wait_for(|started| *started).await.ok()?;
                Some(chat)
            };
            tokio::select! {
                biased;
                Some(chat) = started => return Ok(chat),
                // This cannot fail, because `self` holds the sender.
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
