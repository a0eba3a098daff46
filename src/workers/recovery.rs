//! Resumes the session of a returning client, and queues the events that it has missed. A recovery is complete or refused.

use std::time::Instant;

use moim_raft::{
    command::{Command, Namespace, PidHash, Position, Refusal, Reply, SessionEpoch, Sid},
    state::Session,
};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::{Workers, message::SocketId, output::SocketOutput};
use crate::session::{connect_error::ConnectRefusal, random_ids::random_bytes};

/// The fields of `auth` with which a client asks for its session.
#[derive(Deserialize)]
pub struct RecoveryRequest {
    pub pid: String,
    offset: Option<String>,
}

/// Differs from the chat's hash, because a session that the chat has admitted must not skip a worker's middleware.
pub fn pid_hash(pid: &str) -> PidHash {
    Sha256::new().chain_update("pid of a socket that a worker serves: ").chain_update(pid).finalize().into()
}

/// A session that is attached to its new socket.
pub struct AttachedEpoch {
    epoch: SessionEpoch,
    seam: Position,
}

impl Workers {
    /// Returns the client's offset if it has recovered. Otherwise the socket continues as a new one.
    pub(super) async fn recover(
        &self,
        id: SocketId,
        output: &SocketOutput,
        ns: &Namespace,
        request: &RecoveryRequest,
        gap_ms_max: u64,
    ) -> Result<Option<Position>, ConnectRefusal> {
        let arrived_at = Instant::now();
        let Some(session) = self.find_session(ns, &request.pid).await? else { return Ok(None) };
        let resume =
            Command::Resume { read: session.epoch(), ns: ns.clone(), user: session.user.clone(), pid: session.pid };
        if let Some(attached) = self.attach_session(id, &session.sid, resume).await? {
            let gap_ms = self.router().tables.sockets.get(id).and_then(|socket| socket.gap_ms);
            let offset = request.offset.as_deref().map_or(Some(Position(0)), |it| self.sessions.encoder.position(it));
            let replayed = match offset {
                None => Err("foreign"),
                Some(_) if gap_ms > Some(gap_ms_max) => Err("too_long"),
                Some(offset) => {
                    self.restore_data(id, &session.sid).and_then(|()| self.replay(output, &attached, offset))
                }
            };
            match replayed {
                Ok(count) => {
                    self.sessions.record_recovery(&session, gap_ms, arrived_at, count);
                    return Ok(offset);
                }
                Err(why) => {
                    self.sessions.metrics.count_refused_replay(why);
                    tracing::info!(sid = %session.sid, why, "a client of a worker cannot recover. It gets a new session");
                }
            }
        }
        let mut router = self.router();
        router.release_session(id, false);
        router.await_session(id, Sid::from_random(random_bytes()));
        output.discard_pending();
        Ok(None)
    }

    /// Proposes a command that attaches a session to this node. From its position on, the socket collects the session's
    /// events. `None` if the log refuses it.
    pub(super) async fn attach_session(
        &self,
        id: SocketId,
        sid: &Sid,
        command: Command,
    ) -> Result<Option<AttachedEpoch>, ConnectRefusal> {
        self.router().await_session(id, sid.clone());
        let applied = self.sessions.store.propose_and_wait(command).await.map_err(|_| ConnectRefusal::Cut)?;
        let epoch = match applied.reply {
            Reply::Seated { generation, .. } => SessionEpoch { sid: sid.clone(), generation },
            Reply::Refused(Refusal::Moved) => return Err(ConnectRefusal::Cut),
            _ => return Ok(None),
        };
        match self.router().socket_of_session(&epoch) == Some(id) {
            true => Ok(Some(AttachedEpoch { epoch, seam: applied.position })),
            false => Err(ConnectRefusal::Cut),
        }
    }

    /// Queues the events after `offset`. Returns their number, or the reason why some are missing.
    pub(super) fn replay(
        &self,
        output: &SocketOutput,
        attached: &AttachedEpoch,
        offset: Position,
    ) -> Result<usize, &'static str> {
        let replay = self.sessions.store.read(|state| {
            let session = state.session(&attached.epoch.sid).ok_or("trimmed")?;
            state.replay(&session, offset, attached.seam, self.sessions.limits.replay).map_err(|why| why.as_str())
        })?;
        if replay.broadcasts.iter().any(|(_, broadcast)| broadcast.json.is_empty()) {
            return Err("too_long");
        }
        output.prepend(
            replay.broadcasts.iter().map(|(at, event)| self.sessions.encoder.encode_broadcast(*at, event).with_offset),
        );
        // The offset of a client may be behind broadcasts that have excluded it.
        let mut router = self.router();
        if let Some(socket) = router.socket_of_session(&attached.epoch).and_then(|id| router.tables.sockets.get_mut(id))
        {
            socket.skipped += usize::from(replay.skipped > replay.broadcasts.last().map(|(at, _)| *at));
        }
        Ok(replay.broadcasts.len())
    }

    /// Fails if the worker could not store the socket's last data.
    fn restore_data(&self, id: SocketId, sid: &Sid) -> Result<(), &'static str> {
        let data = self.sessions.store.read(|state| state.socket_data(sid)).unwrap_or_else(|| "{}".to_owned());
        if data.is_empty() {
            return Err("too_long");
        }
        if let Some(socket) = self.router().tables.sockets.get_mut(id) {
            socket.data = data;
        }
        Ok(())
    }

    /// Finds the session of a pid. Unless its loss is recorded, the lookup waits for this node's earlier commands: the state may
    /// be behind, or the client may just have ended the session.
    async fn find_session(&self, ns: &Namespace, pid: &str) -> Result<Option<Session>, ConnectRefusal> {
        let (store, hash) = (&self.sessions.store, pid_hash(pid));
        let find = || store.read(|state| state.session_of_pid(&hash)).filter(|session| session.ns == *ns);
        let is_current = match find() {
            Some(session) if session.lost_at.is_some() => return Ok(Some(session)),
            Some(_) => store.propose_and_wait(Command::Noop).await.is_ok(),
            None => store.linearizable().await.is_ok(),
        };
        is_current.then(find).ok_or(ConnectRefusal::Cut)
    }
}
