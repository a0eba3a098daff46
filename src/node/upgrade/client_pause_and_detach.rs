//! One client of the predecessor: pauses it, and detaches its connection from the process.

use std::{
    os::fd::{AsFd, AsRawFd},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout, timeout_at},
};

use super::successor_record::{PollingUpgradeRecord, WebSocketUpgradeRecord};
use crate::{
    auth::Rights,
    chat::{
        app::{SocketHandlers, admission_check::HandshakeAuth},
        connect::inherited_seats::InheritedSeat,
    },
    client::{
        Transport,
        transport::connection::{Connection, DetachedConnection},
    },
    node::Node,
    session::{graceful_close, seat::Seat},
    socketio::service::ClientPortService,
};

/// Timeout for clients that cannot be kept to receive everything that is due to them.
pub(super) const UNKEPT_CLIENT_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A client that may be kept.
pub(super) struct ClientKeptInUpgrade {
    pub transport: Transport,
    /// The client's WebSocket. `None` if it polls.
    connection: Option<Connection>,
    /// One seat for each namespace that the client is in. Set when the client is paused.
    seats: Vec<Arc<Seat>>,
    /// Permits that block further commands of the client.
    command_permits: Vec<OwnedSemaphorePermit>,
    pub is_paused: bool,
    /// True if pausing the client timed out. False for a client that has left.
    pub is_late: bool,
}

impl ClientKeptInUpgrade {
    /// `None` if a client with these seats cannot be kept.
    pub fn new(node: &Node, transport: &Transport, seats: &[Arc<Seat>], keeps_all_kinds: bool) -> Option<Self> {
        let connection = transport.websocket();
        let can_move = match &connection {
            Some(websocket) => websocket.is_unencrypted() && (keeps_all_kinds || !transport.is_proxied()),
            None => keeps_all_kinds && transport.polling_secret().is_some(),
        };
        let is_kept = can_move && can_survive_upgrade(node, transport, seats);
        let (transport, seats) = (transport.clone(), Vec::new());
        is_kept.then(|| Self {
            transport,
            connection,
            seats,
            command_permits: Vec::new(),
            is_paused: false,
            is_late: false,
        })
    }

    /// Stops reading from the client after its last packet, and waits until its CONNECTs have their replies. The client
    /// enters no further namespace after that.
    pub async fn stop_reading(&mut self, within: Duration) {
        // A client that polled may have got its WebSocket since it was sorted.
        self.connection = self.transport.websocket();
        let has_stopped = async {
            match &self.connection {
                Some(connection) => {
                    connection.pause_reading();
                    self.transport.wait_until(|| connection.is_paused()).await;
                }
                None => self.transport.pause_polling().await,
            }
            self.transport.wait_for_outbound_edits().await;
        };
        self.is_late = timeout(within, has_stopped).await.is_err();
    }

    /// Waits until everything that the client has sent is handled and acked. `seats` are its current seats.
    pub async fn pause(&mut self, node: &Node, mut seats: Vec<Arc<Seat>>, within: Duration) {
        let acked = async {
            self.transport.wait_until(|| seats.iter().all(|seat| seat.is_idle())).await;
            for seat in &seats {
                seat.wait_for_replay_end().await;
                self.command_permits.push(seat.wait_until_commands_acked().await);
            }
        };
        self.is_late |= timeout(within, acked).await.is_err();
        // The client may have left a namespace whose seat is still in the table.
        seats.retain(|seat| seat.is_live());
        self.is_paused =
            !self.is_late && !self.transport.is_closed() && can_survive_upgrade(node, &self.transport, &seats);
        self.seats = seats;
    }

    /// Resumes reading from the client and running its commands.
    pub fn resume(&self) {
        match &self.connection {
            Some(connection) => connection.resume_reading(),
            None => self.transport.unpause_polling(),
        }
    }

    /// Detaches the client from this process. `None` on a timeout.
    pub async fn detach(&self, node: &Node, service: &ClientPortService, within: Duration) -> Option<DetachedClient> {
        let seats = self.seats.iter().map(|seat| {
            Some(InheritedSeat {
                holder: seat.holder.clone(),
                ns: seat.ns.clone(),
                recovery: seat.wants_offsets(),
                // The rights are gone if the session has left this node meanwhile.
                rights: Rights::clone(&*node.chat.seats.rights(&seat.holder)?),
                expires: seat.expires(),
                key: seat.signing_key(),
                auth: seat.socket()?.extensions.get::<HandshakeAuth>().and_then(|auth| auth.without_pid()),
                info: seat.user_info(),
            })
        });
        // A client whose worker was lost in the pause is being closed.
        let seats = seats.collect::<Option<Vec<_>>>().filter(|_| !self.transport.app_work().is_closing())?;
        let (worker_sockets, request) = node.workers.export_sockets(&self.transport);
        let request = request.or_else(|| Some(self.seats.first()?.socket()?.req_parts().clone()))?;
        let handlers: Vec<_> = self.seats.iter().filter_map(|seat| SocketHandlers::of(&*seat.socket()?)).collect();
        let text = |value: &http::HeaderValue| std::str::from_utf8(value.as_bytes()).ok().map(str::to_owned);
        let headers = request.headers.iter().filter_map(|(name, value)| Some((name.to_string(), text(value)?)));
        let (client, uri, headers) = (self.transport.client_address(), request.uri.to_string(), headers.collect());
        let moved = match &self.connection {
            Some(connection) => {
                let mut moved = timeout(within, self.flush_and_detach(node, connection)).await.ok()??;
                let (fd, peer, unread) =
                    (moved.as_fd().as_raw_fd(), connection.peer(), std::mem::take(&mut moved.unread));
                let relayed_as = self.transport.proxied_session_id();
                DetachedClient::WebSocket(
                    moved,
                    WebSocketUpgradeRecord {
                        fd,
                        peer,
                        client,
                        unread,
                        uri,
                        headers,
                        seats,
                        worker_sockets,
                        relayed_as,
                    },
                )
            }
            None => {
                timeout(within, self.transport.app_work().commits.wait_for_current_jobs()).await.ok()?;
                let (secret, unpolled) =
                    (self.transport.polling_secret()?, service.take_unpolled_packets(&self.transport)?);
                DetachedClient::Polling(PollingUpgradeRecord {
                    secret,
                    client,
                    unpolled,
                    uri,
                    headers,
                    seats,
                    worker_sockets,
                })
            }
        };
        handlers.iter().for_each(|each| each.clear_for_upgrade());
        Some(moved)
    }

    /// Waits until everything that was written has left this process, and detaches the connection.
    async fn flush_and_detach(&self, node: &Node, connection: &Connection) -> Option<DetachedConnection> {
        match self.seats.first() {
            Some(seat) => seat.wait_until_written().await.ok()?,
            None => node.workers.flush_client(&self.transport).await,
        }
        let mut moved = None;
        let has_moved = || {
            moved = connection.detach_from_process();
            moved.is_some()
        };
        self.transport.wait_until(has_moved).await;
        moved
    }
}

/// A client that was detached from this process.
pub(super) enum DetachedClient {
    WebSocket(DetachedConnection, WebSocketUpgradeRecord),
    Polling(PollingUpgradeRecord),
}

/// True if a client with these seats can be kept. The application must opt in, because everything that its handlers
/// hold in memory is lost with this process.
fn can_survive_upgrade(node: &Node, transport: &Transport, seats: &[Arc<Seat>]) -> bool {
    let app = &node.chat.team;
    (!seats.is_empty() || node.workers.has_client(transport))
        && !seats
            .iter()
            .any(|seat| app.for_namespace(seat.ns.as_str()).is_some_and(|handlers| !handlers.keeps_connections))
}

/// Closes the transport of a client that cannot be kept, after its handlers or at `deadline`. Does not wait for the
/// next poll of a polling client: that would reach only the successor, which responds that the client must open a new
/// session.
pub(super) async fn close_unkept_client(
    node: &Node,
    transport: Transport,
    seats: Vec<Arc<Seat>>,
    step_timeout: Duration,
    deadline: Instant,
) {
    node.workers.drain_client(&transport, deadline).await;
    _ = timeout_at(deadline, graceful_close::finish_app_work(&transport)).await;
    let _quiet = match transport.is_websocket() {
        true => {
            timeout(UNKEPT_CLIENT_CLOSE_TIMEOUT, graceful_close::flush_and_close_transport(transport.clone(), seats))
                .map(|_| Vec::new())
                .await
        }
        false => {
            graceful_close::send_drain_notice(&transport, &seats, step_timeout.min(UNKEPT_CLIENT_CLOSE_TIMEOUT)).await
        }
    };
    transport.cut();
}
