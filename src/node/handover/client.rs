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

use super::record::{ClientRecord, PollingRecord};
use crate::{
    auth::Rights,
    chat::{
        app::{Own, Team, handshake::HandshakeAuth},
        connect::inherited::CarriedSeat,
        delivery::{graceful_close, seat::Seat, seats::Seats},
    },
    client::{
        Transport,
        transport::connection::{Connection, MovedConnection},
    },
    socketio::service::Service,
};

/// Timeout for clients that cannot be kept to receive everything that is due to them.
pub(super) const MOVED_AWAY: Duration = Duration::from_secs(1);

/// A client that may be kept.
pub(super) struct KeptClient {
    pub transport: Transport,
    /// The client's WebSocket. `None` if it polls.
    connection: Option<Connection>,
    /// One seat for each namespace that the client is in. Set when the client is paused.
    seats: Vec<Arc<Seat>>,
    /// Permits that block further commands of the client.
    quiet: Vec<OwnedSemaphorePermit>,
    pub is_at_rest: bool,
    /// True if pausing the client timed out. False for a client that has left.
    pub is_late: bool,
}

impl KeptClient {
    /// `None` if a client with these seats cannot be kept.
    pub fn new(team: &Team, transport: &Transport, seats: &[Arc<Seat>], keeps_all_kinds: bool) -> Option<Self> {
        let connection = transport.websocket();
        let can_move = match &connection {
            Some(websocket) => websocket.is_plain() && (keeps_all_kinds || !transport.is_relayed()),
            None => keeps_all_kinds && transport.polls_as().is_some(),
        };
        let is_kept = can_move && can_be_kept(team, seats);
        let (transport, seats) = (transport.clone(), Vec::new());
        is_kept.then(|| Self { transport, connection, seats, quiet: Vec::new(), is_at_rest: false, is_late: false })
    }

    /// Stops reading from the client after its last packet, and waits until its CONNECTs have their replies. The client
    /// enters no further namespace after that.
    pub async fn stop_reading(&mut self, within: Duration) {
        // A client that polled may have got its WebSocket since it was sorted.
        self.connection = self.transport.websocket();
        let has_stopped = async {
            match &self.connection {
                Some(connection) => {
                    connection.rest();
                    self.transport.until(|| connection.is_at_rest()).await;
                }
                None => self.transport.rest().await,
            }
            self.transport.unarmed().await;
        };
        self.is_late = timeout(within, has_stopped).await.is_err();
    }

    /// Waits until everything that the client has sent is handled and acked. `seats` are its current seats.
    pub async fn rest(&mut self, team: &Team, mut seats: Vec<Arc<Seat>>, within: Duration) {
        let answered = async {
            self.transport.until(|| seats.iter().all(|seat| seat.is_idle())).await;
            for seat in &seats {
                seat.settled().await;
                self.quiet.push(seat.quiet().await);
            }
        };
        self.is_late |= timeout(within, answered).await.is_err();
        // The client may have left a namespace whose seat is still in the table.
        seats.retain(|seat| seat.is_live());
        self.is_at_rest = !self.is_late && !self.transport.is_closed() && can_be_kept(team, &seats);
        self.seats = seats;
    }

    /// Resumes reading from the client and running its commands.
    pub fn go_on(&self) {
        match &self.connection {
            Some(connection) => connection.go_on(),
            None => self.transport.go_on(),
        }
    }

    /// Detaches the client from this process. `None` on a timeout.
    pub async fn move_out(&self, all: &Seats, service: &Service, within: Duration) -> Option<Moved> {
        let seats = self.seats.iter().map(|seat| {
            Some(CarriedSeat {
                holder: seat.holder.clone(),
                ns: seat.ns.clone(),
                recovery: seat.wants_offsets(),
                // The rights are gone if the session has left this node meanwhile.
                rights: Rights::clone(&*all.rights(&seat.holder)?),
                expires: seat.expires(),
                key: seat.key(),
                auth: seat.socket()?.extensions.get::<HandshakeAuth>().and_then(|auth| auth.without_pid()),
            })
        });
        let (seats, request) = (seats.collect::<Option<Vec<_>>>()?, self.seats.first()?.socket()?.req_parts().clone());
        let handlers: Vec<_> = self.seats.iter().filter_map(|seat| Own::of(&*seat.socket()?)).collect();
        let text = |value: &http::HeaderValue| std::str::from_utf8(value.as_bytes()).ok().map(str::to_owned);
        let headers = request.headers.iter().filter_map(|(name, value)| Some((name.to_string(), text(value)?)));
        let (client, uri, headers) = (self.transport.peer(), request.uri.to_string(), headers.collect());
        let moved = match &self.connection {
            Some(connection) => {
                let mut moved = timeout(within, self.written(connection)).await.ok()??;
                let (fd, peer, unread) =
                    (moved.as_fd().as_raw_fd(), connection.peer(), std::mem::take(&mut moved.unread));
                let relayed_as = self.transport.relayed_as();
                Moved::WebSocket(moved, ClientRecord { fd, peer, client, unread, uri, headers, seats, relayed_as })
            }
            None => {
                timeout(within, self.transport.work().commits.so_far()).await.ok()?;
                let (secret, unpolled) = (self.transport.polls_as()?, service.unpolled(&self.transport)?);
                Moved::Polling(PollingRecord { secret, client, unpolled, uri, headers, seats })
            }
        };
        handlers.iter().for_each(|own| own.hand_over());
        Some(moved)
    }

    /// Waits until everything that was written has left this process, and detaches the connection.
    async fn written(&self, connection: &Connection) -> Option<MovedConnection> {
        self.seats.first()?.written().await.ok()?;
        let mut moved = None;
        let has_moved = || {
            moved = connection.move_out();
            moved.is_some()
        };
        self.transport.until(has_moved).await;
        moved
    }
}

/// A client that was detached from this process.
pub(super) enum Moved {
    WebSocket(MovedConnection, ClientRecord),
    Polling(PollingRecord),
}

/// True if a client with these seats can be kept. The application must opt in, because everything that its handlers
/// hold in memory is lost with this process.
fn can_be_kept(team: &Team, seats: &[Arc<Seat>]) -> bool {
    !seats.is_empty() && !seats.iter().any(|seat| team.of(seat.ns.as_str()).is_some_and(|of| !of.keeps_connections))
}

/// Closes the transport of a client that cannot be kept, after its handlers or at `deadline`. Does not wait for the
/// next poll of a polling client: that would reach only the successor, which responds that the client must open a new
/// session.
pub(super) async fn move_away(transport: Transport, seats: Vec<Arc<Seat>>, step: Duration, until: Instant) {
    _ = timeout_at(until, graceful_close::finish_work(&transport)).await;
    let _quiet = match transport.is_websocket() {
        true => timeout(MOVED_AWAY, graceful_close::close(transport.clone(), seats)).map(|_| Vec::new()).await,
        false => graceful_close::part(&transport, &seats, step.min(MOVED_AWAY)).await,
    };
    transport.cut();
}
