//! A seat: the ordered queue of the packets for one socket.
//!
//! The owner of a namespace makes a seat when the player reaches an `Open` or a `Resume` of this node, and writes to it from the
//! next position on. A new socket of a worker gets its seat earlier, because it may never get a session.
//!
//! Invariants:
//! - Packets go to the socket in the order in which they came to the seat. They wait in the seat's queue while there
//!   is no socket yet, and while the replay is being written.
//! - A seat that could not accept a packet accepts no later one, acks included. Its transport is cut, unless the client
//!   itself has left. So a client never gets an event after a missing one: it recovers from its last offset.
//! - An evicted seat is never used again. Late calls to it change nothing.

mod ack_queue;
mod attach_socket;
mod merged_reactions;
mod pause;
mod skipped_broadcasts;
mod write;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use moim_raft::command::{Namespace, Position, Room, SessionEpoch, User};
use parking_lot::{Mutex, MutexGuard};
use prometheus::IntCounter;
use serde_json::value::RawValue;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

pub(crate) use self::merged_reactions::MergeableReaction;
pub use self::pause::PausedSeat;
use self::{ack_queue::AckQueue, pause::DeferredPackets};
use super::offsets::EventEncodings;
use crate::{
    auth::ShortKeyFingerprint,
    client::Transport,
    socketio::{AckHandle, EncodedEvent, SocketRef, SocketSink, adapter::PacketType, socket_disconnect},
};

/// Maximum number of commands of one socket that are in the log's queue at once. Further ones wait in the socket's own
/// queue (backpressure).
const COMMANDS_IN_FLIGHT_MAX: u32 = 512;
/// Maximum total size of one socket's unprocessed events, in bytes.
pub(crate) const EVENT_QUEUE_BYTES_MAX: usize = 8 << 20;

/// One packet on its way to a socket.
enum SeatPacket {
    /// An event of the log. Clients that disabled recovery get it without the offset.
    Event(EventEncodings),
    /// An event or an ack that is not in the log. It is written as it is.
    Unlogged(EncodedEvent, PacketType),
    /// A `moim:offset`. It is dropped if the client of a new seat turns out to have disabled recovery.
    Offset(EncodedEvent),
    Ack(AckHandle, Box<RawValue>),
    Disconnect,
}

/// A command's slot in the order of acks, held from its proposal to its ack.
pub struct AckOrderSlot {
    number: u64,
    permit: OwnedSemaphorePermit,
}

struct PendingAck {
    ack: AckHandle,
    body: Box<RawValue>,
    permit: OwnedSemaphorePermit,
}

enum SeatStage {
    /// There is no socket yet, or its replay is still being written.
    Waiting {
        queue: VecDeque<SeatPacket>,
        bytes: usize,
        claimed: bool,
    },
    Live(LiveSeatSocket),
    Gone,
}

/// The socket of a live seat.
struct LiveSeatSocket {
    sink: SocketSink,
    /// Events that are held briefly for batching. They are written before the next packet, which preserves the order.
    batched_events: Vec<EncodedEvent>,
    /// Index of the `moim:offset` among `batched_events`. A later one replaces it.
    batched_offset: Option<usize>,
    /// The newest held reaction to each message. They follow `batched_events`.
    merged_reactions: Vec<(Position, EncodedEvent)>,
    /// `Some` while the seat is paused.
    deferred: Option<Box<DeferredPackets>>,
}

/// The queue and the state of one socket on this node.
pub struct Seat {
    /// The session's epoch: its sid and generation. The log does not know it if the socket's worker has no recovery.
    pub holder: SessionEpoch,
    pub ns: Namespace,
    pub user: User,
    /// Position at which the session was attached. Entries up to it are replayed, later ones are played.
    pub seam: Position,
    /// The rooms of the chat at the seam, in name order.
    pub rooms: Vec<Room>,
    /// Time at which the seat was created.
    pub made: Instant,
    /// Time that the session was without a transport before this seat, if the log knows it.
    pub gap: Option<Duration>,
    bounds: SeatBounds,
    policy: SeatPolicy,
    stage: Mutex<SeatStage>,
    /// Wakes tasks that wait in [`Seat::wait_while_stage`].
    stage_changed: Notify,
    transport: Mutex<Option<Transport>>,
    has_recovery: AtomicBool,
    /// True from an event without an offset until the next [`Seat::write_offset`].
    is_offset_stale: AtomicBool,
    /// Number of stored broadcasts that have excluded the socket since it last got an offset.
    skipped_broadcasts: AtomicUsize,
    /// True once the server has disconnected the client permanently.
    disconnected: AtomicBool,
    /// Expiry of the client's token or of the backend's response about it, since the Unix epoch. `None` if it never
    /// expires.
    expires: Mutex<Option<Duration>>,
    /// The key that has signed the client's token, if it comes from a file.
    signing_key: Mutex<Option<ShortKeyFingerprint>>,
    /// JSON of the `info` that this connection has brought. The user's stored profile may be that of another connection.
    user_info: Mutex<Option<Box<str>>>,
    /// Size of the client's unprocessed events, in bytes.
    backlog_bytes: AtomicUsize,
    acks: Mutex<AckQueue<PendingAck>>,
    /// One permit for each command that is not acked yet.
    command_permits: Arc<Semaphore>,
}

/// Limits of a seat.
pub struct SeatBounds {
    /// Maximum number of bytes that may be queued for the client.
    pub queue_bytes_max: usize,
    /// Counts slow consumers: clients that exceeded a limit.
    pub slow: IntCounter,
}

/// The limits of a seat that depend on its owner.
#[derive(Clone, Copy)]
pub(crate) struct SeatPolicy {
    /// Size of the packets that may wait until the seat is live.
    pub waiting_bytes_max: usize,
    /// Number of stored broadcasts that may exclude the socket before it gets a `moim:offset`.
    pub skipped_broadcasts_max: usize,
}

/// Effect of a packet on the queue of its socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeatWriteOutcome {
    Unchanged,
    /// The queue became more than half full with this packet.
    HalfFull,
    /// The seat now holds its first event: [`Seat::flush`] has to be called soon.
    Held,
}

/// The seat has ended: its client has left the namespace, or its transport has ended or is about to.
#[derive(Debug, PartialEq, Eq)]
pub struct SeatGone;

impl Seat {
    pub fn new(
        epoch: SessionEpoch,
        ns: Namespace,
        user: User,
        seam: Position,
        rooms: Vec<Room>,
        bounds: SeatBounds,
    ) -> Self {
        let stage = SeatStage::Waiting { queue: VecDeque::new(), bytes: 0, claimed: false };
        Self {
            holder: epoch,
            ns,
            user,
            seam,
            rooms,
            made: Instant::now(),
            gap: None,
            policy: SeatPolicy { waiting_bytes_max: bounds.queue_bytes_max, skipped_broadcasts_max: 1 },
            bounds,
            stage: Mutex::new(stage),
            stage_changed: Notify::new(),
            transport: Mutex::new(None),
            has_recovery: true.into(),
            is_offset_stale: false.into(),
            skipped_broadcasts: 0.into(),
            disconnected: false.into(),
            expires: Mutex::default(),
            signing_key: Mutex::default(),
            user_info: Mutex::default(),
            backlog_bytes: AtomicUsize::new(0),
            #[expect(clippy::disallowed_methods, reason = "each seat has its own pool")]
            command_permits: Arc::new(Semaphore::new(COMMANDS_IN_FLIGHT_MAX as usize)),
            acks: Mutex::default(),
        }
    }

    pub(crate) fn with_policy(self, policy: SeatPolicy) -> Self {
        Self { policy, ..self }
    }

    /// Sets the session's transport, and whether the client wants offsets. Log lines about the transport name the seat's user.
    pub fn bind_transport(&self, transport: &Transport, recovery: bool) {
        self.set_wants_offsets(recovery);
        transport.set_user(self.user.as_str());
        self.set_transport(transport);
    }

    pub(crate) fn set_wants_offsets(&self, wants_offsets: bool) {
        self.has_recovery.store(wants_offsets, Ordering::Relaxed);
    }

    /// Sets the transport, which is cut when the seat is evicted.
    pub(crate) fn set_transport(&self, transport: &Transport) {
        *self.transport.lock() = Some(transport.clone());
        if matches!(*self.stage.lock(), SeatStage::Gone) && !self.is_disconnected() {
            transport.cut();
        }
    }

    /// Expiry of the client's token or of the backend's response about it. `None` if it never expires.
    pub fn expires(&self) -> Option<Duration> {
        *self.expires.lock()
    }

    /// The key that has signed the client's token, if it comes from a file.
    pub fn signing_key(&self) -> Option<ShortKeyFingerprint> {
        *self.signing_key.lock()
    }

    /// Sets the expiry of the client's identity, and the key that has signed its token.
    pub fn set_token_expiry_and_key(&self, expires: Option<Duration>, key: Option<ShortKeyFingerprint>) {
        *self.expires.lock() = expires;
        *self.signing_key.lock() = key;
    }

    pub(crate) fn user_info(&self) -> Option<String> {
        self.user_info.lock().as_deref().map(str::to_owned)
    }

    pub(crate) fn set_user_info(&self, info: Option<&str>) {
        *self.user_info.lock() = info.filter(|info| *info != "null").map(Box::from);
    }

    /// Adds a queued event of the client to the backlog. Returns the backlog's size in bytes.
    pub fn begin_event(&self, bytes: usize) -> usize {
        self.backlog_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    /// Removes a processed or refused event from the backlog. Returns true if the backlog is empty now.
    pub fn end_event(&self, bytes: usize) -> bool {
        self.backlog_bytes.fetch_sub(bytes, Ordering::AcqRel) == bytes
    }

    /// True if all events of the client were processed. The acks of its commands may still be pending.
    pub fn is_idle(&self) -> bool {
        self.backlog_bytes.load(Ordering::Acquire) == 0
    }

    /// Waits until the replay has been written, or the seat has ended.
    pub async fn wait_for_replay_end(&self) {
        self.wait_while_stage(|stage| matches!(stage, SeatStage::Waiting { .. })).await;
    }

    async fn wait_while_stage(&self, condition: fn(&SeatStage) -> bool) {
        loop {
            let notified = self.stage_changed.notified();
            if !condition(&self.stage.lock()) {
                return;
            }
            notified.await;
        }
    }

    /// True if the client gets an offset with each event of the log.
    pub fn wants_offsets(&self) -> bool {
        self.has_recovery.load(Ordering::Relaxed)
    }

    /// The encoding of an event that this seat's client gets.
    pub fn choose_event_encoding<'a>(&self, event: &'a EventEncodings) -> &'a EncodedEvent {
        if self.wants_offsets() { &event.with_offset } else { &event.plain }
    }

    /// Waits until half of the queue is free again, or the seat's transport has ended.
    pub async fn wait_for_capacity(&self) {
        self.wait_for_pause_end().await;
        if let Some(transport) = self.transport() {
            transport.wait_until_drained(self.half_queue_bytes()).await;
        }
    }

    fn half_queue_bytes(&self) -> usize {
        self.bounds.queue_bytes_max / 2
    }

    /// Reserves a command's ack slot. Call it before each command is proposed, in the order in which the client sent
    /// them.
    pub async fn begin_command(&self) -> AckOrderSlot {
        let permit = self.command_permits.clone().acquire_owned().await.expect("this semaphore is never closed");
        AckOrderSlot { number: self.acks.lock().reserve_slot(), permit }
    }

    /// Acks a command as soon as all earlier ones are acked. A played command is acked at once.
    pub fn ack_command(&self, slot: AckOrderSlot, ack: AckHandle, body: Box<RawValue>) {
        let mut acks = self.acks.lock();
        for PendingAck { ack, body, permit } in
            acks.fill_slot(slot.number, PendingAck { ack, body, permit: slot.permit })
        {
            // An error means that the seat is gone, and nobody waits for the ack.
            _ = self.write_ack(ack, body);
            drop(permit);
        }
    }

    /// Waits until every command of this seat is acked. No other command begins while the permit is held.
    pub async fn wait_until_commands_acked(&self) -> OwnedSemaphorePermit {
        self.command_permits
            .clone()
            .acquire_many_owned(COMMANDS_IN_FLIGHT_MAX)
            .await
            .expect("this semaphore is never closed")
    }

    /// True from the end of the replay until the seat ends.
    pub fn is_live(&self) -> bool {
        matches!(*self.stage.lock(), SeatStage::Live(_))
    }

    /// True once the seat has ended. The log may not know it yet.
    pub fn has_ended(&self) -> bool {
        matches!(*self.stage.lock(), SeatStage::Gone)
    }

    /// Ends the seat and its transport.
    pub fn evict(&self) {
        self.vacate();
        self.cut_transport();
    }

    /// Ends the seat with a DISCONNECT packet, after which a stock client does not reconnect. If there is no socket
    /// yet, the task that attaches the socket has to disconnect it: see [`Seat::is_disconnected`].
    pub fn disconnect(&self) {
        self.disconnected.store(true, Ordering::Release);
        let stage = std::mem::replace(&mut *self.stage.lock(), SeatStage::Gone);
        self.stage_changed.notify_waiters();
        match stage {
            // The stage is not locked here, because the socket's disconnect handler locks it.
            SeatStage::Live(live) => _ = socket_disconnect::disconnect_permanently(live.sink.socket().clone()),
            SeatStage::Waiting { .. } => {}
            SeatStage::Gone => self.cut_transport(),
        }
    }

    /// True if the server has disconnected the client permanently.
    pub fn is_disconnected(&self) -> bool {
        self.disconnected.load(Ordering::Acquire)
    }

    /// Ends the seat, and leaves the transport open for its other namespaces.
    pub fn vacate(&self) {
        self.mark_gone(self.stage.lock());
    }

    fn mark_gone(&self, mut stage: MutexGuard<'_, SeatStage>) {
        *stage = SeatStage::Gone;
        drop(stage);
        self.stage_changed.notify_waiters();
    }

    fn cut_transport(&self) {
        if let Some(transport) = &*self.transport.lock() {
            transport.cut();
        }
    }

    /// The seat's socket. `None` unless the seat is live.
    pub fn socket(&self) -> Option<SocketRef> {
        match &*self.stage.lock() {
            SeatStage::Live(live) => Some(live.sink.socket().clone()),
            _ => None,
        }
    }

    /// True until [`Seat::claim`] was called.
    pub fn is_unclaimed(&self) -> bool {
        matches!(&*self.stage.lock(), SeatStage::Waiting { claimed: false, .. })
    }

    /// True if the socket has ended while its transport is still open.
    pub fn has_left_namespace(&self) -> bool {
        let has_ended = |live: &LiveSeatSocket| !live.sink.socket().connected();
        !self.is_transport_closed() && matches!(&*self.stage.lock(), SeatStage::Live(live) if has_ended(live))
    }

    /// True if its transport has ended, even if socketioxide does not know it yet.
    pub fn is_transport_closed(&self) -> bool {
        self.transport.lock().as_ref().is_some_and(Transport::is_closed)
    }

    /// The seat's transport, once it is known.
    pub fn transport(&self) -> Option<Transport> {
        self.transport.lock().clone()
    }
}

#[cfg(test)]
impl Seat {
    /// Takes the packets that wait for the socket, as the client would get them.
    pub(crate) fn take_waiting_packets(&self) -> Vec<String> {
        let SeatStage::Waiting { queue, .. } = &mut *self.stage.lock() else { return Vec::new() };
        let describe = |packet| match packet {
            SeatPacket::Event(event) => self.choose_event_encoding(&event).json().to_owned(),
            SeatPacket::Unlogged(event, PacketType::Event(None)) | SeatPacket::Offset(event) => event.json().to_owned(),
            SeatPacket::Unlogged(event, PacketType::Event(Some(id))) => format!("{} id={id}", event.json()),
            SeatPacket::Unlogged(ack, PacketType::Ack(id)) => format!("ack {} id={id}", ack.json()),
            SeatPacket::Ack(_, body) => format!("ack [{body}]"),
            SeatPacket::Disconnect => "DISCONNECT".to_owned(),
        };
        queue.drain(..).map(describe).collect()
    }
}
