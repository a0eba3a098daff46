//! Closes a client's transport gracefully, so that the client reconnects and loses no acks.
//!
//! There are three ways to close, from slowest to fastest:
//! - [`Sessions::close_after_handlers`], for a drain, waits for the client's handlers, sends the `moim:drain` notice,
//!   serves the client a little longer, and flushes its acks and packets.
//! - [`notify_flush_and_close`] sends the notice and flushes immediately.
//! - [`close_without_notice`] only writes the pending output.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use moim_raft::{Ticket, command::Command, level};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{Sessions, clients::Client, owner::Owners, seat::Seat};
use crate::{client::Transport, socketio::EncodedEvent};

/// How long a socket may take to finish its commands and flush its queue. It is then closed anyway, and its client
/// recovers.
pub const SOCKET_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a WebSocket is still served after `moim:drain`. A client that disconnects on the notice loses no emits,
/// provided that its round trip is shorter.
pub const DRAIN_NOTICE_PERIOD: Duration = Duration::from_millis(500);
/// The period that `moim:drain` announces to a client that is no longer served.
const IMMEDIATE_NOTICE_PERIOD: Duration = Duration::from_millis(50);

/// Waits for a client's running application handlers, and for the acks that it owes. The client is still served, so
/// more handlers may start; those are given [`SOCKET_FLUSH_TIMEOUT`].
pub async fn wait_for_handlers_and_acks(transport: &Transport) {
    const OWED_ACK_POLL_INTERVAL: Duration = Duration::from_millis(50);
    let work = transport.app_work();
    let finished = async {
        work.handlers.wait_for_current_jobs().await;
        _ = timeout(SOCKET_FLUSH_TIMEOUT, work.handlers.wait_until_idle()).await;
    };
    let expire_acks_until_closed = async {
        while !transport.is_closed() {
            work.expire_acks(Instant::now());
            sleep(OWED_ACK_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = finished => {}
        () = expire_acks_until_closed => {}
    }
}

impl Sessions {
    /// Calls [`Self::close_after_handlers`] although this process is not draining: either the node that proxies the
    /// transport is, or an upgrade in place changed the settings. The sessions count as moved by the deploy.
    pub fn move_client(
        &self,
        owners: &Owners,
        transport: &Transport,
        deadline: Instant,
    ) -> impl Future<Output = ()> + use<> {
        self.report_moving_sessions(&self.clients.of(transport).seats);
        self.close_after_handlers(owners, transport, deadline)
    }

    /// Handlers that are still running at the deadline continue without their client.
    pub fn close_after_handlers(
        &self,
        owners: &Owners,
        transport: &Transport,
        deadline: Instant,
    ) -> impl Future<Output = ()> + use<> {
        let client = self.clients.of(transport);
        let without_session = client.seats.iter().filter(|seat| seat.is_live() && !self.has_session(seat)).count();
        self.moved_without_session.fetch_add(without_session as u64, Relaxed);
        drain_client(owners.clone(), client, deadline)
    }

    /// Tells the deploy record that these seats are about to be closed.
    pub fn report_moving_sessions(&self, seats: &[Arc<Seat>]) {
        let epochs: Vec<_> =
            seats.iter().filter(|seat| self.has_session(seat)).map(|seat| seat.holder.clone()).collect();
        if !epochs.is_empty() && self.store.cluster_supports(level::DEPLOY_MARKS) {
            self.store.propose(Command::ProxyDrained(epochs), Ticket::fire_and_forget());
        }
    }

    /// False for a worker's socket without recovery, which never enters the log.
    fn has_session(&self, seat: &Seat) -> bool {
        self.store.read(|state| state.session(&seat.holder.sid).is_some())
    }
}

async fn drain_client(owners: Owners, client: Client, deadline: Instant) {
    // Only a live seat receives the drain notice, and a seat goes live shortly after its CONNECT reply.
    _ = timeout_at(deadline.min(Instant::now() + SOCKET_FLUSH_TIMEOUT), client.wait_for_replay_ends()).await;
    let transport = &client.transport;
    if client.seats.iter().any(|seat| seat.is_live()) {
        owners.wait_for_events(transport, deadline).await;
        if transport.is_websocket() {
            write_drain_notice(&client, DRAIN_NOTICE_PERIOD);
            _ = timeout_at(deadline.min(Instant::now() + DRAIN_NOTICE_PERIOD), transport.closed()).await;
        } else {
            _ = timeout(SOCKET_FLUSH_TIMEOUT, notify_polling_client(&client)).await;
        }
    }
    // Wait for the events that arrived in the meantime. This also stops new events that request an ack.
    owners.finish_events(transport, deadline).await;
    let _command_permits = flush_acks_and_packets(&client, SOCKET_FLUSH_TIMEOUT).await;
    transport.close_gracefully().await;
}

/// Sends the drain notice to a long-polling client, and waits for its next poll. The notice completes one poll, and
/// only the next can report the close. Events that the client sends in between would otherwise be lost.
async fn notify_polling_client(client: &Client) {
    let transport = &client.transport;
    // Wait for a poll first. If the client has stopped polling, the caller's timeout ends this function here. A notice
    // that nobody polls would make the later flush wait in vain.
    transport.wait_for_poll(transport.next_poll_to_respond()).await;
    let poll_with_notice = transport.next_poll_to_respond();
    write_drain_notice(client, DRAIN_NOTICE_PERIOD);
    let poll_after_notice = poll_with_notice + 1;
    transport.wait_for_poll(poll_after_notice).await;
}

/// Unlike in a drain, the client is not served after the notice, because its token may no longer be valid.
pub async fn notify_flush_and_close(client: Client) {
    let _command_permits = notify_and_flush(&client, SOCKET_FLUSH_TIMEOUT).await;
    client.transport.close_gracefully().await;
}

/// For reasons other than a planned shutdown. The client reconnects, unless it was disconnected from its namespaces.
pub async fn close_without_notice(client: Client) {
    let flush = async {
        client.wait_for_replay_ends().await;
        // An error means that the client is polling or has no socket. Its CONNECT reply may then still be pending.
        _ = client.wait_until_written().await;
        client.transport.wait_for_outbound_edits().await;
    };
    _ = timeout(SOCKET_FLUSH_TIMEOUT, flush).await;
    client.transport.close_gracefully().await;
}

/// Leaves the close to the caller, who must hold the permits from [`flush_acks_and_packets`] until then.
pub async fn notify_and_flush(client: &Client, flush_timeout: Duration) -> Vec<OwnedSemaphorePermit> {
    client.transport.app_work().mark_closing();
    write_drain_notice(client, IMMEDIATE_NOTICE_PERIOD);
    flush_acks_and_packets(client, flush_timeout).await
}

fn write_drain_notice(client: &Client, notice_period: Duration) {
    let notice = drain_notice(notice_period);
    for seat in &client.seats {
        seat.write_best_effort_event(&notice);
    }
}

/// Waits until a client's commands are acked and its pending packets are written. Returns permits that keep its further
/// commands from starting. Hold them until the transport is closed, so that every started command has been acked. The
/// blocked commands still run after the close, without an ack.
async fn flush_acks_and_packets(client: &Client, flush_timeout: Duration) -> Vec<OwnedSemaphorePermit> {
    let Client { transport, seats } = client;
    let mut permits = Vec::new();
    let flush = async {
        for seat in seats {
            permits.push(seat.wait_until_commands_acked().await);
        }
        transport.wait_until_drained(0).await;
        // An error means that the client is gone, or is polling and receives the rest with its last poll.
        _ = client.wait_until_written().await;
    };
    if timeout(flush_timeout, flush).await.is_err() {
        tracing::debug!(peer = %transport.client_address(), "timeout while flushing a client's acks and packets");
    }
    permits
}

/// Encodes `moim:drain`. It is harmless to a client without a handler for it: it requests no ack, and does not end in a
/// string, which a stock client would mistake for its offset.
pub fn drain_notice(notice_period: Duration) -> EncodedEvent {
    let payload = format!(r#"{{"within":{}}}"#, notice_period.as_millis());
    EncodedEvent::from_json("moim:drain", payload).expect("an object with a number is JSON")
}
