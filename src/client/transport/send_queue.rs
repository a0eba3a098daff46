//! Accounts for the packets queued for a client, to apply backpressure, and edits them on their way out.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::Transport;
use crate::workarounds::outbound_packet_editor::{OutboundEditor, PacketSubstitution};

/// Frames after this many bytes of bursts are left for the next write. Otherwise a flush marker behind a long backlog
/// would count as written while all of that is still unsent.
const BURST_BYTES_PER_WRITE: usize = 128 << 10;

/// The size of the packets handed to socketioxide that the kernel has not taken yet.
#[derive(Default)]
pub(super) struct SendQueueSize {
    bytes: AtomicUsize,
    /// Bytes that may be queued beyond the limit, until the queue is next empty.
    extra_allowance: AtomicUsize,
}

impl Transport {
    /// Counts a packet that is about to be handed to socketioxide. Never overcount: bytes that are not written stay in
    /// the count forever.
    pub fn add_queued_bytes(&self, bytes: usize) {
        self.0.queue.bytes.fetch_add(bytes, Relaxed);
    }

    /// Removes bytes from the count, because they were written or socketioxide did not accept their packet.
    pub fn subtract_queued_bytes(&self, bytes: usize) {
        self.0.queue.bytes.try_update(Relaxed, Relaxed, |queued| Some(queued.saturating_sub(bytes))).ok();
        self.0.progress.notify_waiters();
    }

    /// How many counted bytes the kernel has not taken yet. Uncounted packets (a ping, a CONNECT reply) make this
    /// slightly too low until the queue is next empty.
    pub fn queued_bytes(&self) -> usize {
        self.0.queue.bytes.load(Relaxed)
    }

    /// True if a packet of `bytes` may be queued under `limit`. As a side effect, `extra` raises the limit for this and
    /// later calls, until the queue is next empty.
    pub fn has_capacity(&self, bytes: usize, limit: usize, extra: usize) -> bool {
        let queue = &self.0.queue;
        match self.queued_bytes() {
            // An empty queue accepts a packet of any size. Otherwise a packet above the limit could never be sent.
            0 => {
                queue.extra_allowance.store(extra, Relaxed);
                true
            }
            queued => {
                if extra > 0 {
                    queue.extra_allowance.fetch_max(extra, Relaxed);
                }
                queued + bytes <= limit.saturating_add(queue.extra_allowance.load(Relaxed))
            }
        }
    }

    /// Waits until at most `max` bytes are queued, or the transport has ended.
    pub async fn wait_until_drained(&self, max: usize) {
        self.wait_until(|| self.queued_bytes() <= max).await;
    }

    /// Replaces a packet when it is written, on any connection. Must be called before the packet can be written.
    ///
    /// The substitution applies until the connection itself is cut, a moment after the transport has ended. In that
    /// gap, a client could otherwise get socketioxide's original CONNECT reply, and lose its session's `pid`.
    pub fn substitute_outbound_packet(&self, substitution: PacketSubstitution) {
        // The client's CONNECT has its reply now, so its session no longer counts towards the quota of pending ones.
        self.lock().pending_permit = None;
        if !self.0.editor.add_substitution(substitution) {
            self.cut();
        }
    }

    /// True until all substitutions are written and all CONNECTs have their reply.
    pub(crate) fn has_pending_edits(&self) -> bool {
        self.0.editor.has_pending_edits()
    }

    /// Waits until no edit is pending, or the transport has ended.
    pub(crate) async fn wait_for_outbound_edits(&self) {
        self.wait_until(|| !self.has_pending_edits()).await;
    }

    /// Records that the server has removed the client from this namespace, so that the client may connect to it again.
    pub fn forget_namespace(&self, ns: &str) {
        self.0.editor.connects.remove_namespace(ns);
    }

    /// Sets a recoverable client's initial offset in a namespace. Must be called before its CONNECT reply is written.
    pub fn set_initial_offset(&self, ns: &str, offset: &str) {
        self.0.editor.offsets.set_initial(ns, offset);
    }

    pub(in crate::client) fn outbound_editor(&self) -> &OutboundEditor {
        &self.0.editor
    }

    /// The part of `frames` to accept in one write.
    pub(super) fn frames_of_next_write<'a>(&self, frames: &'a [u8]) -> &'a [u8] {
        if self.queued_bytes() < BURST_BYTES_PER_WRITE {
            return frames;
        }
        &frames[..self.0.editor.bursts.length_with_bursts_of(frames, BURST_BYTES_PER_WRITE)]
    }

    /// Returns the WebSocket frames to write instead of `frames`. `None` if nothing changes.
    pub(super) fn edit_outbound_frames(&self, frames: &[u8]) -> Option<Vec<u8>> {
        self.0.editor.edit_frames(frames, || self.wake_edit_waiters())
    }

    /// Returns the body to write to a polling client instead of `body`. `None` if nothing changes.
    pub(in crate::client) fn edit_poll_response_body(&self, body: &[u8]) -> Option<Vec<u8>> {
        self.0.editor.edit_polling_body(body, || self.wake_edit_waiters())
    }

    /// Wakes the tasks that wait for a CONNECT reply or for a substitution.
    fn wake_edit_waiters(&self) {
        self.0.reader_waker.wake();
        self.0.progress.notify_waiters();
    }
}
