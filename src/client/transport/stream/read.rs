//! The reading side of a client's stream.

use std::{
    io,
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
        transport::connection::Phase,
        warnings::{report_header, report_parser},
    },
    workarounds::inbound::Forwarding,
};

impl ClientStream {
    /// Reads and discards everything until the peer closes.
    fn poll_discard(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut thrown = [0; 4096];
        loop {
            ready!(self.wire.tcp.poll_read_ready(cx))?;
            match self.wire.tcp.try_read(&mut thrown) {
                Ok(0) => return Poll::Ready(Ok(())),
                Ok(_) => continue,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => continue,
                Err(e) => return Poll::Ready(Err(e)),
            }
        }
    }

    fn poll_from_kernel(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            // The phase may have changed while the task slept.
            let phase = self.phase();
            match phase {
                Phase::Open | Phase::Resting => {}
                Phase::Closing => return self.poll_discard(cx),
                Phase::Cut => return Poll::Ready(Ok(())),
                Phase::Moved => return Poll::Pending,
            }
            // The read comes before the wait, because TLS may hold bytes that the kernel has given out already.
            match self.wire.try_read(buf) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
            if self.wire.tcp.poll_read_ready(cx)?.is_pending() {
                self.wakes(cx);
                if self.phase() != phase {
                    cx.waker().wake_by_ref();
                }
                return Poll::Pending;
            }
        }
    }

    fn phase(&self) -> Phase {
        self.connection.lock().phase
    }

    /// Waits until the delay of the rate limit is over, or the connection is about to end.
    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.pause.is_none() {
            return Poll::Ready(());
        }
        self.wakes(cx);
        if self.phase() == Phase::Open
            && let Some(pause) = &mut self.pause
        {
            ready!(pause.as_mut().poll(cx));
        }
        self.pause = None;
        Poll::Ready(())
    }

    /// Records that the connection has paused, and waits until it is resumed. Returns at once if it is resumed already.
    fn poll_rest(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.wakes(cx);
        let mut out = self.connection.lock();
        if out.phase != Phase::Resting {
            return Poll::Ready(());
        }
        out.unread = Some(self.incoming.held().to_vec());
        drop(out);
        if let Some(transport) = self.connection.transport() {
            transport.0.progress.notify_waiters();
        }
        Poll::Pending
    }

    /// Lets the [`Connection`](super::Connection) wake the task that reads. Must be called before the task checks the
    /// phase and sleeps, because the phase may change in between.
    fn wakes(&self, cx: &Context<'_>) {
        if let Some(transport) = self.connection.transport() {
            transport.0.reader.register(cx.waker());
        }
    }

    /// Gives the reader as many of the buffered bytes as it takes.
    fn give(&mut self, buf: &mut ReadBuf<'_>) {
        let length = self.ready.len().min(buf.remaining());
        buf.put_slice(&self.ready.split_to(length));
    }

    /// Processes bytes from the peer. Returns the bytes that the reader gets instead, or `None` if it gets these.
    fn heard(&mut self, bytes: &[u8]) -> Option<Bytes> {
        if !bytes.is_empty() {
            self.connection.heard();
            if std::mem::take(&mut self.is_new) {
                report_header(self.connection.peer(), bytes);
            }
        }
        let transport = self.connection.transport()?;
        let mut goes_on = true;
        let is_resting = self.phase() == Phase::Resting;
        let is_early = |head: &[u8]| is_resting || transport.editor().connects.is_early(head);
        let hear = |head: &[u8]| goes_on &= transport.editor().connects.hear(head);
        let heard = self.incoming.read(bytes, transport.packet_max() as u64, is_early, hear);
        self.pause =
            transport.count_received(self.incoming.take_packets(), bytes.len()).map(|pause| Box::pin(sleep(pause)));
        transport.work().got_acks(self.incoming.take_acks());
        if !goes_on {
            self.connection.cut();
        }
        if self.incoming.has_stray() && transport.editor().connects.is_empty() {
            report_parser(self.connection.peer());
        }
        match heard {
            Forwarding::Same => None,
            Forwarding::Instead(instead) => Some(instead.into()),
            Forwarding::TooLong(bytes) => {
                transport.said_too_much(bytes);
                self.connection.refuse(transport.packet_max());
                Some(Bytes::new())
            }
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let before = buf.filled().len();
            ready!(self.poll_pause(cx));
            let phase = self.phase();
            if !self.ready.is_empty() && phase.is_open() {
                self.give(buf);
                return Poll::Ready(Ok(()));
            }
            if phase == Phase::Resting && self.incoming.is_between_packets() {
                ready!(self.poll_rest(cx));
                continue;
            }
            if phase == Phase::Open && self.incoming.is_early() {
                self.wakes(cx);
                self.ready = self.heard(&[]).unwrap_or_default();
                match self.incoming.is_early() && self.ready.is_empty() && self.phase() == Phase::Open {
                    true => return Poll::Pending,
                    false => continue,
                }
            }
            let result = match self.phase() {
                Phase::Cut => Ok(()),
                _ => ready!(self.poll_from_kernel(cx, buf)),
            };
            if result.is_ok() && buf.filled().len() > before {
                let Some(instead) = self.heard(&buf.filled()[before..]) else { return Poll::Ready(Ok(())) };
                buf.set_filled(before);
                self.ready = instead;
                self.give(buf);
                match buf.filled().len() > before {
                    true => return Poll::Ready(Ok(())),
                    false => continue,
                }
            }
            if result.is_err() || buf.remaining() > 0 {
                self.connection.ended();
            }
            return Poll::Ready(result);
        }
    }
}
