//! Non-blocking reads and writes on a client's connection, with or without TLS.
//!
//! As with non-blocking system calls, `WouldBlock` means that the caller must wait for readiness and retry. Because no
//! call waits, anyone who holds the connection can close it without involving the task that reads and writes.

use std::{
    io::{self, ErrorKind, Read, Write},
    sync::Arc,
};

use moim_raft::net::ByteStream;
use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection};
use tokio::{io::ReadBuf, net::TcpStream};

/// The payload of one TLS record.
const TLS_RECORD_BYTES: usize = 16 << 10;

pub(in crate::client) struct MaybeTlsSocket {
    pub io: ByteStream,
    /// Boxed to keep plain connections small, because most nodes sit behind a balancer that terminates TLS.
    tls: Option<Box<Mutex<ServerConnection>>>,
}

impl MaybeTlsSocket {
    pub fn plain(io: impl Into<ByteStream>) -> Self {
        Self { io: io.into(), tls: None }
    }

    /// Performs the TLS handshake, starting with the bytes that were `already_read` from the connection.
    ///
    /// # Errors
    /// Fails if the client disconnects, or does not speak TLS correctly.
    pub async fn accept_tls(tcp: TcpStream, mut already_read: &[u8], config: Arc<ServerConfig>) -> io::Result<Self> {
        let tcp = ByteStream::Tcp(tcp);
        let mut tls = ServerConnection::new(config).map_err(io::Error::other)?;
        while !already_read.is_empty() {
            tls.read_tls(&mut already_read)?;
            process_tls_records(&mut tls, &tcp)?;
        }
        // Send all pending records, and then read the client's next ones, until the handshake is complete.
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
                // No plaintext is buffered, so read more records below.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            tls.read_tls(&mut TcpIoForRustls(&self.io))?;
            process_tls_records(&mut tls, &self.io)?;
        }
    }

    /// Accepts at least one of `bytes`. TLS may hold them back until [`try_flush`](Self::try_flush) succeeds.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.io.try_write(bytes) };
        let mut tls = tls.lock();
        // Write one record at a time, so that at most one is buffered here.
        flush_tls_records(&mut tls, &self.io)?;
        let taken = tls.writer().write(&bytes[..bytes.len().min(TLS_RECORD_BYTES)])?;
        flush_tls_records_until_blocked(&mut tls, &self.io)?;
        Ok(taken)
    }

    /// Passes all accepted bytes to the kernel.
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

fn process_tls_records(tls: &mut ServerConnection, tcp: &ByteStream) -> io::Result<()> {
    let processed = tls.process_new_packets();
    // Send the response, or an alert with the error.
    flush_tls_records_until_blocked(tls, tcp)?;
    processed.map(|_| ()).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

/// Like [`flush_tls_records`], but succeeds if the kernel's buffer is full. The rest goes out with the next write.
fn flush_tls_records_until_blocked(tls: &mut ServerConnection, tcp: &ByteStream) -> io::Result<()> {
    match flush_tls_records(tls, tcp) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        flushed => flushed,
    }
}

fn flush_tls_records(tls: &mut ServerConnection, tcp: &ByteStream) -> io::Result<()> {
    while tls.wants_write() {
        tls.write_tls(&mut TcpIoForRustls(tcp))?;
    }
    Ok(())
}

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
