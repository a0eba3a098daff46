//! Non-blocking reads and writes on a client's connection, with TLS or without.
//!
//! Reads and writes return at once, like the system's own non-blocking calls. `WouldBlock` means that the caller must
//! wait until the stream is ready, and then retry. So everybody who holds the connection can close it, without the
//! task that reads and writes.

use std::{
    io::{self, ErrorKind, Read, Write},
    sync::Arc,
};

use moim_raft::net::ByteStream;
use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection};
use tokio::{io::ReadBuf, net::TcpStream};

/// Largest number of bytes that are encrypted at once: the content of one TLS record.
const TLS_RECORD_BYTES: usize = 16 << 10;

/// A connection, with TLS or without; see the module.
pub(in crate::client) struct MaybeTlsSocket {
    pub io: ByteStream,
    /// Boxed to keep plain connections small, because most nodes have a balancer that ends TLS.
    tls: Option<Box<Mutex<ServerConnection>>>,
}

impl MaybeTlsSocket {
    pub fn plain(io: impl Into<ByteStream>) -> Self {
        Self { io: io.into(), tls: None }
    }

    /// Makes the TLS handshake on a connection, from which the bytes `read` were read already.
    ///
    /// # Errors
    /// When the client disconnects, or does not speak TLS correctly.
    pub async fn accept_tls(tcp: TcpStream, mut read: &[u8], config: Arc<ServerConfig>) -> io::Result<Self> {
        let tcp = ByteStream::Tcp(tcp);
        let mut tls = ServerConnection::new(config).map_err(io::Error::other)?;
        while !read.is_empty() {
            tls.read_tls(&mut read)?;
            process_tls_records(&mut tls, &tcp)?;
        }
        loop {
            match flush_tls_records(&mut tls, &tcp) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => tcp.writable().await?,
                Err(error) => return Err(error),
                Ok(()) if !tls.is_handshaking() => break,
                Ok(()) => {
                    tcp.readable().await?;
                    match tls.read_tls(&mut TcpIoForRustls(&tcp)) {
                        Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                        Ok(_) => process_tls_records(&mut tls, &tcp)?,
                        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(Self { io: tcp, tls: Some(Box::new(Mutex::new(tls))) })
    }

    /// True if the connection has no TLS, so the kernel has the same bytes as the layers above.
    pub fn is_plain(&self) -> bool {
        self.tls.is_none()
    }

    /// Appends received bytes to `buf`. The client has closed the connection if nothing is appended.
    pub fn try_read(&self, buf: &mut ReadBuf<'_>) -> io::Result<()> {
        let Some(tls) = &self.tls else { return self.io.try_read_buf(buf).map(|_| ()) };
        let mut tls = tls.lock();
        loop {
            match tls.reader().read(buf.initialize_unfilled()) {
                Ok(length) => {
                    buf.advance(length);
                    return Ok(());
                }
                // Many clients close without TLS's `close_notify`. The layers above notice if that truncates data,
                // because frames and bodies have lengths.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) => {}
            }
            tls.read_tls(&mut TcpIoForRustls(&self.io))?;
            process_tls_records(&mut tls, &self.io)?;
        }
    }

    /// Accepts some of `bytes`, at least one. TLS may hold them back until [`try_flush`](Self::try_flush) has
    /// succeeded.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.io.try_write(bytes) };
        let mut tls = tls.lock();
        // One record at a time is written, so that no more than that waits here.
        flush_tls_records(&mut tls, &self.io)?;
        let taken = tls.writer().write(&bytes[..bytes.len().min(TLS_RECORD_BYTES)])?;
        match flush_tls_records(&mut tls, &self.io) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(taken),
        }
    }

    /// Gives all accepted bytes to the kernel.
    pub fn try_flush(&self) -> io::Result<()> {
        match &self.tls {
            Some(tls) => flush_tls_records(&mut tls.lock(), &self.io),
            None => Ok(()),
        }
    }

    /// Closes the writing direction. Must be called after everything was flushed.
    pub fn shutdown_write(&self) -> io::Result<()> {
        if let Some(tls) = &self.tls {
            let mut tls = tls.lock();
            tls.send_close_notify();
            // A failure is harmless, because the client also learns of the end from TCP.
            flush_tls_records(&mut tls, &self.io).ok();
        }
        self.io.shutdown_write()
    }
}

/// Processes the TLS bytes that were read.
fn process_tls_records(tls: &mut ServerConnection, tcp: &ByteStream) -> io::Result<()> {
    let processed = tls.process_new_packets();
    // Send the response, or an alert with the error. If the kernel's buffer is full, it goes out with the next write.
    match flush_tls_records(tls, tcp) {
        Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
        _ => {}
    }
    processed.map(|_| ()).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

/// Gives the encrypted bytes to the kernel.
fn flush_tls_records(tls: &mut ServerConnection, tcp: &ByteStream) -> io::Result<()> {
    while tls.wants_write() {
        tls.write_tls(&mut TcpIoForRustls(tcp))?;
    }
    Ok(())
}

/// A TCP stream with the traits that rustls uses to read and write.
struct TcpIoForRustls<'a>(&'a ByteStream);

impl Read for TcpIoForRustls<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buf)
    }
}

impl Write for TcpIoForRustls<'_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0.try_write(buf)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
