//! Attaches a client to a session: either its previous one, with a replay of what it missed, or a new one.
//!
//! A session's *pid* is the secret that resumes it.

mod resume;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join;
use moim_raft::{
    Ticket,
    command::{Command, PidHash, Refusal, Reply, SessionEpoch, Sid, User},
    level,
    state::{Session, State},
};
use tokio::{sync::MutexGuard, time::timeout};

use super::{identity::IdentifiedClient, ready_confirmation};
use crate::{
    chat::{Chat, budget::UserBudget, read_queue::FEW_ROOMS_MAX},
    client::{Transport, admission::AdaptivePermit},
    session::{
        connect::ConnectReply,
        connect_error::{CLIENT_GONE, NO_QUORUM, SEAT_GONE, TransientFailure},
        pid_hashes,
        random_ids::random_bytes,
        resume::{AttachedSeat, BEFORE_FIRST_EVENT, RESUME_ATTEMPTS_MAX, ResumeOutcome},
        seat::Seat,
    },
};

/// An attach is charged as this many bytes read for each of the user's rooms beyond `FEW_ROOMS_MAX`.
const ATTACH_BYTES_PER_ROOM: u64 = 2 << 10;
/// How long an attach or a replay waits for its user's read budget. Shorter than the timeout for claiming a seat.
const ATTACH_BUDGET_TIMEOUT: Duration = Duration::from_secs(3);
const TOO_MANY_ATTACHES: TransientFailure = TransientFailure("too many users with many rooms are connecting");
const READS_TOO_MUCH: TransientFailure = TransientFailure("its user reads too much");

/// Why a client cannot be attached. Transient reasons must not reach the client as a permanent refusal, because a stock
/// client would not reconnect.
pub enum AttachError {
    /// A transient failure: the transport is cut, so that the client retries.
    Cut(TransientFailure),
    /// The user is at the connection limit. Some of the connections may be dead ones that the server has not noticed
    /// yet.
    TooManySessions,
    /// The user is banned, for the given reason. This is the only permanent refusal.
    Banned(String),
}

impl From<TransientFailure> for AttachError {
    fn from(failure: TransientFailure) -> Self {
        Self::Cut(failure)
    }
}

pub struct SessionAwaitingSocket {
    pub attached: AttachedSeat,
    pub reply: ConnectReply,
    pub former: FormerSession,
}

/// The session that a client had before this one, and what [`Chat::end_former_session`] does with it.
pub enum FormerSession {
    /// There is nothing to end, for example because the former session itself was resumed.
    None,
    /// This session was resumed, but its replay would be incomplete, so it is closed.
    ReplayIncomplete(SessionEpoch),
    /// The client does not support recovery, so it cannot name its previous session. One of the user's lost,
    /// unrecoverable sessions is assumed to be it, and is closed.
    Unrecoverable,
    /// The client supports recovery, but did not resume a session. It may be new, or its library may never send the
    /// `pid`. No session is closed, because another device may still resume it.
    NotResumed,
}

impl Chat {
    pub(super) async fn resume_or_open_session(
        &self,
        client: &IdentifiedClient,
        transport: &Transport,
    ) -> Result<SessionAwaitingSocket, AttachError> {
        let budget = self.budget_of(&client.user);
        let _permits = self.admit_attach(client, &budget, transport).await?;
        let resumed = match &client.pid {
            Some(pid) => self.resume_session(client, pid, transport).await?,
            None => ResumeOutcome::NotResumed,
        };
        match resumed {
            ResumeOutcome::Recovered(attached) => {
                let seat = &attached.seat;
                if let Err(failure) = self.store_session_data(&seat.holder, &seat.user, client).await {
                    self.release_seat(seat);
                    return Err(failure);
                }
                let reply = ConnectReply::Sent { pid: client.pid.clone().unwrap_or_default() };
                Ok(SessionAwaitingSocket { attached, reply, former: FormerSession::None })
            }
            ResumeOutcome::NotResumed => {
                let former = if client.recovery { FormerSession::NotResumed } else { FormerSession::Unrecoverable };
                Ok(SessionAwaitingSocket { former, ..self.open_session(client, transport).await? })
            }
            ResumeOutcome::ReplayIncomplete(epoch) => {
                let opened = self.open_session(client, transport).await;
                if let Err(AttachError::TooManySessions) = opened {
                    // The old session counts towards the user's limit, so it must be closed first.
                    self.store.propose_and_wait(Command::Close(epoch)).await.map_err(|_| NO_QUORUM)?;
                    return self.open_session(client, transport).await;
                }
                Ok(SessionAwaitingSocket { former: FormerSession::ReplayIncomplete(epoch), ..opened? })
            }
        }
    }

    /// Makes a user with many rooms wait for its read budget and for the node's queue, because presence, the new seat
    /// and the replay each take time for every room.
    async fn admit_attach<'a>(
        &self,
        client: &IdentifiedClient,
        budget: &'a UserBudget,
        transport: &Transport,
    ) -> Result<Option<(MutexGuard<'a, ()>, AdaptivePermit)>, TransientFailure> {
        let room_count = self.store.read(|state| state.rooms_of_user(&client.ns, &client.user).len());
        if room_count <= FEW_ROOMS_MAX {
            return Ok(None);
        }
        let user_permit = timeout(ATTACH_BUDGET_TIMEOUT, budget.begin_attach()).await.map_err(|_| READS_TOO_MUCH)?;
        let slot = self.reads.admit_attach(transport.client_address().ip()).await.map_err(|_| TOO_MANY_ATTACHES)?;
        if transport.is_closed() {
            return Err(CLIENT_GONE);
        }
        budget.charge_read((room_count - FEW_ROOMS_MAX) as u64 * ATTACH_BYTES_PER_ROOM, Instant::now());
        Ok(Some((user_permit, slot)))
    }

    async fn open_session(
        &self,
        client: &IdentifiedClient,
        transport: &Transport,
    ) -> Result<SessionAwaitingSocket, AttachError> {
        if self.is_at_user_limit(&client.ns, &client.user) {
            return Err(AttachError::TooManySessions);
        }

        let sid = Sid::from_random(random_bytes());
        let sends_ready = self.team.for_namespace(client.ns.as_str()).is_none_or(|handlers| !handlers.without_chat);
        let has_failed_to_recover = client.recovery && client.pid.is_some();
        let needs_confirmation = has_failed_to_recover && sends_ready;
        let pid = ready_confirmation::new_pid(needs_confirmation);
        let command = Command::Open {
            sid: sid.clone(),
            ns: client.ns.clone(),
            user: client.user.clone(),
            guest: client.guest,
            pid: if client.recovery { pid_hashes::of_chat(&pid) } else { placeholder_pid_hash(&sid) },
        };

        let _pending_attach = self.seats.register_pending_attach(&sid, &client.rights);
        // A new session has generation 1, so its follow-up commands can go in the same batch. If the session is
        // refused, so are they.
        let epoch = SessionEpoch { sid: sid.clone(), generation: 1 };
        let (opened, data_stored) =
            join(self.store.propose_and_wait(command), self.store_session_data(&epoch, &client.user, client)).await;
        let applied = opened.map_err(|_| NO_QUORUM)?;

        match applied.reply {
            Reply::Seated { generation, .. } => {
                let seat = self.bind_seat(&SessionEpoch { sid, generation }, client, transport)?;
                if let Err(failure) = data_stored {
                    self.release_seat(&seat);
                    return Err(failure);
                }
                // `store_session_data` skips a profile that is already stored. But if the user's last session ended
                // just before this one opened, the stored profile was deleted with it, so compare the profile again.
                if self.auth.info.is_some() {
                    self.store_profile(&seat.holder, &seat.ns, &seat.user, client.profile(&seat.holder)).await;
                }
                let mut attached = AttachedSeat::without_replay(seat);
                // A connect handler's event may be followed by this offset, which must not confirm the later `ready`.
                if needs_confirmation {
                    attached.received_up_to = BEFORE_FIRST_EVENT;
                }
                Ok(SessionAwaitingSocket { attached, reply: ConnectReply::Sent { pid }, former: FormerSession::None })
            }
            Reply::Refused(Refusal::TooManySessions) => Err(AttachError::TooManySessions),
            Reply::Refused(Refusal::Banned) => Err(AttachError::Banned(self.ban_reason(&client.user))),
            other => {
                tracing::error!("the log gave an unexpected reply to a new session: {other:?}");
                Err(TransientFailure("an unexpected reply").into())
            }
        }
    }

    /// Stores a session's additional data: the request to track its end, the auth hook's note, and its user's profile.
    /// All commands are proposed before the first one is awaited, so that they share a commit.
    async fn store_session_data(
        &self,
        epoch: &SessionEpoch,
        user: &User,
        client: &IdentifiedClient,
    ) -> Result<(), AttachError> {
        self.store_backend_note(epoch, client.session_note.as_ref());
        let profile_stored = self.store_profile(epoch, &client.ns, user, client.profile(epoch));
        let (end_tracked, ()) = join(self.track_session_end(client.ns.as_str(), epoch), profile_stored).await;
        end_tracked.map_err(|_| AttachError::Cut(NO_QUORUM))
    }

    /// Ends the session that `seat`'s session replaces. Call this only after claiming the seat. Until then a failure
    /// closes the new session at once, and a user who is about to retry would have neither session and appear offline.
    pub(super) async fn end_former_session(&self, seat: &Seat, former: FormerSession) {
        match former {
            FormerSession::None => {}
            FormerSession::ReplayIncomplete(epoch) => self.sessions.end_session(epoch),
            FormerSession::Unrecoverable => self.end_unrecoverable_session(seat).await,
            FormerSession::NotResumed => self.report_return(seat),
        }
    }

    /// If one of the user's sessions was moved by a deploy, records that the user is back.
    fn report_return(&self, seat: &Seat) {
        let has_moved = |state: &State| state.session_awaiting_return(&seat.ns, &seat.user).is_some();
        if self.store.cluster_supports(level::DEPLOY_MARKS) && self.store.read(has_moved) {
            let returned = Command::Returned { ns: seat.ns.clone(), user: seat.user.clone() };
            self.store.propose(returned, Ticket::fire_and_forget());
        }
    }

    /// Ends the user's oldest lost, unrecoverable session, assuming that it belonged to this client. The session is
    /// resumed first, so that a deploy counts the client as recovered rather than lost.
    async fn end_unrecoverable_session(&self, seat: &Seat) {
        let oldest_lost = |state: &State| {
            let mut sessions = state.sessions_of(&seat.ns, &seat.user);
            let is_unrecoverable = |session: &Session| session.pid == placeholder_pid_hash(&session.sid);
            sessions.retain(|session| is_unrecoverable(session) && !state.is_attached(session));
            sessions.into_iter().min_by_key(|session| session.first)
        };
        for _ in 0..RESUME_ATTEMPTS_MAX {
            let Some(Session { sid, ns, user, pid, generation, .. }) = self.store.read(oldest_lost) else {
                return self.report_return(seat);
            };
            let epoch = SessionEpoch { sid: sid.clone(), generation };
            let resumed = self.store.propose_and_wait(Command::Resume { read: epoch, ns, user, pid }).await;
            match resumed.map(|applied| applied.reply) {
                Ok(Reply::Seated { generation, .. }) => {
                    return self.sessions.end_session(SessionEpoch { sid, generation });
                }
                // Another client of this user took the session first, so try the next oldest.
                Ok(Reply::Refused(Refusal::Moved | Refusal::UnknownSession)) => {}
                _ => return,
            }
        }
    }

    fn ban_reason(&self, user: &User) -> String {
        let ban = self.store.read(|state| state.active_ban(user));
        let reason = ban.map(|ban| ban.reason).filter(|reason| !reason.is_empty());
        reason.unwrap_or_else(|| "an operator has banned this user".to_owned())
    }

    /// Looks up the seat that was created when the attach was played, and binds it to the client's transport.
    fn bind_seat(
        &self,
        epoch: &SessionEpoch,
        client: &IdentifiedClient,
        transport: &Transport,
    ) -> Result<Arc<Seat>, TransientFailure> {
        let seat = self.seats.get(epoch).ok_or(SEAT_GONE)?;
        // Two connections for one session may arrive at once with different tokens, so the seat may have the other
        // connection's rights.
        let has_other_rights = || self.seats.rights(&seat.holder).is_none_or(|rights| rights != client.rights);
        // A seat that an operator has disconnected has no rights, but is still bound so that its client is told.
        if !seat.is_disconnected() && has_other_rights() {
            self.release_seat(&seat);
            return Err(TransientFailure("it has the rights of another connection"));
        }
        seat.bind_transport(transport, client.recovery);
        self.sessions.clients.add(&seat);
        if transport.is_closed() {
            self.release_seat(&seat);
            return Err(CLIENT_GONE);
        }
        Ok(seat)
    }
}

/// A placeholder hash for a session whose client is given no pid. No client can send its preimage, which has the wrong
/// length for a pid.
fn placeholder_pid_hash(sid: &Sid) -> PidHash {
    pid_hashes::of_chat(&format!("no pid: {sid}"))
}
