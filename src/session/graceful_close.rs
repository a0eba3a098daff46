//! Closes a client's transport gracefully: the client is notified that it has to reconnect, and loses no ack.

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

/// Timeout for one socket to finish its commands and flush its queue. It is then closed regardless, and its client
/// recovers.
pub const SOCKET_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a WebSocket is served after `moim:drain`. A client that closes itself at the notice loses no emit, if its round
/// trip is shorter.
pub const DRAIN_NOTICE_PERIOD: Duration = Duration::from_millis(500);
/// Time that `moim:drain` announces to a client that is not served any longer.
const IMMEDIATE_NOTICE_PERIOD: Duration = Duration::from_millis(50);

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

impl Sessions {
    /// Closes one transport as a drain does, although this process does not drain: the node that proxies it drains, or the
    /// settings have changed in an upgrade in place. Its sessions count as moved by the deploy.
    pub fn move_client(
        &self,
        owners: &Owners,
        transport: &Transport,
        deadline: Instant,
    ) -> impl Future<Output = ()> + use<> {
        self.report_moving_sessions(&self.clients.of(transport).seats);
        self.close_after_handlers(owners, transport, deadline)
    }

    /// Closes one transport after the application has handled its events, or at the deadline. Handlers that still run then
    /// continue without their client.
    pub fn close_after_handlers(
        &self,
        owners: &Owners,
        transport: &Transport,
        deadline: Instant,
    ) -> impl Future<Output = ()> + use<> {
        let client = self.clients.of(transport);
        let without_session = client.seats.iter().filter(|seat| seat.is_live() && !self.has_session(seat)).count();
        self.moved_without_session.fetch_add(without_session as u64, Relaxed);
        notify_and_close(owners.clone(), client, deadline)
    }

    /// Tells the deploy record that these seats are about to be closed.
    pub fn report_moving_sessions(&self, seats: &[Arc<Seat>]) {
        let epochs: Vec<_> =
            seats.iter().filter(|seat| self.has_session(seat)).map(|seat| seat.holder.clone()).collect();
        if !epochs.is_empty() && self.store.cluster_supports(level::DEPLOY_MARKS) {
            self.store.propose(Command::ProxyDrained(epochs), Ticket::fire_and_forget());
        }
    }

    /// False for the socket of a worker without recovery, which stays out of the log.
    fn has_session(&self, seat: &Seat) -> bool {
        self.store.read(|state| state.session(&seat.holder.sid).is_some())
    }
}

async fn notify_and_close(owners: Owners, client: Client, deadline: Instant) {
    // Only a live seat gets the drain notice, and a seat becomes live a moment after its CONNECT reply.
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
    owners.finish_events(transport, deadline).await;
    let _permits = flush_acks_and_packets(&client, SOCKET_FLUSH_TIMEOUT).await;
    transport.close_gracefully().await;
}

/// Sends the drain notice to a client that is still served, and waits for its next poll. The notice ends a poll, and only the next
/// poll can report the close. The events that the client sends in between would otherwise be lost.
async fn notify_polling_client(client: &Client) {
    let transport = &client.transport;
    // A client that has stopped polling gets no notice, for which the flush would wait in vain.
    transport.wait_for_poll(transport.next_poll_to_respond()).await;
    let poll_with_notice = transport.next_poll_to_respond();
    write_drain_notice(client, DRAIN_NOTICE_PERIOD);
    transport.wait_for_poll(poll_with_notice + 1).await;
}

/// Closes one transport after all commands of its client are acked and all pending packets are written. Unlike in a drain, the
/// client is not served after the notice, because its token may no longer be valid.
pub async fn flush_and_close_transport(client: Client) {
    let _permits = send_drain_notice(&client, SOCKET_FLUSH_TIMEOUT).await;
    client.transport.close_gracefully().await;
}

/// Closes one transport after its packets, for a cause other than a planned stop of the node. The client reconnects, unless it
/// was disconnected from its namespaces.
pub async fn close_without_notice(client: Client) {
    let flush = async {
        client.wait_for_replay_ends().await;
        // An error means that the client polls or has no socket. The reply to its CONNECT may still be pending then.
        _ = client.wait_until_written().await;
        client.transport.wait_for_outbound_edits().await;
    };
    _ = timeout(SOCKET_FLUSH_TIMEOUT, flush).await;
    client.transport.close_gracefully().await;
}

/// Notifies a client that it has to reconnect, and calls [`flush_acks_and_packets`].
pub async fn send_drain_notice(client: &Client, within: Duration) -> Vec<OwnedSemaphorePermit> {
    client.transport.app_work().mark_closing();
    write_drain_notice(client, IMMEDIATE_NOTICE_PERIOD);
    flush_acks_and_packets(client, within).await
}

fn write_drain_notice(client: &Client, within: Duration) {
    let notice = drain_notice(within);
    for seat in &client.seats {
        seat.write_best_effort_event(&notice);
    }
}

/// Waits until all commands of a client are acked and all pending packets are written, with the timeout `within`. Hold the permits
/// until the transport is closed: the client then has the ack of each command that has begun. Commands that wait for a permit still run
/// after the close, without an ack.
async fn flush_acks_and_packets(client: &Client, within: Duration) -> Vec<OwnedSemaphorePermit> {
    let Client { transport, seats } = client;
    let mut permits = Vec::new();
    let flush = async {
        for seat in seats {
            permits.push(seat.wait_until_commands_acked().await);
        }
        transport.wait_until_drained(0).await;
        // An error means that the client polls, and gets the remaining packets with its last poll, or that it has gone.
        _ = client.wait_until_written().await;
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
