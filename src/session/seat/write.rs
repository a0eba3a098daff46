//! Writes packets to a seat's socket.

use std::sync::atomic::Ordering;

use serde_json::value::RawValue;

use super::{LiveSeatSocket, Seat, SeatGone, SeatPacket, SeatStage, SeatWriteOutcome};
use crate::{
    session::offsets::EventEncodings,
    socketio::{AckHandle, EncodedEvent, SocketSink, SocketSinkError, socket_sink::queue_flush_marker},
    workarounds::preframed_events::BurstCache,
};

/// Maximum number of packets that may wait for a socket. `queue_bytes_max` limits their bytes. The seat is evicted if
/// either limit is exceeded.
const SEAT_WAITING_PACKETS_MAX: usize = 16_384;
/// Maximum number of events that a seat holds before it writes them.
const SEAT_BATCHED_EVENTS_MAX: usize = 256;

impl Seat {
    /// Writes an event of the log.
    pub fn write_event(&self, event: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> {
        self.write(SeatPacket::Event(event.clone()))
    }

    /// Writes an event that the player makes but that is not an entry of the log. It is ordered with the other packets,
    /// and is not replayed.
    pub fn write_unlogged(&self, event: &EncodedEvent) -> Result<SeatWriteOutcome, SeatGone> {
        self.write(SeatPacket::Unlogged(event.clone()))
    }

    /// Writes an event of the log, or holds it briefly for a batch. Writing twenty packets at once takes little longer
    /// than writing one.
    pub fn batch_event(&self, event: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> {
        self.hold_event(self.choose_event_encoding(event)).map_or_else(|| self.write_event(event), Ok)
    }

    /// The same as [`Seat::write_unlogged`], but the event may be held briefly for a batch.
    pub fn batch_unlogged(&self, event: &EncodedEvent) -> Result<SeatWriteOutcome, SeatGone> {
        self.hold_event(event).map_or_else(|| self.write_unlogged(event), Ok)
    }

    /// Records that the seat needs a [`Seat::write_offset`]. Returns false if that was known.
    pub fn mark_offset_stale(&self) -> bool {
        !self.is_offset_stale.swap(true, Ordering::Relaxed)
    }

    /// Writes a `moim:offset`. A batch needs only its last one, so the offsets of a large room cost next to nothing.
    pub fn write_offset(&self, offset: &EventEncodings) -> Result<SeatWriteOutcome, SeatGone> {
        self.is_offset_stale.store(false, Ordering::Relaxed);
        if let SeatStage::Live(live @ LiveSeatSocket { deferred: None, .. }) = &mut *self.stage.lock()
            && !live.batched_events.is_empty()
        {
            live.end_merging();
            let LiveSeatSocket { batched_events, batched_offset, .. } = live;
            if let Some(earlier) = *batched_offset {
                batched_events.remove(earlier);
            }
            *batched_offset = Some(batched_events.len());
            batched_events.push(offset.with_offset.clone());
            return Ok(SeatWriteOutcome::Unchanged);
        }
        self.write(SeatPacket::Offset(offset.with_offset.clone()))
    }

    /// Holds an event. `None` if the seat is not live, is paused, or its batch is full.
    fn hold_event(&self, event: &EncodedEvent) -> Option<SeatWriteOutcome> {
        let SeatStage::Live(live @ LiveSeatSocket { deferred: None, .. }) = &mut *self.stage.lock() else {
            return None;
        };
        let batched = live.batched_events.len();
        (batched < SEAT_BATCHED_EVENTS_MAX).then(|| {
            live.end_merging();
            live.batched_events.push(event.clone());
            if batched == 0 { SeatWriteOutcome::Held } else { SeatWriteOutcome::Unchanged }
        })
    }

    /// Writes the events that the seat holds.
    pub fn flush(&self) -> Result<SeatWriteOutcome, SeatGone> {
        self.flush_sharing_burst(&mut BurstCache::default())
    }

    /// The same as [`Seat::flush`]. The seat shares the `last` burst if it holds the same events.
    pub fn flush_sharing_burst(&self, last: &mut BurstCache) -> Result<SeatWriteOutcome, SeatGone> {
        self.write_held_then_packet(None, last)
    }

    /// Writes an ack.
    pub fn write_ack(&self, ack: AckHandle, body: Box<RawValue>) -> Result<SeatWriteOutcome, SeatGone> {
        self.write(SeatPacket::Ack(ack, body))
    }

    /// Writes an ack that may be larger than the queue's limit. Call it after [`Seat::wait_for_replay_end`] and
    /// [`Seat::wait_for_capacity`].
    pub fn write_large_ack(&self, ack: AckHandle, body: &RawValue) -> Result<(), SeatGone> {
        let mut stage = self.stage.lock();
        let written = match &mut *stage {
            SeatStage::Live(live) => {
                let held = self.send_held(live, &mut BurstCache::default());
                let waiting = live.deferred.as_ref().map_or(0, |deferred| deferred.bytes);
                held.and_then(|()| {
                    live.sink.send_large_ack_ahead_of(waiting, ack, body).map_err(|lost| self.handle_write_error(lost))
                })
            }
            _ => return Err(SeatGone),
        };
        if written.is_err() {
            self.mark_gone(stage);
        }
        written
    }

    /// Sends an event that may be lost. A seat without a socket drops it.
    pub fn write_volatile(&self, event: &EncodedEvent) {
        if let SeatStage::Live(live) = &*self.stage.lock() {
            live.sink.send_volatile(event);
        }
    }

    /// Writes an event that is not in the log, on a best-effort basis.
    pub fn write_best_effort_event(&self, event: &EncodedEvent) {
        // An error needs no handling: the socket is closed then anyway.
        if self.is_live() {
            _ = self.write_unlogged(event);
        }
    }

    /// Waits until everything that was emitted to the seat's WebSocket so far is written. The count of queued bytes
    /// does not show that, because it excludes the acks and events that handlers send to a single socket.
    pub async fn wait_until_written(&self) -> Result<(), SeatGone> {
        let transport = self.transport().ok_or(SeatGone)?;
        let socket = self.socket().ok_or(SeatGone)?;
        self.flush()?;
        queue_flush_marker(&socket, &transport).map_err(|_| SeatGone)?;
        transport.wait_for_outbound_edits().await;
        Ok(())
    }

    fn write(&self, packet: SeatPacket) -> Result<SeatWriteOutcome, SeatGone> {
        self.write_held_then_packet(Some(packet), &mut BurstCache::default())
    }

    /// Writes the held events, then this packet.
    fn write_held_then_packet(
        &self,
        packet: Option<SeatPacket>,
        last: &mut BurstCache,
    ) -> Result<SeatWriteOutcome, SeatGone> {
        let mut stage = self.stage.lock();
        let written = match &mut *stage {
            SeatStage::Gone => return Err(SeatGone),
            SeatStage::Live(LiveSeatSocket { deferred: Some(deferred), .. }) => {
                Ok(packet.map_or(SeatWriteOutcome::Unchanged, |packet| self.defer_packet(deferred, packet)))
            }
            SeatStage::Live(live) => {
                let is_above = |live: &LiveSeatSocket| live.sink.transport().queued_bytes() > self.half_queue_bytes();
                let was_above = is_above(live);
                let held = self.send_held(live, last);
                let written = held.and_then(|()| packet.map_or(Ok(()), |packet| self.send_packet(&live.sink, packet)));
                written.map(|()| {
                    if is_above(live) && !was_above { SeatWriteOutcome::HalfFull } else { SeatWriteOutcome::Unchanged }
                })
            }
            SeatStage::Waiting { queue, bytes, .. } => {
                let Some(packet) = packet else { return Ok(SeatWriteOutcome::Unchanged) };
                *bytes += self.packet_bytes(&packet);
                queue.push_back(packet);
                let fits = *bytes <= self.bounds.queue_bytes_max && queue.len() <= SEAT_WAITING_PACKETS_MAX;
                fits.then_some(SeatWriteOutcome::Unchanged).ok_or_else(|| {
                    self.cut_slow_client("more messages arrived since it reconnected than its queue can hold")
                })
            }
        };
        if written.is_err() {
            self.mark_gone(stage);
        }
        written
    }

    pub(super) fn send_held(&self, live: &mut LiveSeatSocket, last: &mut BurstCache) -> Result<(), SeatGone> {
        live.end_merging();
        live.batched_offset = None;
        live.sink
            .send_events(&std::mem::take(&mut live.batched_events), last)
            .map_err(|lost| self.handle_write_error(lost))
    }

    pub(super) fn send_packet(&self, sink: &SocketSink, packet: SeatPacket) -> Result<(), SeatGone> {
        let done = match packet {
            SeatPacket::Event(event) => sink.send_event(self.choose_event_encoding(&event)),
            SeatPacket::Offset(_) if !self.wants_offsets() => Ok(()),
            SeatPacket::Unlogged(event) | SeatPacket::Offset(event) => sink.send_event(&event),
            SeatPacket::Ack(ack, body) => sink.send_ack(ack, &body),
        };
        done.map_err(|lost| self.handle_write_error(lost))
    }

    /// Handles an error of the sink. A slow client is counted once, because its seat ends with the first error.
    fn handle_write_error(&self, lost: SocketSinkError) -> SeatGone {
        match lost {
            SocketSinkError::Full => self.cut_slow_client("its queue is full"),
            SocketSinkError::Closed => SeatGone,
        }
    }

    /// Cuts the transport and logs the reason for operators. The client does not read, so it cannot be notified.
    fn cut_slow_client(&self, why: &str) -> SeatGone {
        self.bounds.slow.inc();
        self.cut_transport();
        let (sid, user, bound) = (&self.holder.sid, &self.user, self.bounds.queue_bytes_max);
        tracing::info!(%sid, %user, bound, "a client reads too slowly. It is disconnected, and recovers: {why}");
        SeatGone
    }

    pub(super) fn packet_bytes(&self, packet: &SeatPacket) -> usize {
        match packet {
            SeatPacket::Event(event) => event.with_offset.wire_bytes(self.ns.as_str()),
            SeatPacket::Unlogged(event) | SeatPacket::Offset(event) => event.wire_bytes(self.ns.as_str()),
            SeatPacket::Ack(_, body) => body.get().len() + 32,
        }
    }
}
