//! Writes packets to a seat's socket.

use serde_json::value::RawValue;

use super::{Fill, Gone, Live, Seat, SeatPacket, Stage};
use crate::{
    chat::wire::server_events::Played,
    socketio::{Ack, Encoded, Lost, Outlet},
    workarounds::{burst::LastBurst, flush_marker},
};

/// Maximum number of packets that may wait for a socket. `queue_bytes_max` limits their bytes. The seat is evicted if
/// either limit is exceeded.
const WAITING_MAX: usize = 16_384;
/// Maximum number of events that a seat holds before it writes them.
const HELD_MAX: usize = 256;

impl Seat {
    /// Writes an event of the log.
    pub fn event(&self, event: &Played) -> Result<Fill, Gone> {
        self.write(SeatPacket::Event(event.clone()))
    }

    /// Writes an event that the player makes but that is not an entry of the log. It is ordered with the other packets,
    /// and is not replayed.
    pub fn live(&self, event: &Encoded) -> Result<Fill, Gone> {
        self.write(SeatPacket::Live(event.clone()))
    }

    /// Writes an event of the log, or holds it briefly for a batch. Writing twenty packets at once takes little longer
    /// than writing one.
    pub fn event_soon(&self, event: &Played) -> Result<Fill, Gone> {
        self.hold(self.form_of(event)).map_or_else(|| self.event(event), Ok)
    }

    /// The same as [`Seat::write_unlogged`], but the event may be held briefly for a batch.
    pub fn live_soon(&self, event: &Encoded) -> Result<Fill, Gone> {
        self.hold(event).map_or_else(|| self.live(event), Ok)
    }

    /// Holds an event. `None` if the seat is not live, or its batch is full.
    fn hold(&self, event: &Encoded) -> Option<Fill> {
        let Stage::Live(Live { held, .. }) = &mut *self.stage.lock() else { return None };
        (held.len() < HELD_MAX).then(|| {
            held.push(event.clone());
            if held.len() == 1 { Fill::Held } else { Fill::Unchanged }
        })
    }

    /// Writes the events that the seat holds.
    pub fn flush(&self) -> Result<Fill, Gone> {
        self.flush_like(&mut LastBurst::default())
    }

    /// The same as [`Seat::flush`]. The seat shares the `last` burst if it holds the same events.
    pub fn flush_like(&self, last: &mut LastBurst) -> Result<Fill, Gone> {
        self.write_all(None, last)
    }

    /// Writes an ack.
    pub fn ack(&self, ack: Ack, answer: Box<RawValue>) -> Result<Fill, Gone> {
        self.write(SeatPacket::Ack(ack, answer))
    }

    /// Writes an ack that may be larger than the queue's limit. Call it after [`Seat::replay_finished`] and
    /// [`Seat::wait_for_capacity`].
    pub fn page(&self, ack: Ack, answer: &RawValue) -> Result<(), Gone> {
        let mut stage = self.stage.lock();
        let written = match &mut *stage {
            Stage::Live(live) => {
                let held = self.pass_held(live, &mut LastBurst::default());
                held.and_then(|()| live.outlet.page(ack, answer).map_err(|lost| self.count(lost)))
            }
            _ => return Err(Gone),
        };
        if written.is_err() {
            self.leave(stage);
        }
        written
    }

    /// Sends an event that may be lost. A seat without a socket drops it.
    pub fn volatile(&self, event: &Encoded) {
        if let Stage::Live(live) = &*self.stage.lock() {
            live.outlet.volatile(event);
        }
    }

    /// Writes an event that is not in the log, on a best-effort basis.
    pub fn notice(&self, event: &Encoded) {
        // An error needs no handling: the socket is closed then anyway.
        if self.is_live() {
            _ = self.live(event);
        }
    }

    /// Waits until everything that was emitted to the seat's WebSocket so far is written. The count of queued bytes
    /// does not show that, because it excludes the acks and events that handlers send to a single socket.
    pub async fn written(&self) -> Result<(), Gone> {
        let transport = self.transport().ok_or(Gone)?;
        let socket = self.socket().filter(|socket| socket.connected() && transport.is_websocket()).ok_or(Gone)?;
        self.flush()?;
        transport.substitute(flush_marker::remove(self.ns.as_str()));
        socket.emit(flush_marker::EVENT, &[(); 0]).map_err(|_| Gone)?;
        transport.unarmed().await;
        Ok(())
    }

    fn write(&self, packet: SeatPacket) -> Result<Fill, Gone> {
        self.write_all(Some(packet), &mut LastBurst::default())
    }

    /// Writes the held events, then this packet.
    fn write_all(&self, packet: Option<SeatPacket>, last: &mut LastBurst) -> Result<Fill, Gone> {
        let mut stage = self.stage.lock();
        let written = match &mut *stage {
            Stage::Gone => return Err(Gone),
            Stage::Live(live) => {
                let is_above = |live: &Live| live.outlet.transport().queued_bytes() > self.half();
                let was_above = is_above(live);
                let held = self.pass_held(live, last);
                let written = held.and_then(|()| packet.map_or(Ok(()), |packet| self.pass(&live.outlet, packet)));
                written.map(|()| if is_above(live) && !was_above { Fill::HalfFull } else { Fill::Unchanged })
            }
            Stage::Waiting { queue, bytes, .. } => {
                let Some(packet) = packet else { return Ok(Fill::Unchanged) };
                *bytes += self.size(&packet);
                queue.push_back(packet);
                let fits = *bytes <= self.bounds.queue_bytes_max && queue.len() <= WAITING_MAX;
                fits.then_some(Fill::Unchanged)
                    .ok_or_else(|| self.too_slow("more messages arrived since it reconnected than its queue can hold"))
            }
        };
        if written.is_err() {
            self.leave(stage);
        }
        written
    }

    fn pass_held(&self, live: &mut Live, last: &mut LastBurst) -> Result<(), Gone> {
        live.outlet.events(&std::mem::take(&mut live.held), last).map_err(|lost| self.count(lost))
    }

    pub(super) fn pass(&self, outlet: &Outlet, packet: SeatPacket) -> Result<(), Gone> {
        let done = match packet {
            SeatPacket::Event(event) => outlet.event(self.form_of(&event)),
            SeatPacket::Live(event) => outlet.event(&event),
            SeatPacket::Ack(ack, answer) => outlet.ack(ack, &answer),
        };
        done.map_err(|lost| self.count(lost))
    }

    /// Handles an error of the outlet. A slow client is counted once, because its seat ends with the first error.
    fn count(&self, lost: Lost) -> Gone {
        match lost {
            Lost::Full => self.too_slow("its queue is full"),
            Lost::Closed => Gone,
        }
    }

    /// Cuts the transport and logs the reason for operators. The client does not read, so it cannot be notified.
    fn too_slow(&self, why: &str) -> Gone {
        self.bounds.slow.inc();
        self.cut();
        let (sid, user, bound) = (&self.holder.sid, &self.user, self.bounds.queue_bytes_max);
        tracing::info!(%sid, %user, bound, "a client reads too slowly. It is disconnected, and recovers: {why}");
        Gone
    }

    pub(super) fn size(&self, packet: &SeatPacket) -> usize {
        match packet {
            SeatPacket::Event(event) => event.with_offset.bytes(self.ns.as_str()),
            SeatPacket::Live(event) => event.bytes(self.ns.as_str()),
            SeatPacket::Ack(_, answer) => answer.get().len() + 32,
        }
    }
}
