//! A socket sink: writes to one socket. Events are encoded once and counted in bytes.
//!
//! Invariant: once a packet for a socket could not be queued, nothing more is written to it, acks included.
//! Its transport is cut at once, with all of its namespaces, unless the client itself has left. The client recovers
//! from its last offset. A later packet would have moved that offset past the gap.
//!
//! Each socket is written to separately, so that every error can be attributed to a socket. socketioxide's broadcast
//! returns errors without naming the socket, and no error at all for a socket that it does not have.

use std::{collections::VecDeque, convert::Infallible, fmt, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use socketioxide::{
    SendError, SocketError,
    handler::{FromMessageParts, Value},
    socket::Socket,
};
use socketioxide_core::Str;

use super::{AckSender, Hub, PeerAdapter, SocketRef, adapter::PacketType, queue_limit::large_broadcast_allowance};
use crate::{
    client::Transport,
    workarounds::{
        flush_marker,
        packet_size::{predict_event_wire_size, predict_packet_wire_size},
        preframed_events::BurstCache,
        recovery_offset,
    },
};

/// Default limit for the bytes that wait for one socket's transport (`limits.queue-bytes`). The sink is poisoned if
/// there are more.
pub const DEFAULT_SEND_QUEUE_BYTES: usize = 1024 * 1024;

/// An event as text, `["name",arg,…]`, and its attachments, encoded once for all its sockets. socketioxide copies it for each of them,
/// after the packet's type and namespace.
#[derive(Clone, Debug)]
pub struct EncodedEvent {
    json: Str,
    /// `Some` for a handler's broadcast, even if it has no attachments. `None` for all other events.
    attachments: Option<Arc<VecDeque<Bytes>>>,
}

impl EncodedEvent {
    /// An event `name` with `args`, each one JSON value.
    pub fn new(name: &str, args: &[&RawValue]) -> Self {
        let mut json = serde_json::to_string(name).expect("a string is always JSON");
        json.insert(0, '[');
        json.reserve_exact(1 + args.iter().map(|arg| 1 + arg.get().len()).sum::<usize>());
        for arg in args {
            json.extend([",", arg.get()]);
        }
        json.push(']');
        Self { json: json.into(), attachments: None }
    }

    /// An event with one argument, followed by the client's new offset.
    pub fn with_offset(name: &str, body: &RawValue, offset: &str) -> Self {
        let json = recovery_offset::append_offset_argument(format_args!("[\"{name}\",{body}"), offset);
        Self { json: json.into(), attachments: None }
    }

    /// A handler's broadcast, which is encoded already. An offset becomes its last argument.
    pub fn broadcast(json: &str, attachments: &[Bytes], offset: Option<&str>) -> Self {
        let json = match json.strip_suffix(']').zip(offset) {
            Some((start, offset)) => recovery_offset::append_offset_argument(start, offset),
            None => json.to_owned(),
        };
        Self { json: json.into(), attachments: Some(Arc::new(attachments.iter().cloned().collect())) }
    }

    /// An event with one JSON text as its argument.
    ///
    /// # Errors
    /// If `json` is not one JSON value.
    pub fn from_json(name: &str, json: String) -> serde_json::Result<Self> {
        Ok(Self::new(name, &[&RawValue::from_string(json)?]))
    }

    /// The event with a `null` as its last argument, if it ends in a string: see `workarounds::recovery_offset`.
    pub fn with_trailing_null(&self) -> Option<Self> {
        let json = recovery_offset::append_null_argument(&self.json)?;
        Some(Self { json: json.into(), attachments: self.attachments.clone() })
    }

    #[cfg(test)]
    pub(crate) fn json(&self) -> &str {
        &self.json
    }

    /// Size of the event on a WebSocket in this namespace.
    pub fn wire_bytes(&self, ns: &str) -> usize {
        predict_event_wire_size(ns, &self.json, self.attachments.as_deref())
    }
}

/// The ack that a client may request with an event. Handlers use this extractor instead of `AckSender`, which does not
/// expose whether the client wants an ack and how long its id is.
pub struct AckHandle {
    sender: AckSender,
    id: Option<i64>,
}

impl FromMessageParts<PeerAdapter> for AckHandle {
    type Error = Infallible;

    fn from_message_parts(
        socket: &Arc<Socket<PeerAdapter>>,
        data: &mut Value,
        id: &Option<i64>,
    ) -> Result<Self, Infallible> {
        Ok(Self { sender: AckSender::from_message_parts(socket, data, id)?, id: *id })
    }
}

impl AckHandle {
    /// True if the client waits for an ack.
    pub fn is_requested(&self) -> bool {
        self.id.is_some()
    }
}

/// Reason why nothing more is written to a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketSinkError {
    /// The queue was full, because the client reads too slowly.
    Full,
    /// The transport had ended, or the client had left the namespace.
    Closed,
}

impl fmt::Display for SocketSinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SocketSinkError::Full => "the socket's queue is full",
            SocketSinkError::Closed => "the socket is closed",
        })
    }
}

impl std::error::Error for SocketSinkError {}

/// Writer of one socket. It writes every packet that must keep its order, and must be neither lost nor duplicated.
pub struct SocketSink {
    socket: SocketRef,
    /// Adapter of the socket's namespace. It accepts packets that are text already.
    adapter: Arc<PeerAdapter>,
    transport: Transport,
    limit: usize,
    /// Locked while a packet is queued, so that no other packet follows one that has failed.
    error: Mutex<Option<SocketSinkError>>,
}

impl SocketSink {
    /// Makes a sink with a limit of [`DEFAULT_SEND_QUEUE_BYTES`]. The socket must be connected, so call it in the connect
    /// handler. `None` if this hub does not know the socket's namespace.
    pub fn new(hub: &Hub, socket: SocketRef, transport: Transport) -> Option<Self> {
        let adapter = hub.adapter(socket.ns())?;
        Some(Self { socket, adapter, transport, limit: DEFAULT_SEND_QUEUE_BYTES, error: Mutex::new(None) })
    }

    /// Sets the limit of the queue, in bytes.
    pub fn with_limit(mut self, bytes: usize) -> Self {
        self.limit = bytes;
        self
    }

    /// Queues an event.
    ///
    /// # Errors
    /// If the event could not be queued, now or earlier. The sink is poisoned then, and its transport is cut if the
    /// queue was full.
    pub fn send_event(&self, event: &EncodedEvent) -> Result<(), SocketSinkError> {
        self.send_packet(event, PacketType::Event(None), 0)
    }

    /// The same as [`SocketSink::send_event`], for a packet of any type. The queue gets `extra` capacity until it is empty.
    pub(crate) fn send_packet(
        &self,
        event: &EncodedEvent,
        kind: PacketType,
        extra: usize,
    ) -> Result<(), SocketSinkError> {
        let id_digits = match kind {
            PacketType::Event(Some(id)) | PacketType::Ack(id) => 1 + id.checked_ilog10().unwrap_or(0) as usize,
            PacketType::Event(None) => 0,
        };
        let bytes = event.wire_bytes(self.socket.ns()) + id_digits;
        let is_broadcast = event.attachments.is_some();
        let allowance = if is_broadcast { large_broadcast_allowance(bytes) } else { 0 };
        self.enqueue(bytes, extra + allowance, || {
            let attachments = event.attachments.as_deref().filter(|attachments| !attachments.is_empty()).cloned();
            self.adapter.send_packet_to_local_socket(&self.socket, kind, Value::Str(event.json.clone(), attachments))
        })
    }

    /// Queues events in their order, as one [burst](crate::workarounds::preframed_events) if that is possible.
    ///
    /// # Errors
    /// The same as for [`SocketSink::send_event`].
    pub fn send_events(&self, events: &[EncodedEvent], last: &mut BurstCache) -> Result<(), SocketSinkError> {
        if events.len() > 1
            && let Some(bursts) = self.transport.burst_queue()
            && events.iter().all(|event| event.attachments.is_none())
            && let Some(burst) = last.get_or_frame(self.socket.ns(), events.iter().map(|event| &event.json))
            && burst.frames.len() <= self.limit
        {
            let send = |placeholder: String| {
                self.adapter.send_to_local_socket(&self.socket, Value::Str(placeholder.into(), None))
            };
            return self.enqueue(burst.frames.len(), 0, || bursts.enqueue(burst, send));
        }
        events.iter().try_for_each(|event| self.send_event(event))
    }

    /// Queues the ack of an event, with `data`. Does nothing if the client did not request one.
    ///
    /// # Errors
    /// The same as for [`SocketSink::send_event`].
    pub fn send_ack(&self, ack: AckHandle, data: &RawValue) -> Result<(), SocketSinkError> {
        let Some(bytes) = self.ack_bytes(&ack, data) else { return Ok(()) };
        self.enqueue(bytes, 0, || write_ack(ack, data))
    }

    /// The same as [`SocketSink::send_ack`], for an ack of any size. The ack gets extra capacity until the queue is empty.
    /// So a client is not cut for the size of a response that it requested.
    pub fn send_large_ack(&self, ack: AckHandle, data: &RawValue) -> Result<(), SocketSinkError> {
        self.send_large_ack_ahead_of(0, ack, data)
    }

    /// The same as [`SocketSink::send_large_ack`], with further capacity for the bytes of packets that had to wait for it.
    pub fn send_large_ack_ahead_of(
        &self,
        waiting: usize,
        ack: AckHandle,
        data: &RawValue,
    ) -> Result<(), SocketSinkError> {
        let Some(bytes) = self.ack_bytes(&ack, data) else { return Ok(()) };
        self.enqueue(bytes, bytes + waiting, || write_ack(ack, data))
    }

    fn ack_bytes(&self, ack: &AckHandle, data: &RawValue) -> Option<usize> {
        let id = ack.id?.to_string();
        Some(predict_packet_wire_size(self.socket.ns(), id.len(), 2 + data.get().len()))
    }

    /// Sends an event that may be lost and may overtake others. There is one slot for such an event outside the queue;
    /// the next one replaces it. Errors are ignored, and its bytes are not counted.
    pub fn send_volatile(&self, event: &EncodedEvent) {
        let error = self.error.lock();
        if error.is_none() {
            self.adapter.send_volatile(&self.socket, event.json.clone());
        }
    }

    /// Queues a DISCONNECT packet, and ends the socket. The packet serves as a flush marker: see [`queue_flush_marker`].
    pub(crate) fn send_disconnect(&self) -> Result<(), SocketSinkError> {
        if !self.socket.connected() {
            return Err(SocketSinkError::Closed);
        }
        self.transport.substitute_outbound_packet(flush_marker::disconnect_as_flush_marker(self.socket.ns()));
        self.transport.forget_namespace(self.socket.ns());
        if self.socket.clone().disconnect().is_err() {
            self.close();
            return Err(SocketSinkError::Closed);
        }
        Ok(())
    }

    /// Ends the sink: nothing more is written, and the transport is cut.
    pub fn close(&self) {
        let mut error = self.error.lock();
        error.get_or_insert(SocketSinkError::Closed);
        self.transport.cut();
    }

    /// Reason why nothing more is written; `None` while the sink works.
    pub fn close_reason(&self) -> Option<SocketSinkError> {
        *self.error.lock()
    }

    /// The sink's transport, whose progress callers can wait for.
    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    /// The sink's socket.
    pub fn socket(&self) -> &SocketRef {
        &self.socket
    }

    fn enqueue(
        &self,
        bytes: usize,
        extra: usize,
        emit: impl FnOnce() -> Result<(), SocketError>,
    ) -> Result<(), SocketSinkError> {
        let mut error = self.error.lock();
        if let Some(error) = *error {
            return Err(error);
        }
        match self.try_enqueue(bytes, extra, emit) {
            Ok(()) => Ok(()),
            Err(why) => {
                *error = Some(why);
                if why == SocketSinkError::Full {
                    self.transport.cut();
                }
                Err(why)
            }
        }
    }

    fn try_enqueue(
        &self,
        bytes: usize,
        extra: usize,
        emit: impl FnOnce() -> Result<(), SocketError>,
    ) -> Result<(), SocketSinkError> {
        if self.transport.is_closed() {
            return Err(SocketSinkError::Closed);
        }
        if !self.transport.has_capacity(bytes, self.limit, extra) {
            return Err(SocketSinkError::Full);
        }
        // The bytes are counted first, because the packet may be written and subtracted before this task continues.
        self.transport.add_queued_bytes(bytes);
        emit().map_err(|error| match error {
            // The client may have left only this namespace, and its transport stays open for the others. If it left at
            // this very moment, the packet may have been queued nevertheless. Then the count is too small until the
            // queue is next empty.
            SocketError::Closed => {
                self.transport.subtract_queued_bytes(bytes);
                SocketSinkError::Closed
            }
            SocketError::InternalChannelFull => SocketSinkError::Full,
        })
    }
}

/// Queues a [marker](flush_marker) that is a pending edit of the transport until all earlier packets are written.
///
/// # Errors
/// If the client polls or has left.
pub(crate) fn queue_flush_marker(socket: &SocketRef, transport: &Transport) -> Result<(), SocketSinkError> {
    if !(socket.connected() && transport.is_websocket()) {
        return Err(SocketSinkError::Closed);
    }
    transport.substitute_outbound_packet(flush_marker::flush_marker_removal(socket.ns()));
    socket.emit(flush_marker::FLUSH_MARKER_EVENT, &[(); 0]).map_err(|_| SocketSinkError::Closed)
}

fn write_ack(ack: AckHandle, data: &RawValue) -> Result<(), SocketError> {
    match ack.sender.send(data) {
        Err(SendError::Socket(error)) => Err(error),
        // Text that is JSON already can always be encoded. If that failed, it would be a gap like any other.
        Err(SendError::Serialize(_)) => Err(SocketError::InternalChannelFull),
        Ok(()) => Ok(()),
    }
}
