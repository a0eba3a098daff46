//! Upgrade from long-polling to a WebSocket. This module responds to the probe, and socketioxide gets the WebSocket
//! once the client has chosen it.
//!
//! ```text
//! client  2probe ─▶   ◀─ 3probe   (its poll is released, so it can stop polling)   5 ─▶   from here on socketioxide
//! ```
//!
//! The C# client sends `5` without a probe, and Socket.IO's own server accepts that. So the probe is optional.
//!
//! socketioxide alone would respond to every poll with a noop from the moment when a WebSocket is offered, and would
//! end the session if the upgrade failed. A client behind a proxy that lets the upgrade pass and swallows its frames
//! would never receive anything. Therefore the session continues to poll until the client sends `5`, and a WebSocket
//! that fails earlier costs nothing else.
//!
//! There is one exception, in which the session loses its transport. The stock client waits for its poll to end once it
//! has received `3probe`. If it loses the WebSocket while it waits, it neither polls nor sends until its ping times
//! out, 45 s later. So the wait is kept short, and a poll that still waits when the WebSocket is lost ends with
//! "session unknown": the client reconnects at once and recovers. A client that had not received `3probe` would have
//! continued to poll, but it reconnects as well. The poll may also be stuck on its way, such as on a node that hangs.
//! So the transport also ends if the upgrade times out and the client has stopped polling.
//!
//! The WebSocket stays open for a while when the session ends after `3probe`, for the same reason: the client may be
//! waiting for the response to a post, and can notice the end only after it has chosen.

use std::{future::pending, io, pin::pin, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{sleep, timeout},
};

use crate::{
    client::transport::{Transport, connection::GRACEFUL_CLOSE_TIMEOUT},
    packet::frame,
    workarounds::upgrade_probe_replay::ProbeReplayingWebSocket,
};

/// Timeout from the offer of the WebSocket to the client's choice. Socket.IO's own server waits as long.
const WEBSOCKET_UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);
/// First delay before the client's poll is released again, while the client is about to choose. The backoff is
/// exponential: each delay is twice the one before.
const POLL_RELEASE_BACKOFF_MIN: Duration = Duration::from_millis(1);
/// Largest delay of the backoff, which keeps a client that never receives `3probe` from polling in a busy loop.
const POLL_RELEASE_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// Largest number of frames in one packet of the upgrade. The Go client sends each packet in three.
const FRAGMENTS_MAX: usize = 8;

const UPGRADE_PROBE_PING: &[u8] = b"2probe";
const UPGRADE_PROBE_PONG: &[u8] = b"3probe";
const UPGRADE_PACKET: &[u8] = b"5";

/// Responds to the probe if there is one, and waits for the upgrade packet. Returns the WebSocket as socketioxide
/// expects it: with a probe and an upgrade packet that nobody has read yet.
///
/// # Errors
/// When the client sends something else, sends nothing for too long, or disconnects.
pub(super) async fn wait_for_websocket_upgrade<I>(
    mut io: I,
    transport: &Transport,
) -> io::Result<ProbeReplayingWebSocket<I>>
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    // Number of the poll that was due halfway to the timeout. If it is still due then, the client has stopped polling.
    let mut late_poll = None;
    let upgrade = timeout(WEBSOCKET_UPGRADE_TIMEOUT, async {
        let first = read_first_packet(&mut io, transport).await?;
        if first == UPGRADE_PACKET {
            transport.end_poll_with_noop();
            return Ok(());
        }
        let record_late_poll = async {
            sleep(WEBSOCKET_UPGRADE_TIMEOUT / 2).await;
            late_poll = Some(transport.next_poll_to_respond());
            pending().await
        };
        let session_ended = async {
            transport.wait_until_ending().await;
            sleep(GRACEFUL_CLOSE_TIMEOUT).await;
        };
        let switched = tokio::select! {
            result = answer_probe(&mut io, transport) => result,
            never = record_late_poll => never,
            // The client may be about to switch: see the module docs.
            () = session_ended => Err(io::ErrorKind::TimedOut.into()),
        };
        // The client may be waiting for its poll to end: see the module docs.
        if let Err(error) = &switched
            && error.kind() != io::ErrorKind::InvalidData
            && transport.has_waiting_poll()
        {
            transport.cut();
        }
        switched
    });
    let Ok(result) = upgrade.await else {
        if late_poll == Some(transport.next_poll_to_respond()) {
            transport.cut();
        }
        return Err(io::ErrorKind::TimedOut.into());
    };
    result?;
    let received = [UPGRADE_PROBE_PING, UPGRADE_PACKET].map(frame::masked_text_frame).concat();
    Ok(ProbeReplayingWebSocket::new(io, received.into(), frame::text_frame(UPGRADE_PROBE_PONG).len()))
}

/// Reads the probe or the upgrade packet, unless the session ends first.
async fn read_first_packet<I: AsyncRead + Unpin>(io: &mut I, transport: &Transport) -> io::Result<&'static [u8]> {
    let read = async {
        let first = read_packet(io, &[UPGRADE_PACKET, UPGRADE_PROBE_PING]).await?;
        // The client may stop polling once it receives `3probe`, so it must poll its whole backlog first.
        transport.wait_for_empty_backlog().await;
        io::Result::Ok(first)
    };
    tokio::select! {
        biased;
        () = transport.wait_until_ending() => Err(io::ErrorKind::NotConnected.into()),
        first = read => first,
    }
}

/// Sends `3probe`, and keeps releasing the client's polls until its upgrade packet arrives.
async fn answer_probe<I: AsyncRead + AsyncWrite + Unpin>(io: &mut I, transport: &Transport) -> io::Result<()> {
    io.write_all(&frame::text_frame(UPGRADE_PROBE_PONG)).await?;
    io.flush().await?;
    let mut upgrade_packet = pin!(read_packet(io, &[UPGRADE_PACKET]));
    let mut backoff = POLL_RELEASE_BACKOFF_MIN;
    loop {
        transport.end_poll_with_noop();
        tokio::select! {
            result = &mut upgrade_packet => return result.map(drop),
            () = sleep(backoff) => backoff = (backoff * 2).min(POLL_RELEASE_BACKOFF_MAX),
        }
    }
}

/// Reads exactly one message, which must be one of the `expected` packets.
async fn read_packet<I: AsyncRead + Unpin>(io: &mut I, expected: &[&'static [u8]]) -> io::Result<&'static [u8]> {
    let mut packet = Vec::new();
    for fragment in 0..FRAGMENTS_MAX {
        let mut frame = vec![0; frame::masked_frame_bytes(0)];
        io.read_exact(&mut frame).await?;
        let header = frame::parse_text_fragment_header([frame[0], frame[1]], fragment == 0);
        let Some((bytes, is_last)) = header.filter(|(bytes, _)| packet.len() + bytes <= UPGRADE_PROBE_PING.len())
        else {
            break;
        };
        frame.resize(frame::masked_frame_bytes(bytes), 0);
        io.read_exact(&mut frame[frame::masked_frame_bytes(0)..]).await?;
        frame[0] = frame::TEXT_FRAME_FIRST_BYTE;
        packet.extend(frame::unmask_text_frame(&frame).unwrap_or_default());
        if is_last {
            return expected
                .iter()
                .copied()
                .find(|candidate| *candidate == packet)
                .ok_or(io::ErrorKind::InvalidData.into());
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}
