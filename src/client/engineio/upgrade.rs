//! Upgrade from long-polling to a WebSocket. This module answers the probe, and socketioxide gets the WebSocket once
//! the client has chosen it.
//!
//! ```text
//! client  2probe ─▶   ◀─ 3probe   (its poll is let go, so that it can stop polling)   5 ─▶   from here on socketioxide
//! ```
//!
//! socketioxide alone would answer every poll with a noop from the moment when a WebSocket is offered, and would end
//! the session if the upgrade failed. A client behind a proxy that lets the upgrade pass and swallows its frames would
//! never receive anything. Therefore the session polls on as before until the client sends `5`, and a WebSocket that
//! fails earlier costs nothing else.
//!
//! There is one exception, in which the session loses its transport. The stock client waits for its poll to end once it
//! has received our answer to the probe. If it loses the WebSocket while it waits, it neither polls nor sends until its
//! ping times out, 45 s later. So the wait is kept short, and a poll that still waits when the WebSocket is lost ends
//! with "session unknown": the client reconnects at once and recovers. A client that had not received our answer would
//! have polled on, but it reconnects as well.
//!
//! The WebSocket stays open for a while when the session ends after our answer, for the same reason: the client may be
//! waiting for the answer to a post, and can notice the end only after it has chosen.

use std::{io, pin::pin, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{sleep, timeout},
};

use crate::{
    client::transport::{Transport, connection::CLOSE_TIMEOUT},
    packet::frame,
    workarounds::probe_replay::ProbedWebSocket,
};

/// Time limit from the offer to the client's choice. Socket.IO's own server waits as long.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before the client's poll is released again, while the client is about to choose. Each pause is twice as long
/// as the one before.
const LET_GO_FIRST: Duration = Duration::from_millis(1);
/// Longest of these pauses, so that a client that never receives our answer does not poll in circles.
const LET_GO_MOST: Duration = Duration::from_millis(100);

const PING: &[u8] = b"2probe";
const PONG: &[u8] = b"3probe";
const CHOICE: &[u8] = b"5";

/// Waits for the client's choice. Returns the WebSocket as if nobody had read from it yet.
///
/// # Errors
/// When the client sends something else, sends nothing for too long, or disconnects.
pub(super) async fn probe<I>(mut io: I, transport: &Transport) -> io::Result<ProbedWebSocket<I>>
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    let chosen = timeout(TIMEOUT, async {
        let asked = async {
            let ping = read(&mut io, PING).await?;
            // The client polls on until it receives our answer, and perhaps not after that. So it must first poll all
            // packets that are kept for it.
            transport.has_polled_all().await;
            io::Result::Ok(ping)
        };
        let ping = tokio::select! {
            biased;
            () = transport.ends() => Err(io::ErrorKind::NotConnected.into()),
            ping = asked => ping,
        }?;
        let choice = async {
            io.write_all(&frame::text(PONG)).await?;
            io.flush().await?;
            let mut choice = pin!(read(&mut io, CHOICE));
            let mut pause = LET_GO_FIRST;
            loop {
                transport.release();
                tokio::select! {
                    choice = &mut choice => return choice,
                    () = sleep(pause) => pause = (pause * 2).min(LET_GO_MOST),
                }
            }
        };
        let choice = async {
            tokio::select! {
                choice = choice => choice,
                // The client may be about to choose: see the module.
                () = async { transport.ends().await; sleep(CLOSE_TIMEOUT).await } => Err(io::ErrorKind::TimedOut.into()),
            }
        };
        match choice.await {
            Ok(choice) => Ok([ping, choice].concat()),
            Err(e) => {
                // The client may be waiting for its poll to end: see the module.
                if e.kind() != io::ErrorKind::InvalidData && transport.is_polled() {
                    transport.cut();
                }
                Err(e)
            }
        }
    });
    let heard = chosen.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
    Ok(ProbedWebSocket::new(io, heard.into(), frame::text(PONG).len()))
}

/// Reads the next frame, which must have this payload.
async fn read<I: AsyncRead + Unpin>(io: &mut I, payload: &[u8]) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; frame::masked_bytes(payload.len())];
    io.read_exact(&mut frame).await?;
    match frame::unmask(&frame).as_deref() {
        Some(said) if said == payload => Ok(frame),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
