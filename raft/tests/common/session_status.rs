//! Summarizes a session's status for assertions: attached to a node, lost (without a transport), or absent.

use moim_raft::{command::Sid, state::State};

#[derive(Debug, PartialEq, Eq)]
pub enum SessionStatus {
    Attached,
    Lost,
    Absent,
}

impl SessionStatus {
    pub fn of(state: &State, sid: &Sid) -> Self {
        match state.session(sid) {
            Some(session) if state.is_attached(&session) => Self::Attached,
            Some(_) => Self::Lost,
            None => Self::Absent,
        }
    }
}
