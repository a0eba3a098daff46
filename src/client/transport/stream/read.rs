//! The reading side of a client's stream, which filters inbound frames and applies rate limits and pauses.
//!
//! Bytes pass unfiltered until the connection becomes a WebSocket. From then on, they flow like this:
//!
//! ```text
//! socket ─▶ filter (`incoming`) ─▶ stack buffer ─▶ the caller's `buf`
//!             ▼        ▲                ▼                ▲
//!             held bytes           `buffered` ───────────┘
//! ```
//!
//! - The filter *holds* input that it cannot forward yet: an incomplete *head* (the first bytes of a packet), or an
//!   early packet with everything after it. A packet is *early* if it arrives during a pause for an upgrade in place
//!   (`node::upgrade`), or before its namespace's CONNECT reply or DISCONNECT is written.
//! - The stack buffer lasts for one `poll_read`. Its excess, `ahead`, moves to `buffered`.
//! - `buffered` keeps the filtered bytes that did not fit. The next read returns them first.

use std::{
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use tokio::{
    io::{AsyncRead, ReadBuf},
    time::sleep,
};

use super::ClientStream;
use crate::{
    client::{
        protocol_mismatch_warnings::{MalformedPacket, warn_if_proxy_header, warn_wrong_socketio_parser},
        transport::{
            Transport,
            connection::{ConnectionPhase, PausedReader},
        },
    },
    workarounds::inbound_websocket_filter::FilteredInboundBytes,
};

/// Size of a WebSocket read. The buffer is on the stack, so that an idle connection needs none.
const WEBSOCKET_READ_BYTES: usize = 4096;

enum FilterOutput {
    Unchanged,
    /// Empty if the filter lets nothing through.
    Replaced(Bytes),
}

impl ClientStream {
    fn poll_discard_until_closed(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut discarded = [0; 4096];
        loop {
            ready!(self.socket.io.poll_read_ready(cx))?;
            match self.socket.io.try_read(&mut discarded) {
                Ok(0) => return Poll::Ready(Ok(())),
                Ok(_) => continue,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => continue,
                Err(e) => return Poll::Ready(Err(e)),
            }
        }
    }

    /// Reads unfiltered bytes, as far as the connection's phase allows.
    fn poll_read_socket(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            // The phase may have changed while the task slept.
            let phase = self.phase();
            match phase {
                ConnectionPhase::Open | ConnectionPhase::PauseRequested => {}
                ConnectionPhase::Closing => return self.poll_discard_until_closed(cx),
                ConnectionPhase::Cut => return Poll::Ready(Ok(())),
                ConnectionPhase::Detached => return Poll::Pending,
            }
            // Read before waiting, because TLS may hold bytes that it has already taken from the kernel.
            match self.socket.try_read(buf) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
            if self.socket.io.poll_read_ready(cx)?.is_pending() {
                self.register_waker(cx);
                // A change of phase just before the waker was registered has woken nobody.
                if self.phase() != phase {
                    cx.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
        }
    }

    fn phase(&self) -> ConnectionPhase {
        self.connection.lock().phase
    }

    /// Waits until the delay of the rate limit is over, or the connection leaves the `Open` phase.
    fn poll_rate_limit_delay(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.throttle.is_none() {
            return Poll::Ready(());
        }
        self.register_waker(cx);
        if self.phase() == ConnectionPhase::Open
            && let Some(delay) = &mut self.throttle
        {
            ready!(delay.as_mut().poll(cx));
        }
        self.throttle = None;
        Poll::Ready(())
    }

    /// If a pause is still requested, records and announces that the reader has paused, and waits until it is resumed.
    fn poll_pause(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.register_waker(cx);
        let mut state = self.connection.lock();
        if state.phase != ConnectionPhase::PauseRequested {
            return Poll::Ready(());
        }
        state.paused_reader = Some(PausedReader { unread: self.incoming.held_bytes().to_vec() });
        drop(state);
        if let Some(transport) = self.connection.transport() {
            transport.0.progress.notify_waiters();
        }
        Poll::Pending
    }

    /// Lets the [`Connection`](super::Connection) wake the reading task. The task must check the phase after this call
    /// and before it sleeps, or it could miss a change.
    fn register_waker(&self, cx: &Context<'_>) {
        if let Some(transport) = self.connection.transport() {
            transport.0.reader_waker.register(cx.waker());
        }
    }

    fn copy_buffered(&mut self, buf: &mut ReadBuf<'_>) {
        let length = self.buffered.len().min(buf.remaining());
        buf.put_slice(&self.buffered.split_to(length));
    }

    /// Filters bytes from the peer and acts on what the filter finds: charges the rate limit, counts acks, warns about
    /// a wrong protocol, and ends the connection if a packet is unacceptable.
    fn filter_and_enforce_limits(&mut self, bytes: &[u8]) -> FilterOutput {
        if !bytes.is_empty() {
            self.connection.record_read();
            if self.awaits_first_bytes {
                self.awaits_first_bytes = false;
                warn_if_proxy_header(self.connection.peer(), bytes);
            }
        }

        // Only a WebSocket is filtered.
        let Some(transport) = self.connection.transport() else { return FilterOutput::Unchanged };
        let connect_tracker = &transport.outbound_editor().connects;
        let is_pausing = self.phase() == ConnectionPhase::PauseRequested;
        let is_early = |head: &[u8]| {
            is_pausing || connect_tracker.precedes_connect_reply(head) || transport.races_with_disconnect(head)
        };
        let mut must_cut = false;
        let on_connect_or_disconnect = |head: &[u8]| {
            let is_acceptable = transport.record_inbound(head);
            if !is_acceptable {
                must_cut = true;
            }
        };
        let packet_bytes_max = transport.packet_bytes_max() as u64;
        let filtered = self.incoming.filter_bytes(bytes, packet_bytes_max, is_early, on_connect_or_disconnect);

        let delay = transport.count_received(self.incoming.take_packet_count(), bytes.len());
        self.throttle = delay.map(|delay| Box::pin(sleep(delay)));
        transport.app_work().record_acks(self.incoming.take_ack_count());
        if must_cut {
            self.connection.cut();
        }
        self.report_protocol_mismatch(transport);

        match filtered {
            FilteredInboundBytes::Unchanged => FilterOutput::Unchanged,
            FilteredInboundBytes::Replace(replacement) => FilterOutput::Replaced(replacement.into()),
            FilteredInboundBytes::TooLong(length) => {
                transport.record_oversized(length);
                self.connection.reject_oversized(transport.packet_bytes_max());
                FilterOutput::Replaced(Bytes::new())
            }
        }
    }

    fn report_protocol_mismatch(&self, transport: &Transport) {
        if self.incoming.has_stray_binary() && transport.outbound_editor().connects.is_empty() {
            warn_wrong_socketio_parser(self.connection.peer());
        }
        if self.incoming.has_foreign_text() {
            transport.report_malformed_packet(MalformedPacket::Protocol);
        }
    }

    /// Waits until the held packet is no longer early or the phase changes, and buffers what the filter releases.
    fn poll_release_early_packet(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.register_waker(cx);
        // Without new input, the filter examines the bytes that it holds again.
        self.buffered = match self.filter_and_enforce_limits(&[]) {
            FilterOutput::Replaced(released) => released,
            FilterOutput::Unchanged => Bytes::new(),
        };
        let is_still_held = self.incoming.holds_early_packet() && self.buffered.is_empty();
        if is_still_held && self.phase() == ConnectionPhase::Open { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Replaces the bytes of `buf` from `start` on with the filter's output. Output that does not fit is buffered.
    fn filter_in_place(&mut self, buf: &mut ReadBuf<'_>, start: usize) {
        match self.filter_and_enforce_limits(&buf.filled()[start..]) {
            FilterOutput::Unchanged => {}
            FilterOutput::Replaced(replacement) => {
                buf.set_filled(start);
                self.buffered = replacement;
                self.copy_buffered(buf);
            }
        }
    }

    fn poll_read_filtered(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            // Buffered bytes are not delayed, because the rate limit applies to reads from the kernel.
            if !self.buffered.is_empty() && self.phase().is_open() {
                self.copy_buffered(buf);
                return Poll::Ready(Ok(()));
            }

            ready!(self.poll_rate_limit_delay(cx));
            let phase = self.phase();
            if phase == ConnectionPhase::PauseRequested && self.incoming.is_between_packets() {
                ready!(self.poll_pause(cx));
                continue;
            }
            if phase == ConnectionPhase::Open && self.incoming.holds_early_packet() {
                ready!(self.poll_release_early_packet(cx));
                continue;
            }

            let start = buf.filled().len();
            let result = ready!(self.poll_read_socket(cx, buf));
            let has_failed = result.is_err();
            let has_read_nothing = buf.filled().len() == start;
            if has_failed || has_read_nothing {
                let is_end_of_stream = has_read_nothing && buf.remaining() > 0;
                if has_failed || is_end_of_stream {
                    self.connection.mark_ended();
                }
                return Poll::Ready(result);
            }

            self.filter_in_place(buf, start);
            // If the filter has let nothing through, read again: an empty read would mean the end of the stream.
            if buf.filled().len() > start {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // A WebSocket reads ahead: it buffers what does not fit into `buf`. Other connections must not, because bytes
        // that were buffered before the connection becomes a WebSocket would bypass the filter.
        let is_websocket = || self.connection.is_upgraded();
        let reads_ahead = self.buffered.is_empty() && is_websocket();
        if !reads_ahead {
            return self.poll_read_filtered(cx, buf);
        }
        let mut stack = [MaybeUninit::uninit(); WEBSOCKET_READ_BYTES];
        let mut stack_buf = ReadBuf::uninit(&mut stack);
        ready!(self.poll_read_filtered(cx, &mut stack_buf))?;
        let filtered = stack_buf.filled();
        let (taken, ahead) = filtered.split_at(filtered.len().min(buf.remaining()));
        buf.put_slice(taken);
        if !ahead.is_empty() {
            // The filter's output may have overflowed `stack` into `buffered`, and `ahead` precedes that overflow.
            self.buffered = [ahead, &self.buffered].concat().into();
        }
        Poll::Ready(Ok(()))
    }
}
