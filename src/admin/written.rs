//! Streaming bodies for long responses, so that the node's memory does not grow with them.

use std::{
    io::{self, BufWriter, Write},
    time::Duration,
};

use axum::body::{Body, Bytes};
use futures_util::stream;
use tokio::{runtime::Handle, sync::mpsc, time::timeout};

/// Size of one chunk, and the number of chunks that may be queued for the caller.
const PIECE_BYTES: usize = 256 << 10;
const PIECES_MAX: usize = 4;
/// Timeout for a caller that reads nothing. The response is aborted then.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);

/// Returns a body that `write` produces on a blocking thread. The thread waits while the caller reads slowly
/// (backpressure), and ends when the caller has everything or is gone. `what` names the response in the log if it is
/// aborted.
pub fn body(what: &'static str, write: impl FnOnce(&mut BufWriter<Pieces>) -> io::Result<()> + Send + 'static) -> Body {
    let (pieces, sent) = mpsc::channel(PIECES_MAX);
    let out = Pieces { pieces: pieces.clone(), runtime: Handle::current() };
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(PIECE_BYTES, out);
        if let Err(e) = write(&mut out).and_then(|()| out.flush()) {
            tracing::warn!("{what} was not sent completely: {e}");
            // Aborts the response, so that nobody mistakes it for a complete one.
            _ = pieces.blocking_send(Err(e));
        }
    });
    Body::from_stream(stream::unfold(sent, async |mut sent| Some((sent.recv().await?, sent))))
}

/// Sends written bytes to the caller, and blocks while the caller reads slowly.
pub struct Pieces {
    pieces: mpsc::Sender<io::Result<Bytes>>,
    runtime: Handle,
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let send = self.pieces.send(Ok(Bytes::copy_from_slice(bytes)));
        match self.runtime.block_on(timeout(TAKEN_WITHIN, send)) {
            Ok(Ok(())) => Ok(bytes.len()),
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the caller is gone")),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the caller has stopped reading")),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
