//! Seats that are inherited with their WebSocket from the predecessor process, after an upgrade in place.
//!
//! The session is resumed through the log like any other, but its client does not notice it: it gets no `ready`, only
//! the events after the last one that the predecessor has played. If some of them are missing, the connection is cut.
//! The client then reconnects in the ordinary way, which can open a new session.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use moim_raft::command::{Command, Namespace, Position, Reply, SessionEpoch};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{
    attach_session::{AttachError, ResumeOutcome, SessionAwaitingSocket},
    identity::IdentifiedClient,
};
use crate::{
    auth::{Rights, ShortKeyFingerprint},
    chat::Chat,
    client::Transport,
    session::{connect_error::ConnectRefusal, resume_barrier::ResumeBarrier},
    socketio::{PeerAdapter, SocketRef, service},
    workarounds::dynamic_namespaces::DynamicNamespaces,
};

/// A client's seat in one namespace, as stored in the record of an [upgrade](crate::node::upgrade).
#[derive(Serialize, Deserialize)]
pub struct InheritedSeat {
    /// The session's epoch: its sid and generation.
    pub holder: SessionEpoch,
    pub ns: Namespace,
    /// True if the client gets offsets.
    pub recovery: bool,
    pub rights: Rights,
    /// Expiry of the client's token, since the Unix epoch.
    pub expires: Option<Duration>,
    /// The key that has signed the token, if it comes from a file.
    #[serde(default)]
    pub key: Option<ShortKeyFingerprint>,
    /// The `auth` of the client's handshake, for application handlers.
    #[serde(default)]
    pub auth: Option<Box<RawValue>>,
    /// JSON of the connection's `info`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub info: Option<String>,
}

/// The seats of one client, in the request that opens its session for socketioxide. Each is taken by the first CONNECT
/// to its namespace. Any later CONNECT comes from the client itself.
#[derive(Clone)]
pub struct InheritedSeats(Arc<Mutex<Vec<(InheritedSeat, ResumeBarrier)>>>, Position);

impl InheritedSeats {
    /// The seats, and the position up to which everything has been written to them.
    pub fn new(seats: Vec<InheritedSeat>, played: Position, barrier: &ResumeBarrier) -> Self {
        let seats = seats.into_iter().map(|seat| (seat, barrier.clone())).collect();
        Self(Arc::new(Mutex::new(seats)), played)
    }

    /// Takes the seat that this socket continues, if there is one.
    pub fn take(socket: &SocketRef) -> Option<(InheritedSeat, Position, ResumeBarrier)> {
        let Self(seats, played) = socket.req_parts().extensions.get()?;
        let mut seats = seats.lock();
        let nth = seats.iter().position(|(seat, _)| seat.ns.as_str() == socket.ns())?;
        let (seat, barrier) = seats.swap_remove(nth);
        Some((seat, *played, barrier))
    }
}

impl Chat {
    /// The middleware for a socket that continues a seat. `pattern` is that of its namespace, if there is one.
    pub(super) async fn continue_inherited_seat(
        &self,
        socket: SocketRef,
        seat: InheritedSeat,
        played: Position,
        pattern: Option<&DynamicNamespaces<PeerAdapter>>,
    ) -> Result<(), ConnectRefusal> {
        let Some(transport) = service::transport_of_socket(&socket) else { return Err(ConnectRefusal::Cut) };
        // The pattern has to count this client, because it removes a namespace without clients when it refuses another
        // one.
        let is_kept = pattern.is_none_or(|pattern| pattern.count_against_limit(socket.ns()));
        let attached = match is_kept {
            true => self.reattach_inherited_seat(&socket, seat, played, &transport).await,
            false => Err("its namespace cannot be kept"),
        };
        match attached {
            Ok((client, attachment)) => {
                self.prepare_socket_for_seat(&socket, &transport, &client, attachment, Vec::new())
            }
            Err(why) => {
                tracing::info!(
                    peer = %transport.client_address(),
                    "the connection of a client is closed, and the client reconnects, because it could not be kept in the upgrade: {why}"
                );
                transport.cut();
                Err(ConnectRefusal::Cut)
            }
        }
    }

    async fn reattach_inherited_seat(
        &self,
        socket: &SocketRef,
        seat: InheritedSeat,
        played: Position,
        transport: &Transport,
    ) -> Result<(IdentifiedClient, SessionAwaitingSocket), &'static str> {
        let InheritedSeat { holder: epoch, ns, recovery, rights, expires, key, auth, info } = seat;
        let before = self.store.read(|state| state.session(&epoch.sid)).filter(|session| session.epoch() == epoch);
        let before = before.ok_or("another node has its session, or it has ended")?;
        let client = IdentifiedClient {
            ns: ns.clone(),
            user: before.user.clone(),
            guest: before.guest,
            rights: Arc::new(rights),
            expires,
            signing_key: key,
            info,
            session_note: None,
            pid: None,
            offset: Some(self.encoder.offset(played)),
            recovery,
            arrived_at: Instant::now(),
        };
        let admitted =
            self.run_admission_checks(socket, client, auth).await.ok().filter(|client| client.user == before.user);
        let client = admitted.ok_or("the new program does not admit it as the same user")?;
        let _expected = self.seats.register_pending_attach(&before.sid, &client.rights);
        let keep = Command::Keep(epoch.clone());
        let command = match self.store.cluster_supports(keep.level()) {
            true => keep,
            // `Resume` is enough below that level: no deploy is recorded there, in which the session would count as moved.
            false => Command::Resume { read: epoch, ns, user: before.user.clone(), pid: before.pid },
        };
        let applied = self.store.propose_and_wait(command).await.map_err(|_| "no quorum")?;
        let Reply::Seated { generation, .. } = applied.reply else { return Err("its session cannot be resumed") };
        let epoch = SessionEpoch { sid: before.sid.clone(), generation };
        match self.collect_missed_events(&client, "", transport, epoch, &before, &applied) {
            Ok(ResumeOutcome::Recovered(attachment)) => {
                Ok((client, SessionAwaitingSocket { is_inherited: true, transport_loss: None, ..*attachment }))
            }
            Ok(ResumeOutcome::ReplayIncomplete(epoch)) => {
                self.losses.report(epoch);
                Err("the messages that it missed cannot be replayed")
            }
            Err(AttachError::Cut(why)) => Err(why),
            Ok(ResumeOutcome::NotResumed) | Err(_) => Err("its session cannot be resumed"),
        }
    }
}
