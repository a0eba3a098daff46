//! Workers: the application's own Socket.IO processes, behind the nodes. `src/docs/extend/workers.md` is the guide, and
//! `src/docs/reference/worker-protocol.md` has the messages.
//!
//! ```text
//! client ─▶ socketioxide ─▶ socket_handlers ─▶ router ─▶ link ─▶ connection ─▶ worker (`npm/`)
//! client ◀─ socketioxide ◀─ output ◀─────────── router ◀─ connection, or with recovery the player ◀─┘
//! ```
//!
//! A socket of a worker has no seat, and without recovery no session either. The modules are layers. From the top:
//!
//! | module | purpose |
//! | --- | --- |
//! | `upgrade`, `drain` | an upgrade in place and a planned stop of the node |
//! | `connect`, `recovery`, `first_request` | a CONNECT; the session of a returning client; its request and its origin |
//! | `connection`, `socket_handlers` | I/O of workers and of clients |
//! | `router` | all decisions, behind one lock |
//! | `link`, `socket_table`, `output`, `stop_log` | the state of a worker's link; sockets and their rooms; the packets for one socket; the outcome of the last stops |
//! | `frame`, `message`, `status`, `namespaces`, `program` | the protocol; what operators see; which namespaces belong to workers; which program they run |

mod connect;
mod connection;
mod drain;
mod first_request;
mod frame;
mod link;
mod message;
mod namespaces;
mod output;
mod program;
mod recovery;
mod router;
mod socket_handlers;
mod socket_table;
#[doc(hidden)]
pub mod status;
mod stop_log;
pub(crate) mod upgrade;

use std::{mem, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use moim_raft::{
    command::{Effect, Position},
    tick::Ticker,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub(crate) use self::message::WORKER_PROTOCOL;
use self::{
    message::{EndReason, SocketId},
    namespaces::WorkerNamespaces,
    router::Router,
    status::WorkersStatus,
};
use crate::{
    client::Transport,
    config::FullConfig,
    session::{Sessions, effect_consumer::EffectConsumer},
};

const TICK_INTERVAL: Duration = Duration::from_millis(100);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The workers of this node, and their clients.
pub(crate) struct Workers {
    sessions: Arc<Sessions>,
    namespaces: WorkerNamespaces,
    /// The setting `workers.timeout`.
    timeout: Duration,
    is_client_port_encrypted: bool,
    /// True if the setting `origins` is not given.
    program_decides_origins: bool,
    router: Mutex<Router>,
    changed: Arc<Notify>,
    /// Sockets that socketioxide has ended. They are queued, because the router itself may have caused that under its lock.
    ended: Mutex<Vec<(SocketId, EndReason)>>,
    has_ended: Notify,
}

impl Workers {
    pub fn new(sessions: Arc<Sessions>, config: &FullConfig, program_decides_origins: bool) -> Arc<Self> {
        let namespaces = WorkerNamespaces { entries: config.worker_namespaces(), hub: sessions.hub.clone() };
        let changed = Arc::new(Notify::new());
        Arc::new(Self {
            router: Mutex::new(Router::new(sessions.clone(), config, namespaces.clone(), changed.clone())),
            sessions,
            namespaces,
            timeout: config.workers.timeout,
            is_client_port_encrypted: config.tls.cert.is_some(),
            program_decides_origins,
            changed,
            ended: Mutex::default(),
            has_ended: Notify::new(),
        })
    }

    pub fn is_enabled(&self) -> bool {
        !self.namespaces.entries.is_empty()
    }

    pub fn serves(&self, ns: &str) -> bool {
        self.namespaces.contains(ns)
    }

    /// `None` if this node has no `workers.namespaces`.
    pub fn status(&self) -> Option<WorkersStatus> {
        self.is_enabled().then(|| self.router().status())
    }

    pub fn socket_count(&self) -> usize {
        self.router().tables.sockets.count()
    }

    pub fn transports(&self) -> Vec<Transport> {
        self.router().transports()
    }

    pub fn has_client(&self, transport: &Transport) -> bool {
        self.router().client_of(transport).is_some()
    }

    /// Runs the router's periodic checks. Returns only if there are no namespaces of workers.
    pub async fn run(&self) {
        let [mut tick, mut heartbeat] = [TICK_INTERVAL, HEARTBEAT_INTERVAL].map(Ticker::new);
        while self.is_enabled() {
            tokio::select! {
                _ = tick.tick() => self.router().tick(),
                _ = heartbeat.tick() => self.router().heartbeat(),
                () = self.has_ended.notified() => drop(self.router()),
            }
        }
    }

    /// Locks the router. Ended sockets are removed first, so that a client's next CONNECT cannot overtake its DISCONNECT.
    fn router(&self) -> MutexGuard<'_, Router> {
        let mut router = self.router.lock();
        let ended = mem::take(&mut *self.ended.lock());
        for (id, reason) in ended {
            // Nothing else notifies the transport of a polling client that has timed out.
            let failed =
                router.tables.sockets.get(id).and_then(|it| it.output.clone()).filter(|_| reason.is_recoverable());
            router.end_socket(id, reason);
            failed.inspect(|output| output.transport.cut());
        }
        router
    }

    fn report_end(&self, socket: SocketId, reason: EndReason) {
        self.ended.lock().push((socket, reason));
        self.has_ended.notify_one();
    }

    async fn wait_for<T>(&self, find: impl Fn(&Router) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = find(&self.router()) {
                return found;
            }
            changed.await;
        }
    }

    async fn wait_for_capacity(&self, half_full: Vec<Transport>) {
        for transport in half_full {
            transport.wait_until_drained(self.sessions.limits.queue_bytes_max / 2).await;
        }
    }
}

impl EffectConsumer for Workers {
    fn consume(&self, position: Position, effect: &Effect) -> bool {
        self.router().play(position, effect)
    }

    fn skip_to_snapshot(&self) {
        self.router().skip_to_snapshot();
    }

    fn backpressure(&self) -> Option<BoxFuture<'_, ()>> {
        let half_full = mem::take(&mut self.router().half_full);
        (!half_full.is_empty()).then(|| self.wait_for_capacity(half_full).boxed())
    }
}
