//! A *sink* writes packets to one socket, and limits how many bytes may be queued for it.
//!
//! Invariant: once a packet could not be queued, the sink is *poisoned* and writes nothing more, not even acks, because
//! a later packet would move the client's offset past the gap. The transport is cut immediately, with all its
//! namespaces, unless the client has left. The client then recovers from its last offset.
//!
//! Sockets are written to one by one, so that every error can be attributed. socketioxide's broadcast returns errors
//! without naming the socket, and no error at all for a socket that it does not know.

use std::{collections::VecDeque, convert::Infallible, fmt, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use socketioxide::{
    SocketError,
    handler::{FromMessageParts, Value},
    socket::Socket,
};
use socketioxide_core::Str;

use super::{Hub, PeerAdapter, SocketRef, adapter::PacketType, queue_limit::large_broadcast_allowance};
use crate::{
    client::Transport,
    workarounds::{
        flush_marker,
        packet_size::predict_event_wire_size,
        preframed_events::{BurstCache, BurstPacket, BurstQueue, FramedEventBurst},
        recovery_offset,
    },
};

/// The default limit on the bytes queued for one transport (`limits.queue-bytes`). Exceeding it poisons the sink.
pub const DEFAULT_SEND_QUEUE_BYTES: usize = 1024 * 1024;
/// Once a WebSocket's queue would exceed this, packets go out as [bursts](crate::workarounds::preframed_events). That
/// bounds socketioxide's write buffer, which never shrinks.
const UNFRAMED_QUEUE_BYTES_MAX: usize = 512;

/// An event's text, `["name",arg,…]`, and its attachments, encoded once for all recipients. socketioxide copies it for
/// each, after the packet's type and namespace.
#[derive(Clone, Debug)]
pub struct EncodedEvent {
    json: Str,
    origin: EventOrigin,
}

#[derive(Clone, Debug)]
enum EventOrigin {
    Server,
    /// A handler's broadcast. It is never framed together with other events, and may exceed the queue's limit if large.
    Broadcast {
        attachments: Arc<VecDeque<Bytes>>,
    },
}

impl EncodedEvent {
    pub fn new(name: &str, args: &[&RawValue]) -> Self {
        let mut json = serde_json::to_string(name).expect("a string is always JSON");
        json.insert(0, '[');
        let commas_and_args: usize = args.iter().map(|arg| ",".len() + arg.get().len()).sum();
        json.reserve_exact(commas_and_args + "]".len());
        for arg in args {
            json.extend([",", arg.get()]);
        }
        json.push(']');
        Self { json: json.into(), origin: EventOrigin::Server }
    }

    /// An event that is already encoded, as `["name", args…]`.
    pub(crate) fn from_array(json: &str) -> Self {
        Self { json: json.to_owned().into(), origin: EventOrigin::Server }
    }

    /// An event with one argument, followed by the client's new offset.
    pub fn with_offset(name: &str, body: &RawValue, offset: &str) -> Self {
        let json = recovery_offset::append_offset_argument(format_args!("[\"{name}\",{body}"), offset);
        Self { json: json.into(), origin: EventOrigin::Server }
    }

    /// A `moim:offset` event that can be part of a burst.
    pub(crate) fn offset_only(offset: &str) -> Self {
        let json = recovery_offset::append_offset_argument(r#"["moim:offset""#, offset);
        Self { json: json.into(), origin: EventOrigin::Server }
    }

    /// A handler's broadcast, which is already encoded. `offset` becomes its last argument.
    pub fn broadcast(json: &str, attachments: &[Bytes], offset: Option<&str>) -> Self {
        let json = match json.strip_suffix(']').zip(offset) {
            Some((start, offset)) => recovery_offset::append_offset_argument(start, offset),
            None => json.to_owned(),
        };
        let attachments = Arc::new(attachments.iter().cloned().collect());
        Self { json: json.into(), origin: EventOrigin::Broadcast { attachments } }
    }

    /// An event with a single argument, given as JSON text.
    ///
    /// # Errors
    /// If `json` is not one JSON value.
    pub fn from_json(name: &str, json: String) -> serde_json::Result<Self> {
        Ok(Self::new(name, &[&RawValue::from_string(json)?]))
    }

    /// The event with `null` appended, if its last argument is a string: see `workarounds::recovery_offset`.
    pub fn with_trailing_null(&self) -> Option<Self> {
        let json = recovery_offset::append_null_argument(&self.json)?;
        Some(Self { json: json.into(), origin: self.origin.clone() })
    }

    #[cfg(test)]
    pub(crate) fn json(&self) -> &str {
        &self.json
    }

    pub fn wire_bytes(&self, ns: &str) -> usize {
        predict_event_wire_size(ns, &self.json, self.attachments())
    }

    fn is_broadcast(&self) -> bool {
        matches!(self.origin, EventOrigin::Broadcast { .. })
    }

    /// The extra capacity that a queue gains with this event, whose size on the wire is `bytes`.
    fn queue_allowance(&self, bytes: usize) -> usize {
        if self.is_broadcast() { large_broadcast_allowance(bytes) } else { 0 }
    }

    fn as_burst_packet(&self, kind: PacketType) -> BurstPacket<'_> {
        let (is_ack, ack_id) = match kind {
            PacketType::Event(id) => (false, id),
            PacketType::Ack(id) => (true, Some(id)),
        };
        BurstPacket { is_ack, ack_id, json: &self.json, attachments: self.attachments() }
    }

    fn attachments(&self) -> Option<&VecDeque<Bytes>> {
        match &self.origin {
            EventOrigin::Broadcast { attachments } if !attachments.is_empty() => Some(&**attachments),
            _ => None,
        }
    }
}

/// The ack that a client may request with an event. Used instead of `AckSender`, which does not expose whether an ack
/// was requested or how long its id is.
pub struct AckHandle {
    id: Option<i64>,
}

impl FromMessageParts<PeerAdapter> for AckHandle {
    type Error = Infallible;

    fn from_message_parts(_: &Arc<Socket<PeerAdapter>>, _: &mut Value, id: &Option<i64>) -> Result<Self, Infallible> {
        Ok(Self { id: *id })
    }
}

impl AckHandle {
    pub fn is_requested(&self) -> bool {
        self.id.is_some()
    }
}

/// Why a sink has stopped writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketSinkError {
    /// The queue was full, because the client reads too slowly.
    Full,
    /// The transport was closed, or the client had left the namespace.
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

/// The writer for one socket. Every packet that must stay in order, and be neither lost nor duplicated, goes through
/// it.
pub struct SocketSink {
    socket: SocketRef,
    /// The namespace's adapter, which accepts already encoded packets.
    adapter: Arc<PeerAdapter>,
    transport: Transport,
    limit: usize,
    coalesces_bursts: bool,
    /// Set once the sink is poisoned. Locked while a packet is being queued, so that no packet can follow a failed one.
    error: Mutex<Option<SocketSinkError>>,
}

impl SocketSink {
    /// Creates a sink limited to [`DEFAULT_SEND_QUEUE_BYTES`]. The socket must be connected, so call this in the
    /// connect handler. Returns `None` if the hub does not know the socket's namespace.
    pub fn new(hub: &Hub, socket: SocketRef, transport: Transport) -> Option<Self> {
        let adapter = hub.adapter(socket.ns())?;
        let limit = DEFAULT_SEND_QUEUE_BYTES;
        Some(Self { socket, adapter, transport, limit, coalesces_bursts: false, error: Mutex::new(None) })
    }

    pub fn with_limit(mut self, bytes: usize) -> Self {
        self.limit = bytes;
        self
    }

    /// Lets the sink coalesce its [bursts](crate::workarounds::preframed_events). Nothing else may emit to its socket,
    /// as Rust handlers do, because such a packet could be overtaken.
    pub(crate) fn with_coalescing(mut self) -> Self {
        self.coalesces_bursts = true;
        self
    }

    /// Queues an event.
    ///
    /// # Errors
    /// If this or an earlier packet could not be queued. The sink is then poisoned, and its transport is cut if the
    /// queue was full.
    pub fn send_event(&self, event: &EncodedEvent) -> Result<(), SocketSinkError> {
        self.send_packet(event, PacketType::Event(None), 0)
    }

    /// Queues a packet of any type. The queue's limit is raised by `extra_capacity` until the queue is next empty.
    pub(crate) fn send_packet(
        &self,
        event: &EncodedEvent,
        kind: PacketType,
        extra_capacity: usize,
    ) -> Result<(), SocketSinkError> {
        let bytes = self.wire_bytes(event, kind);
        let extra_capacity = extra_capacity + event.queue_allowance(bytes);
        if let Some(queue) = self.burst_queue_for(bytes) {
            return self.enqueue_burst(queue, &self.frame_burst([event.as_burst_packet(kind)]), extra_capacity);
        }
        self.enqueue(bytes, extra_capacity, || {
            let attachments = event.attachments().cloned();
            self.adapter.send_packet_to_local_socket(&self.socket, kind, Value::Str(event.json.clone(), attachments))
        })
    }

    /// Queues events that no other socket gets, such as a replay. A WebSocket gets them as one burst.
    pub(crate) fn send_together(&self, events: &[&EncodedEvent], extra_capacity: usize) -> Result<(), SocketSinkError> {
        let kind = PacketType::Event(None);
        let Some(queue) = self.transport.burst_queue().filter(|_| events.len() > 1) else {
            return events.iter().try_for_each(|event| self.send_packet(event, kind, extra_capacity));
        };
        let packets = events.iter().map(|event| event.as_burst_packet(kind));
        self.enqueue_burst(queue, &self.frame_burst(packets), extra_capacity)
    }

    /// Queues events in order, as one [burst](crate::workarounds::preframed_events) if possible.
    ///
    /// # Errors
    /// The same as for [`SocketSink::send_event`].
    pub fn send_events(&self, events: &[EncodedEvent], cache: &mut BurstCache) -> Result<(), SocketSinkError> {
        if events.len() > 1
            && let Some(burst_queue) = self.transport.burst_queue()
            && !events.iter().any(EncodedEvent::is_broadcast)
            && let Some(burst) = cache.get_or_frame(self.socket.ns(), events.iter().map(|event| &event.json))
            && burst.frames.len() <= self.limit
        {
            return self.enqueue_burst(burst_queue, burst, 0);
        }
        events.iter().try_for_each(|event| self.send_event(event))
    }

    /// Queues an event's ack. Does nothing if the client did not request one.
    ///
    /// # Errors
    /// The same as for [`SocketSink::send_event`].
    pub fn send_ack(&self, ack: AckHandle, data: &RawValue) -> Result<(), SocketSinkError> {
        self.enqueue_ack(ack, data, |_bytes| 0)
    }

    /// Like [`SocketSink::send_ack`], for an ack of any size. The queue gains extra capacity until it is empty, so that
    /// a client is not cut off for the size of a response that it requested.
    pub fn send_large_ack(&self, ack: AckHandle, data: &RawValue) -> Result<(), SocketSinkError> {
        self.send_large_ack_ahead_of(0, ack, data)
    }

    /// Like [`SocketSink::send_large_ack`], with further capacity for the packets that are waiting to follow the ack.
    pub fn send_large_ack_ahead_of(
        &self,
        waiting_bytes: usize,
        ack: AckHandle,
        data: &RawValue,
    ) -> Result<(), SocketSinkError> {
        self.enqueue_ack(ack, data, |bytes| bytes + waiting_bytes)
    }

    /// `extra_capacity` is given the ack's size on a WebSocket.
    fn enqueue_ack(
        &self,
        ack: AckHandle,
        data: &RawValue,
        extra_capacity: impl FnOnce(usize) -> usize,
    ) -> Result<(), SocketSinkError> {
        let Some(id) = ack.id else { return Ok(()) };
        let kind = PacketType::Ack(id);
        let arguments = EncodedEvent { json: ["[", data.get(), "]"].concat().into(), origin: EventOrigin::Server };
        self.send_packet(&arguments, kind, extra_capacity(self.wire_bytes(&arguments, kind)))
    }

    fn wire_bytes(&self, event: &EncodedEvent, kind: PacketType) -> usize {
        let id_digits = match kind {
            PacketType::Event(Some(id)) | PacketType::Ack(id) => 1 + id.checked_ilog10().unwrap_or(0) as usize,
            PacketType::Event(None) => 0,
        };
        event.wire_bytes(self.socket.ns()) + id_digits
    }

    /// The queue of bursts, if a packet of this size should be one.
    fn burst_queue_for(&self, bytes: usize) -> Option<&BurstQueue> {
        let is_large = self.transport.queued_bytes() + bytes > UNFRAMED_QUEUE_BYTES_MAX;
        if is_large {
            self.transport.burst_queue()
        } else if self.coalesces_bursts {
            // Behind a waiting burst, any other packet would be overtaken by those that are coalesced with the burst.
            self.transport.burst_queue().filter(|queue| !queue.is_empty())
        } else {
            None
        }
    }

    fn frame_burst<'a>(&self, packets: impl IntoIterator<Item = BurstPacket<'a>>) -> FramedEventBurst {
        // Pending edits are CONNECT replies, DISCONNECT packets and flush markers, which must not be overtaken either.
        let can_coalesce = self.coalesces_bursts && self.socket.connected() && !self.transport.has_pending_edits();
        FramedEventBurst::for_one_client(self.socket.ns(), packets, can_coalesce.then_some(self.socket.id))
    }

    fn enqueue_burst(
        &self,
        queue: &BurstQueue,
        burst: &FramedEventBurst,
        extra_capacity: usize,
    ) -> Result<(), SocketSinkError> {
        let send_placeholder =
            |placeholder: String| self.adapter.send_to_local_socket(&self.socket, Value::Str(placeholder.into(), None));
        self.enqueue(burst.frames.len(), extra_capacity, || queue.enqueue(burst, send_placeholder))
    }

    /// Sends an event that may be lost and may overtake others. It occupies a single slot outside the queue, where the
    /// next one replaces it. Errors are ignored, and its bytes are not counted.
    pub fn send_volatile(&self, event: &EncodedEvent) {
        let error = self.error.lock();
        if error.is_none() {
            self.adapter.send_volatile(&self.socket, event.json.clone());
        }
    }

    /// Queues a DISCONNECT packet, and closes the socket. The packet doubles as a flush marker
    /// ([`queue_flush_marker`]).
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

    /// Poisons the sink, and cuts the transport.
    pub fn close(&self) {
        let mut error = self.error.lock();
        error.get_or_insert(SocketSinkError::Closed);
        self.transport.cut();
    }

    pub fn close_reason(&self) -> Option<SocketSinkError> {
        *self.error.lock()
    }

    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    pub fn socket(&self) -> &SocketRef {
        &self.socket
    }

    /// Calls `emit` to queue a packet of this size, and poisons the sink if that fails.
    fn enqueue(
        &self,
        bytes: usize,
        extra_capacity: usize,
        emit: impl FnOnce() -> Result<(), SocketError>,
    ) -> Result<(), SocketSinkError> {
        let mut error = self.error.lock();
        if let Some(error) = *error {
            return Err(error);
        }
        match self.try_enqueue(bytes, extra_capacity, emit) {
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
        extra_capacity: usize,
        emit: impl FnOnce() -> Result<(), SocketError>,
    ) -> Result<(), SocketSinkError> {
        if self.transport.is_closed() {
            return Err(SocketSinkError::Closed);
        }
        if !self.transport.has_capacity(bytes, self.limit, extra_capacity) {
            return Err(SocketSinkError::Full);
        }
        // Count the bytes first, because the packet may be written and subtracted before this task continues.
        self.transport.add_queued_bytes(bytes);
        emit().map_err(|error| match error {
            // The client may have left only this namespace, so undo the count on its transport. If it left at this very
            // moment, the packet may have been queued anyway, and the count is too low until the queue next empties.
            SocketError::Closed => {
                self.transport.subtract_queued_bytes(bytes);
                SocketSinkError::Closed
            }
            SocketError::InternalChannelFull => SocketSinkError::Full,
        })
    }
}

/// Queues a [marker](flush_marker) that the transport removes from its output. Until then the marker is a pending edit,
/// so waiting for the transport's edits waits for all earlier packets.
///
/// # Errors
/// If the client is polling or has left.
pub(crate) fn queue_flush_marker(socket: &SocketRef, transport: &Transport) -> Result<(), SocketSinkError> {
    if !(socket.connected() && transport.is_websocket()) {
        return Err(SocketSinkError::Closed);
    }
    transport.substitute_outbound_packet(flush_marker::flush_marker_removal(socket.ns()));
    socket.emit(flush_marker::FLUSH_MARKER_EVENT, &[(); 0]).map_err(|_| SocketSinkError::Closed)
}
