//! Routes between clients and workers. The router holds this node's links, clients and sockets behind one lock, and
//! none of its functions waits. The golden scripts in `tests/scripts/router` show what it does.
//!
//! | file | purpose |
//! | --- | --- |
//! | `links` | opens and closes links, and runs the periodic checks |
//! | `handshakes` | lets a worker check a client's first request |
//! | `clients` | assigns clients to workers, and queues their events |
//! | `moves` | stops a worker, and moves its clients to others |
//! | `sockets`, `seats` | a socket's life, from CONNECT to its end; its queue of outbound packets |
//! | `upgrade` | passes the tables through an upgrade in place |
//! | `dispatch` | handles each message from a worker |
//! | `fences` | makes emits and queries wait for other workers' joins and leaves |
//! | `selections`, `server_events` | calls that change other workers' sockets; events between workers |
//! | `probes` | checks that a worker has sent its changes, and measures how far it is behind |
//! | `operators` | the lists, emits and disconnects of the admin API |
//! | `proposals`, `play` | a worker's operations on their way into the log, and from it to the sockets |

mod clients;
mod dispatch;
mod fences;
mod handshakes;
mod links;
mod moves;
mod operators;
mod play;
mod probes;
mod proposals;
mod seats;
mod selections;
mod server_events;
mod sockets;
#[cfg(test)]
mod tests;
mod upgrade;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use moim_raft::command::{Position, Sid, WorkerId};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, oneshot};

pub use self::links::LinkRefusal;
use self::{clients::Client, fences::Fences};
use super::{
    link::Link,
    message::{ClientId, EngineSettings, RequestId, SocketId},
    namespaces::WorkerNamespaces,
    router_node::RouterNode,
    socket_table::SocketTable,
    status::{WorkerStatus, WorkerTotals, WorkersStatus},
    stop_log::StopLog,
};
use crate::{
    client::engineio::cross_origin::CorsDecision,
    config::{self, FullConfig},
    session::{random_ids::random_bytes, seat::Seat},
};

pub struct Router {
    node: Arc<dyn RouterNode>,
    namespaces: WorkerNamespaces,
    settings: config::Workers,
    engine_settings: EngineSettings,
    session_ttl: Duration,
    broadcast_retention: Duration,
    /// Notified when a client gets a worker, a link is paused or closed, or a stopping worker passes a barrier.
    changed: Arc<Notify>,
    /// Notified when a fence awaits a worker that has not been probed since.
    pub needs_probes: Arc<Notify>,
    pub tables: Tables,
    clients_by_transport: HashMap<u64, ClientId>,
    /// Sockets that are bound to a session, and sockets that await one (see `play`).
    sessions: HashMap<Sid, SocketId>,
    awaited_sessions: HashMap<Sid, SocketId>,
    /// The last played sequence number of each worker that has no link.
    unlinked_sequences: HashMap<WorkerId, u64>,
    /// The position of the latest effect that the player has passed to the router.
    played: Position,
    fences: Fences,
    /// Handshakes that are waiting for a worker's CORS decision.
    cors_checks: HashMap<RequestId, oneshot::Sender<Option<CorsDecision>>>,
    /// True once an upgrade in place has begun to pause the links.
    is_pausing: bool,
    /// True once the workers have been told that this node is stopping.
    has_announced_stop: bool,
    /// Seats whose queue is half full. The task that wrote to them takes this list, and waits for capacity.
    pub half_full: Vec<Arc<Seat>>,
    totals: WorkerTotals,
}

/// The part of the router that an upgrade in place passes to the successor. A new field needs a default.
#[derive(Default, Serialize, Deserialize)]
pub struct Tables {
    pub links: BTreeMap<WorkerId, Link>,
    pub sockets: SocketTable,
    clients: HashMap<ClientId, Client>,
    /// Clients without a worker.
    waiting: BTreeSet<ClientId>,
    /// Clients whose inbox is not empty, and the size of all inboxes.
    backlogged: BTreeSet<ClientId>,
    backlog_bytes: usize,
    last_id: u64,
    /// The counter for the ack ids that are sent to clients.
    last_ack: i64,
    #[serde(default)]
    stops: StopLog,
}

impl Tables {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Router {
    pub fn new(
        node: Arc<dyn RouterNode>,
        config: &FullConfig,
        namespaces: WorkerNamespaces,
        changed: Arc<Notify>,
    ) -> Self {
        // Ack ids start at random, because a client may send a late ack on its next connection, to another node.
        let last_ack = u32::from_le_bytes(random_bytes()).into();
        Self {
            node,
            namespaces,
            settings: config.workers.clone(),
            engine_settings: EngineSettings {
                path: config.path.clone(),
                packet_bytes: config.limits.packet_bytes(),
                ping_interval_ms: config.ping.interval.as_millis() as u64,
                ping_timeout_ms: config.ping.timeout.as_millis() as u64,
            },
            session_ttl: config.session.ttl,
            broadcast_retention: config.broadcast_retention(),
            changed,
            needs_probes: Arc::default(),
            tables: Tables { last_ack, ..Tables::default() },
            clients_by_transport: HashMap::new(),
            sessions: HashMap::new(),
            awaited_sessions: HashMap::new(),
            unlinked_sequences: HashMap::new(),
            played: Position(0),
            fences: Fences::default(),
            cors_checks: HashMap::new(),
            is_pausing: false,
            has_announced_stop: false,
            half_full: Vec::new(),
            totals: WorkerTotals::default(),
        }
    }

    pub fn status(&self) -> WorkersStatus {
        let connected = self.tables.links.values().map(|link| WorkerStatus {
            id: link.hello.worker,
            name: link.hello.name.clone(),
            phase: link.current_phase(),
            clients: link.clients,
            move_version: link.hello.move_version.clone(),
            handover_version: link.hello.handover_version.clone(),
            recovery: link.hello.recovery_ms.is_some(),
        });
        WorkersStatus {
            connected: connected.collect(),
            waiting_clients: self.tables.waiting.len(),
            backlog_bytes: self.tables.backlog_bytes,
            totals: self.totals.clone(),
            stops: self.tables.stops.report(self.node.time()),
        }
    }

    fn with_link(&mut self, worker: WorkerId, action: impl FnOnce(&mut Link)) {
        if let Some(link) = self.tables.links.get_mut(&worker) {
            action(link);
        }
    }
}
