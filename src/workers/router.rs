//! The router: the links, clients and sockets of this node, behind one lock. None of its functions waits.
//!
//! | file | purpose |
//! | --- | --- |
//! | `links` | opens and closes links, and runs the periodic checks |
//! | `clients` | assigns clients to workers, and queues their events |
//! | `sockets` | the life of a socket, from its CONNECT to its end |
//! | `dispatch` | the action for each message of a worker |
//! | `proposals`, `play` | a worker's operations on their way into the log, and from it to the sockets |

mod clients;
mod dispatch;
mod links;
mod play;
mod proposals;
mod sockets;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use moim_raft::command::{Position, Sid, WorkerId};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::clients::Client;
use super::{
    link::Link,
    message::{ClientId, SocketId},
    namespaces::WorkerNamespaces,
    socket_table::SocketTable,
    status::{WorkerStatus, WorkerTotals, WorkersStatus},
};
use crate::{
    chat::{Chat, wire::random_ids::random_bytes},
    client::Transport,
    config::{self, FullConfig},
};

pub struct Router {
    chat: Chat,
    namespaces: WorkerNamespaces,
    settings: config::Workers,
    session_ttl: Duration,
    /// Time for which the log keeps a broadcast.
    retention: Duration,
    /// Notified when a client gets a worker, and when a link is paused or closed.
    changed: Arc<Notify>,
    pub tables: Tables,
    /// Clients by the id of their transport.
    by_transport: HashMap<u64, ClientId>,
    /// Sockets that have a session, and those that wait for one.
    sessions: HashMap<Sid, SocketId>,
    awaited_sessions: HashMap<Sid, SocketId>,
    /// Last played sequence numbers of workers without a link.
    unlinked_sequences: HashMap<WorkerId, u64>,
    played: Position,
    /// Transports whose queue has become half full. The writer waits for them.
    pub half_full: Vec<Transport>,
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
    last_ack: i64,
}

impl Tables {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Router {
    pub fn new(chat: Chat, config: &FullConfig, namespaces: WorkerNamespaces, changed: Arc<Notify>) -> Self {
        // Ids of acks begin at random, because a client may send a late ack on its next connection, to another node.
        let last_ack = u32::from_le_bytes(random_bytes()).into();
        Self {
            chat,
            namespaces,
            settings: config.workers.clone(),
            session_ttl: config.session.ttl,
            retention: config.broadcast_retention(),
            changed,
            tables: Tables { last_ack, ..Tables::default() },
            by_transport: HashMap::new(),
            sessions: HashMap::new(),
            awaited_sessions: HashMap::new(),
            unlinked_sequences: HashMap::new(),
            played: Position(0),
            half_full: Vec::new(),
            totals: WorkerTotals::default(),
        }
    }

    pub fn status(&self) -> WorkersStatus {
        let connected = self.tables.links.values().map(|link| WorkerStatus {
            id: link.hello.worker,
            name: link.hello.name.clone(),
            phase: link.phase,
            clients: link.clients,
            move_version: link.hello.move_version.clone(),
            recovery: link.hello.recovery_ms.is_some(),
        });
        WorkersStatus {
            connected: connected.collect(),
            waiting_clients: self.tables.waiting.len(),
            backlog_bytes: self.tables.backlog_bytes,
            totals: self.totals.clone(),
        }
    }

    /// Does nothing if the worker has no link any more.
    fn with_link(&mut self, worker: WorkerId, action: impl FnOnce(&mut Link)) {
        self.tables.links.get_mut(&worker).map(action);
    }
}
