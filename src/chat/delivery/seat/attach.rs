//! Gives a seat its socket, and writes the replay and then all waiting packets to it.

use super::{Gone, Live, Seat, SeatPacket, Stage};
use crate::{
    chat::wire::server_events::Played,
    socketio::{Encoded, Outlet},
};

impl Seat {
    /// Claims the seat for the task that will give it its socket. Only the first call succeeds.
    pub fn claim(&self) -> Result<(), Gone> {
        match &mut *self.stage.lock() {
            Stage::Waiting { taken, .. } if !*taken => {
                *taken = true;
                Ok(())
            }
            _ => Err(Gone),
        }
    }

    /// Attaches the socket, after [`Seat::claim`]. Writes `ready` if there is one, then the replay, then the packets
    /// that were queued meanwhile, no faster than the stream sends them (backpressure). Then the seat is live.
    pub async fn take(&self, outlet: Outlet, ready: Option<&Encoded>, replay: Vec<Played>) -> Result<(), Gone> {
        if matches!(*self.stage.lock(), Stage::Gone) {
            return Err(Gone);
        }
        if self.replay(&outlet, ready, replay).await.is_err() {
            self.vacate();
            return Err(Gone);
        }
        self.go_live(outlet).await
    }

    async fn replay(&self, outlet: &Outlet, ready: Option<&Encoded>, replay: Vec<Played>) -> Result<(), Gone> {
        ready.map_or(Ok(()), |ready| outlet.event(ready)).map_err(|_| Gone)?;
        for packet in replay.into_iter().map(SeatPacket::Event) {
            outlet.transport().drained(self.room_for(&packet)).await;
            self.pass(outlet, packet)?;
        }
        Ok(())
    }

    /// Maximum queue size at which this packet may be added: half the limit, less if the packet needs more than the
    /// other half.
    fn room_for(&self, packet: &SeatPacket) -> usize {
        self.half().min(self.bounds.queue_bytes_max.saturating_sub(self.size(packet)))
    }

    /// Moves the queued packets to the socket in batches, so that the player can add more in between. The last batch
    /// makes the seat live.
    async fn go_live(&self, outlet: Outlet) -> Result<(), Gone> {
        loop {
            let room = {
                let mut stage = self.stage.lock();
                let Stage::Waiting { queue, bytes, .. } = &mut *stage else { return Err(Gone) };
                let fits = |packet: &mut SeatPacket| outlet.transport().queued_bytes() <= self.room_for(packet);
                while let Some(packet) = queue.pop_front_if(fits) {
                    *bytes -= self.size(&packet).min(*bytes);
                    if self.pass(&outlet, packet).is_err() {
                        self.leave(stage);
                        return Err(Gone);
                    }
                }
                let Some(next) = queue.front() else {
                    *stage = Stage::Live(Live { outlet, held: Vec::new() });
                    self.settled.notify_waiters();
                    return Ok(());
                };
                self.room_for(next)
            };
            outlet.transport().drained(room).await;
        }
    }
}
