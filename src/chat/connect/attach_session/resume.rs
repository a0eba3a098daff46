//! The chat's implementation of [`Recovery`]: applies the client's rights and budget, and replays its rooms' events.

use std::sync::Arc;

use moim_raft::{
    command::{Position, SessionEpoch, User},
    state::{
        MemberNotice, Session, State,
        replay::{ReplayNotices, ReplayRefusalReason},
    },
};
use tokio::time::timeout;

use super::{ATTACH_BUDGET_TIMEOUT, READS_TOO_MUCH};
use crate::{
    chat::{
        Chat,
        connect::{identity::IdentifiedClient, ready_confirmation},
        delivery::seats::PendingAttachGuard,
    },
    client::Transport,
    session::{
        connect_error::TransientFailure,
        offsets::{self, EventEncodings},
        pid_hashes,
        resume::{AttachedSeat, Recovery, ReplayFailure, ResumeOutcome, ResumeRequest},
        seat::Seat,
    },
};

impl Chat {
    pub(super) async fn resume_session(
        &self,
        client: &IdentifiedClient,
        pid: &str,
        transport: &Transport,
    ) -> Result<ResumeOutcome, TransientFailure> {
        let request = ResumeRequest {
            ns: &client.ns,
            pid: pid_hashes::of_chat(pid),
            offset: client.offset.as_deref(),
            transport,
            arrived_at: client.arrived_at,
        };
        let recovery = ChatRecovery {
            chat: self,
            client,
            transport,
            waits_for_budget: true,
            pending_attach: None,
            offset_min: None,
        };
        self.sessions.resume_session(request, recovery).await
    }

    /// Resumes a session whose connection survived an upgrade in place. The old process sent its events up to `played`.
    pub(in crate::chat::connect) async fn keep_session(
        &self,
        client: &IdentifiedClient,
        session: &Session,
        played: Position,
        transport: &Transport,
    ) -> Result<AttachedSeat, TransientFailure> {
        let recovery = ChatRecovery {
            chat: self,
            client,
            transport,
            waits_for_budget: false,
            pending_attach: None,
            offset_min: None,
        };
        self.sessions.keep_session(session, played, recovery).await
    }
}

struct ChatRecovery<'a> {
    chat: &'a Chat,
    client: &'a IdentifiedClient,
    transport: &'a Transport,
    /// False during an upgrade in place, because the client did not cause that replay.
    waits_for_budget: bool,
    /// While this is held, the session's new seat is created with the client's rights.
    pending_attach: Option<PendingAttachGuard<'a>>,
    /// A lower offset means that the client never received the session's first `ready`.
    offset_min: Option<Position>,
}

impl Recovery for ChatRecovery<'_> {
    fn expect_session(&mut self, session: &Session) -> User {
        self.pending_attach = Some(self.chat.seats.register_pending_attach(&session.sid, &self.client.rights));
        self.offset_min = self.client.pid.as_deref().and_then(|pid| ready_confirmation::offset_min(pid, session));
        // A returning guest keeps the name that was generated for its session.
        if self.client.guest && session.guest { session.user.clone() } else { self.client.user.clone() }
    }

    fn take_seat(&self, epoch: &SessionEpoch) -> Result<Arc<Seat>, TransientFailure> {
        self.chat.bind_seat(epoch, self.client, self.transport)
    }

    async fn replay(&self, seat: &Seat, offset: Position) -> Result<Vec<EventEncodings>, ReplayFailure> {
        if self.offset_min.is_some_and(|offset_min| offset < offset_min) {
            return Err(ReplayFailure::Incomplete("before_ready"));
        }
        if !self.waits_for_budget {
            return self.read_and_encode(seat, offset);
        }
        let budget = self.chat.budget_of(&seat.user);
        let Ok(_reading) = timeout(ATTACH_BUDGET_TIMEOUT, budget.begin_replay()).await else {
            self.chat.release_seat(seat);
            return Err(ReplayFailure::Transient(READS_TOO_MUCH));
        };
        self.read_and_encode(seat, offset)
    }
}

impl ChatRecovery<'_> {
    fn read_and_encode(&self, seat: &Seat, offset: Position) -> Result<Vec<EventEncodings>, ReplayFailure> {
        let chat = self.chat;
        let budget = chat.budget_of(&seat.user);
        let (missed, mut notices) = budget
            .read_state(&chat.store, |state| chat.sessions.read_replay(state, seat, offset, chat.seats.has_receipts))?;
        if missed.broadcasts.iter().any(|(_, broadcast)| broadcast.is_placeholder()) {
            return Err(ReplayRefusalReason::TooLong.into());
        }
        if self.client.offset.as_deref().is_some_and(offsets::is_marked) {
            budget.read_state(&chat.store, |state| replace_presence_notices(state, seat, offset, &mut notices));
        }
        Ok(chat.encode_replay_events(seat, self.client, &missed, &notices))
    }
}

/// Tells a client that may lack presence changes from before its offset to fetch the members of each room again.
fn replace_presence_notices(state: &State, seat: &Seat, offset: Position, notices: &mut ReplayNotices) {
    notices.members.retain(|(_, _, notice)| !matches!(notice, MemberNotice::Presence { .. }));
    for room in &seat.rooms {
        let members = state.room(&seat.ns, room).map_or(0, |record| record.members);
        if members <= state.limits().presence_limit {
            notices.members.push((offset, room.clone(), MemberNotice::Outdated { members }));
        }
    }
}
