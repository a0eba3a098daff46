//! Tells when the client of a proxied WebSocket has switched to it from long-polling. Until then, the WebSocket must
//! not be cut (see `engineio::websocket_upgrade`).

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, ReadBuf};

use crate::{client::pending_work_tracker::JobGuard, packet::frame};

const PROBE_FRAME_BYTES: usize = frame::masked_frame_bytes("2probe".len());

/// A request extension that counts a proxied WebSocket among this node's probes, until it is dropped.
#[derive(Clone)]
pub(in crate::client) struct ProxiedProbe {
    _job: Arc<JobGuard>,
}

impl ProxiedProbe {
    pub fn new(job: JobGuard) -> Self {
        Self { _job: Arc::new(job) }
    }
}

/// Reads from a client, and drops its probe once it has sent anything but the `2probe` frame.
pub(super) struct ProbeTrackingReader<R> {
    reader: R,
    probe: Option<ProxiedProbe>,
    bytes_read: usize,
}

impl<R> ProbeTrackingReader<R> {
    pub fn new(reader: R, probe: Option<ProxiedProbe>) -> Self {
        Self { reader, probe, bytes_read: 0 }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for ProbeTrackingReader<R> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled_before = buf.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(cx, buf))?;
        if self.probe.is_some() {
            self.bytes_read += buf.filled().len() - filled_before;
            // A client that skips the probe sends a shorter frame.
            if self.bytes_read != PROBE_FRAME_BYTES {
                self.probe = None;
            }
        }
        Poll::Ready(Ok(()))
    }
}
