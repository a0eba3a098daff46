//! A connection that multiplexes concurrent requests.
//!
//! Each request has an id, its response carries the same id, and responses arrive in any order.
//!
//! Invariants:
//! * A request ends by its deadline, with a response or an error.
//! * A request whose link closes ends at once.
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
        protocol::frame::{self, FRAME_BYTES_MAX, Frame, FrameBody, NOT_AWAITED},
        transport::stream::{BoxReader, BoxWriter, Stream},
    },
};

/// Frames that may wait to be written to one connection.
pub const QUEUE_FRAMES_MAX: usize = 1024;
/// Bytes that may wait to be written to one connection. A larger frame waits until the queue is empty.
pub const QUEUE_BYTES_MAX: usize = 8 << 20;
/// Requests of one link that may wait for their responses. One more gets `unavailable`.
pub const IN_FLIGHT_MAX: usize = 1024;
/// A request that times out closes its link if nothing has arrived for this long.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The writing end of a connection: a bounded queue that [`run_writer`] drains.
#[derive(Clone)]
pub(crate) struct Outbox {
    queue: mpsc::Sender<LinkPacket>,
    room: Arc<Semaphore>,
}

pub(crate) struct LinkPacket {
    bytes: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

impl Outbox {
    pub(crate) fn new() -> (Self, mpsc::Receiver<LinkPacket>) {
        let (queue, packets) = mpsc::channel(QUEUE_FRAMES_MAX);
        (Self { queue, room: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)) }, packets)
    }

    /// Queues a frame, and waits for capacity if the queue is full (backpressure).
    pub(crate) async fn send(&self, frame: &Frame) -> Result<()> {
        let bytes = frame::encode(frame)?;
        let room = Arc::clone(&self.room).acquire_many_owned(permits(&bytes)).await;
        let _room = room.expect("this semaphore is never closed");
        self.queue.send(LinkPacket { bytes, _room }).await.map_err(|_| closed())
    }

    /// Queues a frame without waiting; false if the queue is full.
    pub(crate) fn offer(&self, frame: &Frame) -> Result<bool> {
        let bytes = frame::encode(frame)?;
        let Ok(_room) = Arc::clone(&self.room).try_acquire_many_owned(permits(&bytes)) else { return Ok(false) };
        Ok(self.queue.try_send(LinkPacket { bytes, _room }).is_ok())
    }
}

fn permits(bytes: &[u8]) -> u32 {
    bytes.len().min(QUEUE_BYTES_MAX) as u32
}

/// Writes the queued frames until the queue or the connection ends, and then closes this direction, so that the other side
/// learns of it.
pub(crate) async fn write_all(packets: mpsc::Receiver<LinkPacket>, mut to: BoxWriter) {
    write_frames(packets, &mut to).await;
    _ = to.shutdown().await;
}

/// Flushes once for all frames that are queued.
async fn write_frames(mut packets: mpsc::Receiver<LinkPacket>, to: &mut BoxWriter) {
    let mut to = BufWriter::with_capacity(64 << 10, to);
    let mut some = Vec::new();
    while packets.recv_many(&mut some, 64).await > 0 {
        for packet in some.drain(..) {
            if fail::point("peer-send").is_err() || to.write_all(&packet.bytes).await.is_err() {
                return;
            }
        }
        if to.flush().await.is_err() {
            return;
        }
    }
}

#[derive(Default)]
struct WaitingRequests {
    last_id: u64,
    answers: HashMap<u64, oneshot::Sender<FrameBody>>,
    /// Time since which a response is awaited and the other side is silent.
    since: Option<Instant>,
}

/// The requesting end of a connection. Its tasks end when it is dropped.
pub struct Link {
    out: Outbox,
    waiting: Arc<Mutex<WaitingRequests>>,
    closed: CancellationToken,
    /// The connection ended without this side closing it.
    ended: Arc<AtomicBool>,
    _tasks: JoinSet<()>,
}

impl Link {
    /// Takes over a connection after its handshake.
    pub fn new(stream: Stream) -> Self {
        let (read, write) = stream.into_split();
        let (out, packets) = Outbox::new();
        let waiting = Arc::new(Mutex::new(WaitingRequests::default()));
        let closed = CancellationToken::new();
        let mut tasks = JoinSet::new();
        let guard = closed.clone().drop_guard();
        tasks.spawn(async move {
            write_all(packets, write).await;
            drop(guard);
        });
        let ended = Arc::new(AtomicBool::new(false));
        let (guard, answers, note) = (closed.clone().drop_guard(), Arc::clone(&waiting), Arc::clone(&ended));
        tasks.spawn(async move {
            if let Err(e) = read_answers(read, &answers).await {
                tracing::debug!("a peer connection ends: {e}");
            }
            note.store(true, Ordering::Release);
            drop(guard);
        });
        Self { out, waiting, closed, ended, _tasks: tasks }
    }

    /// True if the other side, or the path to it, ended the connection. False if this side closed it because the other
    /// side was silent.
    pub fn was_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    pub fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Sends a request and waits for the response, for at most `within`.
    ///
    /// # Errors
    /// `Unavailable` when the link is closed or full, or the request timed out; the outcome is unknown then. Otherwise
    /// the error of the other side.
    pub async fn request(&self, body: Bytes, within: Duration) -> Result<Bytes> {
        let (id, answer) = self.expect_answer()?;
        let _forget = Forget { id, waiting: &self.waiting };
        let exchange = async {
            self.out.send(&Frame { id, what: FrameBody::Request(body) }).await?;
            answer.await.map_err(|_| closed())
        };
        let answered = tokio::select! {
            answered = timeout(within, exchange) => answered,
            () = self.closed.cancelled() => return Err(closed()),
        };
        match answered {
            Ok(Ok(FrameBody::Reply(body))) => Ok(body),
            Ok(Ok(FrameBody::Failed(true, why))) => Err(Error::Unavailable(why)),
            Ok(Ok(FrameBody::Failed(false, why))) => Err(Error::Refused(why)),
            Ok(Ok(FrameBody::Request(_) | FrameBody::OneWay(_))) => {
                Err(Error::refused("a request where a response was expected"))
            }
            Ok(Err(e)) => Err(e),
            Err(_) => {
                self.give_up_if_silent();
                Err(Error::unavailable(format!("no response within {within:?}")))
            }
        }
    }

    /// Queues bytes that need no response, and waits for capacity if the queue is full.
    pub async fn send(&self, body: Bytes) -> Result<()> {
        self.out.send(&Frame { id: NOT_AWAITED, what: FrameBody::OneWay(body) }).await
    }

    /// Queues a request that needs no response; false if the queue is full.
    pub fn tell(&self, body: Bytes) -> Result<bool> {
        self.out.offer(&Frame { id: NOT_AWAITED, what: FrameBody::Request(body) })
    }

    fn expect_answer(&self) -> Result<(u64, oneshot::Receiver<FrameBody>)> {
        let mut waiting = self.waiting.lock();
        if waiting.answers.len() >= IN_FLIGHT_MAX {
            return Err(Error::unavailable(format!("{IN_FLIGHT_MAX} requests are in flight already")));
        }
        let (sender, answer) = oneshot::channel();
        waiting.last_id += 1;
        let id = waiting.last_id;
        waiting.answers.insert(id, sender);
        waiting.since.get_or_insert_with(Instant::now);
        Ok((id, answer))
    }

    fn give_up_if_silent(&self) {
        if self.waiting.lock().since.is_some_and(|since| since.elapsed() >= SILENCE_MAX) {
            self.closed.cancel();
        }
    }
}

/// Removes a pending request when it ends, also when its future is dropped.
struct Forget<'a> {
    id: u64,
    waiting: &'a Mutex<WaitingRequests>,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.waiting.lock().answers.remove(&self.id);
    }
}

async fn read_answers(from: BoxReader, waiting: &Mutex<WaitingRequests>) -> Result<()> {
    let mut from = BufReader::with_capacity(64 << 10, from);
    while let Some(Frame { id, what }) = frame::read(&mut from, FRAME_BYTES_MAX).await? {
        let mut waiting = waiting.lock();
        let answer = waiting.answers.remove(&id);
        waiting.since = (!waiting.answers.is_empty()).then(Instant::now);
        if let Some(answer) = answer {
            let _ = answer.send(what); // The caller may have stopped waiting.
        }
    }
    Ok(())
}

fn closed() -> Error {
    Error::unavailable("the connection was closed; the outcome is unknown")
}
