//! Upgrades a session from long-polling to a WebSocket. This module answers the probe, and socketioxide gets the
//! WebSocket only once the client has switched to it.
//!
//! ```text
//! client  2probe ─▶   ◀─ 3probe   (its poll is released with a noop, so it can stop polling)   5 ─▶   socketioxide
//! ```
//!
//! The probe is optional, because the C# client sends `5` without one and Socket.IO's server accepts that.
//!
//! Left alone, socketioxide would answer every poll with a noop once a WebSocket is offered, and would end the session
//! if the upgrade failed. A client behind a proxy that allows the upgrade but swallows its frames would never receive
//! anything. Here, polling continues until the client sends `5`, so a WebSocket that fails earlier does no harm.
//!
//! The exception is a failure after `3probe`. The stock client then waits for its poll to end, and if it loses the
//! WebSocket meanwhile, it neither polls nor sends until its ping times out 45 s later. There are three defences:
//! - Its polls are released repeatedly, which keeps that wait short.
//! - If the WebSocket is lost while a poll is waiting, the transport is cut, so that the client reconnects immediately
//!   and recovers. (A client that never received `3probe` reconnects too, needlessly.)
//! - The poll may be stuck in transit, such as on a hung node, so the transport is also cut if the upgrade times out
//!   and the client has stopped polling.
//!
//! Similarly, if the session ends after `3probe`, the WebSocket stays open for a while: the client may be waiting for a
//! post's response, and can notice the end only after it has switched.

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

/// How long the client has to switch to a WebSocket that it has offered. Socket.IO's server waits just as long.
const WEBSOCKET_UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial delay between releases of the client's poll while it is about to switch. The delay doubles each time.
const POLL_RELEASE_BACKOFF_MIN: Duration = Duration::from_millis(1);
/// Maximum delay of that backoff, which keeps a client that never receives `3probe` from polling in a busy loop.
const POLL_RELEASE_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// Maximum number of frames in one upgrade packet. The Go client sends each packet in three.
const FRAGMENTS_MAX: usize = 8;

const UPGRADE_PROBE_PING: &[u8] = b"2probe";
const UPGRADE_PROBE_PONG: &[u8] = b"3probe";
const UPGRADE_PACKET: &[u8] = b"5";

/// Answers the probe if there is one, and waits for the upgrade packet. socketioxide insists on handling both packets
/// itself, so the returned WebSocket replays them, and discards socketioxide's `3probe`.
///
/// # Errors
/// Fails if the client sends something else, stays silent too long, or disconnects.
pub(super) async fn wait_for_websocket_upgrade<I>(
    mut io: I,
    transport: &Transport,
) -> io::Result<ProbeReplayingWebSocket<I>>
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    // The next poll's number grows with each completed poll. If it does not change during the second half of the
    // timeout, the client has stopped polling.
    let mut next_poll_at_halftime = None;
    let upgrade = timeout(WEBSOCKET_UPGRADE_TIMEOUT, async {
        let first = read_first_packet(&mut io, transport).await?;
        if first == UPGRADE_PACKET {
            transport.end_poll_with_noop();
            return Ok(());
        }

        let record_halftime = async {
            sleep(WEBSOCKET_UPGRADE_TIMEOUT / 2).await;
            next_poll_at_halftime = Some(transport.next_poll_to_respond());
            pending().await
        };
        let session_ended_a_while_ago = async {
            transport.wait_until_ending().await;
            sleep(GRACEFUL_CLOSE_TIMEOUT).await;
        };
        let switched = tokio::select! {
            result = answer_probe(&mut io, transport) => result,
            never = record_halftime => never,
            () = session_ended_a_while_ago => Err(io::ErrorKind::TimedOut.into()),
        };
        // `InvalidData` means that the WebSocket works, but the client sent an unexpected packet.
        let is_websocket_lost = switched.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::InvalidData);
        if is_websocket_lost && transport.has_waiting_poll() {
            transport.cut();
        }
        switched
    });

    let Ok(result) = upgrade.await else {
        let has_stopped_polling = next_poll_at_halftime == Some(transport.next_poll_to_respond());
        if has_stopped_polling {
            transport.cut();
        }
        return Err(io::ErrorKind::TimedOut.into());
    };
    result?;

    let replayed = [UPGRADE_PROBE_PING, UPGRADE_PACKET].map(frame::masked_text_frame).concat();
    let pong_bytes_to_discard = frame::text_frame(UPGRADE_PROBE_PONG).len();
    Ok(ProbeReplayingWebSocket::new(io, replayed.into(), pong_bytes_to_discard))
}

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
    const HEADER_BYTES: usize = frame::masked_frame_bytes(0);
    const PACKET_BYTES_MAX: usize = UPGRADE_PROBE_PING.len();

    let mut packet = Vec::new();
    for index in 0..FRAGMENTS_MAX {
        let mut fragment = vec![0; HEADER_BYTES];
        io.read_exact(&mut fragment).await?;
        let is_first = index == 0;
        let header = frame::parse_text_fragment_header([fragment[0], fragment[1]], is_first);
        let Some((payload_bytes, is_last)) = header else { break };
        if packet.len() + payload_bytes > PACKET_BYTES_MAX {
            break;
        }

        fragment.resize(frame::masked_frame_bytes(payload_bytes), 0);
        io.read_exact(&mut fragment[HEADER_BYTES..]).await?;
        // Relabel the fragment as a whole text frame, because `unmask_text_frame` accepts nothing else.
        fragment[0] = frame::TEXT_FRAME_FIRST_BYTE;
        packet.extend(frame::unmask_text_frame(&fragment).unwrap_or_default());
        if is_last {
            let matching = expected.iter().copied().find(|candidate| *candidate == packet);
            return matching.ok_or(io::ErrorKind::InvalidData.into());
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}
