//! Data on its way to one client, on all of its connections: CONNECT replies that have to be replaced, and bytes.
//!
//! Close packets that socketioxide writes are removed. socketioxide writes one whenever a session ends: no pong in
//! time, no CONNECT, a packet that cannot be read. python-socketio would then stay away for good. When only the
//! connection ends, every client reconnects.
//!
//! This state belongs to the session, not to a connection: a client that begins with long-polling and upgrades has many
//! HTTP connections first and then one WebSocket. The WebSocket must find what was queued or armed before.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::client::{
    accept::pace::{Allowed, ClientPace},
    packet::{
        asked::Asked,
        burst::{self, Bursts},
        frame::{self, Edit, Packet},
        offsets::Offsets,
        rewrite,
    },
    work::ClientWork,
};

/// Number of pending replacements at which the transport is cut. Each CONNECT in progress needs one, and no ordinary
/// client has as many namespaces.
pub const ARMED_MAX: usize = 1024;

/// Largest size of a packet from a client that is in no namespace yet. A token and other data of a CONNECT need far less,
/// and anybody may open connections.
const STRANGER_BYTES_MAX: usize = 64 << 10;

/// A pending replacement of one packet by another, both as whole Engine.IO packets.
enum Armed {
    Reply {
        from: Vec<u8>,
        to: Vec<u8>,
    },
    /// The OPEN packet, whose bytes are not known in advance, and the `maxPayload` that it gets.
    Open(usize),
    /// The OPEN packet of a client that has had one already: it is removed.
    SecondOpen,
}

impl Armed {
    fn replacement(&self, packet: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Reply { from, to } => (from == packet).then(|| to.clone()),
            Self::SecondOpen => packet.starts_with(b"0").then(Vec::new),
            Self::Open(max_payload) => Some(rewrite::open(packet, *max_payload, |sid| sid.to_string())?.1),
        }
    }
}

/// The outgoing state of one client; see the module.
pub struct Outgoing {
    /// Largest size of a packet from the client, in bytes, with its attachments.
    packet_max: usize,
    too_long: AtomicU64,
    armed: Mutex<Vec<Armed>>,
    queued: AtomicUsize,
    /// Bytes that may wait beside the limit of the queue, until it is empty again.
    extra: AtomicUsize,
    written: AtomicU64,
    pub(in crate::client) work: ClientWork,
    pub(in crate::client) progress: Notify,
    /// Namespaces that the client has asked for, whether answered or not.
    pub(in crate::client) asked: Asked,
    pub(in crate::client) offsets: Offsets,
    pub(in crate::client) bursts: Bursts,
    /// Counts what the client sends, and limits its speed.
    pub(in crate::client) pace: ClientPace,
    /// Wakes the reader of a WebSocket, which may be waiting for the answer to a CONNECT.
    pub(in crate::client) reader: AtomicWaker,
}

impl Default for Outgoing {
    /// State of a client whose packets may have any size.
    fn default() -> Self {
        Self::new(usize::MAX, Allowed::default())
    }
}

impl Outgoing {
    pub fn new(packet_max: usize, allowed: Allowed) -> Self {
        Self {
            packet_max,
            too_long: AtomicU64::new(0),
            armed: Mutex::default(),
            queued: AtomicUsize::new(0),
            extra: AtomicUsize::new(0),
            written: AtomicU64::new(0),
            work: ClientWork::default(),
            progress: Notify::new(),
            asked: Asked::default(),
            offsets: Offsets::default(),
            bursts: Bursts::default(),
            pace: ClientPace::new(allowed),
            reader: AtomicWaker::new(),
        }
    }

    /// Replaces the packet `from` by `to` when it is written, once. An empty `to` removes it from a WebSocket. Must be
    /// called before `from` can be written. Returns false when too many replacements are pending.
    pub fn arm(&self, from: Vec<u8>, to: Vec<u8>) -> bool {
        let mut armed = self.armed();
        if armed.len() < ARMED_MAX {
            armed.push(Armed::Reply { from, to });
        }
        armed.len() < ARMED_MAX
    }

    /// Largest size of a packet that the client may send now.
    pub(in crate::client) fn packet_max(&self) -> usize {
        match self.asked.has_connected() {
            true => self.packet_max,
            false => self.packet_max.min(STRANGER_BYTES_MAX),
        }
    }

    /// Puts the largest allowed size of a packet into the OPEN packet when that is written.
    pub fn arm_open(&self) {
        self.armed().push(Armed::Open(self.packet_max));
    }

    /// Removes the OPEN packet when that is written.
    pub fn arm_second_open(&self) {
        self.armed().push(Armed::SecondOpen);
    }

    /// Notes that the client has sent a packet of `bytes` bytes, which is more than allowed. The transport ends because
    /// of it.
    pub(in crate::client) fn said_too_much(&self, bytes: u64) {
        self.too_long.store(bytes, Relaxed);
    }

    /// Length of the packet that ended the transport, if one did.
    pub(in crate::client) fn too_long(&self) -> Option<u64> {
        Some(self.too_long.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// The frames to write instead of `frames`. `None` if nothing in them has to be changed.
    pub(in crate::client) fn edited(&self, frames: &[u8]) -> Option<Vec<u8>> {
        let is_armed = self.is_armed();
        frame::edit(frames, |packet| match packet {
            Packet::Text(rewrite::CLOSE) => Some(Edit::Instead(Vec::new())),
            Packet::Text(text) if let Some(number) = burst::placeholder(text) => Some(self.burst(number)),
            packet => self.edit(packet, is_armed),
        })
    }

    /// Replaces the placeholder of a burst.
    fn burst(&self, number: u64) -> Edit {
        let Some(burst) = self.bursts.take(number) else { return Edit::Instead(Vec::new()) };
        if let Some(packet) = burst.last_offset() {
            self.offsets.after(packet);
        }
        Edit::Frames(burst.frames)
    }

    /// The body to write to a client that polls, instead of `body`. `None` if nothing in it has to be changed.
    pub(in crate::client) fn edited_body(&self, body: &[u8]) -> Option<Vec<u8>> {
        let is_armed = self.is_armed();
        rewrite::edit(body, |packet| self.edit(packet, is_armed))
    }

    fn edit(&self, packet: Packet<'_>, is_armed: bool) -> Option<Edit> {
        let Packet::Text(packet) = packet else { return self.offsets.after_attachment().map(Edit::After) };
        match is_armed.then(|| self.replacement(packet)).flatten() {
            Some(instead) => Some(Edit::Instead(instead)),
            None => self.offsets.after(packet).map(Edit::After),
        }
    }

    /// Returns the packet to write instead of `packet`, if there is one. Each replacement is used once.
    pub fn replacement(&self, packet: &[u8]) -> Option<Vec<u8>> {
        self.asked.tell(packet);
        self.reader.wake();
        let to = self.take_armed(packet);
        self.progress.notify_waiters();
        to
    }

    fn take_armed(&self, packet: &[u8]) -> Option<Vec<u8>> {
        let mut armed = self.armed();
        let (found, to) = armed.iter().enumerate().find_map(|(n, each)| Some((n, each.replacement(packet)?)))?;
        armed.swap_remove(found);
        Some(to)
    }

    /// True if a replacement is pending, or the answer to a CONNECT is awaited.
    pub fn is_armed(&self) -> bool {
        !self.armed().is_empty() || self.asked.awaits()
    }

    /// Counts a packet of `bytes` (see [`crate::client::packet::frame::frame_bytes`]) that was just given to socketioxide. Count only
    /// packets that will be written, and never too many bytes: bytes that are never written would stay in the count
    /// forever.
    pub fn queued(&self, bytes: usize) {
        self.queued.fetch_add(bytes, Relaxed);
    }

    /// Removes bytes from the count, because they were written or socketioxide did not accept their packet.
    pub fn unqueued(&self, bytes: usize) {
        self.queued.fetch_update(Relaxed, Relaxed, |queued| Some(queued.saturating_sub(bytes))).ok();
        self.progress.notify_waiters();
    }

    /// Number of counted bytes that the kernel has not taken yet. Packets that nobody counted (a ping, a CONNECT reply)
    /// make it a few bytes too small until the queue is next empty.
    pub fn queued_bytes(&self) -> usize {
        self.queued.load(Relaxed)
    }

    /// True if a packet of `bytes` may be queued under this limit. `extra` raises the limit until the queue is empty again.
    pub fn has_room(&self, bytes: usize, limit: usize, extra: usize) -> bool {
        match self.queued_bytes() {
            // An empty queue accepts a packet of any size. Otherwise a packet above the limit could never be sent.
            0 => {
                self.extra.store(extra, Relaxed);
                true
            }
            queued => {
                if extra > 0 {
                    self.extra.fetch_max(extra, Relaxed);
                }
                queued + bytes <= limit.saturating_add(self.extra.load(Relaxed))
            }
        }
    }

    /// Number of bytes that were written so far.
    pub fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    pub(in crate::client) fn wrote(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Relaxed);
        self.unqueued(bytes);
    }

    fn armed(&self) -> MutexGuard<'_, Vec<Armed>> {
        self.armed.lock()
    }
}
