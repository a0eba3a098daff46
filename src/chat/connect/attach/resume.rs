//! Resumes a client's earlier session, and collects everything that the client missed.

use moim_raft::{
    command::{Command, Holder, PidHash, Position, Refusal, Reply},
    state::{Applied, Session, replay::Replay},
};

use super::{Attachment, FormerSession, PassingRefusal, RESUME_TRIES, Resumed, pid_hash};
use crate::{
    chat::{Chat, connect::identity::IdentifiedClient},
    client::Transport,
};

/// Reason why there is no replay: another connection has the session now and gets the replay.
const MOVED: &str = "moved";

impl Chat {
    pub(super) async fn resume(
        &self,
        client: &IdentifiedClient,
        pid: &str,
        transport: &Transport,
    ) -> Result<Resumed, PassingRefusal> {
        let hash = pid_hash(pid);
        for _ in 0..RESUME_TRIES {
            if transport.is_closed() {
                return Err(PassingRefusal::Cut("it has gone"));
            }
            let Some(session) = self.look_up(&hash, client).await? else { return Ok(Resumed::No) };
            // The session is still attached through this same transport. So the client has left the namespace and
            // connects again, and the end of the old session is not applied yet.
            let seat = self.seats.get(&session.holder());
            if seat.and_then(|seat| seat.transport()).is_some_and(|of| of.same(transport)) {
                return Ok(Resumed::No);
            }
            // A guest that returns keeps the name that was generated for its session.
            let user = if client.guest && session.guest { &session.user } else { &client.user }.clone();
            let _expected = self.seats.expect(&session.sid, &client.rights);
            let command = Command::Resume { read: session.holder(), ns: client.ns.clone(), user, pid: hash };
            let applied = self.store.call(command).await.map_err(|_| PassingRefusal::Cut("no quorum"))?;
            match applied.reply {
                Reply::Seated { generation, .. } => {
                    let holder = Holder { sid: session.sid.clone(), generation };
                    return self.recover(client, pid, transport, holder, &session, &applied);
                }
                // Another connection of this client has resumed the session first: look it up again.
                Reply::Refused(Refusal::Moved) => {}
                Reply::Refused(Refusal::Contested) => {
                    self.metrics.replay_refused("contested");
                    tracing::info!(sid = %session.sid, "two connections keep taking over the same session. This one gets a new session");
                    return Ok(Resumed::No);
                }
                _ => return Ok(Resumed::No),
            }
        }
        Err(PassingRefusal::Cut("other connections keep taking over its session"))
    }

    /// Finds the session of a pid. If this node does not know the pid, its state may be behind the log, so it retries
    /// after a read index.
    async fn look_up(&self, hash: &PidHash, client: &IdentifiedClient) -> Result<Option<Session>, PassingRefusal> {
        let find = || self.store.read(|state| state.session_of_pid(hash)).filter(|session| session.ns == client.ns);
        if let Some(session) = find() {
            return Ok(Some(session));
        }
        self.store.linearizable().await.map_err(|_| PassingRefusal::Cut("no quorum"))?;
        Ok(find())
    }

    /// Collects everything that the client of a resumed session missed.
    pub(in crate::chat::connect) fn recover(
        &self,
        client: &IdentifiedClient,
        pid: &str,
        transport: &Transport,
        holder: Holder,
        before: &Session,
        applied: &Applied,
    ) -> Result<Resumed, PassingRefusal> {
        let seat = self.seat(holder.clone(), client, transport)?;
        match self.missed(client, &holder, applied.position) {
            Ok(missed) => {
                let offset = client.offset.as_deref().and_then(|offset| self.encoder.position(offset));
                let has = offset.unwrap_or(Position(0));
                let (replay, gaps) = (self.replayed(&seat, client, &missed), self.gaps(&seat, &missed));
                let resumed = Some(self.away(&seat, before, client.came));
                let pid = pid.to_owned();
                let (is_carried, former) = (false, FormerSession::None);
                let whole = Attachment {
                    seat,
                    pid,
                    has,
                    replay,
                    gaps,
                    resumed,
                    is_carried,
                    former,
                    last_node: Some(before.node),
                };
                Ok(Resumed::Whole(Box::new(whole)))
            }
            Err(MOVED) => Err(PassingRefusal::Cut("another connection has taken over its session")),
            Err(why) => {
                self.metrics.replay_refused(why);
                tracing::info!(sid = %holder.sid, why, "the messages that a client missed cannot be replayed. It gets a new session");
                Ok(Resumed::NotWhole(holder))
            }
        }
    }

    fn missed(&self, client: &IdentifiedClient, holder: &Holder, seam: Position) -> Result<Replay, &'static str> {
        let offset = match &client.offset {
            Some(offset) => self.encoder.position(offset).ok_or("foreign")?,
            // The client has received nothing yet, so it gets everything since the session's first position.
            None => Position(0),
        };
        let limit = self.settings.replay;
        self.store.read(|state| {
            // The session has ended since it was resumed, for example because an operator has disconnected the user. The
            // player is about to end its seat, and the client with it.
            let Some(session) = state.session(&holder.sid) else { return Ok(Replay::default()) };
            let session = Some(session).filter(|session| session.generation == holder.generation);
            state.replay(&session.ok_or(MOVED)?, offset, seam, limit).map_err(|why| why.as_str())
        })
    }
}
