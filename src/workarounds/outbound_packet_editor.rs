//! Edits the packets that socketioxide has written for one client, before they are sent. The editor
//!
//! - applies [`PacketSubstitution`]s, and reports CONNECT replies to the `ConnectTracker`,
//! - inserts the packets with which the `OffsetTracker` restores the client's offset,
//! - replaces each [burst](preframed_events)'s placeholder with its frames,
//! - and removes close packets.
//!
//! The edits belong to the Engine.IO session rather than a connection, because a client that upgrades from long-polling
//! goes from many HTTP connections to one WebSocket.
//!
//! socketioxide writes a close packet when it ends a session itself, after a ping timeout, a connect timeout or a
//! malformed packet, and python-socketio would then never reconnect. If just the connection closes, every client
//! reconnects. socketioxide's close frame is also removed unless the client needs it, because the Java and C# clients
//! stop reading at a close frame without reporting it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use socketioxide::socket::Sid;

use super::{
    connect_tracker::ConnectTracker,
    preframed_events::{self, BurstQueue},
    recovery_offset::OffsetTracker,
};
use crate::packet::{
    frame::{self, FramedPacket, PacketEdit},
    polling_body::{self, CLOSE_PACKET},
};

/// The transport is cut when this many substitutions are pending. Each CONNECT in progress needs one, and no ordinary
/// client has that many namespaces.
pub const PENDING_SUBSTITUTIONS_MAX: usize = 1024;

/// A pending, one-time replacement of an Engine.IO packet.
pub enum PacketSubstitution {
    /// The packet `from` becomes `to`. An empty `to` removes it from a WebSocket.
    Exact { from: Vec<u8>, to: Vec<u8> },
    /// The OPEN packet, whose bytes are not known in advance, gets this `maxPayload`.
    MaxPayload(usize),
    /// The OPEN packet is removed, because the client has had one already.
    DropOpen,
}

impl PacketSubstitution {
    fn replacement_for(&self, packet: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Exact { from, to } => (from == packet).then(|| to.clone()),
            Self::MaxPayload(max_payload) => {
                rewrite_open_packet(packet, *max_payload, |sid| sid.to_string()).map(|(_, rewritten)| rewritten)
            }
            Self::DropOpen => packet.starts_with(b"0").then(Vec::new),
        }
    }
}

#[derive(Default)]
pub struct OutboundEditor {
    substitutions: Mutex<Vec<PacketSubstitution>>,
    needs_close_frame: AtomicBool,
    pub(crate) connects: ConnectTracker,
    pub(crate) offsets: OffsetTracker,
    pub(crate) bursts: BurstQueue,
}

impl OutboundEditor {
    /// Must be called before the packet can be written. Returns false once the limit is reached, even if this
    /// substitution still fitted.
    pub fn add_substitution(&self, substitution: PacketSubstitution) -> bool {
        let mut substitutions = self.substitutions.lock();
        if substitutions.len() >= PENDING_SUBSTITUTIONS_MAX {
            return false;
        }
        substitutions.push(substitution);
        let has_reached_limit = substitutions.len() == PENDING_SUBSTITUTIONS_MAX;
        !has_reached_limit
    }

    /// Sets whether the client's WebSocket ends with a close frame. By default, only its TCP connection ends.
    pub(crate) fn set_needs_close_frame(&self, needs_close_frame: bool) {
        self.needs_close_frame.store(needs_close_frame, Relaxed);
    }

    pub(crate) fn needs_close_frame(&self) -> bool {
        self.needs_close_frame.load(Relaxed)
    }

    /// True if a substitution is pending, or a CONNECT has no reply yet.
    pub fn has_pending_edits(&self) -> bool {
        !self.substitutions.lock().is_empty() || self.connects.has_pending_connect()
    }

    /// Returns the WebSocket frames to write instead of `frames`. `None` if nothing changes. `wake` is called if
    /// [`has_pending_edits`](Self::has_pending_edits) may have changed.
    pub fn edit_frames(&self, frames: &[u8], wake: impl Fn()) -> Option<Vec<u8>> {
        let has_pending_edits = self.has_pending_edits();
        frame::edit_framed_packets(frames, |packet| match packet {
            FramedPacket::Text(CLOSE_PACKET) => Some(remove_packet()),
            FramedPacket::EmptyCloseFrame => (!self.needs_close_frame()).then(remove_packet),
            FramedPacket::Text(text) if let Some(number) = preframed_events::parse_burst_placeholder(text) => {
                Some(self.expand_burst(number))
            }
            packet => self.edit_packet(packet, has_pending_edits, &wake),
        })
    }

    /// Like [`edit_frames`](Self::edit_frames), for the body of a poll response.
    pub fn edit_polling_body(&self, body: &[u8], wake: impl Fn()) -> Option<Vec<u8>> {
        let has_pending_edits = self.has_pending_edits();
        polling_body::edit_body_packets(body, |packet| self.edit_packet(packet, has_pending_edits, &wake))
    }

    fn edit_packet(&self, packet: FramedPacket<'_>, has_pending_edits: bool, wake: impl Fn()) -> Option<PacketEdit> {
        // Any other packet is an attachment.
        let FramedPacket::Text(packet) = packet else {
            return self.offsets.record_attachment().map(PacketEdit::Append);
        };
        if has_pending_edits {
            self.connects.record_outbound(packet);
            let replacement = self.take_replacement(packet);
            wake();
            if let Some(replacement) = replacement {
                return Some(PacketEdit::Replace(replacement));
            }
        }
        self.offsets.record_packet(packet).map(PacketEdit::Append)
    }

    fn expand_burst(&self, number: u64) -> PacketEdit {
        let Some(burst) = self.bursts.remove(number) else { return remove_packet() };
        if !burst.is_shared {
            let has_pending_edits = false; // They concern only the packets that socketioxide builds.
            let edited =
                frame::edit_framed_packets(&burst.frames, |packet| self.edit_packet(packet, has_pending_edits, || {}));
            return PacketEdit::ReplaceWithFrames(edited.map_or(burst.frames, Bytes::from));
        }
        // The offset tracker does not see a shared burst's packets, so give it the last one that carries an offset.
        if let Some(packet) = burst.last_offset_packet() {
            self.offsets.record_packet(packet);
        }
        PacketEdit::ReplaceWithFrames(burst.frames)
    }

    /// Removes the substitution for this packet, if there is one, and returns the packet to send instead.
    fn take_replacement(&self, packet: &[u8]) -> Option<Vec<u8>> {
        let mut substitutions = self.substitutions.lock();
        let matched = substitutions
            .iter()
            .enumerate()
            .find_map(|(index, substitution)| Some((index, substitution.replacement_for(packet)?)));
        if let Some((index, _)) = &matched {
            substitutions.swap_remove(*index);
        }
        if substitutions.is_empty() {
            // The buffer is freed, because most clients need none after their CONNECT reply.
            substitutions.shrink_to_fit();
        }
        matched.map(|(_, replacement)| replacement)
    }
}

fn remove_packet() -> PacketEdit {
    PacketEdit::Replace(Vec::new())
}

/// Removes the close packet that socketioxide puts into the response to a poll. `None` if the body has no other packet.
pub fn strip_close_packet(body: Bytes) -> Option<Bytes> {
    if polling_body::body_packets(&body).all(|packet| packet != CLOSE_PACKET) {
        return Some(body);
    }
    let others: Bytes =
        polling_body::join_packets(polling_body::body_packets(&body).filter(|packet| *packet != CLOSE_PACKET)).into();
    (!others.is_empty()).then_some(others)
}

/// Rewrites socketioxide's OPEN packet to carry the id `new_id(id)` and our `max_payload`, leaving the other fields
/// alone. Returns the original id and the new packet, or `None` if this is not an OPEN packet.
pub fn rewrite_open_packet(body: &[u8], max_payload: usize, new_id: impl Fn(Sid) -> String) -> Option<(Sid, Vec<u8>)> {
    let mut packet: Value = serde_json::from_slice(body.strip_prefix(b"0")?).ok()?;
    let sid: Sid = packet.get("sid")?.as_str()?.parse().ok()?;
    let fields = packet.as_object_mut()?;
    fields.insert("sid".to_owned(), new_id(sid).into());
    fields.insert("maxPayload".to_owned(), max_payload.into());
    Some((sid, format!("0{packet}").into_bytes()))
}

#[cfg(test)]
mod tests;
