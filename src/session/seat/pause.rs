//! Pauses a seat (a socket's outgoing queue), so that a read's result can be inserted at the right position among its
//! events. Packets are deferred until the reader has encoded the result. A pause never depends on the client, so it is
//! short.

use std::sync::Arc;

use super::{LiveSeatSocket, Seat, SeatPacket, SeatStage, SeatWriteOutcome};
use crate::workarounds::preframed_events::BurstCache;

/// Keeps a seat paused until dropped. Only [`Seat::write_large_ack`] and volatile events get through.
pub struct PausedSeat(Arc<Seat>);

#[derive(Default)]
pub(super) struct DeferredPackets {
    packets: Vec<SeatPacket>,
    pub bytes: usize,
}

impl Seat {
    pub(crate) fn pause(self: Arc<Self>) -> PausedSeat {
        if let SeatStage::Live(live) = &mut *self.stage.lock() {
            live.deferred.get_or_insert_default();
        }
        PausedSeat(self)
    }

    /// Defers a packet. Once the deferred packets would fill half of the queue, the player waits (backpressure).
    pub(super) fn defer_packet(&self, deferred: &mut DeferredPackets, packet: SeatPacket) -> SeatWriteOutcome {
        deferred.bytes += self.packet_bytes(&packet);
        deferred.packets.push(packet);
        if deferred.bytes > self.half_queue_bytes() { SeatWriteOutcome::HalfFull } else { SeatWriteOutcome::Unchanged }
    }

    pub(super) async fn wait_for_pause_end(&self) {
        self.wait_while_stage(|stage| matches!(stage, SeatStage::Live(LiveSeatSocket { deferred: Some(_), .. }))).await;
    }
}

impl Drop for PausedSeat {
    fn drop(&mut self) {
        let seat = &self.0;
        let mut stage = seat.stage.lock();
        let SeatStage::Live(live) = &mut *stage else { return };
        let mut deferred = live.deferred.take().unwrap_or_default().packets.into_iter();
        let batch_sent = seat.send_held(live, &mut BurstCache::default());
        let all_sent = batch_sent.and_then(|()| deferred.try_for_each(|packet| seat.send_packet(&live.sink, packet)));
        match all_sent {
            Ok(()) => seat.stage_changed.notify_waiters(),
            Err(_) => seat.mark_gone(stage),
        }
    }
}
