//! Attaches an existing session to this node, with everything that its client has missed.
//!
//! ```text
//! find the session ─▶ `Resume` or `Keep`, applied and played here ─▶ the owner has a seat, which collects the events after the seam
//!                  ─▶ the replay: the events from the client's offset to the seam
//! ```
//!
//! Invariant: a replay is complete or refused.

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

/// Maximum number of attempts to resume a session. An attempt fails if another connection resumes the session first.
pub const RESUME_ATTEMPTS_MAX: usize = 8;

/// The owner's part in the recovery of one client.
pub trait Recovery: Send + Sync {
    /// Prepares for the seat of this session, before each attempt. Returns the client's user. The log ends the session if that is
    /// another user.
    fn expect_session(&mut self, session: &Session) -> User;

    /// Returns the seat that was made when the command was played, bound to the client's transport.
    fn take_seat(&self, epoch: &SessionEpoch) -> Result<Arc<Seat>, TransientFailure>;

    /// Encodes the events that the client gets of [`Sessions::read_replay`].
    fn replay(
        &self,
        seat: &Seat,
        offset: Position,
    ) -> impl Future<Output = Result<Vec<EventEncodings>, ReplayFailure>> + Send;
}

/// A client's request for its earlier session.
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
    /// The session was resumed, but its replay would be incomplete. The owner has to end it, and to treat the client as a new one.
    ReplayIncomplete(SessionEpoch),
    /// There is no such session, or this client may not resume it.
    NotResumed,
}

/// Reason why there is no replay.
pub enum ReplayFailure {
    /// Events are missing. Holds the label of the metric.
    Incomplete(&'static str),
    Transient(TransientFailure),
}

impl From<ReplayRefusalReason> for ReplayFailure {
    fn from(why: ReplayRefusalReason) -> Self {
        Self::Incomplete(why.as_str())
    }
}

/// A seat that waits for its socket.
#[derive(Clone)]
pub struct AttachedSeat {
    pub seat: Arc<Seat>,
    /// Position up to which the client has received everything.
    pub received_up_to: Position,
    /// Events that the client missed.
    pub replay: Vec<EventEncodings>,
    /// `None` if the socket is new, or has kept its transport.
    pub transport_loss: Option<TransportLoss>,
    /// Node that had the session before.
    pub last_node: Option<NodeId>,
}

impl AttachedSeat {
    /// The seat of a client that has missed nothing.
    pub fn without_replay(seat: Arc<Seat>) -> Self {
        Self { received_up_to: seat.seam, seat, replay: Vec::new(), transport_loss: None, last_node: None }
    }
}

impl Sessions {
    /// Resumes the session of a returning client.
    pub async fn resume_session(
        &self,
        request: ResumeRequest<'_>,
        mut owner: impl Recovery,
    ) -> Result<ResumeOutcome, TransientFailure> {
        for attempt in 0..RESUME_ATTEMPTS_MAX {
            let Some(session) = self.find_session(&request).await? else { return Ok(ResumeOutcome::NotResumed) };
            // The session may still be attached through this same transport. The client has then left the namespace and connects again,
            // and the end of that session is not applied yet. In a later attempt, such a seat belongs to this very CONNECT.
            if attempt == 0 && self.clients.of(request.transport).has_session(&session.epoch()) {
                return Ok(ResumeOutcome::NotResumed);
            }
            let user = owner.expect_session(&session);
            let command = Command::Resume { read: session.epoch(), ns: session.ns.clone(), user, pid: session.pid };
            match self.store.propose_and_wait(command).await.map_err(|_| NO_QUORUM)?.reply {
                Reply::Seated { generation, .. } => {
                    let seat = owner.take_seat(&SessionEpoch { sid: session.sid.clone(), generation })?;
                    let offset = match request.offset {
                        Some(offset) => self.encoder.position(offset),
                        None => Some(Position(0)),
                    };
                    let Some(mut attached) = self.collect_missed_events(&owner, &seat, &session, offset).await? else {
                        return Ok(ResumeOutcome::ReplayIncomplete(seat.holder.clone()));
                    };
                    attached.transport_loss = Some(self.transport_loss(&seat, &session, request.arrived_at));
                    return Ok(ResumeOutcome::Recovered(attached));
                }
                // Another connection of this client has resumed the session first: look it up again.
                Reply::Refused(Refusal::Moved) => {}
                Reply::Refused(Refusal::Contested) => {
                    self.metrics.count_refused_replay("contested");
                    tracing::info!(
                        ns = %session.ns, sid = %session.sid,
                        "two connections keep taking over the same session. This one gets a new session"
                    );
                    return Ok(ResumeOutcome::NotResumed);
                }
                _ => return Ok(ResumeOutcome::NotResumed),
            }
        }
        Err(TransientFailure("other connections keep taking over its session"))
    }

    /// Finds the session of a seat that this process has inherited in an upgrade in place.
    pub fn inherited_session(&self, epoch: &SessionEpoch, transport: &Transport) -> Result<Session, TransientFailure> {
        let session = self.store.read(|state| state.session(&epoch.sid)).filter(|session| session.epoch() == *epoch);
        let session = session.ok_or(TransientFailure("another node has its session, or it has ended"))?;
        // A polling session may also be reported as lost by the predecessor, which cuts its last request.
        if session.lost_at.is_some() && transport.is_websocket() {
            return Err(TransientFailure("it was disconnected during the pause"));
        }
        Ok(session)
    }

    /// Attaches an inherited session, whose client has everything up to `played`. The client is connected, so it cannot be given a
    /// new session: if events are missing, it has to reconnect.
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
            // `Resume` is enough below that level: no deploy is recorded there, in which the session would count as moved.
            Command::Resume { read: session.epoch(), ns: session.ns.clone(), user, pid: session.pid }
        };
        let applied = self.store.propose_and_wait(command).await.map_err(|_| NO_QUORUM)?;
        let Reply::Seated { generation, .. } = applied.reply else {
            return Err(TransientFailure("its session cannot be resumed"));
        };
        let seat = owner.take_seat(&SessionEpoch { sid: session.sid.clone(), generation })?;
        let Some(attached) = self.collect_missed_events(&owner, &seat, session, Some(played)).await? else {
            self.losses.report(seat.holder.clone());
            return Err(TransientFailure("the messages that it missed cannot be replayed"));
        };
        Ok(attached)
    }

    /// Reads what a seat's session has missed between `offset` and the seam.
    pub fn read_replay(
        &self,
        state: &State,
        seat: &Seat,
        offset: Position,
        with_receipts: bool,
    ) -> Result<(Replay, ReplayNotices), ReplayFailure> {
        // The session has ended since it was resumed, for example because an operator has disconnected the user. The
        // player is about to end its seat, and the client with it.
        let Some(session) = state.session(&seat.holder.sid) else { return Ok(Default::default()) };
        if session.generation != seat.holder.generation {
            return Err(ReplayFailure::Transient(TransientFailure("another connection has taken over its session")));
        }
        Ok(state.replay_with_notices(&session, (offset, seat.seam), self.limits.replay, with_receipts)?)
    }

    /// Finds the session of a client's `pid`.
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

    /// Returns `None` if the replay would be incomplete. `before` is the session before it was attached here. `offset` is `None`
    /// if the client has sent one that is not from this cluster.
    async fn collect_missed_events(
        &self,
        owner: &impl Recovery,
        seat: &Arc<Seat>,
        before: &Session,
        offset: Option<Position>,
    ) -> Result<Option<AttachedSeat>, TransientFailure> {
        let Some(offset) = offset else {
            self.record_refused_replay(seat, "foreign");
            return Ok(None);
        };
        match owner.replay(seat, offset).await {
            Ok(replay) => Ok(Some(AttachedSeat {
                seat: seat.clone(),
                received_up_to: offset,
                replay,
                transport_loss: None,
                last_node: Some(before.node),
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
