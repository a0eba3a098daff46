//! Packets on their way to a seat's socket.

use serde_json::value::RawValue;

use super::{Fill, Gone, Live, Played, Seat, SeatPacket, Stage};
use crate::socketio::{Ack, Encoded, Lost, Outlet, service};

/// Largest number of packets that may wait for a socket. `queue_bytes_max` limits their bytes. The seat is let go if one
/// of the limits is exceeded.
const WAITING_MAX: usize = 16_384;
/// Largest number of events that a seat holds before it writes them.
const HELD_MAX: usize = 256;

impl Seat {
    /// Writes an event of the log.
    pub fn event(&self, event: &Played) -> Result<Fill, Gone> {
        self.write(SeatPacket::Event(event.clone()))
    }

    /// Writes an event that the player makes but that is no entry of the log. It keeps its place in the order and is
    /// not replayed.
    pub fn live(&self, event: &Encoded) -> Result<Fill, Gone> {
        self.write(SeatPacket::Live(event.clone()))
    }

    /// Writes an event of the log, or holds it for a moment. Writing twenty packets at once takes little longer than
    /// writing one.
    pub fn event_soon(&self, event: &Played) -> Result<Fill, Gone> {
        self.write_soon(SeatPacket::Event(event.clone()))
    }

    /// The same as [`Seat::live`], but the event may be held for a moment.
    pub fn live_soon(&self, event: &Encoded) -> Result<Fill, Gone> {
        self.write_soon(SeatPacket::Live(event.clone()))
    }

    fn write_soon(&self, packet: SeatPacket) -> Result<Fill, Gone> {
        if let Stage::Live(live) = &mut *self.stage.lock()
            && live.held.len() < HELD_MAX
        {
            live.held.push(packet);
            return Ok(if live.held.len() == 1 { Fill::Held } else { Fill::Unchanged });
        }
        self.write(packet)
    }

    /// Writes the events that the seat holds.
    pub fn flush(&self) -> Result<Fill, Gone> {
        self.write_all(None)
    }

    /// Writes the answer to a request.
    pub fn ack(&self, ack: Ack, answer: Box<RawValue>) -> Result<Fill, Gone> {
        self.write(SeatPacket::Ack(ack, answer))
    }

    /// Writes an answer that may be larger than the queue's limit. Call it after [`Seat::settled`] and
    /// [`Seat::eased`].
    pub fn page(&self, ack: Ack, answer: &RawValue) -> Result<(), Gone> {
        let mut stage = self.stage.lock();
        let written = match &mut *stage {
            Stage::Live(live) => {
                let held = live.held.drain(..).try_for_each(|packet| self.pass(&live.outlet, packet));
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

    /// Writes an event that is not in the log but should arrive if possible.
    pub fn notice(&self, event: &Encoded) {
        // An error needs no handling: the socket is closed then anyway.
        if self.is_live() {
            _ = self.live(event);
        }
    }

    /// Waits until everything that was emitted to the seat's WebSocket so far is written. The count of queued bytes cannot tell
    /// that, because it leaves out the acks and events that handlers send to a single socket.
    pub async fn written(&self) -> Result<(), Gone> {
        /// Event that marks the end. It is removed before it reaches the client.
        const LAST: &str = "moim:last";
        let transport = self.transport().ok_or(Gone)?;
        let socket = self.socket().filter(|socket| socket.connected() && transport.is_websocket()).ok_or(Gone)?;
        self.flush()?;
        transport.arm(service::bare_event(self.ns.as_str(), LAST), Vec::new());
        socket.emit(LAST, &[(); 0]).map_err(|_| Gone)?;
        transport.unarmed().await;
        Ok(())
    }

    fn write(&self, packet: SeatPacket) -> Result<Fill, Gone> {
        self.write_all(Some(packet))
    }

    /// Writes the held events, then this packet.
    fn write_all(&self, packet: Option<SeatPacket>) -> Result<Fill, Gone> {
        let mut stage = self.stage.lock();
        let written = match &mut *stage {
            Stage::Gone => return Err(Gone),
            Stage::Live(Live { outlet, held }) => {
                let above = || outlet.transport().queued_bytes() > self.half();
                let was_above = above();
                let fill = || if above() && !was_above { Fill::HalfFull } else { Fill::Unchanged };
                held.drain(..).chain(packet).try_for_each(|packet| self.pass(outlet, packet)).map(|()| fill())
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

    pub(super) fn pass(&self, outlet: &Outlet, packet: SeatPacket) -> Result<(), Gone> {
        let done = match packet {
            SeatPacket::Event(event) => outlet.event(self.form_of(&event)),
            SeatPacket::Live(event) => outlet.event(&event),
            SeatPacket::Ack(ack, answer) => outlet.ack(ack, &answer),
        };
        done.map_err(|lost| self.count(lost))
    }

    /// Counts a slow client. Each is counted once, because its seat ends with the outlet's first error.
    fn count(&self, lost: Lost) -> Gone {
        match lost {
            Lost::Full => self.too_slow("its queue is full"),
            Lost::Closed => Gone,
        }
    }

    /// Cuts the transport and logs the reason for operators. The client does not read, so it cannot be told.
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
