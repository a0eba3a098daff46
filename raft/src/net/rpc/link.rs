//! A link: a connection that multiplexes concurrent requests and one-way frames, written through a bounded queue.
//!
//! Each request has an id, its response carries the same id, and responses arrive in any order.
//!
//! Invariants:
//! * A request completes by its deadline, with a response or an error.
//! * A request fails at once if its link closes.
//! * A link is closed when a response is overdue and nothing at all arrives, because TCP can keep a broken connection
//!   "open" for minutes.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncWriteExt, BufReader, BufWriter},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    error::{Error, Result},
    fail,
    net::{
        protocol::frame::{self, FRAME_BYTES_MAX, Frame, FrameBody, ONE_WAY_FRAME_ID},
        transport::stream::{BoxReader, BoxWriter, PeerStream},
    },
};

/// Frames that may wait to be written to one connection.
pub const QUEUE_FRAMES_MAX: usize = 1024;
/// Bytes that may wait to be written to one connection. A larger frame waits until the queue is empty.
pub const QUEUE_BYTES_MAX: usize = 8 << 20;
/// Requests that may await a response on one link. Any more fail with `Unavailable`.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 1024;
/// A request that times out closes its link if nothing has arrived for this long.
const LINK_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
const IO_BUFFER_BYTES: usize = 64 << 10;
const FRAMES_PER_FLUSH_MAX: usize = 64;

/// The writing end of a connection: a bounded queue that [`run_frame_writer`] drains.
#[derive(Clone)]
pub(crate) struct FrameOutbox {
    queue: mpsc::Sender<QueuedFrame>,
    /// One permit per byte. A queued frame holds its permits until it is written.
    free_bytes: Arc<Semaphore>,
}

pub(crate) struct QueuedFrame {
    bytes: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

impl FrameOutbox {
    pub(crate) fn new() -> (Self, mpsc::Receiver<QueuedFrame>) {
        let (queue, frames) = mpsc::channel(QUEUE_FRAMES_MAX);
        #[expect(clippy::disallowed_methods, reason = "only one authenticated peer can use up this semaphore")]
        (Self { queue, free_bytes: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)) }, frames)
    }

    pub(crate) async fn send(&self, frame: &Frame) -> Result<()> {
        let bytes = frame::encode(frame)?;
        let permit = Arc::clone(&self.free_bytes).acquire_many_owned(outbox_permits_for_frame(&bytes)).await;
        let _permit = permit.expect("this semaphore is never closed");
        self.queue.send(QueuedFrame { bytes, _permit }).await.map_err(|_| link_closed_error())
    }

    /// Queues a frame without waiting; false if the queue is full.
    pub(crate) fn try_send(&self, frame: &Frame) -> Result<bool> {
        let bytes = frame::encode(frame)?;
        let Ok(_permit) = Arc::clone(&self.free_bytes).try_acquire_many_owned(outbox_permits_for_frame(&bytes)) else {
            return Ok(false);
        };
        Ok(self.queue.try_send(QueuedFrame { bytes, _permit }).is_ok())
    }
}

fn outbox_permits_for_frame(bytes: &[u8]) -> u32 {
    bytes.len().min(QUEUE_BYTES_MAX) as u32
}

/// Writes queued frames until the queue or the connection closes, then shuts down the writing direction.
pub(crate) async fn run_frame_writer(frames: mpsc::Receiver<QueuedFrame>, mut to: BoxWriter) {
    write_frames(frames, &mut to).await;
    _ = to.shutdown().await;
}

async fn write_frames(mut frames: mpsc::Receiver<QueuedFrame>, to: &mut BoxWriter) {
    let mut to = BufWriter::with_capacity(IO_BUFFER_BYTES, to);
    let mut batch = Vec::new();
    while frames.recv_many(&mut batch, FRAMES_PER_FLUSH_MAX).await > 0 {
        for queued in batch.drain(..) {
            let is_failure_injected = fail::point("peer-send").is_err();
            if is_failure_injected || to.write_all(&queued.bytes).await.is_err() {
                return;
            }
        }
        if to.flush().await.is_err() {
            return;
        }
    }
}

#[derive(Default)]
struct PendingRequests {
    last_id: u64,
    responders: HashMap<u64, oneshot::Sender<FrameBody>>,
    /// Since when the other side has been silent while owing a response, even to a request that has timed out.
    silent_since: Option<Instant>,
}

/// The requesting end of a connection. Dropping it aborts its tasks.
pub struct Link {
    outbox: FrameOutbox,
    pending: Arc<Mutex<PendingRequests>>,
    /// Cancelled when the reader or the writer exits, or the other side stays silent.
    closed: CancellationToken,
    has_reader_exited: Arc<AtomicBool>,
    _tasks: JoinSet<()>,
}

impl Link {
    pub fn new(stream: PeerStream) -> Self {
        let (read, write) = stream.into_split();
        let (outbox, frames) = FrameOutbox::new();
        let pending = Arc::new(Mutex::new(PendingRequests::default()));
        let closed = CancellationToken::new();
        let mut tasks = JoinSet::new();

        let close_on_exit = closed.clone().drop_guard();
        tasks.spawn(async move {
            run_frame_writer(frames, write).await;
            drop(close_on_exit);
        });

        let has_reader_exited = Arc::new(AtomicBool::new(false));
        let close_on_exit = closed.clone().drop_guard();
        let reader_pending = Arc::clone(&pending);
        let reader_exit_flag = Arc::clone(&has_reader_exited);
        tasks.spawn(async move {
            if let Err(e) = dispatch_link_responses(read, &reader_pending).await {
                tracing::debug!("a peer connection ended: {e}");
            }
            reader_exit_flag.store(true, Ordering::Release);
            drop(close_on_exit);
        });
        Self { outbox, pending, closed, has_reader_exited, _tasks: tasks }
    }

    /// True if the other side, or the path to it, ended the connection. False if this side closed it because the other
    /// side was silent.
    pub fn was_ended(&self) -> bool {
        self.has_reader_exited.load(Ordering::Acquire)
    }

    pub fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Sends a request and waits for the response, for at most `within`.
    ///
    /// # Errors
    /// `Unavailable` when the link is closed or full, or the request timed out; the outcome is then unknown. Otherwise
    /// the other side's error.
    pub async fn request(&self, body: Bytes, within: Duration) -> Result<Bytes> {
        let response = self.register_request()?;
        let frame = Frame { id: response.id, what: FrameBody::Request(body) };
        response.send_and_wait(self.outbox.send(&frame), within).await
    }

    /// Queues a request without waiting, so that requests are sent in call order. `Unavailable` if the link is full.
    pub(crate) fn try_request(&self, body: Bytes) -> Result<PendingResponse> {
        let response = self.register_request()?;
        if self.outbox.try_send(&Frame { id: response.id, what: FrameBody::Request(body) })? {
            Ok(response)
        } else {
            Err(Error::unavailable("the connection is closed, or its queue is full"))
        }
    }

    /// Queues a one-way frame, and waits for capacity if the queue is full.
    pub async fn send(&self, body: Bytes) -> Result<()> {
        self.outbox.send(&Frame { id: ONE_WAY_FRAME_ID, what: FrameBody::OneWay(body) }).await
    }

    /// Queues a *request* whose id asks for no response. A busy receiver drops it. False if the queue is full.
    pub fn try_send_one_way(&self, body: Bytes) -> Result<bool> {
        self.outbox.try_send(&Frame { id: ONE_WAY_FRAME_ID, what: FrameBody::Request(body) })
    }

    fn register_request(&self) -> Result<PendingResponse> {
        let mut pending = self.pending.lock();
        if pending.responders.len() >= REQUESTS_IN_FLIGHT_MAX {
            return Err(Error::unavailable(format!("{REQUESTS_IN_FLIGHT_MAX} requests are in flight already")));
        }
        let (sender, response) = oneshot::channel();
        pending.last_id += 1;
        let id = pending.last_id;
        pending.responders.insert(id, sender);
        pending.silent_since.get_or_insert_with(Instant::now);
        Ok(PendingResponse { id, response, pending: Arc::clone(&self.pending), closed: self.closed.clone() })
    }
}

/// The response to one request. Dropping it removes the request from its link.
pub(crate) struct PendingResponse {
    id: u64,
    response: oneshot::Receiver<FrameBody>,
    pending: Arc<Mutex<PendingRequests>>,
    closed: CancellationToken,
}

impl PendingResponse {
    /// Waits for at most `within`, with the errors of [`Link::request`].
    pub async fn wait(self, within: Duration) -> Result<Bytes> {
        let already_sent = async { Ok(()) };
        self.send_and_wait(already_sent, within).await
    }

    async fn send_and_wait(mut self, send: impl Future<Output = Result<()>>, within: Duration) -> Result<Bytes> {
        let exchange = async {
            send.await?;
            (&mut self.response).await.map_err(|_| link_closed_error())
        };
        let outcome = tokio::select! {
            outcome = timeout(within, exchange) => outcome,
            () = self.closed.cancelled() => return Err(link_closed_error()),
        };
        let Ok(response) = outcome else {
            self.close_if_silent();
            return Err(Error::unavailable(format!("no response within {within:?}")));
        };
        match response? {
            FrameBody::Reply(body) => Ok(body),
            FrameBody::Failed(is_retryable, why) => {
                Err(if is_retryable { Error::Unavailable(why) } else { Error::Refused(why) })
            }
            FrameBody::Request(_) | FrameBody::OneWay(_) => {
                Err(Error::refused("a request where a response was expected"))
            }
        }
    }

    fn close_if_silent(&self) {
        if self.pending.lock().silent_since.is_some_and(|since| since.elapsed() >= LINK_SILENCE_TIMEOUT) {
            self.closed.cancel();
        }
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        self.pending.lock().responders.remove(&self.id);
    }
}

async fn dispatch_link_responses(from: BoxReader, pending: &Mutex<PendingRequests>) -> Result<()> {
    let mut from = BufReader::with_capacity(IO_BUFFER_BYTES, from);
    while let Some(Frame { id, what }) = frame::read_peer_frame(&mut from, FRAME_BYTES_MAX).await? {
        let mut pending = pending.lock();
        let responder = pending.responders.remove(&id);
        let owes_responses = !pending.responders.is_empty();
        pending.silent_since = owes_responses.then(Instant::now);
        if let Some(responder) = responder {
            let _ = responder.send(what); // The caller may have stopped waiting.
        }
    }
    Ok(())
}

fn link_closed_error() -> Error {
    Error::unavailable("the connection was closed; the outcome is unknown")
}
