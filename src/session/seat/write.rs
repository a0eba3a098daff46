//! The methods that write events and acks to a seat, a socket's outgoing queue.
//!
//! A live seat sends a packet immediately, or *holds* an event briefly for a batch. A paused seat (see `pause`)
//! *defers* packets, and a seat that still waits for its socket or replay queues them.
//!
//! The `write_*` and `batch_*` methods lock the seat and choose among these. The `send_*` methods pass packets to a
//! live seat's socket.

use std::sync::atomic::Ordering;

use serde_json::value::RawValue;
use tokio::sync::OwnedSemaphorePermit;

use super::{LiveSeatSocket, Seat, SeatGone, SeatPacket, SeatStage, SeatWriteOutcome};
use crate::{
    session::offsets::EventEncodings,
    socketio::{
        AckHandle, EncodedEvent, SocketSink, SocketSinkError, adapter::PacketType, service::SEND_QUEUE_PACKETS_MAX,
        socket_sink::queue_flush_marker,
    },
    workarounds::preframed_events::BurstCache,
};

const SEAT_BATCHED_EVENTS_MAX: usize = 256;
/// An estimate of the bytes that an ack's packet adds to its body.
const ACK_OVERHEAD_BYTES: usize = 32;

impl Seat {
    pub fn write_event(&self, event: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> {
        self.write(SeatPacket::Event(event.clone()))
    }

    /// An unlogged event is ordered with the other packets, but never replayed.
    pub fn write_unlogged(&self, event: &EncodedEvent) -> Result<SeatWriteOutcome, SeatGone> {
        self.write_packet(event, PacketType::Event(None))
    }

    /// Like [`Seat::write_unlogged`], for an event or ack encoded by a worker.
    pub(crate) fn write_packet(&self, event: &EncodedEvent, kind: PacketType) -> Result<SeatWriteOutcome, SeatGone> {
        self.write(SeatPacket::Unlogged(event.clone(), kind))
    }

    /// Disconnects the client from the namespace permanently. Unlike [`Seat::disconnect`], it drops no earlier packets.
    /// The socket's disconnect handler runs with the seat locked, so it must not call the seat.
    pub(crate) fn write_disconnect(&self) {
        self.disconnected.store(true, Ordering::Release);
        // An error means that the client is already gone.
        _ = self.write(SeatPacket::Disconnect);
    }

    /// Writes an event from the log, or holds it briefly for a batch. Writing twenty packets at once takes little
    /// longer than writing one.
    pub fn batch_event(&self, event: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> {
        match self.hold_event(self.choose_event_encoding(event)) {
            Some(outcome) => Ok(outcome),
            None => self.write_event(event),
        }
    }

    pub fn batch_unlogged(&self, event: &EncodedEvent) -> Result<SeatWriteOutcome, SeatGone> {
        match self.hold_event(event) {
            Some(outcome) => Ok(outcome),
            None => self.write_unlogged(event),
        }
    }

    /// Marks the seat as needing a [`Seat::write_offset`]. Returns false if it was already marked.
    pub fn mark_offset_stale(&self) -> bool {
        !self.is_offset_stale.swap(true, Ordering::Relaxed)
    }

    /// Writes a `moim:offset`. A batch keeps only its last one, so offsets in a large room cost next to nothing.
    pub fn write_offset(&self, offset: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> {
        self.is_offset_stale.store(false, Ordering::Relaxed);
        if let SeatStage::Live(live) = &mut *self.stage.lock()
            && !live.is_paused()
            && !live.batched_events.is_empty()
        {
            live.replace_batched_offset(offset);
            return Ok(SeatWriteOutcome::Unchanged);
        }
        self.write(SeatPacket::Offset(offset.with_offset.clone()))
    }

    /// Returns `None` if the event cannot be held, and must be written instead.
    fn hold_event(&self, event: &EncodedEvent) -> Option<SeatWriteOutcome> {
        let SeatStage::Live(live) = &mut *self.stage.lock() else { return None };
        if live.is_paused() || live.batched_events.len() >= SEAT_BATCHED_EVENTS_MAX {
            return None;
        }
        let outcome = if live.batched_events.is_empty() { SeatWriteOutcome::Held } else { SeatWriteOutcome::Unchanged };
        live.move_reactions_to_batch();
        live.batched_events.push(event.clone());
        Some(outcome)
    }

    pub fn flush(&self) -> Result<SeatWriteOutcome, SeatGone> {
        self.flush_sharing_burst(&mut BurstCache::default())
    }

    /// Like [`Seat::flush`], but reuses the frames in `cache` if the previous seat held the same events.
    pub fn flush_sharing_burst(&self, cache: &mut BurstCache) -> Result<SeatWriteOutcome, SeatGone> {
        self.write_held_then_packet(None, cache)
    }

    pub fn write_ack(&self, ack: AckHandle, body: Box<RawValue>) -> Result<SeatWriteOutcome, SeatGone> {
        self.write(SeatPacket::Ack(ack, body))
    }

    /// Waits until the client has received most of its pending output (backpressure), and its commands are acked. Hold
    /// the permit until [`Seat::write_large_ack`] returns.
    pub(crate) async fn prepare_large_ack(&self) -> OwnedSemaphorePermit {
        self.wait_for_replay_end().await;
        self.wait_for_capacity().await;
        self.wait_until_commands_acked().await
    }

    /// Writes an ack that may exceed the queue's limit, ahead of any deferred packets. Call `prepare_large_ack` first.
    pub fn write_large_ack(&self, ack: AckHandle, body: &RawValue) -> Result<(), SeatGone> {
        let mut stage = self.stage.lock();
        let SeatStage::Live(live) = &mut *stage else { return Err(SeatGone) };
        let batch_sent = self.send_held(live, &mut BurstCache::default());
        let deferred_bytes = live.deferred.as_ref().map_or(0, |deferred| deferred.bytes);
        let written = batch_sent.and_then(|()| {
            live.sink.send_large_ack_ahead_of(deferred_bytes, ack, body).map_err(|error| self.handle_write_error(error))
        });
        if written.is_err() {
            self.mark_gone(stage);
        }
        written
    }

    /// Sends a droppable event. A seat without a socket drops it.
    pub fn write_volatile(&self, event: &EncodedEvent) {
        if let SeatStage::Live(live) = &*self.stage.lock() {
            live.sink.send_volatile(event);
        }
    }

    pub fn write_best_effort_event(&self, event: &EncodedEvent) {
        // An error can be ignored, because the socket is then closed anyway.
        if self.is_live() {
            _ = self.write_unlogged(event);
        }
    }

    /// Queues a flush marker behind everything emitted to the seat's WebSocket. Fails if the client is polling or has
    /// left.
    pub(crate) fn write_flush_marker(&self) -> Result<(), SeatGone> {
        let transport = self.transport().ok_or(SeatGone)?;
        let socket = self.socket().ok_or(SeatGone)?;
        self.flush()?;
        queue_flush_marker(&socket, &transport).map_err(|_| SeatGone)
    }

    fn write(&self, packet: SeatPacket) -> Result<SeatWriteOutcome, SeatGone> {
        self.write_held_then_packet(Some(packet), &mut BurstCache::default())
    }

    /// Without a packet, this only sends the held events.
    fn write_held_then_packet(
        &self,
        packet: Option<SeatPacket>,
        cache: &mut BurstCache,
    ) -> Result<SeatWriteOutcome, SeatGone> {
        let mut stage = self.stage.lock();
        let written = match &mut *stage {
            SeatStage::Gone => return Err(SeatGone),
            SeatStage::Live(LiveSeatSocket { deferred: Some(deferred), .. }) => {
                Ok(packet.map_or(SeatWriteOutcome::Unchanged, |packet| self.defer_packet(deferred, packet)))
            }
            SeatStage::Live(live) if self.allows_bursts() => {
                live.update_backlog();
                self.send_held_then_packet(live, packet, cache).map(|_| self.add_to_backlog(live))
            }
            SeatStage::Live(live) => self.send_held_then_packet(live, packet, cache),
            SeatStage::Waiting { queue, bytes, .. } => {
                let Some(packet) = packet else { return Ok(SeatWriteOutcome::Unchanged) };
                if *bytes > self.burst_limit() || queue.len() >= SEND_QUEUE_PACKETS_MAX {
                    Err(self.cut_slow_client("more messages arrived since it reconnected than its queue can hold"))
                } else {
                    *bytes += self.packet_bytes(&packet);
                    queue.push_back(packet);
                    Ok(self.burst_outcome(*bytes, queue.len()))
                }
            }
        };
        if written.is_err() {
            self.mark_gone(stage);
        }
        written
    }

    fn send_held_then_packet(
        &self,
        live: &mut LiveSeatSocket,
        packet: Option<SeatPacket>,
        cache: &mut BurstCache,
    ) -> Result<SeatWriteOutcome, SeatGone> {
        let is_half_full = |live: &LiveSeatSocket| live.sink.transport().queued_bytes() > self.half_queue_bytes();
        let was_half_full = is_half_full(live);
        self.send_held(live, cache)?;
        if let Some(packet) = packet {
            self.send_packet(&live.sink, packet)?;
        }
        Ok(if is_half_full(live) && !was_half_full { SeatWriteOutcome::HalfFull } else { SeatWriteOutcome::Unchanged })
    }

    pub(super) fn send_held(&self, live: &mut LiveSeatSocket, cache: &mut BurstCache) -> Result<(), SeatGone> {
        live.move_reactions_to_batch();
        live.batched_offset = None;
        live.sink
            .send_events(&std::mem::take(&mut live.batched_events), cache)
            .map_err(|error| self.handle_write_error(error))
    }

    pub(super) fn send_packet(&self, sink: &SocketSink, packet: SeatPacket) -> Result<(), SeatGone> {
        self.send_packet_with_extra_capacity(sink, packet, self.policy.burst_bytes)
    }

    /// The socket's queue may exceed its limit by `extra` bytes, until it is empty again.
    pub(super) fn send_packet_with_extra_capacity(
        &self,
        sink: &SocketSink,
        packet: SeatPacket,
        extra: usize,
    ) -> Result<(), SeatGone> {
        let send_event = |event: &EncodedEvent| sink.send_packet(event, PacketType::Event(None), extra);
        let done = match packet {
            SeatPacket::Event(event) => send_event(self.choose_event_encoding(&event)),
            SeatPacket::Offset(_) if !self.wants_offsets() => Ok(()),
            SeatPacket::Offset(event) => send_event(&event),
            SeatPacket::Unlogged(event, kind) => sink.send_packet(&event, kind, extra),
            SeatPacket::Ack(ack, body) => sink.send_ack(ack, &body),
            SeatPacket::Disconnect => sink.send_disconnect(),
        };
        done.map_err(|error| self.handle_write_error(error))
    }

    /// A slow client is counted only once, because the first error ends its seat.
    pub(super) fn handle_write_error(&self, error: SocketSinkError) -> SeatGone {
        match error {
            SocketSinkError::Full => self.cut_slow_client("its queue is full"),
            SocketSinkError::Closed => SeatGone,
        }
    }

    /// The client cannot be notified, because it is not reading.
    pub(super) fn cut_slow_client(&self, why: &str) -> SeatGone {
        self.was_too_slow.store(true, Ordering::Release);
        self.bounds.slow.inc();
        self.cut_transport();
        let sid = &self.holder.sid;
        let user = &self.user;
        let bound = self.bounds.queue_bytes_max;
        tracing::info!(
            ns = %self.ns, %sid, %user, bound,
            "a client reads too slowly. It is disconnected, and reconnects: {why}"
        );
        SeatGone
    }

    pub(super) fn event_bytes(&self, event: &EventEncodings) -> usize {
        event.with_offset.wire_bytes(self.ns.as_str())
    }

    pub(super) fn packet_bytes(&self, packet: &SeatPacket) -> usize {
        match packet {
            SeatPacket::Event(event) => self.event_bytes(event),
            SeatPacket::Unlogged(event, _) | SeatPacket::Offset(event) => event.wire_bytes(self.ns.as_str()),
            SeatPacket::Ack(_, body) => body.get().len() + ACK_OVERHEAD_BYTES,
            SeatPacket::Disconnect => 0,
        }
    }
}

impl LiveSeatSocket {
    fn is_paused(&self) -> bool {
        self.deferred.is_some()
    }

    fn replace_batched_offset(&mut self, offset: &EventEncodings) {
        self.move_reactions_to_batch();
        if let Some(earlier) = self.batched_offset {
            self.batched_events.remove(earlier);
        }
        self.batched_offset = Some(self.batched_events.len());
        self.batched_events.push(offset.with_offset.clone());
    }
}
