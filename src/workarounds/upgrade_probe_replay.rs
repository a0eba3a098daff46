//! Replays a WebSocket upgrade's probe to socketioxide, which insists on handling it although moim already has (see
//! `client::engineio::websocket_upgrade`).

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A WebSocket that yields the probe's frames again, and swallows socketioxide's duplicate response.
pub struct ProbeReplayingWebSocket<I> {
    io: I,
    received: Bytes,
    /// How many written bytes still have to be discarded, because they were already sent.
    bytes_to_skip: usize,
}

impl<I> ProbeReplayingWebSocket<I> {
    /// `received` are the frames that were read from `io`, and `sent` is the number of bytes that were written to it.
    pub fn new(io: I, received: Bytes, sent: usize) -> Self {
        Self { io, received, bytes_to_skip: sent }
    }

    /// Wraps a WebSocket that opens its session, and so has nothing to replay.
    pub fn without_probe(io: I) -> Self {
        Self::new(io, Bytes::new(), 0)
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for ProbeReplayingWebSocket<I> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.received.has_remaining() {
            let length = self.received.len().min(buf.remaining());
            buf.put_slice(&self.received.split_to(length));
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for ProbeReplayingWebSocket<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.bytes_to_skip.min(bytes.len()) {
            0 => Pin::new(&mut self.io).poll_write(cx, bytes),
            swallowed => {
                self.bytes_to_skip -= swallowed;
                Poll::Ready(Ok(swallowed))
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
