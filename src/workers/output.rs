//! The packets for one socket. They wait until socketioxide has written its CONNECT reply.

use std::{mem, sync::Arc};

use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::time::timeout;

use crate::{
    client::{Transport, pending_work_tracker::JobGuard},
    session::graceful_close::SOCKET_FLUSH_TIMEOUT,
    socketio::{EncodedEvent, SocketSink, SocketSinkError, adapter::PacketType, service::SEND_QUEUE_PACKETS_MAX},
    workarounds::flush_marker,
};

/// Largest size of the packets that wait for a socket's CONNECT reply.
const PENDING_BYTES_MAX: usize = 32 << 20;

pub struct SocketOutput {
    pub transport: Transport,
    slow_consumers: IntCounter,
    stage: Mutex<Stage>,
}

enum Stage {
    Pending(PendingPackets),
    Open(SocketSink),
}

#[derive(Default)]
struct PendingPackets {
    packets: Vec<(EncodedEvent, PacketType)>,
    bytes: usize,
    ends_with_disconnect: bool,
    /// Makes [`flush`] wait for these packets.
    _job: Option<JobGuard>,
}

impl SocketOutput {
    pub fn new(transport: Transport, slow_consumers: IntCounter) -> Arc<Self> {
        Arc::new(Self { transport, slow_consumers, stage: Mutex::new(Stage::Pending(PendingPackets::default())) })
    }

    /// Queues a packet. A full queue cuts the transport, so that a client never misses a packet unnoticed.
    pub fn send(&self, event: &EncodedEvent, kind: PacketType) {
        match &mut *self.stage.lock() {
            Stage::Open(sink) => self.write(sink, event, kind, 0),
            Stage::Pending(pending)
                if pending.packets.len() >= SEND_QUEUE_PACKETS_MAX || pending.bytes > PENDING_BYTES_MAX =>
            {
                self.transport.cut()
            }
            Stage::Pending(pending) => {
                pending.bytes += event.wire_bytes("/");
                pending.packets.push((event.clone(), kind));
            }
        }
    }

    /// Disconnects the client from the namespace permanently, after all earlier packets.
    pub fn disconnect(&self) {
        match &mut *self.stage.lock() {
            Stage::Open(sink) => self.write_disconnect(sink),
            Stage::Pending(pending) => pending.ends_with_disconnect = true,
        }
    }

    /// Records that the CONNECT reply is on its way.
    pub fn mark_accepted(&self) {
        self.change_pending(|pending| pending._job = Some(self.transport.app_work().handlers.begin()));
    }

    /// Puts the events that the client has missed before those that wait.
    pub fn prepend(&self, missed: impl Iterator<Item = EncodedEvent>) {
        self.change_pending(|pending| _ = pending.packets.splice(..0, missed.map(|it| (it, PacketType::Event(None)))));
    }

    pub fn discard_pending(&self) {
        self.change_pending(|pending| *pending = PendingPackets::default());
    }

    /// Writes the packets that wait. They get extra capacity, because the client could not read them so far.
    pub fn open(&self, sink: SocketSink) {
        let mut stage = self.stage.lock();
        let Stage::Pending(pending) = &mut *stage else { return };
        let pending = mem::take(pending);
        let extra = pending.packets.iter().map(|(event, _)| event.wire_bytes(sink.socket().ns())).sum();
        pending.packets.iter().for_each(|(event, kind)| self.write(&sink, event, *kind, extra));
        if pending.ends_with_disconnect {
            self.write_disconnect(&sink);
        }
        *stage = Stage::Open(sink);
    }

    /// The request that opened the client's connection.
    pub fn request(&self) -> Option<http::request::Parts> {
        match &*self.stage.lock() {
            Stage::Open(sink) => Some(sink.socket().req_parts().clone()),
            Stage::Pending(_) => None,
        }
    }

    fn change_pending(&self, change: impl FnOnce(&mut PendingPackets)) {
        if let Stage::Pending(pending) = &mut *self.stage.lock() {
            change(pending);
        }
    }

    fn write(&self, sink: &SocketSink, event: &EncodedEvent, kind: PacketType, extra: usize) {
        if !self.transport.is_closed() && sink.send_packet(event, kind, extra) == Err(SocketSinkError::Full) {
            self.slow_consumers.inc();
        }
    }

    fn write_disconnect(&self, sink: &SocketSink) {
        let socket = sink.socket();
        if !socket.connected() {
            return;
        }
        self.transport.substitute_outbound_packet(flush_marker::disconnect_as_flush_marker(socket.ns()));
        self.transport.forget_namespace(socket.ns());
        if socket.clone().disconnect().is_err() {
            self.transport.cut();
        }
    }

    fn write_flush_marker(&self) -> bool {
        matches!(&*self.stage.lock(), Stage::Open(sink) if sink.send_flush_marker().is_ok())
    }
}

/// Waits until the packets for the sockets of one transport have left this process. A client that polls gets the
/// remaining ones with its next poll.
pub async fn flush(transport: &Transport, outputs: &[Arc<SocketOutput>]) {
    transport.app_work().handlers.wait_for_current_jobs().await;
    outputs.iter().any(|output| output.write_flush_marker());
    transport.wait_for_outbound_edits().await;
}

/// Closes a transport after its packets. The client reconnects, unless it was disconnected from its namespaces.
pub async fn flush_and_close(transport: Transport, outputs: Vec<Arc<SocketOutput>>) {
    _ = timeout(SOCKET_FLUSH_TIMEOUT, flush(&transport, &outputs)).await;
    transport.close_gracefully().await;
}
