//! A *seat* is the ordered queue of packets in front of one socket. It can exist before the socket does, and buffers
//! live events while a replay is written.
//!
//! The namespace's owner creates the seat when the *player*, which delivers the log's events, reaches an `Open` or
//! `Resume` for this node. It writes to the seat from the next position on. A worker's new socket is seated earlier,
//! because it may never have a session.
//!
//! A seat also orders its socket's acks, counts the client's unprocessed events, and stores its token's details.
//!
//! A seat is first *waiting*, then *live* once its socket is attached and its replay is written, and finally *gone*.
//!
//! Invariants:
//! - Packets reach the socket in the order they were written to the seat. They are queued until the socket is attached
//!   and the replay has been written.
//! - A seat that fails to accept a packet accepts no more, not even acks, and its transport is cut unless the client
//!   has left. A client thus never receives an event after a gap: it recovers from its last offset.
//! - An evicted seat is never reused. Late calls to it have no effect.

mod ack_queue;
mod attach_socket;
mod burst;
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
use self::{ack_queue::AckQueue, burst::Backlog, pause::DeferredPackets};
use super::offsets::EventEncodings;
use crate::{
    auth::ShortKeyFingerprint,
    client::Transport,
    socketio::{AckHandle, EncodedEvent, SocketRef, SocketSink, adapter::PacketType, socket_disconnect},
};

/// Beyond this, a socket's commands wait in its event queue (backpressure).
const COMMANDS_IN_FLIGHT_MAX: u32 = 512;
/// Maximum size of a socket's backlog: the client's events that have not been processed yet.
pub(crate) const EVENT_QUEUE_BYTES_MAX: usize = 8 << 20;

enum SeatPacket {
    /// An event from the log. Clients that disabled recovery receive it without the offset.
    Event(EventEncodings),
    /// An event or ack that is not in the log, written unchanged.
    Unlogged(EncodedEvent, PacketType),
    /// A `moim:offset` event, which only advances the client's offset. A client without recovery is not sent it.
    Offset(EncodedEvent),
    Ack(AckHandle, Box<RawValue>),
    Disconnect,
}

/// A command's slot in the ack order, held from its proposal to its ack.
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
        /// True once a task has undertaken to attach the socket: see [`Seat::claim`].
        claimed: bool,
    },
    Live(LiveSeatSocket),
    Gone,
}

struct LiveSeatSocket {
    sink: SocketSink,
    /// Events *held* briefly for batching. They are written before the next packet, which preserves the order.
    batched_events: Vec<EncodedEvent>,
    /// The index of the `moim:offset` in `batched_events`. A later one replaces it.
    batched_offset: Option<usize>,
    /// The newest held reaction to each message, written after `batched_events`.
    merged_reactions: Vec<(Position, EncodedEvent)>,
    /// `Some` while the seat is paused: see `pause`.
    deferred: Option<Box<DeferredPackets>>,
    /// `Some` while packets are queued for a seat that allows bursts: see `burst`.
    backlog: Option<Box<Backlog>>,
}

pub struct Seat {
    /// The session's epoch. A worker's socket without recovery has one too, although the log does not know it.
    pub holder: SessionEpoch,
    pub ns: Namespace,
    pub user: User,
    /// The position where the session was attached. Entries up to it are replayed, and later ones are played live.
    pub seam: Position,
    /// The seat's chat rooms at the seam, sorted by name.
    pub rooms: Vec<Room>,
    pub made: Instant,
    /// How long the session had no transport before this seat, if the log knows.
    pub gap: Option<Duration>,
    bounds: SeatBounds,
    policy: SeatPolicy,
    stage: Mutex<SeatStage>,
    stage_changed: Notify,
    transport: Mutex<Option<Transport>>,
    wants_offsets: AtomicBool,
    /// Set by an event without an offset, and cleared by the next [`Seat::write_offset`].
    is_offset_stale: AtomicBool,
    /// The number of stored broadcasts that excluded the socket since it last received an offset.
    skipped_broadcasts: AtomicUsize,
    disconnected: AtomicBool,
    was_too_slow: AtomicBool,
    expires: Mutex<Option<Duration>>,
    signing_key: Mutex<Option<ShortKeyFingerprint>>,
    /// This connection's `info`, as JSON. The user's stored profile may come from another connection.
    user_info: Mutex<Option<Box<str>>>,
    backlog_bytes: AtomicUsize,
    acks: Mutex<AckQueue<PendingAck>>,
    /// Each unacked command holds one permit.
    command_permits: Arc<Semaphore>,
}

pub struct SeatBounds {
    pub queue_bytes_max: usize,
    /// Counts slow consumers, meaning clients that exceeded a limit.
    pub slow: IntCounter,
}

#[derive(Clone, Copy)]
pub(crate) struct SeatPolicy {
    /// The extra capacity of the queue. It applies until the seat is live, and later while the client keeps reading.
    pub burst_bytes: usize,
    /// How many stored broadcasts may exclude the socket before it is sent a `moim:offset`.
    pub skipped_broadcasts_max: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeatWriteOutcome {
    Unchanged,
    /// The transport's send queue is more than half full, so the writer should wait for capacity.
    HalfFull,
    /// The seat has started holding events, so [`Seat::flush`] must be called soon.
    Held,
}

/// The seat has ended: its client left the namespace, or its transport is closed or closing.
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
            policy: SeatPolicy { burst_bytes: 0, skipped_broadcasts_max: 1 },
            bounds,
            stage: Mutex::new(stage),
            stage_changed: Notify::new(),
            transport: Mutex::new(None),
            wants_offsets: true.into(),
            is_offset_stale: false.into(),
            skipped_broadcasts: 0.into(),
            disconnected: false.into(),
            was_too_slow: false.into(),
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

    /// Also labels the transport's log lines with the user.
    pub fn bind_transport(&self, transport: &Transport, wants_offsets: bool) {
        self.set_wants_offsets(wants_offsets);
        transport.set_user(self.user.as_str());
        self.set_transport(transport);
    }

    pub(crate) fn set_wants_offsets(&self, wants_offsets: bool) {
        self.wants_offsets.store(wants_offsets, Ordering::Relaxed);
    }

    pub(crate) fn set_transport(&self, transport: &Transport) {
        *self.transport.lock() = Some(transport.clone());
        // An eviction before this call had no transport to cut. A disconnected client still needs its transport, to
        // receive the DISCONNECT packet.
        if self.has_ended() && !self.is_disconnected() {
            transport.cut();
        }
    }

    /// When the client's token or the backend's response expires, since the Unix epoch. `None` if it never does.
    pub fn expires(&self) -> Option<Duration> {
        *self.expires.lock()
    }

    /// The key that signed the client's token, if that key comes from a file.
    pub fn signing_key(&self) -> Option<ShortKeyFingerprint> {
        *self.signing_key.lock()
    }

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

    /// Adds an incoming event to the backlog, and returns its new size.
    pub fn begin_event(&self, bytes: usize) -> usize {
        self.backlog_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    /// Removes a processed or refused event from the backlog. Returns true if the backlog is now empty.
    pub fn end_event(&self, bytes: usize) -> bool {
        self.backlog_bytes.fetch_sub(bytes, Ordering::AcqRel) == bytes
    }

    /// True if all of the client's events have been processed. Their acks may still be pending.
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

    pub fn wants_offsets(&self) -> bool {
        self.wants_offsets.load(Ordering::Relaxed)
    }

    pub fn choose_event_encoding<'a>(&self, event: &'a EventEncodings) -> &'a EncodedEvent {
        if self.wants_offsets() { &event.with_offset } else { &event.plain }
    }

    /// Waits until the seat is not paused and the transport's send queue is half empty, or the transport is closed. A
    /// seat that allows bursts waits until it is live and the queue is empty, which ends its backlog.
    pub async fn wait_for_capacity(&self) {
        let queued_bytes_max = if self.allows_bursts() {
            self.wait_for_replay_end().await;
            0
        } else {
            self.wait_for_pause_end().await;
            self.half_queue_bytes()
        };
        if let Some(transport) = self.transport() {
            transport.wait_until_drained(queued_bytes_max).await;
        }
    }

    fn half_queue_bytes(&self) -> usize {
        self.bounds.queue_bytes_max / 2
    }

    /// Reserves a command's ack slot. Call it before proposing each command, in the order the client sent them.
    pub async fn begin_command(&self) -> AckOrderSlot {
        let permit = self.command_permits.clone().acquire_owned().await.expect("this semaphore is never closed");
        AckOrderSlot { number: self.acks.lock().reserve_slot(), permit }
    }

    /// Writes the ack once all earlier slots are acked. Commands are played in order, so a played one never waits.
    pub fn ack_command(&self, slot: AckOrderSlot, ack: AckHandle, body: Box<RawValue>) {
        let mut acks = self.acks.lock();
        let due = acks.fill_slot(slot.number, PendingAck { ack, body, permit: slot.permit });
        for PendingAck { ack, body, permit } in due {
            // An error means that the seat is gone, so nobody is waiting for the ack.
            _ = self.write_ack(ack, body);
            drop(permit);
        }
    }

    /// Waits until all of this seat's commands are acked. No new command starts while the permit is held.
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

    /// Ends the seat and cuts its transport.
    pub fn evict(&self) {
        self.vacate();
        self.cut_transport();
    }

    /// Ends the seat with a DISCONNECT packet, so that a stock client does not reconnect. If there is no socket yet,
    /// the task that attaches it must disconnect it: see [`Seat::is_disconnected`].
    pub fn disconnect(&self) {
        self.disconnected.store(true, Ordering::Release);
        let previous_stage = std::mem::replace(&mut *self.stage.lock(), SeatStage::Gone);
        self.stage_changed.notify_waiters();
        match previous_stage {
            // The stage must be unlocked here, because the socket's disconnect handler locks it.
            SeatStage::Live(live) => _ = socket_disconnect::disconnect_permanently(live.sink.socket().clone()),
            SeatStage::Waiting { .. } => {}
            // There is no socket left to send the packet to.
            SeatStage::Gone => self.cut_transport(),
        }
    }

    /// True if the server has disconnected the client permanently.
    pub fn is_disconnected(&self) -> bool {
        self.disconnected.load(Ordering::Acquire)
    }

    /// True if the client was cut off for reading too slowly.
    pub(crate) fn was_too_slow(&self) -> bool {
        self.was_too_slow.load(Ordering::Acquire)
    }

    /// Ends the seat, and leaves the transport open for its other namespaces.
    pub fn vacate(&self) {
        self.mark_gone(self.stage.lock());
    }

    /// Ends a seat whose client continues with another seat. Nothing that happens to this one can cut the transport.
    pub(super) fn unbind(&self) {
        *self.transport.lock() = None;
        self.vacate();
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

    /// True if no task has undertaken to attach a socket. A seat that ended without a transport stays unclaimed, so
    /// that its session is released if nobody ends it.
    pub fn is_unclaimed(&self) -> bool {
        let has_transport = self.transport.lock().is_some();
        match &*self.stage.lock() {
            SeatStage::Waiting { claimed, .. } => !claimed,
            SeatStage::Live(_) => false,
            SeatStage::Gone => !has_transport,
        }
    }

    /// True if the socket is closed but its transport is still open.
    pub fn has_left_namespace(&self) -> bool {
        if self.is_transport_closed() {
            return false;
        }
        matches!(&*self.stage.lock(), SeatStage::Live(live) if !live.sink.socket().connected())
    }

    /// True if the transport is closed, even if socketioxide does not know it yet.
    pub fn is_transport_closed(&self) -> bool {
        self.transport.lock().as_ref().is_some_and(Transport::is_closed)
    }

    pub fn transport(&self) -> Option<Transport> {
        self.transport.lock().clone()
    }
}

#[cfg(test)]
impl Seat {
    /// Takes the queued packets, formatted as the client would receive them.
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
