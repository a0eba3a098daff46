//! Recovers a worker's client: replays its stored broadcasts, restores its `socket.data`, and enforces the worker's
//! limit on how long it may be away.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use moim_raft::{
    command::{Command, Namespace, PidHash, Position, SessionEpoch, Sid, User},
    state::{
        Session,
        replay::{Replay, ReplayRefusalReason},
    },
};
use serde::Deserialize;

use super::{
    Workers,
    message::{SocketId, selects_by_sid},
};
use crate::{
    client::Transport,
    session::{
        connect_error::{NO_QUORUM, SEAT_GONE, TransientFailure},
        offsets::EventEncodings,
        pid_hashes,
        random_ids::random_bytes,
        resume::{AttachedSeat, Recovery, ReplayFailure, ResumeOutcome, ResumeRequest},
        seat::Seat,
    },
};

/// The `auth` fields that a client sends to resume its session.
#[derive(Deserialize)]
pub struct RecoveryRequest {
    pub pid: String,
    offset: Option<String>,
}

impl Workers {
    /// Resumes a client's session. Returns `None` if the socket continues as a new one.
    pub(super) async fn recover(
        &self,
        id: SocketId,
        transport: &Transport,
        ns: &Namespace,
        request: &RecoveryRequest,
        recovery_ms: u64,
    ) -> Result<Option<AttachedSeat>, TransientFailure> {
        let pid = pid_hashes::of_worker(&request.pid);
        let offset = request.offset.as_deref();
        let request = ResumeRequest { ns, pid, offset, transport, arrived_at: Instant::now() };
        self.wait_for_pending_close(&pid).await?;
        let origin = SocketOrigin::Reconnected { gap_max: Duration::from_millis(recovery_ms) };
        let recovery = WorkerRecovery { workers: self, socket: id, origin };
        let outcome = self.sessions.resume_session(request, recovery).await?;
        let ResumeOutcome::Recovered(attached) = outcome else {
            let mut router = self.router();
            // Only an incomplete replay ends the session. Otherwise another connection may still resume it.
            let is_recoverable = matches!(outcome, ResumeOutcome::NotResumed);
            router.release_session(id, is_recoverable);
            router.continue_as_new_socket(id, Sid::from_random(random_bytes()));
            return Ok(None);
        };
        if let Some(loss) = attached.transport_loss {
            self.sessions.metrics.record_session_resumed(loss.cause, loss.since.elapsed(), attached.replay.len());
        }
        Ok(Some(attached))
    }

    /// Attaches the session of a socket that was inherited in an upgrade in place.
    pub(super) async fn keep_session(
        &self,
        id: SocketId,
        transport: &Transport,
        epoch: &SessionEpoch,
        played: Position,
    ) -> Result<AttachedSeat, TransientFailure> {
        let session = self.sessions.inherited_session(epoch, transport)?;
        let recovery = WorkerRecovery { workers: self, socket: id, origin: SocketOrigin::Inherited };
        self.sessions.keep_session(&session, played, recovery).await
    }

    /// A client that has just called `disconnect()` must not recover, as in Socket.IO. The command that closes its
    /// session may still be pending, so this waits for the node's earlier commands, unless the session is already lost.
    async fn wait_for_pending_close(&self, pid: &PidHash) -> Result<(), TransientFailure> {
        let store = &self.sessions.store;
        if store.read(|state| state.session_of_pid(pid)).is_some_and(|session| session.lost_at.is_none()) {
            store.propose_and_wait(Command::Noop).await.map_err(|_| NO_QUORUM)?;
        }
        Ok(())
    }
}

struct WorkerRecovery<'a> {
    workers: &'a Workers,
    socket: SocketId,
    origin: SocketOrigin,
}

enum SocketOrigin {
    /// The client has reconnected. `gap_max` is the worker's `maxDisconnectionDuration`.
    Reconnected { gap_max: Duration },
    /// The socket was inherited in an upgrade in place, so its worker still has it.
    Inherited,
}

impl Recovery for WorkerRecovery<'_> {
    fn expect_session(&mut self, session: &Session) -> User {
        self.workers.router().await_session(self.socket, session.sid.clone());
        session.user.clone()
    }

    fn take_seat(&self, epoch: &SessionEpoch) -> Result<Arc<Seat>, TransientFailure> {
        let seat = self.workers.router().seat_of(self.socket).cloned();
        seat.filter(|seat| seat.holder == *epoch).ok_or(SEAT_GONE)
    }

    async fn replay(&self, seat: &Seat, offset: Position) -> Result<Vec<EventEncodings>, ReplayFailure> {
        if let SocketOrigin::Reconnected { gap_max } = self.origin
            && seat.gap.is_some_and(|gap| gap > gap_max)
        {
            return Err(ReplayRefusalReason::TooLong.into());
        }

        let sessions = &self.workers.sessions;
        let with_receipts = false;
        let (Replay { mut broadcasts, skipped: last_skipped_at, .. }, _) =
            sessions.store.read(|state| sessions.read_replay(state, seat, offset, with_receipts))?;
        let sid = seat.holder.sid.to_string();
        broadcasts.retain(|(_, broadcast)| !selects_by_sid(&broadcast.except) || broadcast.rooms.contains(&sid));
        if broadcasts.iter().any(|(_, broadcast)| broadcast.is_placeholder()) {
            return Err(ReplayRefusalReason::TooLong.into());
        }

        if matches!(self.origin, SocketOrigin::Reconnected { .. }) {
            self.restore_data(&seat.holder.sid)?;
        }
        // Carry over a skipped broadcast that is newer than the replay, so the next room leave sends `moim:offset`.
        let last_replayed_at = broadcasts.last().map(|(at, _)| *at);
        if last_skipped_at > last_replayed_at {
            seat.add_skipped_broadcasts(1);
        }
        Ok(broadcasts.iter().map(|(at, broadcast)| sessions.encoder.encode_broadcast(*at, broadcast)).collect())
    }
}

impl WorkerRecovery<'_> {
    /// Gives the socket its stored `socket.data`, for its new worker.
    fn restore_data(&self, sid: &Sid) -> Result<(), ReplayRefusalReason> {
        let data = self.workers.sessions.store.read(|state| {
            state.session(sid).ok_or(ReplayRefusalReason::Trimmed)?;
            Ok(state.socket_data(sid).unwrap_or_else(|| "{}".to_owned()))
        })?;
        // A worker stores an empty string for data that is too large or circular. That refuses only this recovery,
        // because the next version of `socket.data` may fit again.
        if data.is_empty() {
            return Err(ReplayRefusalReason::TooLong);
        }
        if let Some(socket) = self.workers.router().tables.sockets.get_mut(self.socket) {
            socket.data = data;
        }
        Ok(())
    }
}
