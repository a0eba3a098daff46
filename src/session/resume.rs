//! Resumes a session on this node, and replays everything that its client missed.
//!
//! Resuming is a command in the log, and its position is the *seam*. Events up to the seam are read from the state as
//! the replay. Later ones are buffered in the client's new *seat*, so there is no gap or duplicate between the two.
//!
//! ```text
//! find the session ─▶ propose `Resume` (or `Keep`, in an upgrade in place) ─▶ the player creates the seat
//!                  ─▶ read the replay, from the client's offset to the seam
//! ```
//!
//! Invariants:
//! - A replay is either complete or refused.
//! - The seat of a refused replay is unbound from the transport, which the client keeps for its new session.

use std::{sync::Arc, time::Instant};

use moim_raft::{
    command::{Command, Namespace, NodeId, PidHash, Position, Refusal, Reply, SessionEpoch, User},
    state::{
        Session, State,
        replay::{Replay, ReplayNotices, ReplayRefusalReason},
    },
};

use super::{
    Sessions,
    connect_error::{CLIENT_GONE, NO_QUORUM, TransientFailure},
    offsets::EventEncodings,
    seat::Seat,
    transport_loss_cause::TransportLoss,
};
use crate::client::Transport;

/// How many times to try resuming a session. An attempt fails if another connection resumes it first.
pub const RESUME_ATTEMPTS_MAX: usize = 8;
pub(crate) const BEFORE_FIRST_EVENT: Position = Position(0);

/// What the namespace's owner contributes to one client's recovery.
pub trait Recovery: Send + Sync {
    /// Called before each attempt, to prepare for the session's seat. Returns the client's user. If that is not the
    /// session's user, the log ends the session.
    fn expect_session(&mut self, session: &Session) -> User;

    /// Returns the seat that was created when the command was played, bound to the client's transport.
    fn take_seat(&self, epoch: &SessionEpoch) -> Result<Arc<Seat>, TransientFailure>;

    /// Calls [`Sessions::read_replay`], and encodes the events that the client should receive.
    fn replay(
        &self,
        seat: &Seat,
        offset: Position,
    ) -> impl Future<Output = Result<Vec<EventEncodings>, ReplayFailure>> + Send;
}

pub struct ResumeRequest<'a> {
    pub ns: &'a Namespace,
    pub pid: PidHash,
    /// `None` if the client has received nothing yet.
    pub offset: Option<&'a str>,
    pub transport: &'a Transport,
    pub arrived_at: Instant,
}

pub enum ResumeOutcome {
    Recovered(AttachedSeat),
    /// The session was resumed, but its replay would be incomplete. The owner must end it, and treat the client as new.
    ReplayIncomplete(SessionEpoch),
    /// There is no such session, or this client may not resume it.
    NotResumed,
}

pub enum ReplayFailure {
    /// Events are missing. Holds the reason, which labels a metric.
    Incomplete(&'static str),
    Transient(TransientFailure),
}

impl From<ReplayRefusalReason> for ReplayFailure {
    fn from(why: ReplayRefusalReason) -> Self {
        Self::Incomplete(why.as_str())
    }
}

/// A seat that is waiting for its socket.
#[derive(Clone)]
pub struct AttachedSeat {
    pub seat: Arc<Seat>,
    /// The client has received everything up to this position.
    pub received_up_to: Position,
    pub replay: Vec<EventEncodings>,
    /// When and why the previous transport was lost. `None` if the socket is new or kept its transport.
    pub transport_loss: Option<TransportLoss>,
    pub last_node: Option<NodeId>,
}

impl AttachedSeat {
    pub fn without_replay(seat: Arc<Seat>) -> Self {
        Self { received_up_to: seat.seam, seat, replay: Vec::new(), transport_loss: None, last_node: None }
    }
}

impl Sessions {
    pub async fn resume_session(
        &self,
        request: ResumeRequest<'_>,
        mut owner: impl Recovery,
    ) -> Result<ResumeOutcome, TransientFailure> {
        for attempt in 0..RESUME_ATTEMPTS_MAX {
            let Some(session) = self.find_session(&request).await? else { return Ok(ResumeOutcome::NotResumed) };
            // If this same transport still has the session's seat, the client left the namespace and is re-entering it
            // before the close was applied. On later attempts, that seat would have been created for this CONNECT.
            if attempt == 0 && self.clients.of(request.transport).has_session(&session.epoch()) {
                return Ok(ResumeOutcome::NotResumed);
            }

            let user = owner.expect_session(&session);
            let command = Command::Resume { read: session.epoch(), ns: session.ns.clone(), user, pid: session.pid };
            let generation = match self.store.propose_and_wait(command).await.map_err(|_| NO_QUORUM)?.reply {
                Reply::Seated { generation, .. } => generation,
                // Another connection of this client resumed the session first, so look it up again.
                Reply::Refused(Refusal::Moved) => continue,
                Reply::Refused(Refusal::Contested) => {
                    self.metrics.count_refused_replay("contested");
                    tracing::info!(
                        ns = %session.ns, sid = %session.sid,
                        "two connections keep taking over the same session. This one gets a new session"
                    );
                    return Ok(ResumeOutcome::NotResumed);
                }
                _ => return Ok(ResumeOutcome::NotResumed),
            };

            let seat = owner.take_seat(&SessionEpoch { sid: session.sid.clone(), generation })?;
            let Some(offset) = self.position_of_client(&request) else {
                self.record_refused_replay(&seat, "foreign");
                return Ok(self.give_up_seat(&seat));
            };
            let Some(mut attached) = self.collect_missed_events(&owner, &seat, &session, offset).await? else {
                return Ok(self.give_up_seat(&seat));
            };
            attached.transport_loss = Some(self.transport_loss(&seat, &session, request.arrived_at));
            return Ok(ResumeOutcome::Recovered(attached));
        }
        Err(TransientFailure("other connections keep taking over its session"))
    }

    /// The session may outlive this call by several commits. Its seat could meanwhile time out, overflow or be taken
    /// over, and each of those cuts a seat's transport.
    fn give_up_seat(&self, seat: &Arc<Seat>) -> ResumeOutcome {
        self.clients.remove(seat);
        seat.unbind();
        ResumeOutcome::ReplayIncomplete(seat.holder.clone())
    }

    /// The position that the client has received everything up to. `None` if its offset is not from this cluster.
    fn position_of_client(&self, request: &ResumeRequest<'_>) -> Option<Position> {
        match request.offset {
            Some(offset) => self.encoder.position(offset),
            None => Some(BEFORE_FIRST_EVENT),
        }
    }

    /// Finds the session of a seat inherited in an upgrade in place.
    pub fn inherited_session(&self, epoch: &SessionEpoch, transport: &Transport) -> Result<Session, TransientFailure> {
        let session = self.store.read(|state| state.session(&epoch.sid)).filter(|session| session.epoch() == *epoch);
        let session = session.ok_or(TransientFailure("another node has its session, or it has ended"))?;
        // Long-polling is exempt, because the previous process cuts the last poll and may report that as a loss.
        if session.lost_at.is_some() && transport.is_websocket() {
            return Err(TransientFailure("it was disconnected during the pause"));
        }
        Ok(session)
    }

    /// Attaches an inherited session whose client has everything up to `played`. The client is still connected, so it
    /// cannot be given a new session: if events are missing, it must reconnect.
    pub async fn keep_session(
        &self,
        session: &Session,
        played: Position,
        mut owner: impl Recovery,
    ) -> Result<AttachedSeat, TransientFailure> {
        let user = owner.expect_session(session);
        let keep = Command::Keep(session.epoch());
        let command = if self.store.cluster_supports(keep.level()) {
            keep
        } else {
            // Unlike `Keep`, `Resume` counts the session as moved by a deploy. That is harmless here, because a cluster
            // without `Keep` records no deploys.
            Command::Resume { read: session.epoch(), ns: session.ns.clone(), user, pid: session.pid }
        };
        let applied = self.store.propose_and_wait(command).await.map_err(|_| NO_QUORUM)?;
        let Reply::Seated { generation, .. } = applied.reply else {
            return Err(TransientFailure("its session cannot be resumed"));
        };
        let seat = owner.take_seat(&SessionEpoch { sid: session.sid.clone(), generation })?;
        let Some(attached) = self.collect_missed_events(&owner, &seat, session, played).await? else {
            self.losses.report(seat.holder.clone());
            return Err(TransientFailure("the messages that it missed cannot be replayed"));
        };
        Ok(attached)
    }

    /// Reads what a seat's session missed between `offset` and the seam.
    pub fn read_replay(
        &self,
        state: &State,
        seat: &Seat,
        offset: Position,
        with_receipts: bool,
    ) -> Result<(Replay, ReplayNotices), ReplayFailure> {
        // The session may have ended since it was resumed, for example if an operator disconnected the user. The player
        // is then about to remove the seat and its client.
        let Some(session) = state.session(&seat.holder.sid) else { return Ok(Default::default()) };
        if session.generation != seat.holder.generation {
            return Err(ReplayFailure::Transient(TransientFailure("another connection has taken over its session")));
        }
        Ok(state.replay_with_notices(&session, (offset, seat.seam), self.limits.replay, with_receipts)?)
    }

    async fn find_session(&self, request: &ResumeRequest<'_>) -> Result<Option<Session>, TransientFailure> {
        if request.transport.is_closed() {
            return Err(CLIENT_GONE);
        }
        let find =
            || self.store.read(|state| state.session_of_pid(&request.pid)).filter(|session| session.ns == *request.ns);
        let mut session = find();
        if session.is_none() {
            // This node's state may be behind the log.
            self.store.linearizable().await.map_err(|_| NO_QUORUM)?;
            session = find();
        }
        Ok(session)
    }

    /// Builds a resumed seat's replay, or returns `None` if it would be incomplete.
    async fn collect_missed_events(
        &self,
        owner: &impl Recovery,
        seat: &Arc<Seat>,
        session_before_resume: &Session,
        offset: Position,
    ) -> Result<Option<AttachedSeat>, TransientFailure> {
        match owner.replay(seat, offset).await {
            Ok(replay) => Ok(Some(AttachedSeat {
                seat: seat.clone(),
                received_up_to: offset,
                replay,
                transport_loss: None,
                last_node: Some(session_before_resume.node),
            })),
            Err(ReplayFailure::Incomplete(why)) => {
                self.record_refused_replay(seat, why);
                Ok(None)
            }
            Err(ReplayFailure::Transient(failure)) => Err(failure),
        }
    }

    fn record_refused_replay(&self, seat: &Seat, why: &str) {
        self.metrics.count_refused_replay(why);
        tracing::info!(
            ns = %seat.ns, sid = %seat.holder.sid, why,
            "the messages that a client missed cannot be replayed. It gets a new session"
        );
    }
}
