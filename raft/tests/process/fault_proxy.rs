//! A TCP proxy that injects faults into each direction between two nodes: see [`LinkMode`].
//!
//! Each node advertises the address of a proxy listener in front of it. The first bytes of a connection, its *hello*,
//! identify the *dialer*, the node that opened it. This tells the proxy each byte's sender and receiver. A *link* is
//! everything that A sends to B on any connection, whichever node dialed. Connections from unknown nodes always pass.
//!
//! A link can also have a delay, and a bandwidth limit that its connections share.

#![allow(dead_code, reason = "each test binary uses a part of it")]

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep_until},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkMode {
    #[default]
    Pass,
    /// Nothing is lost, but nothing arrives until the link passes again.
    Hold,
    /// Bytes are dropped. Once the link passes again, connections that have lost bytes are closed.
    Drop,
    /// Closes all connections between the two nodes immediately, including new ones.
    Reset,
    /// Closes only the connections that the sender has dialed, as some firewalls do. Its bytes pass on the others.
    Refuse,
}

/// The matrices are indexed by sender, then receiver.
#[derive(Clone, Default)]
struct LinkTable {
    modes: Vec<Vec<LinkMode>>,
    bandwidths: Vec<Vec<Option<Arc<BandwidthLimit>>>>,
    delays: Vec<Vec<Duration>>,
    /// The node ids, encoded as in a hello.
    ids: Vec<Option<[u8; 8]>>,
    /// The nodes' real listen addresses.
    targets: Vec<String>,
}

struct BandwidthLimit {
    bytes_per_second: u64,
    busy_until: Mutex<Option<Instant>>,
}

impl BandwidthLimit {
    /// Waits until the link is idle, and keeps it busy for as long as these bytes take.
    async fn throttle(&self, bytes: usize) {
        let start = {
            let mut busy_until = self.busy_until.lock().unwrap();
            let now = Instant::now();
            let start = busy_until.map_or(now, |until| until.max(now));
            *busy_until = Some(start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64));
            start
        };
        sleep_until(start).await;
    }
}

pub struct Links {
    table: watch::Sender<LinkTable>,
    /// The addresses that the nodes advertise.
    pub addrs: Vec<String>,
    _listeners: JoinSet<()>,
}

impl Links {
    pub async fn new(nodes: usize) -> Self {
        let table = LinkTable {
            modes: vec![vec![LinkMode::Pass; nodes]; nodes],
            bandwidths: vec![vec![None; nodes]; nodes],
            delays: vec![vec![Duration::ZERO; nodes]; nodes],
            ids: vec![None; nodes],
            targets: vec![String::new(); nodes],
        };
        let (table, _) = watch::channel(table);
        let mut addrs = Vec::new();
        let mut listeners = JoinSet::new();
        for to in 0..nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addrs.push(listener.local_addr().unwrap().to_string());
            listeners.spawn(accept_connections(listener, to, table.subscribe()));
        }
        Self { table, addrs, _listeners: listeners }
    }

    pub fn set_target(&self, i: usize, addr: &str) {
        self.table.send_modify(|table| table.targets[i] = addr.to_owned());
    }

    pub fn set_node_id(&self, i: usize, id: u64) {
        self.table.send_modify(|table| table.ids[i] = Some(id.to_be_bytes()));
    }

    pub fn set(&self, from: usize, to: usize, mode: LinkMode) {
        self.table.send_modify(|table| table.modes[from][to] = mode);
    }

    pub fn set_both(&self, a: usize, b: usize, mode: LinkMode) {
        self.set(a, b, mode);
        self.set(b, a, mode);
    }

    pub fn set_all_of(&self, i: usize, mode: LinkMode) {
        (0..self.addrs.len()).filter(|other| *other != i).for_each(|other| self.set_both(i, other, mode));
    }

    /// Limits the bytes per second that `from` sends to `to`, over all connections; `None` removes the limit.
    pub fn set_bandwidth(&self, from: usize, to: usize, bytes_per_second: Option<u64>) {
        let bandwidth = bytes_per_second
            .map(|bytes_per_second| Arc::new(BandwidthLimit { bytes_per_second, busy_until: Mutex::default() }));
        self.table.send_modify(|table| table.bandwidths[from][to] = bandwidth);
    }

    /// Sets the one-way delay between two nodes, in both directions.
    pub fn set_delay(&self, a: usize, b: usize, delay: Duration) {
        self.table.send_modify(|table| {
            table.delays[a][b] = delay;
            table.delays[b][a] = delay;
        });
    }

    pub fn heal(&self) {
        self.table.send_modify(|table| table.modes.iter_mut().flatten().for_each(|mode| *mode = LinkMode::Pass));
    }
}

async fn accept_connections(listener: TcpListener, to: usize, table: watch::Receiver<LinkTable>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((dialer, _)) = accepted {
                connections.spawn(forward_connection(dialer, to, table.clone()));
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

struct Connection {
    to: usize,
    hello: Mutex<Hello>,
    table: watch::Receiver<LinkTable>,
    losses: watch::Sender<Losses>,
}

#[derive(Default)]
struct Hello {
    first_bytes: Vec<u8>,
    dialer: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    FromDialer,
    ToDialer,
}

/// The directions in which a connection has dropped bytes.
#[derive(Clone, Copy, Default)]
struct Losses {
    from_dialer: bool,
    to_dialer: bool,
}

impl Losses {
    fn contains(self, direction: Direction) -> bool {
        match direction {
            Direction::FromDialer => self.from_dialer,
            Direction::ToDialer => self.to_dialer,
        }
    }

    fn insert(&mut self, direction: Direction) {
        match direction {
            Direction::FromDialer => self.from_dialer = true,
            Direction::ToDialer => self.to_dialer = true,
        }
    }
}

/// The result of one read. EOF is an empty chunk, which is forwarded or held like any other.
struct Chunk {
    sent_at: Instant,
    bytes: Vec<u8>,
}

const CHUNKS_PER_DIRECTION_MAX: usize = 16;
const HELLO_BYTES_MAX: usize = 256;

async fn forward_connection(dialer: TcpStream, to: usize, table: watch::Receiver<LinkTable>) {
    let target = table.borrow().targets[to].clone();
    let Ok(node) = TcpStream::connect(target).await else { return };
    _ = (dialer.set_nodelay(true), node.set_nodelay(true));
    let losses = watch::Sender::new(Losses::default());
    let connection = Arc::new(Connection { to, hello: Mutex::default(), table, losses });
    let (from_dialer, to_dialer) = dialer.into_split();
    let (from_node, to_node) = node.into_split();
    let pump_both_directions = async {
        tokio::join!(
            connection.pump(Direction::FromDialer, from_dialer, to_node),
            connection.pump(Direction::ToDialer, from_node, to_dialer)
        )
    };
    tokio::select! {
        _ = pump_both_directions => {}
        () = connection.wait_until_must_close() => {}
    }
}

impl Connection {
    /// Returns the sender and receiver, once the dialer is known.
    fn endpoints(&self, direction: Direction) -> Option<(usize, usize)> {
        let dialer = self.hello.lock().unwrap().dialer?;
        Some(match direction {
            Direction::FromDialer => (dialer, self.to),
            Direction::ToDialer => (self.to, dialer),
        })
    }

    fn mode(&self, table: &LinkTable, direction: Direction) -> LinkMode {
        self.endpoints(direction).map_or(LinkMode::Pass, |(from, to)| table.modes[from][to])
    }

    async fn wait_for_transit(&self, direction: Direction, chunk: &Chunk) {
        let Some((from, to)) = self.endpoints(direction) else { return };
        let (bandwidth, delay) = {
            let table = self.table.borrow();
            (table.bandwidths[from][to].clone(), table.delays[from][to])
        };
        if let Some(bandwidth) = bandwidth {
            bandwidth.throttle(chunk.bytes.len()).await;
        }
        sleep_until(chunk.sent_at + delay).await;
    }

    fn must_close(&self, direction: Direction, losses: Losses) -> bool {
        match self.mode(&self.table.borrow(), direction) {
            LinkMode::Reset => true,
            LinkMode::Refuse => direction == Direction::FromDialer,
            LinkMode::Drop => false,
            // A TCP stream cannot continue after a gap.
            LinkMode::Pass | LinkMode::Hold => losses.contains(direction),
        }
    }

    async fn wait_until_must_close(&self) {
        let mut table = self.table.clone();
        let mut loss_updates = self.losses.subscribe();
        loop {
            let losses = *loss_updates.borrow_and_update();
            if self.must_close(Direction::FromDialer, losses) || self.must_close(Direction::ToDialer, losses) {
                return;
            }
            tokio::select! {
                changed = table.changed() => if changed.is_err() { return },
                _ = loss_updates.changed() => {}
            }
        }
    }

    async fn pump(&self, direction: Direction, from: OwnedReadHalf, to: OwnedWriteHalf) {
        let (sender, receiver) = mpsc::channel(CHUNKS_PER_DIRECTION_MAX);
        let reading = async {
            self.read_chunks(direction, from, sender).await;
            // Only the delivery ends the pump, because chunks may still be in transit.
            std::future::pending().await
        };
        tokio::select! {
            () = self.deliver_chunks(direction, receiver, to) => {}
            () = reading => {}
        }
    }

    async fn read_chunks(&self, direction: Direction, mut from: OwnedReadHalf, sender: mpsc::Sender<Chunk>) {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let len = from.read(&mut buffer).await.unwrap_or(0);
            if direction == Direction::FromDialer && self.try_identify_dialer(&buffer[..len]) {
                // The link's mode applies only from now on, so wake `wait_until_must_close` to check it.
                self.losses.send_modify(|_| {});
            }
            let is_eof = len == 0;
            let chunk = Chunk { sent_at: Instant::now(), bytes: buffer[..len].to_vec() };
            if sender.send(chunk).await.is_err() || is_eof {
                return;
            }
        }
    }

    async fn deliver_chunks(&self, direction: Direction, mut receiver: mpsc::Receiver<Chunk>, mut to: OwnedWriteHalf) {
        let mut table = self.table.clone();
        while let Some(chunk) = receiver.recv().await {
            self.wait_for_transit(direction, &chunk).await;
            let is_not_held = |table: &LinkTable| self.mode(table, direction) != LinkMode::Hold;
            let mode = match table.wait_for(is_not_held).await {
                Ok(table) => self.mode(&table, direction),
                Err(_) => return,
            };
            let is_eof = chunk.bytes.is_empty();
            if mode == LinkMode::Drop {
                self.losses.send_modify(|losses| losses.insert(direction));
                if is_eof {
                    // Returning would close the socket, and so deliver the EOF after all.
                    std::future::pending::<()>().await;
                }
                continue;
            }

            let has_lost_bytes = self.losses.borrow().contains(direction);
            if has_lost_bytes || to.write_all(&chunk.bytes).await.is_err() {
                return;
            }
            if is_eof {
                _ = to.shutdown().await;
            }
        }
    }

    /// Collects the first bytes of the connection. Returns true if they have just identified the dialer.
    fn try_identify_dialer(&self, bytes: &[u8]) -> bool {
        // Always lock the table before the hello, to avoid a deadlock.
        let table = self.table.borrow();
        let mut hello = self.hello.lock().unwrap();
        if hello.dialer.is_some() {
            return false;
        }
        let take_len = HELLO_BYTES_MAX.saturating_sub(hello.first_bytes.len()).min(bytes.len());
        hello.first_bytes.extend(&bytes[..take_len]);
        let is_in_hello = |id: &Option<[u8; 8]>| id.is_some_and(|id| hello_contains_id(&hello.first_bytes, &id));
        // A hello contains the id of the dialer, and often that of the dialed node too.
        let dialer = (0..table.ids.len()).find(|i| *i != self.to && is_in_hello(&table.ids[*i]));
        hello.dialer = dialer;
        dialer.is_some()
    }
}

/// Searches only the hello, which is a preamble and one frame, because later bytes may name any node.
fn hello_contains_id(bytes: &[u8], id: &[u8; 8]) -> bool {
    const PREAMBLE_BYTES: usize = 12;
    const FRAME_HEADER_BYTES: usize = 10;
    const LENGTH_OFFSET: usize = PREAMBLE_BYTES + 2;
    let length_field = bytes.get(LENGTH_OFFSET..LENGTH_OFFSET + size_of::<u32>());
    let body_len = length_field.map_or(0, |length| u32::from_be_bytes(length.try_into().unwrap()) as usize);
    let hello = &bytes[..bytes.len().min(PREAMBLE_BYTES + FRAME_HEADER_BYTES + body_len)];
    hello.windows(8).any(|window| window == id)
}
