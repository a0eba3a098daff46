//! Streams long response bodies, so that the node's memory use does not grow with their size.

use std::{
    io::{self, BufWriter, Write},
    time::Duration,
};

use axum::body::{Body, Bytes};
use futures_util::stream;
use tokio::{runtime::Handle, sync::mpsc, time::timeout};

const BODY_CHUNK_BYTES: usize = 256 << 10;
const QUEUED_BODY_CHUNKS_MAX: usize = 4;
/// Timeout for receiving a request's body, and for sending a chunk of a response. A caller that has vanished would
/// otherwise block every upgrade in place.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a body that `write` produces on a blocking thread, which waits while the caller reads slowly. `what` names
/// the response in the log if it is aborted.
pub fn body_from_writer(
    what: &'static str,
    write: impl FnOnce(&mut BufWriter<BodyChunkWriter>) -> io::Result<()> + Send + 'static,
) -> Body {
    let (chunks, receiver) = mpsc::channel(QUEUED_BODY_CHUNKS_MAX);
    let out = BodyChunkWriter { chunks: chunks.clone(), runtime: Handle::current() };
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(BODY_CHUNK_BYTES, out);
        if let Err(e) = write(&mut out).and_then(|()| out.flush()) {
            tracing::warn!("{what} was not sent completely: {e}");
            // Aborts the response, so that nobody mistakes it for a complete one.
            _ = chunks.blocking_send(Err(e));
        }
    });
    Body::from_stream(stream::unfold(receiver, async |mut receiver| Some((receiver.recv().await?, receiver))))
}

pub struct BodyChunkWriter {
    chunks: mpsc::Sender<io::Result<Bytes>>,
    runtime: Handle,
}

impl Write for BodyChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let send = self.chunks.send(Ok(Bytes::copy_from_slice(bytes)));
        match self.runtime.block_on(timeout(BODY_TIMEOUT, send)) {
            Ok(Ok(())) => Ok(bytes.len()),
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the caller is gone")),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the caller has stopped reading")),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
