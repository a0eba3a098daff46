//! A pipe: an in-process connection with the semantics of TCP, but without a file descriptor or system calls.
//!
//! Unlike `tokio::io::duplex`, several tasks can use one end at once, and the unread bytes can be passed to another
//! process.
//!
//! Invariants:
//! * Each direction buffers at most [`PIPE_CAPACITY_BYTES`], unless that limit is lifted. An empty buffer is freed.
//! * Dropping an end closes it. The other end still reads everything that was written before.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::{Buf, BufMut, BytesMut};
use parking_lot::{Mutex, MutexGuard};

use super::tunnel::upgrade_in_place::TunnelId;

/// A writer waits once this many bytes are unread (backpressure).
const PIPE_CAPACITY_BYTES: usize = 256 << 10;

/// One end of the pipe between a tunnel, which is a byte stream to another node, and the layers above.
pub struct Pipe {
    shared: Arc<SharedPipe>,
    incoming_index: usize,
}

struct SharedPipe {
    tunnel: TunnelId,
    directions: [Mutex<Direction>; 2],
}

#[derive(Default)]
struct Direction {
    unread: BytesMut,
    /// True once either end has closed this direction.
    is_closed: bool,
    is_unlimited: bool,
    readers: Wakers,
    writers: Wakers,
}

impl Direction {
    fn is_readable(&self) -> bool {
        self.is_closed || !self.unread.is_empty()
    }

    fn is_writable(&self) -> bool {
        self.is_closed || self.free_bytes() > 0
    }

    fn free_bytes(&self) -> usize {
        if self.is_unlimited { usize::MAX } else { PIPE_CAPACITY_BYTES.saturating_sub(self.unread.len()) }
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.readers.wake_all();
        self.writers.wake_all();
    }
}

#[derive(Default)]
struct Wakers(Vec<Waker>);

impl Wakers {
    fn register_and_return_pending(&mut self, cx: &Context<'_>) -> Poll<()> {
        if !self.0.iter().any(|waker| waker.will_wake(cx.waker())) {
            self.0.push(cx.waker().clone());
        }
        Poll::Pending
    }

    fn wake_all(&mut self) {
        self.0.drain(..).for_each(Waker::wake);
    }
}

impl Pipe {
    pub fn pair(tunnel: TunnelId) -> [Self; 2] {
        Self::pair_with_unread(tunnel, [&[], &[]])
    }

    /// Like [`pair`](Self::pair), with initial bytes for each end to read.
    pub fn pair_with_unread(tunnel: TunnelId, unread: [&[u8]; 2]) -> [Self; 2] {
        let directions = unread.map(|unread| Mutex::new(Direction { unread: unread.into(), ..Direction::default() }));
        let shared = Arc::new(SharedPipe { tunnel, directions });
        [Self { shared: shared.clone(), incoming_index: 0 }, Self { shared, incoming_index: 1 }]
    }

    pub fn tunnel_id(&self) -> TunnelId {
        self.shared.tunnel
    }

    /// Copies the unread bytes: first those that wait for this end, then those for the other end.
    pub fn unread(&self) -> [Vec<u8>; 2] {
        let incoming = self.incoming().unread.to_vec();
        [incoming, self.outgoing().unread.to_vec()]
    }

    pub fn is_readable(&self) -> bool {
        self.incoming().is_readable()
    }

    /// Lifts the limit on the bytes that this end can write without waiting, or restores it.
    pub(super) fn set_unlimited(&self, is_unlimited: bool) {
        let mut outgoing = self.outgoing();
        outgoing.is_unlimited = is_unlimited;
        outgoing.writers.wake_all();
    }

    pub(super) fn poll_read_ready(&self, cx: &Context<'_>) -> Poll<()> {
        let mut incoming = self.incoming();
        if incoming.is_readable() { Poll::Ready(()) } else { incoming.readers.register_and_return_pending(cx) }
    }

    pub(super) fn poll_write_ready(&self, cx: &Context<'_>) -> Poll<()> {
        let mut outgoing = self.outgoing();
        if outgoing.is_writable() { Poll::Ready(()) } else { outgoing.writers.register_and_return_pending(cx) }
    }

    pub(super) fn try_read_buf(&self, buf: &mut impl BufMut) -> io::Result<usize> {
        let mut incoming = self.incoming();
        if !incoming.is_readable() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let length = incoming.unread.len().min(buf.remaining_mut());
        buf.put_slice(&incoming.unread[..length]);
        incoming.unread.advance(length);
        if incoming.unread.is_empty() {
            incoming.unread = BytesMut::new();
        }
        incoming.writers.wake_all();
        Ok(length)
    }

    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut outgoing = self.outgoing();
        if outgoing.is_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        if !outgoing.is_writable() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let length = bytes.len().min(outgoing.free_bytes());
        outgoing.unread.extend_from_slice(&bytes[..length]);
        outgoing.readers.wake_all();
        Ok(length)
    }

    pub(super) fn shutdown_write(&self) {
        self.outgoing().close();
    }

    /// Closes both directions, and discards the bytes that this end has not read.
    pub(super) fn shutdown_both(&self) {
        self.shutdown_write();
        let mut incoming = self.incoming();
        incoming.unread = BytesMut::new();
        incoming.close();
    }

    fn incoming(&self) -> MutexGuard<'_, Direction> {
        self.shared.directions[self.incoming_index].lock()
    }

    fn outgoing(&self) -> MutexGuard<'_, Direction> {
        self.shared.directions[1 - self.incoming_index].lock()
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.shutdown_both();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::net::ByteStream;

    fn streams() -> [ByteStream; 2] {
        Pipe::pair(TunnelId::default()).map(ByteStream::Pipe)
    }

    #[tokio::test]
    async fn writer_waits_for_the_reader_and_every_byte_arrives_before_the_end() {
        let [mut writer, mut reader] = streams();
        let prime_period = 251;
        let sent: Vec<u8> = (0..3 * PIPE_CAPACITY_BYTES).map(|n| (n % prime_period) as u8).collect();
        assert_eq!(writer.try_write(&sent).unwrap(), PIPE_CAPACITY_BYTES);
        assert!(writer.writable().now_or_never().is_none());
        let rest = sent[PIPE_CAPACITY_BYTES..].to_vec();
        let writing = tokio::spawn(async move { writer.write_all(&rest).await });
        let mut received = Vec::new();
        reader.read_to_end(&mut received).await.unwrap();
        writing.await.unwrap().unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn half_closed_pipe_still_carries_the_other_direction() {
        let [mut one, mut other] = streams();
        one.shutdown().await.unwrap();
        assert_eq!(other.read(&mut [0]).await.unwrap(), 0);
        other.write_u8(7).await.unwrap();
        assert_eq!(one.read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn dropped_end_fails_a_waiting_writer() {
        let [mut writer, reader] = streams();
        let too_long = vec![0; PIPE_CAPACITY_BYTES + 1];
        let (written, ()) = tokio::join!(biased; writer.write_all(&too_long), async { drop(reader) });
        assert_eq!(written.unwrap_err().kind(), ErrorKind::BrokenPipe);
    }

    #[test]
    fn unread_bytes_can_be_passed_to_a_new_pipe() {
        let [one, other] = Pipe::pair_with_unread(TunnelId::default(), [b"ab", b""]);
        let mut first_byte = [0];
        one.try_read_buf(&mut first_byte.as_mut_slice()).unwrap();
        one.set_unlimited(true);
        assert_eq!(one.try_write(&[1; PIPE_CAPACITY_BYTES + 1]).unwrap(), PIPE_CAPACITY_BYTES + 1);
        let [unread_by_other, unread_by_one] = other.unread();
        assert_eq!(unread_by_one, b"b");
        assert_eq!(unread_by_other.len(), PIPE_CAPACITY_BYTES + 1);
    }
}
