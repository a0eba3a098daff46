//! A seat: the place of one attached session on this node, between the player and its socket.
//!
//! The player makes a seat when it plays an `open` or `resume` of this node, and writes to it from the next position on.
//!
//! Invariants:
//! - Packets go to the socket in the order in which they came to the seat. They wait in the seat's queue while there
//!   is no socket yet, and while the replay is being written.
//! - A seat that could not take a packet takes no other one, acks included. Its transport is cut, unless the client
//!   itself has left. So a client never gets an event after a missing one: it recovers from its last offset.
//! - A seat that was let go is never used again. Late calls to it change nothing.

mod ack_queue;
mod attach;
mod write;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use moim_raft::command::{Holder, Namespace, Position, Room, User};
use parking_lot::{Mutex, MutexGuard};
use prometheus::IntCounter;
use serde_json::value::RawValue;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use self::ack_queue::AnswerQueue;
use crate::{
    auth::KeyPrint,
    chat::wire::server_events::Played,
    client::Transport,
    socketio::{Ack, Encoded, Outlet, SocketRef, lifetimes},
};

/// Largest number of commands of one socket that are in the log's queue at once. Further ones wait in the socket's
/// own queue.
const COMMANDS_MAX: u32 = 512;

/// One packet on its way to a socket.
enum SeatPacket {
    /// An event of the log. Clients that switched recovery off get it without the offset.
    Event(Played),
    /// An event that is not in the log, so it never has an offset.
    Live(Encoded),
    Ack(Ack, Box<RawValue>),
}

/// A command's place among the answers, from its proposal to its ack.
pub struct CommandTurn {
    number: u64,
    permit: OwnedSemaphorePermit,
}

struct PendingAnswer {
    ack: Ack,
    body: Box<RawValue>,
    permit: OwnedSemaphorePermit,
}

enum Stage {
    /// There is no socket yet, or its replay is still being written.
    Waiting {
        queue: VecDeque<SeatPacket>,
        bytes: usize,
        taken: bool,
    },
    Live(Live),
    Gone,
}

/// A seat's socket.
struct Live {
    outlet: Outlet,
    /// Events that may wait a moment. They are written before the next packet, so the order stays.
    held: Vec<Encoded>,
}

/// The place of one attached session on this node.
pub struct Seat {
    pub holder: Holder,
    pub ns: Namespace,
    pub user: User,
    /// Position at which the session was attached. Entries up to it are replayed, later ones are played.
    pub seam: Position,
    /// The rooms at the seam, in name order.
    pub rooms: Vec<Room>,
    pub made: Instant,
    /// Time that the session was without a transport before this seat, if the log knows it.
    pub gap: Option<Duration>,
    bounds: SeatBounds,
    stage: Mutex<Stage>,
    /// Wakes tasks that wait in [`Seat::settled`].
    settled: Notify,
    transport: Mutex<Option<Transport>>,
    recovery: AtomicBool,
    /// True once [`Seat::disconnect`] was called.
    disconnected: AtomicBool,
    /// Time at which the client's token, or the backend's answer about it, expires, since the beginning of 1970. `None`
    /// if there is no such time.
    expires: Mutex<Option<Duration>>,
    /// The key that has signed the client's token, if it stands in a file.
    key: Mutex<Option<KeyPrint>>,
    /// Size of the client's events that are not carried out yet, in bytes.
    backlog: AtomicUsize,
    answers: Mutex<AnswerQueue<PendingAnswer>>,
    /// One permit for each command that is not answered yet.
    commands: Arc<Semaphore>,
}

/// Limits of a seat, and the counter of those that exceeded them.
pub struct SeatBounds {
    /// Largest number of bytes that may wait for the client.
    pub queue_bytes_max: usize,
    pub slow: IntCounter,
}

/// Effect of a packet on the queue of its socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fill {
    Unchanged,
    /// The queue became more than half full with this packet.
    HalfFull,
    /// The seat now holds its first event: [`Seat::flush`] has to be called soon.
    Held,
}

/// The seat has ended: its client has left the namespace, or its transport has ended or is about to.
#[derive(Debug, PartialEq, Eq)]
pub struct Gone;

impl Seat {
    pub fn new(
        holder: Holder,
        ns: Namespace,
        user: User,
        seam: Position,
        rooms: Vec<Room>,
        bounds: SeatBounds,
    ) -> Self {
        let stage = Stage::Waiting { queue: VecDeque::new(), bytes: 0, taken: false };
        Self {
            holder,
            ns,
            user,
            seam,
            rooms,
            made: Instant::now(),
            gap: None,
            bounds,
            stage: Mutex::new(stage),
            settled: Notify::new(),
            transport: Mutex::new(None),
            recovery: true.into(),
            disconnected: false.into(),
            expires: Mutex::default(),
            key: Mutex::default(),
            backlog: AtomicUsize::new(0),
            commands: Arc::new(Semaphore::new(COMMANDS_MAX as usize)),
            answers: Mutex::default(),
        }
    }

    /// Sets the session's transport, which is cut when the seat is let go, and whether the client wants offsets.
    pub fn reserve(&self, transport: &Transport, recovery: bool) {
        self.recovery.store(recovery, Ordering::Relaxed);
        transport.belongs_to(self.user.as_str());
        *self.transport.lock() = Some(transport.clone());
        if matches!(*self.stage.lock(), Stage::Gone) && !self.is_disconnected() {
            transport.cut();
        }
    }

    /// Time at which the client's token, or the backend's answer about it, expires. `None` if there is no such time.
    pub fn expires(&self) -> Option<Duration> {
        *self.expires.lock()
    }

    /// The key that has signed the client's token, if it stands in a file.
    pub fn key(&self) -> Option<KeyPrint> {
        *self.key.lock()
    }

    /// Sets the time at which the client's identity expires, and the key that proves it.
    pub fn is_proved(&self, expires: Option<Duration>, key: Option<KeyPrint>) {
        (*self.expires.lock(), *self.key.lock()) = (expires, key);
    }

    /// Counts an event of the client that was queued. Returns the size of all that are not carried out yet.
    pub fn begin_event(&self, bytes: usize) -> usize {
        self.backlog.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    /// Notes that an event was carried out, or refused. Returns true if no other one waits.
    pub fn end_event(&self, bytes: usize) -> bool {
        self.backlog.fetch_sub(bytes, Ordering::AcqRel) == bytes
    }

    /// True if all events of the client were carried out. The answers to its commands may still be due.
    pub fn is_idle(&self) -> bool {
        self.backlog.load(Ordering::Acquire) == 0
    }

    /// Waits until the replay has been written, or the seat was let go.
    pub async fn settled(&self) {
        loop {
            let notified = self.settled.notified();
            if !matches!(*self.stage.lock(), Stage::Waiting { .. }) {
                return;
            }
            notified.await;
        }
    }

    /// True if the client gets an offset with each event of the log.
    pub fn wants_offsets(&self) -> bool {
        self.recovery.load(Ordering::Relaxed)
    }

    /// The form of an event that this seat's client gets.
    pub fn form_of<'a>(&self, event: &'a Played) -> &'a Encoded {
        if self.wants_offsets() { &event.with_offset } else { &event.plain }
    }

    /// Waits until half of the queue is free again, or the seat's transport has ended.
    pub async fn eased(&self) {
        if let Some(transport) = self.transport() {
            transport.drained(self.half()).await;
        }
    }

    fn half(&self) -> usize {
        self.bounds.queue_bytes_max / 2
    }

    /// Takes a command's turn. Call it before the command is proposed, in the order in which the client sent them.
    pub async fn begin_command(&self) -> CommandTurn {
        let permit = self.commands.clone().acquire_owned().await.expect("this semaphore is never closed");
        CommandTurn { number: self.answers.lock().begin(), permit }
    }

    /// Answers a command as soon as all earlier ones are answered. A command that is played is answered at once.
    pub fn answer(&self, turn: CommandTurn, ack: Ack, body: Box<RawValue>) {
        let mut answers = self.answers.lock();
        for PendingAnswer { ack, body, permit } in
            answers.put(turn.number, PendingAnswer { ack, body, permit: turn.permit })
        {
            // An error means that the seat is gone, and nobody waits for the answer.
            _ = self.ack(ack, body);
            drop(permit);
        }
    }

    /// Waits until every command of this seat is answered. No other one begins while the permit is held.
    pub async fn quiet(&self) -> OwnedSemaphorePermit {
        self.commands.clone().acquire_many_owned(COMMANDS_MAX).await.expect("this semaphore is never closed")
    }

    /// True from the end of the replay until the seat ends.
    pub fn is_live(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Live(_))
    }

    /// True once the seat has ended. The log may not know it yet.
    pub fn has_ended(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Gone)
    }

    /// Ends the seat and its transport.
    pub fn let_go(&self) {
        self.vacate();
        self.cut();
    }

    /// Ends the seat with a DISCONNECT packet, after which a stock client stays away. If there is no socket yet, the task that
    /// brings it has to disconnect it: see [`Seat::is_disconnected`].
    pub fn disconnect(&self) {
        self.disconnected.store(true, Ordering::Release);
        let stage = std::mem::replace(&mut *self.stage.lock(), Stage::Gone);
        self.settled.notify_waiters();
        match stage {
            // The lock of the stage is not held here, because the handler of the socket's end takes it.
            Stage::Live(live) => _ = lifetimes::disconnect(live.outlet.socket().clone()),
            Stage::Waiting { .. } => {}
            Stage::Gone => self.cut(),
        }
    }

    /// True if the seat was ended by [`Seat::disconnect`].
    pub fn is_disconnected(&self) -> bool {
        self.disconnected.load(Ordering::Acquire)
    }

    /// Ends the seat and leaves the transport to the other namespaces on it.
    pub fn vacate(&self) {
        self.leave(self.stage.lock());
    }

    fn leave(&self, mut stage: MutexGuard<'_, Stage>) {
        *stage = Stage::Gone;
        drop(stage);
        self.settled.notify_waiters();
    }

    fn cut(&self) {
        if let Some(transport) = &*self.transport.lock() {
            transport.cut();
        }
    }

    /// The seat's socket. `None` unless the seat is live.
    pub fn socket(&self) -> Option<SocketRef> {
        match &*self.stage.lock() {
            Stage::Live(live) => Some(live.outlet.socket().clone()),
            _ => None,
        }
    }

    /// True until [`Seat::claim`] was called.
    pub fn is_free(&self) -> bool {
        matches!(&*self.stage.lock(), Stage::Waiting { taken: false, .. })
    }

    /// True if its socket has ended, although its transport goes on.
    pub fn is_left(&self) -> bool {
        let has_ended = |live: &Live| !live.outlet.socket().connected();
        !self.is_cut_off() && matches!(&*self.stage.lock(), Stage::Live(live) if has_ended(live))
    }

    /// True if its transport has ended, even if socketioxide does not know it yet.
    pub fn is_cut_off(&self) -> bool {
        self.transport.lock().as_ref().is_some_and(Transport::is_closed)
    }

    /// The seat's transport, once it is known.
    pub fn transport(&self) -> Option<Transport> {
        self.transport.lock().clone()
    }
}
