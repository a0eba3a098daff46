//! Routes clients to *workers*: the application's own Socket.IO processes, which run behind the nodes.
//! `src/docs/extend/workers.md` is the guide, and `src/docs/reference/worker-protocol.md` lists the messages.
//!
//! ```text
//! client ─▶ socketioxide ─▶ socket_handlers ─▶ router ─▶ link ─▶ connection ─▶ worker (`npm/`)
//! client ◀─ socketioxide ◀─ seat ◀─ router ◀─ (if stored: player ◀─ log ◀─) connection ◀─ worker
//! ```
//!
//! Workers are an owner of the session layer (`src/session/`). Without recovery, their sockets have seats (outbound
//! queues) but no sessions, and stay out of the log: a client costs no commit, and nothing about it reaches the disk.
//!
//! The modules form layers, from top to bottom:
//!
//! | module | purpose |
//! | --- | --- |
//! | `owner`, `upgrade` | clients in a drain or an upgrade in place; links in such an upgrade |
//! | `connect`, `recovery`, `first_request` | a CONNECT; a returning client's session; its request and origin |
//! | `connection`, `socket_handlers` | I/O of workers and of clients |
//! | `router`, `router_node` | all decisions, behind one lock; what they need from the node |
//! | `link`, `socket_table`, `stop_log` | a worker's link; sockets and their rooms; how recent stops went |
//! | `input_queue`, `fence_probes` | a worker's messages that wait; the probes that they wait for |
//! | `unhandled_events`, `worker_clock` | how far a worker is behind; when it has emitted an event |
//! | `frame`, `message`, `status`, `operator_request` | the protocol; what operators see and request |
//! | `namespaces`, `program` | which namespaces belong to workers, and which each uses; which application they run |

mod connect;
mod connection;
mod fence_probes;
mod first_request;
mod frame;
mod input_queue;
mod link;
mod message;
mod namespaces;
pub(crate) mod operator_request;
mod owner;
mod program;
mod recovery;
mod router;
mod router_node;
mod socket_handlers;
mod socket_table;
#[doc(hidden)]
pub mod status;
mod stop_log;
mod unhandled_events;
mod upgrade;
mod worker_clock;

use std::{
    mem,
    pin::pin,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use moim_raft::{
    command::{Effect, Namespace, Position},
    tick::Ticker,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::sleep};

pub(crate) use self::{message::WORKER_PROTOCOL, unhandled_events::WorkerEventAge};
use self::{
    message::{EndReason, SocketId},
    namespaces::WorkerNamespaces,
    operator_request::OperatorRequest,
    router::Router,
    status::WorkersStatus,
};
use crate::{
    config::FullConfig,
    limits::rate::{RateLimit, RateMeter},
    peer::JsonText,
    session::{Sessions, effect_consumer::EffectConsumer, seat::Seat},
};

const TICK_INTERVAL: Duration = Duration::from_millis(100);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The rounds of probes for fences. A round costs about as much CPU time as delivering an event, so beyond this rate,
/// fences wait to share one.
const PROBE_RATE: RateLimit = RateLimit { per_second: 500, burst: 50 };

/// The workers of this node, and their clients.
pub(crate) struct Workers {
    sessions: Arc<Sessions>,
    namespaces: WorkerNamespaces,
    /// The `workers.timeout` setting.
    timeout: Duration,
    is_client_port_encrypted: bool,
    /// True if `origins` is not set, so that the application's `cors` option decides.
    program_decides_origins: bool,
    /// True if the client port also serves the chat or Rust handlers. Set when that port is built.
    shares_connections: OnceLock<bool>,
    router: Mutex<Router>,
    /// Notified by the router, for [`Self::wait_for`].
    changed: Arc<Notify>,
    /// Sockets that socketioxide has ended. They are queued, because a call from the router can end a socket, and
    /// locking the router again would then deadlock.
    ended_sockets: Mutex<Vec<(SocketId, EndReason)>>,
    has_ended_sockets: Notify,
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
            shares_connections: OnceLock::new(),
            changed,
            ended_sockets: Mutex::default(),
            has_ended_sockets: Notify::new(),
        })
    }

    pub fn is_enabled(&self) -> bool {
        !self.namespaces.entries.is_empty()
    }

    pub fn status(&self) -> Option<WorkersStatus> {
        self.is_enabled().then(|| self.router().status())
    }

    pub fn event_ages(&self) -> Vec<WorkerEventAge> {
        self.router().event_ages()
    }

    /// Waits until this node has the changes, such as joins, that the workers have made so far, in `ns` if given.
    pub async fn sync_with_workers(&self, ns: Option<&Namespace>) {
        let synced = self.router().sync_with_workers(ns.map(|ns| ns.as_str().to_owned()));
        _ = synced.await;
    }

    /// True if a namespace's clients may recover. Its sessions outlast their workers, which may all be gone for a moment.
    pub fn has_recovery(&self, ns: &Namespace) -> bool {
        let has_recovering_worker = self.router().has_recovery();
        has_recovering_worker || self.sessions.store.read(|state| state.has_namespace(ns))
    }

    pub fn respond_to_operator(&self, request: &OperatorRequest, node_name: &str) -> JsonText {
        self.router().respond_to_operator(request, node_name)
    }

    pub fn cut_all_sockets(&self) {
        self.router().cut_all_sockets();
    }

    /// Runs the router's periodic checks. Returns only if workers are disabled.
    pub async fn run(&self) {
        let mut tick = Ticker::new(TICK_INTERVAL);
        let mut heartbeat = Ticker::new(HEARTBEAT_INTERVAL);
        let mut probing = pin!(self.probe_for_fences());
        while self.is_enabled() {
            tokio::select! {
                () = &mut probing => {}
                _ = tick.tick() => self.router().tick(),
                _ = heartbeat.tick() => self.router().heartbeat(),
                // Locking the router removes the ended sockets.
                () = self.has_ended_sockets.notified() => drop(self.router()),
            }
        }
    }

    /// Probes at once, unless that exceeds [`PROBE_RATE`]. Never returns.
    async fn probe_for_fences(&self) {
        let needs_probes = self.router().needs_probes.clone();
        let rounds = RateMeter::default();
        loop {
            needs_probes.notified().await;
            self.router().probe_for_fences();
            let delay = rounds.spend_and_get_delay(1, PROBE_RATE, Duration::MAX, Instant::now()).unwrap_or_default();
            // Even a sleep of zero lasts until the timer's next millisecond.
            if !delay.is_zero() {
                sleep(delay).await;
            }
        }
    }

    /// Locks the router, and first removes ended sockets, so that a client's CONNECT cannot overtake its DISCONNECT.
    fn router(&self) -> MutexGuard<'_, Router> {
        let mut router = self.router.lock();
        let ended = mem::take(&mut *self.ended_sockets.lock());
        for (id, reason) in ended {
            router.end_closed_socket(id, reason);
        }
        router
    }

    fn report_end(&self, socket: SocketId, reason: EndReason) {
        self.ended_sockets.lock().push((socket, reason));
        self.has_ended_sockets.notify_one();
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
}

impl EffectConsumer for Workers {
    fn consume(&self, position: Position, effect: &Effect) -> bool {
        self.router().play(position, effect)
    }

    fn skip_to_snapshot(&self) {
        self.router().skip_to_snapshot();
    }

    fn take_half_full(&self) -> Vec<Arc<Seat>> {
        mem::take(&mut self.router().half_full)
    }
}
