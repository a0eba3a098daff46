//! Gives a seat its socket, and writes the replay and then all waiting packets to it.

use super::{LiveSeatSocket, Seat, SeatGone, SeatPacket, SeatStage};
use crate::{
    session::offsets::EventEncodings,
    socketio::{EncodedEvent, SocketSink},
};

impl Seat {
    /// Claims the seat for the task that will give it its socket. Only the first call succeeds.
    pub fn claim(&self) -> Result<(), SeatGone> {
        match &mut *self.stage.lock() {
            SeatStage::Waiting { claimed, .. } if !*claimed => {
                *claimed = true;
                Ok(())
            }
            _ => Err(SeatGone),
        }
    }

    /// Attaches the socket, after [`Seat::claim`]. Writes `ready` if there is one, then the replay, then the packets
    /// that were queued meanwhile, no faster than the stream sends them (backpressure). Then the seat is live.
    pub async fn attach_socket(
        &self,
        sink: SocketSink,
        ready: Option<&EncodedEvent>,
        replay: Vec<EventEncodings>,
    ) -> Result<(), SeatGone> {
        if matches!(*self.stage.lock(), SeatStage::Gone) {
            return Err(SeatGone);
        }
        if self.write_replay(&sink, ready, replay).await.is_err() {
            self.vacate();
            return Err(SeatGone);
        }
        self.flush_queue_and_go_live(sink).await
    }

    /// Attaches the socket without backpressure: the replay and the waiting packets get extra capacity in the socket's queue.
    /// Does nothing if the seat has ended.
    pub(crate) fn attach_socket_at_once(&self, sink: SocketSink, replay: Vec<EventEncodings>) {
        let mut stage = self.stage.lock();
        let SeatStage::Waiting { queue, .. } = &mut *stage else { return };
        let packets: Vec<SeatPacket> = replay.into_iter().map(SeatPacket::Event).chain(queue.drain(..)).collect();
        let extra = packets.iter().map(|packet| self.packet_bytes(packet)).sum();
        for packet in packets {
            if self.send_packet_with_extra_capacity(&sink, packet, extra).is_err() {
                return self.mark_gone(stage);
            }
        }
        self.go_live(&mut stage, sink);
    }

    fn go_live(&self, stage: &mut SeatStage, sink: SocketSink) {
        *stage = SeatStage::Live(LiveSeatSocket {
            sink,
            batched_events: Vec::new(),
            batched_offset: None,
            merged_reactions: Vec::new(),
            deferred: None,
        });
        self.stage_changed.notify_waiters();
    }

    async fn write_replay(
        &self,
        sink: &SocketSink,
        ready: Option<&EncodedEvent>,
        replay: Vec<EventEncodings>,
    ) -> Result<(), SeatGone> {
        if let Some(ready) = ready {
            sink.send_event(ready).map_err(|_| SeatGone)?;
        }
        for packet in replay.into_iter().map(SeatPacket::Event) {
            sink.transport().wait_until_drained(self.queue_limit_for_packet(&packet)).await;
            self.send_packet(sink, packet)?;
        }
        Ok(())
    }

    /// Maximum queue size at which this packet may be added: half the limit, less if the packet needs more than the
    /// other half.
    fn queue_limit_for_packet(&self, packet: &SeatPacket) -> usize {
        self.half_queue_bytes().min(self.bounds.queue_bytes_max.saturating_sub(self.packet_bytes(packet)))
    }

    /// Moves the queued packets to the socket in batches, so that the player can add more in between. The last batch
    /// makes the seat live.
    async fn flush_queue_and_go_live(&self, sink: SocketSink) -> Result<(), SeatGone> {
        loop {
            let threshold = {
                let mut stage = self.stage.lock();
                let SeatStage::Waiting { queue, bytes, .. } = &mut *stage else { return Err(SeatGone) };
                let fits =
                    |packet: &mut SeatPacket| sink.transport().queued_bytes() <= self.queue_limit_for_packet(packet);
                while let Some(packet) = queue.pop_front_if(fits) {
                    *bytes = bytes.saturating_sub(self.packet_bytes(&packet));
                    if self.send_packet(&sink, packet).is_err() {
                        self.mark_gone(stage);
                        return Err(SeatGone);
                    }
                }
                let Some(next) = queue.front() else {
                    self.go_live(&mut stage, sink);
                    return Ok(());
                };
                self.queue_limit_for_packet(next)
            };
            sink.transport().wait_until_drained(threshold).await;
        }
    }
}
