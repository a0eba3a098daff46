//! A TCP proxy that injects faults: links between nodes can be held, cut and reset, in each direction separately.
//!
//! There is one listener in front of each node, and the node advertises that listener's address. The first bytes of a
//! connection, its hello, identify the node that has connected. So the sender and receiver of each byte are known,
//! whichever connection it uses: requests and heartbeats from A to B, and A's responses to B, are one link. Connections
//! of unknown nodes pass.
//!
//! A link can have a bandwidth limit, which its connections share as on a wire. It can also have a delay, which applies
//! to each byte.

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

/// Treatment of the bytes on a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Pass,
    /// Nothing is lost, but nothing arrives until the link passes again.
    Hold,
    /// Bytes are dropped. Once the link passes again, connections that have lost bytes are closed.
    Drop,
    /// All connections end at once, and so do new ones.
    Reset,
    /// Ends the connections that the sender has made. Its bytes on connections of the other side pass. Some firewalls
    /// do that.
    Refuse,
}

#[derive(Clone, Default)]
struct Table {
    modes: Vec<Vec<Mode>>,
    widths: Vec<Vec<Option<Arc<Width>>>>,
    delays: Vec<Vec<Duration>>,
    /// Ids of the nodes, as a hello contains them.
    ids: Vec<Option<[u8; 8]>>,
    /// Addresses at which the nodes really listen.
    targets: Vec<String>,
}

/// Bytes per second, and the time until which that bandwidth is used up.
struct Width(u64, Mutex<Option<Instant>>);

impl Width {
    /// Waits until this many bytes may pass.
    async fn pass(&self, bytes: usize) {
        let at = {
            let (mut taken, now) = (self.1.lock().unwrap(), Instant::now());
            let at = taken.map_or(now, |taken| taken.max(now));
            *taken = Some(at + Duration::from_secs_f64(bytes as f64 / self.0 as f64));
            at
        };
        sleep_until(at).await;
    }
}

pub struct Links {
    table: watch::Sender<Table>,
    /// Addresses at which the nodes are reached.
    pub addrs: Vec<String>,
    _fronts: JoinSet<()>,
}

impl Links {
    pub async fn new(nodes: usize) -> Self {
        let table = Table {
            modes: vec![vec![Mode::Pass; nodes]; nodes],
            widths: vec![vec![None; nodes]; nodes],
            delays: vec![vec![Duration::ZERO; nodes]; nodes],
            ids: vec![None; nodes],
            targets: vec![String::new(); nodes],
        };
        let (table, _) = watch::channel(table);
        let (mut addrs, mut fronts) = (Vec::new(), JoinSet::new());
        for to in 0..nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addrs.push(listener.local_addr().unwrap().to_string());
            fronts.spawn(front(listener, to, table.subscribe()));
        }
        Self { table, addrs, _fronts: fronts }
    }

    /// Sets the address at which node `i` listens.
    pub fn listens(&self, i: usize, addr: &str) {
        self.table.send_modify(|table| table.targets[i] = addr.to_owned());
    }

    /// Sets the id of node `i`.
    pub fn is_called(&self, i: usize, id: u64) {
        self.table.send_modify(|table| table.ids[i] = Some(id.to_be_bytes()));
    }

    /// Sets the treatment of everything that `from` sends to `to`.
    pub fn set(&self, from: usize, to: usize, mode: Mode) {
        self.table.send_modify(|table| table.modes[from][to] = mode);
    }

    pub fn set_both(&self, a: usize, b: usize, mode: Mode) {
        self.set(a, b, mode);
        self.set(b, a, mode);
    }

    /// Sets the mode of all links of one node.
    pub fn set_all_of(&self, i: usize, mode: Mode) {
        (0..self.addrs.len()).filter(|other| *other != i).for_each(|other| self.set_both(i, other, mode));
    }

    /// Limits the bytes per second that `from` sends to `to`, over all connections; `None` removes the limit.
    pub fn narrow(&self, from: usize, to: usize, bytes_per_second: Option<u64>) {
        let width = bytes_per_second.map(|bytes| Arc::new(Width(bytes, Mutex::default())));
        self.table.send_modify(|table| table.widths[from][to] = width);
    }

    /// Sets the time that a byte takes from one node to the other, in each direction.
    pub fn lengthen(&self, a: usize, b: usize, delay: Duration) {
        self.table.send_modify(|table| (table.delays[a][b], table.delays[b][a]) = (delay, delay));
    }

    pub fn heal(&self) {
        self.table.send_modify(|table| table.modes.iter_mut().flatten().for_each(|mode| *mode = Mode::Pass));
    }
}

async fn front(listener: TcpListener, to: usize, table: watch::Receiver<Table>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((dialer, _)) = accepted {
                connections.spawn(carry(dialer, to, table.clone()));
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// A connection to the node `to`. Its dialer is not known at first.
struct Connection {
    to: usize,
    hello: Mutex<Hello>,
    table: watch::Receiver<Table>,
    /// True for each direction in which bytes were dropped.
    holes: watch::Sender<[bool; 2]>,
}

#[derive(Default)]
struct Hello {
    first: Vec<u8>,
    from: Option<usize>,
}

/// Largest number of chunks in flight in one direction of a connection.
const UNDER_WAY: usize = 16;

const UP: usize = 0;
const DOWN: usize = 1;

async fn carry(dialer: TcpStream, to: usize, table: watch::Receiver<Table>) {
    let target = table.borrow().targets[to].clone();
    let Ok(node) = TcpStream::connect(target).await else { return };
    _ = (dialer.set_nodelay(true), node.set_nodelay(true));
    let connection = Arc::new(Connection { to, hello: Mutex::default(), table, holes: watch::channel([false; 2]).0 });
    let ((from_dialer, to_dialer), (from_node, to_node)) = (dialer.into_split(), node.into_split());
    let both =
        async { tokio::join!(connection.pump(UP, from_dialer, to_node), connection.pump(DOWN, from_node, to_dialer)) };
    tokio::select! {
        _ = both => {}
        () = connection.has_to_end() => {}
    }
}

impl Connection {
    /// Sender and receiver of one direction, once they are known.
    fn ends(&self, way: usize) -> Option<(usize, usize)> {
        let from = self.hello.lock().unwrap().from?;
        Some(if way == UP { (from, self.to) } else { (self.to, from) })
    }

    fn mode(&self, table: &Table, way: usize) -> Mode {
        self.ends(way).map_or(Mode::Pass, |(from, to)| table.modes[from][to])
    }

    /// Waits until the bandwidth limit and the delay of the link let these bytes arrive. They were sent at `at`.
    async fn carried(&self, way: usize, bytes: usize, at: Instant) {
        let Some((from, to)) = self.ends(way) else { return };
        let (width, delay) = {
            let table = self.table.borrow();
            (table.widths[from][to].clone(), table.delays[from][to])
        };
        if let Some(width) = width {
            width.pass(bytes).await;
        }
        sleep_until(at + delay).await;
    }

    /// Waits until the connection has to end: its link is reset, or passes again after dropping bytes.
    async fn has_to_end(&self) {
        let (mut table, mut holes) = (self.table.clone(), self.holes.subscribe());
        let ends = |way: usize, hole: bool| match self.mode(&self.table.borrow(), way) {
            Mode::Reset => true,
            Mode::Refuse => way == UP,
            Mode::Drop => false,
            Mode::Pass | Mode::Hold => hole,
        };
        loop {
            let hole = *holes.borrow_and_update();
            if ends(UP, hole[UP]) || ends(DOWN, hole[DOWN]) {
                return;
            }
            tokio::select! {
                changed = table.changed() => if changed.is_err() { return },
                _ = holes.changed() => {}
            }
        }
    }

    async fn pump(&self, way: usize, from: OwnedReadHalf, to: OwnedWriteHalf) {
        let (said, heard) = mpsc::channel(UNDER_WAY);
        let listening = async {
            self.listen(way, from, said).await;
            std::future::pending().await
        };
        tokio::select! {
            () = self.deliver(way, heard, to) => {}
            () = listening => {}
        }
    }

    async fn listen(&self, way: usize, mut from: OwnedReadHalf, said: mpsc::Sender<(Instant, Vec<u8>)>) {
        let mut bytes = vec![0; 64 << 10];
        loop {
            // The end of a connection is forwarded, or held back, like any byte.
            let read = from.read(&mut bytes).await.unwrap_or(0);
            if way == UP && self.is_news(&bytes[..read]) {
                // Wakes the tasks that wait for a change of the connection's state.
                self.holes.send_modify(|_| {});
            }
            if said.send((Instant::now(), bytes[..read].to_vec())).await.is_err() || read == 0 {
                return;
            }
        }
    }

    async fn deliver(&self, way: usize, mut heard: mpsc::Receiver<(Instant, Vec<u8>)>, mut to: OwnedWriteHalf) {
        let mut table = self.table.clone();
        while let Some((at, bytes)) = heard.recv().await {
            self.carried(way, bytes.len(), at).await;
            let moves = |table: &Table| self.mode(table, way) != Mode::Hold;
            let dropped = match table.wait_for(moves).await {
                Ok(table) => self.mode(&table, way) == Mode::Drop,
                Err(_) => return,
            };
            if dropped {
                self.holes.send_modify(|holes| holes[way] = true);
            } else if self.holes.borrow()[way] || to.write_all(&bytes).await.is_err() {
                // Nothing may follow after dropped bytes.
                return;
            }
            if bytes.is_empty() {
                match dropped {
                    true => std::future::pending().await,
                    false => _ = to.shutdown().await,
                }
            }
        }
    }

    /// Collects the first bytes of the connection. Returns true if they have just identified the dialer.
    fn is_news(&self, bytes: &[u8]) -> bool {
        // The table is always locked before the hello, which avoids a deadlock.
        let table = self.table.borrow();
        let mut hello = self.hello.lock().unwrap();
        if hello.from.is_some() {
            return false;
        }
        let room = 256_usize.saturating_sub(hello.first.len()).min(bytes.len());
        hello.first.extend(&bytes[..room]);
        let named = |id: &Option<[u8; 8]>| id.is_some_and(|id| holds(&hello.first, &id));
        // A hello names its sender, and often the node that it wants.
        let from = (0..table.ids.len()).find(|i| *i != self.to && named(&table.ids[*i]));
        hello.from = from;
        from.is_some()
    }
}

/// True if the hello contains this id. The hello is a prelude of twelve bytes, then a frame whose length begins at its
/// third byte. Bytes after that frame are not searched, because they may name any node.
fn holds(first: &[u8], id: &[u8; 8]) -> bool {
    let length = first.get(14..18).map_or(0, |length| u32::from_be_bytes(length.try_into().unwrap()) as usize);
    first[..first.len().min(12 + 10 + length)].windows(8).any(|eight| eight == id)
}
