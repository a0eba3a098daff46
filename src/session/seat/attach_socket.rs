//! Attaches a socket to its seat: writes the replay, then the packets queued in the meantime, and makes the seat live.

use super::{LiveSeatSocket, Seat, SeatGone, SeatPacket, SeatStage};
use crate::{
    session::offsets::EventEncodings,
    socketio::{EncodedEvent, SocketSink},
    workarounds::preframed_events::BurstCache,
};

impl Seat {
    /// Claims the seat for the task that will attach its socket. Only the first call succeeds.
    pub fn claim(&self) -> Result<(), SeatGone> {
        match &mut *self.stage.lock() {
            SeatStage::Waiting { claimed, .. } if !*claimed => {
                *claimed = true;
                Ok(())
            }
            _ => Err(SeatGone),
        }
    }

    /// Attaches the socket, after [`Seat::claim`]. Writes `ready` if given, the replay, and then the queued packets, no
    /// faster than the stream sends them (backpressure). The seat is then live.
    pub async fn attach_socket(
        &self,
        sink: SocketSink,
        ready: Option<&EncodedEvent>,
        replay: Vec<EventEncodings>,
    ) -> Result<(), SeatGone> {
        self.attach_socket_with(sink, ready.cloned().as_slice(), replay).await
    }

    /// Like [`Seat::attach_socket`], with any number of events before the replay. They are written as one burst if
    /// possible, so that they arrive together.
    pub(crate) async fn attach_socket_with(
        &self,
        sink: SocketSink,
        first_events: &[EncodedEvent],
        replay: Vec<EventEncodings>,
    ) -> Result<(), SeatGone> {
        if matches!(*self.stage.lock(), SeatStage::Gone) {
            return Err(SeatGone);
        }
        if self.write_replay(&sink, first_events, replay).await.is_err() {
            self.vacate();
            return Err(SeatGone);
        }
        self.flush_queue_and_go_live(sink).await
    }

    /// Attaches the socket without backpressure, by giving its queue extra capacity for the replay and the queued
    /// packets. Does nothing if the seat has ended.
    pub(crate) fn attach_socket_at_once(&self, sink: SocketSink, replay: Vec<EventEncodings>) {
        let mut stage = self.stage.lock();
        let SeatStage::Waiting { queue, .. } = &mut *stage else { return };
        let replay_bytes: usize = replay.iter().map(|event| self.event_bytes(event)).sum();
        let extra = replay_bytes + queue.iter().map(|packet| self.packet_bytes(packet)).sum::<usize>();
        let sent = self.send_replayed(&sink, &replay, extra).and_then(|()| {
            queue.drain(..).try_for_each(|packet| self.send_packet_with_extra_capacity(&sink, packet, extra))
        });
        match sent {
            Ok(()) => self.go_live(&mut stage, sink),
            Err(SeatGone) => self.mark_gone(stage),
        }
    }

    fn go_live(&self, stage: &mut SeatStage, sink: SocketSink) {
        *stage = SeatStage::Live(LiveSeatSocket {
            sink,
            batched_events: Vec::new(),
            batched_offset: None,
            merged_reactions: Vec::new(),
            deferred: None,
            backlog: None,
        });
        self.stage_changed.notify_waiters();
    }

    async fn write_replay(
        &self,
        sink: &SocketSink,
        first_events: &[EncodedEvent],
        replay: Vec<EventEncodings>,
    ) -> Result<(), SeatGone> {
        sink.send_events(first_events, &mut BurstCache::default()).map_err(|_| SeatGone)?;
        let mut unsent = replay.as_slice();
        while !unsent.is_empty() {
            let (count, bytes) = self.next_replay_part(unsent);
            let (part, rest) = unsent.split_at(count);
            sink.transport().wait_until_drained(self.queue_limit_before(bytes)).await;
            self.send_replayed(sink, part, self.policy.burst_bytes)?;
            unsent = rest;
        }
        Ok(())
    }

    /// The number and size of the events to write next: at least one, and as many as fit in an eighth of the queue.
    fn next_replay_part(&self, unsent: &[EventEncodings]) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        for event_bytes in unsent.iter().map(|event| self.event_bytes(event)) {
            if count > 0 && bytes + event_bytes > self.bounds.queue_bytes_max / 8 {
                break;
            }
            count += 1;
            bytes += event_bytes;
        }
        (count, bytes)
    }

    fn send_replayed(&self, sink: &SocketSink, events: &[EventEncodings], extra: usize) -> Result<(), SeatGone> {
        let events = Vec::from_iter(events.iter().map(|event| self.choose_event_encoding(event)));
        sink.send_together(&events, extra).map_err(|error| self.handle_write_error(error))
    }

    /// The largest queue to which `bytes` may be added: half the limit, or less if they need more than the other half.
    fn queue_limit_before(&self, bytes: usize) -> usize {
        self.half_queue_bytes().min(self.bounds.queue_bytes_max.saturating_sub(bytes))
    }

    /// Moves the queued packets to the socket in batches, so that the player can add more in between. The last batch
    /// makes the seat live.
    async fn flush_queue_and_go_live(&self, sink: SocketSink) -> Result<(), SeatGone> {
        loop {
            let queue_limit = {
                let mut stage = self.stage.lock();
                let SeatStage::Waiting { queue, bytes, .. } = &mut *stage else { return Err(SeatGone) };
                let limit_before = |packet: &SeatPacket| self.queue_limit_before(self.packet_bytes(packet));
                let fits = |packet: &mut SeatPacket| sink.transport().queued_bytes() <= limit_before(packet);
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
                limit_before(next)
            };
            sink.transport().wait_until_drained(queue_limit).await;
        }
    }
}
