//! Closes a client's transport gracefully: the client is notified that it has to reconnect, and loses no ack.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::seat::Seat;
use crate::{client::Transport, socketio::EncodedEvent};

/// Timeout for one socket to finish its commands and flush its queue. It is then closed regardless, and its client
/// recovers.
pub const SOCKET_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time until the close, as announced to the client in `moim:drain`.
const DRAIN_NOTICE_PERIOD: Duration = Duration::from_millis(50);

/// Waits until the application handlers that run for a client have returned, and the acks that the client owes have
/// arrived. The client is served meanwhile, so further handlers may begin; they get [`SOCKET_FLUSH_TIMEOUT`].
pub async fn wait_for_handlers_and_acks(transport: &Transport) {
    const OWED_ACK_POLL_INTERVAL: Duration = Duration::from_millis(50);
    let work = transport.app_work();
    let finished = async {
        work.handlers.wait_for_current_jobs().await;
        _ = timeout(SOCKET_FLUSH_TIMEOUT, work.handlers.wait_until_idle()).await;
    };
    let closed = async {
        while !transport.is_closed() {
            work.expire_acks(Instant::now());
            sleep(OWED_ACK_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = finished => {}
        () = closed => {}
    }
}

/// Waits for the application's handlers, and then for its backend, before a transport is closed. A client that always has an
/// event at the backend gets no further one started.
pub async fn finish_app_work(transport: &Transport) {
    const IDLE_HOOKS_TIMEOUT: Duration = Duration::from_secs(1);
    wait_for_handlers_and_acks(transport).await;
    let work = transport.app_work();
    _ = timeout(IDLE_HOOKS_TIMEOUT, work.hooks.wait_until_idle()).await;
    work.mark_closing();
    work.hooks.wait_for_current_jobs().await;
}

/// Closes one transport after its application handlers have returned, or at the deadline. Handlers that still run then
/// continue without their client.
pub async fn close_after_handlers(transport: Transport, seats: Vec<Arc<Seat>>, deadline: Instant) {
    // Only a live seat gets the drain notice, and a seat becomes live a moment after its CONNECT reply.
    let live = join_all(seats.iter().map(|seat| seat.wait_for_replay_end()));
    _ = timeout_at(deadline.min(Instant::now() + SOCKET_FLUSH_TIMEOUT), live).await;
    _ = timeout_at(deadline, finish_app_work(&transport)).await;
    flush_and_close_transport(transport, seats).await;
}

/// Closes one transport after all commands of its client are acked and all pending packets are written.
pub async fn flush_and_close_transport(transport: Transport, seats: Vec<Arc<Seat>>) {
    let _permits = send_drain_notice(&transport, &seats, SOCKET_FLUSH_TIMEOUT).await;
    transport.close_gracefully().await;
}

/// Notifies a client that it has to reconnect, and waits until all of its commands are acked and all pending packets
/// are written, with the timeout `within`. Hold the permits until the transport is closed: no new command begins then,
/// and the client knows the outcome of each.
pub async fn send_drain_notice(
    transport: &Transport,
    seats: &[Arc<Seat>],
    within: Duration,
) -> Vec<OwnedSemaphorePermit> {
    transport.app_work().mark_closing();
    let notice = drain_notice(DRAIN_NOTICE_PERIOD);
    for seat in seats {
        seat.write_best_effort_event(&notice);
    }
    let mut permits = Vec::new();
    let flush = async {
        for seat in seats {
            permits.push(seat.wait_until_commands_acked().await);
        }
        transport.wait_until_drained(0).await;
        if let Some(seat) = seats.iter().find(|seat| seat.is_live()) {
            // An error means that the client polls, and gets the remaining packets with its last poll, or that it has
            // gone.
            _ = seat.wait_until_written().await;
        }
    };
    if timeout(within, flush).await.is_err() {
        tracing::debug!(peer = %transport.client_address(), "timeout while flushing a client's acks and packets");
    }
    permits
}

/// Encodes `moim:drain`. A client without a handler for it is not affected: the event asks for no ack, and does not end in a string,
/// which a stock client would take for its offset.
pub fn drain_notice(within: Duration) -> EncodedEvent {
    let payload = format!(r#"{{"within":{}}}"#, within.as_millis());
    EncodedEvent::from_json("moim:drain", payload).expect("an object with a number is JSON")
}
