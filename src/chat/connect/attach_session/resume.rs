//! Resumes a client's earlier session, and collects everything that the client missed.

use moim_raft::{
    command::{Command, PidHash, Position, Refusal, Reply, SessionEpoch},
    state::{
        AppliedCommand, Session,
        replay::{Replay, ReplayNotices},
    },
};
use tokio::time::timeout;

use super::{
    ATTACH_BUDGET_TIMEOUT, AttachError, FormerSession, RESUME_ATTEMPTS_MAX, ResumeOutcome, SessionAwaitingSocket,
    pid_hash,
};
use crate::{
    chat::{Chat, connect::identity::IdentifiedClient},
    client::Transport,
    session::seat::Seat,
};

/// Reason why there is no replay: another connection has the session now and gets the replay.
const SESSION_MOVED_REASON: &str = "moved";

impl Chat {
    pub(super) async fn resume_session(
        &self,
        client: &IdentifiedClient,
        pid: &str,
        transport: &Transport,
    ) -> Result<ResumeOutcome, AttachError> {
        let hash = pid_hash(pid);
        for _ in 0..RESUME_ATTEMPTS_MAX {
            if transport.is_closed() {
                return Err(AttachError::Cut("it has gone"));
            }
            let Some(session) = self.find_session(&hash, client).await? else { return Ok(ResumeOutcome::NotResumed) };
            // The session is still attached through this same transport. So the client has left the namespace and
            // connects again, and the end of the old session is not applied yet.
            let seat = self.seats.get(&session.epoch());
            if seat.and_then(|seat| seat.transport()).is_some_and(|other| other.is_same(transport)) {
                return Ok(ResumeOutcome::NotResumed);
            }
            // A guest that returns keeps the name that was generated for its session.
            let user = if client.guest && session.guest { &session.user } else { &client.user }.clone();
            let _expected = self.seats.register_pending_attach(&session.sid, &client.rights);
            let command = Command::Resume { read: session.epoch(), ns: client.ns.clone(), user, pid: hash };
            let applied = self.store.propose_and_wait(command).await.map_err(|_| AttachError::Cut("no quorum"))?;
            match applied.reply {
                Reply::Seated { generation, .. } => {
                    let epoch = SessionEpoch { sid: session.sid.clone(), generation };
                    let budget = self.budget_of(&session.user);
                    let Ok(_reading) = timeout(ATTACH_BUDGET_TIMEOUT, budget.begin_read()).await else {
                        self.losses.report(epoch);
                        return Err(AttachError::Cut("its user reads too much"));
                    };
                    return self.collect_missed_events(client, pid, transport, epoch, &session, &applied);
                }
                // Another connection of this client has resumed the session first: look it up again.
                Reply::Refused(Refusal::Moved) => {}
                Reply::Refused(Refusal::Contested) => {
                    self.metrics.count_refused_replay("contested");
                    tracing::info!(sid = %session.sid, "two connections keep taking over the same session. This one gets a new session");
                    return Ok(ResumeOutcome::NotResumed);
                }
                _ => return Ok(ResumeOutcome::NotResumed),
            }
        }
        Err(AttachError::Cut("other connections keep taking over its session"))
    }

    /// Finds the session of a pid. If this node does not know the pid, its state may be behind the log, so it retries
    /// after a read index.
    async fn find_session(&self, hash: &PidHash, client: &IdentifiedClient) -> Result<Option<Session>, AttachError> {
        let find = || self.store.read(|state| state.session_of_pid(hash)).filter(|session| session.ns == client.ns);
        if let Some(session) = find() {
            return Ok(Some(session));
        }
        self.store.linearizable().await.map_err(|_| AttachError::Cut("no quorum"))?;
        Ok(find())
    }

    /// Collects everything that the client of a resumed session missed.
    pub(in crate::chat::connect) fn collect_missed_events(
        &self,
        client: &IdentifiedClient,
        pid: &str,
        transport: &Transport,
        epoch: SessionEpoch,
        before: &Session,
        applied: &AppliedCommand,
    ) -> Result<ResumeOutcome, AttachError> {
        let seat = self.bind_seat(epoch.clone(), client, transport)?;
        match self.read_replay(client, &seat, applied.position) {
            Ok((missed, notices)) => {
                let offset = client.offset.as_deref().and_then(|offset| self.encoder.position(offset));
                let received_up_to = offset.unwrap_or(Position(0));
                let replay = self.encode_replay_events(&seat, client, &missed, &notices);
                let transport_loss = Some(self.sessions.transport_loss(&seat, before, client.arrived_at));
                let pid = pid.to_owned();
                let (is_inherited, former) = (false, FormerSession::None);
                let attachment = SessionAwaitingSocket {
                    seat,
                    pid,
                    received_up_to,
                    replay,
                    transport_loss,
                    is_inherited,
                    former,
                    last_node: Some(before.node),
                };
                Ok(ResumeOutcome::Recovered(Box::new(attachment)))
            }
            Err(SESSION_MOVED_REASON) => Err(AttachError::Cut("another connection has taken over its session")),
            Err(why) => {
                self.metrics.count_refused_replay(why);
                tracing::info!(sid = %epoch.sid, why, "the messages that a client missed cannot be replayed. It gets a new session");
                Ok(ResumeOutcome::ReplayIncomplete(epoch))
            }
        }
    }

    fn read_replay(
        &self,
        client: &IdentifiedClient,
        Seat { holder: epoch, user, .. }: &Seat,
        seam: Position,
    ) -> Result<(Replay, ReplayNotices), &'static str> {
        let offset = match &client.offset {
            Some(offset) => self.encoder.position(offset).ok_or("foreign")?,
            // The client has received nothing yet, so it gets everything since the session's first position.
            None => Position(0),
        };
        let limit = self.settings.replay;
        self.budget_of(user).read_state(&self.store, |state| {
            // The session has ended since it was resumed, for example because an operator has disconnected the user. The
            // player is about to end its seat, and the client with it.
            let Some(session) = state.session(&epoch.sid) else { return Ok(Default::default()) };
            let session = Some(session).filter(|session| session.generation == epoch.generation);
            state
                .replay_with_notices(
                    &session.ok_or(SESSION_MOVED_REASON)?,
                    (offset, seam),
                    limit,
                    self.seats.has_receipts,
                )
                .map_err(|why| why.as_str())
        })
    }
}
