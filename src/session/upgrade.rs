//! The old process's side of an upgrade in place, for one client: pause it, then detach its connection so that the new
//! process can inherit it. The steps are `stop_reading`, `pause`, and either `detach` or, to call it off, `resume`.
//! A client that cannot be kept is closed by [`close_unkept_client`].

use std::{os::fd::RawFd, time::Duration};

use http::request::Parts;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};

use super::{
    clients::{Client, Clients},
    graceful_close,
    inherited_seats::{PollingUpgradeRecord, SeatRecord, StreamRecord, WebSocketUpgradeRecord},
    owner::Owners,
};
use crate::{
    client::{
        Transport,
        transport::connection::{Connection, DetachedConnection},
    },
    socketio::service::ClientPortService,
};

pub const UNKEPT_CLIENT_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const NO_FD: RawFd = -1;

/// A client that may stay connected through the upgrade.
pub struct ClientKeptInUpgrade {
    /// Its seats are refreshed when it is paused.
    client: Client,
    /// `None` for long-polling.
    websocket: Option<Connection>,
    /// Permits that block the client's further commands.
    command_permits: Vec<OwnedSemaphorePermit>,
    /// True if `pause` succeeded, so that the client can be detached.
    pub is_paused: bool,
    /// True if `stop_reading` or `pause` timed out. A client that left is neither paused nor late.
    pub is_late: bool,
}

impl ClientKeptInUpgrade {
    /// Returns `None` if the client cannot be kept. Proxied WebSockets and long-polling need `keeps_all_kinds`.
    pub fn new(owners: &Owners, client: &Client, keeps_all_kinds: bool) -> Option<Self> {
        let transport = &client.transport;
        let websocket = transport.websocket();
        let is_transport_inheritable = match &websocket {
            Some(websocket) => websocket.is_unencrypted() && (keeps_all_kinds || !transport.is_proxied()),
            None => keeps_all_kinds && transport.polling_secret().is_some(),
        };
        let is_kept = is_transport_inheritable && owners.can_keep(client);
        is_kept.then(|| Self {
            client: client.clone(),
            websocket,
            command_permits: Vec::new(),
            is_paused: false,
            is_late: false,
        })
    }

    pub fn transport(&self) -> &Transport {
        &self.client.transport
    }

    /// Stops reading from the client at a packet boundary, and waits until its CONNECTs are answered. It cannot enter
    /// another namespace after that.
    pub async fn stop_reading(&mut self, within: Duration) {
        // A polling client may have upgraded to a WebSocket since it was selected.
        self.websocket = self.transport().websocket();
        let has_stopped = async {
            match &self.websocket {
                Some(connection) => {
                    connection.pause_reading();
                    self.transport().wait_until(|| connection.is_paused()).await;
                }
                None => self.transport().pause_polling().await,
            }
            self.transport().wait_for_outbound_edits().await;
        };
        self.is_late = timeout(within, has_stopped).await.is_err();
    }

    /// Waits until the chat has handled and acked everything that the client sent. A worker's acks reach the client
    /// through the new process.
    pub async fn pause(&mut self, clients: &Clients, owners: &Owners, within: Duration) {
        // The client may have entered another namespace since it was selected.
        self.client = clients.of(self.transport());
        let Client { transport, seats } = &self.client;
        let acked = async {
            transport.wait_until(|| seats.iter().all(|seat| seat.is_idle())).await;
            for seat in seats {
                // If `stop_reading` timed out, a CONNECT may still be waiting for its worker. Waiting for that seat to
                // go live would hold up all other clients.
                if !self.is_late {
                    seat.wait_for_replay_end().await;
                }
                self.command_permits.push(seat.wait_until_commands_acked().await);
            }
        };
        self.is_late |= timeout(within, acked).await.is_err();
        // The client may have left a namespace whose seat is still in the list.
        self.client.seats.retain(|seat| seat.is_live() && !seat.has_left_namespace());
        self.is_paused = !self.is_late && !self.transport().is_closed() && owners.can_keep(&self.client);
    }

    /// Resumes reading from the client. Its commands run again once `self`, which holds the permits, is dropped.
    pub fn resume(&self) {
        match &self.websocket {
            Some(connection) => connection.resume_reading(),
            None => self.transport().unpause_polling(),
        }
    }

    /// Returns `None` if detaching fails or times out.
    pub async fn detach(
        &self,
        owners: &Owners,
        service: &ClientPortService,
        within: Duration,
    ) -> Option<DetachedClient> {
        // The client is being closed, because its worker was lost during the pause.
        if self.transport().app_work().is_closing() {
            return None;
        }
        let mut records = Vec::new();
        let mut sockets = Vec::new();
        for seat in self.client.seats.iter().filter(|seat| !seat.is_disconnected()) {
            let owner = owners.of(seat.ns.as_str())?;
            records.push(owner.export_seat(seat)?);
            sockets.push((owner, seat.socket()?));
        }

        let (_, any_socket) = sockets.first()?;
        let detaching = self.detach_transport(any_socket.req_parts(), records, service);
        let Ok(Some(detached)) = timeout(within, detaching).await else { return None };
        for (owner, socket) in &sockets {
            owner.clear_for_upgrade(socket);
        }
        Some(detached)
    }

    async fn detach_transport(
        &self,
        opening_request: &Parts,
        records: Vec<SeatRecord>,
        service: &ClientPortService,
    ) -> Option<DetachedClient> {
        let (seats, worker_sockets) = SeatRecord::split(records);
        let to_text = |value: &http::HeaderValue| std::str::from_utf8(value.as_bytes()).ok().map(str::to_owned);
        let headers = opening_request
            .headers
            .iter()
            .filter_map(|(name, value)| Some((name.to_string(), to_text(value)?)))
            .collect();
        let client = self.transport().client_address();
        let uri = opening_request.uri.to_string();

        let Some(connection) = &self.websocket else {
            // A pending commit holds back output, which would be missing from the unpolled packets.
            self.transport().app_work().commits.wait_for_current_jobs().await;
            let secret = self.transport().polling_secret()?;
            let unpolled = service.take_unpolled_packets(self.transport())?;
            let record = PollingUpgradeRecord { secret, client, unpolled, uri, headers, seats, worker_sockets };
            return Some(DetachedClient::Polling(record));
        };

        let mut detached = self.flush_and_detach(connection).await?;
        let (fd, pipe) = match StreamRecord::of(detached.stream()) {
            StreamRecord::Socket(fd) => (fd, None),
            StreamRecord::Pipe(id) => (NO_FD, Some(id)),
        };
        let record = WebSocketUpgradeRecord {
            fd,
            pipe,
            peer: connection.peer(),
            client,
            unread: std::mem::take(&mut detached.unread),
            uri,
            headers,
            seats,
            worker_sockets,
            relayed_as: self.transport().proxied_session_id(),
        };
        Some(DetachedClient::WebSocket(detached, record))
    }

    async fn flush_and_detach(&self, connection: &Connection) -> Option<DetachedConnection> {
        self.client.wait_until_written().await.ok()?;
        let mut detached = None;
        let try_detach = || {
            detached = connection.detach_from_process();
            detached.is_some()
        };
        self.transport().wait_until(try_detach).await;
        detached
    }
}

pub enum DetachedClient {
    WebSocket(DetachedConnection, WebSocketUpgradeRecord),
    Polling(PollingUpgradeRecord),
}

/// Closes a client that cannot be kept, after its handlers finish or at `deadline`. Does not wait for a polling
/// client's next poll, because that would reach the new process, which tells the client to open a new session.
pub async fn close_unkept_client(owners: &Owners, client: Client, step_timeout: Duration, deadline: Instant) {
    let transport = client.transport.clone();
    owners.finish_events(&transport, deadline).await;
    if transport.is_websocket() {
        _ = timeout(UNKEPT_CLIENT_CLOSE_TIMEOUT, graceful_close::notify_flush_and_close(client)).await;
        transport.cut();
    } else {
        let _permits = graceful_close::notify_and_flush(&client, step_timeout.min(UNKEPT_CLIENT_CLOSE_TIMEOUT)).await;
        transport.cut();
    }
}
