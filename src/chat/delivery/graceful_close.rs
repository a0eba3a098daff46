//! Closes a client's transport gracefully: the client is notified that it has to reconnect, and loses no ack.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::seat::Seat;
use crate::{chat::wire::server_events, client::Transport};

/// Timeout for one socket to finish its commands and flush its queue. It is then closed regardless, and its client
/// recovers.
pub const REST: Duration = Duration::from_secs(2);
/// Time until the close, as announced to the client in `moim:drain`.
const NOTICE: Duration = Duration::from_millis(50);

/// Waits until the application handlers that run for a client have returned, and the acks that the client owes have
/// arrived. The client is served meanwhile, so further handlers may begin; they get [`CLOSE_TIMEOUT`].
pub async fn finish_work(transport: &Transport) {
    const LOOK: Duration = Duration::from_millis(50);
    let work = transport.work();
    let finished = async {
        work.handlers.so_far().await;
        _ = timeout(REST, work.handlers.idle()).await;
    };
    let closed = async {
        while !transport.is_closed() {
            work.expire_acks(Instant::now());
            sleep(LOOK).await;
        }
    };
    tokio::select! {
        biased;
        () = finished => {}
        () = closed => {}
    }
}

/// Closes one transport after its application handlers have returned, or at the deadline. Handlers that still run then
/// continue without their client.
pub async fn close_after_work(transport: Transport, seats: Vec<Arc<Seat>>, until: Instant) {
    _ = timeout_at(until, finish_work(&transport)).await;
    close(transport, seats).await;
}

/// Closes one transport after all commands of its client are acked and all pending packets are written.
pub async fn close(transport: Transport, seats: Vec<Arc<Seat>>) {
    let _quiet = part(&transport, &seats, REST).await;
    transport.close_gently().await;
}

/// Notifies a client that it has to reconnect, and waits until all of its commands are acked and all pending packets
/// are written, with the timeout `within`. Hold the permits until the transport is closed: no new command begins then,
/// and the client knows the outcome of each.
pub async fn part(transport: &Transport, seats: &[Arc<Seat>], within: Duration) -> Vec<OwnedSemaphorePermit> {
    transport.work().close();
    let notice = server_events::drain(NOTICE);
    for seat in seats {
        seat.notice(&notice);
    }
    let mut quiet = Vec::new();
    let rest = async {
        for seat in seats {
            quiet.push(seat.quiet().await);
        }
        transport.drained(0).await;
        if let Some(seat) = seats.iter().find(|seat| seat.is_live()) {
            // An error means that the client polls, and gets the remaining packets with its last poll, or that it has
            // gone.
            _ = seat.written().await;
        }
    };
    if timeout(within, rest).await.is_err() {
        tracing::debug!(peer = %transport.peer(), "timeout while flushing a client's acks and packets");
    }
    quiet
}
