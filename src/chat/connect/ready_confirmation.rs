//! Keeps a failed recovery failed until its client has been told.
//!
//! A client adopts its new session's pid from the CONNECT reply, but only `ready` tells it to reload its data. If the
//! connection drops between the two, recovering that session would report `recovered: true` over a gap. So that `ready`
//! is followed by a `moim:offset` with the session's first position, and no such offset is sent earlier. A client that
//! returns with an older offset, or none, gets a new session again.
//!
//! Other sessions recover from any offset: those of a first connect, those that older versions opened, and those in
//! namespaces without the chat, which have no `ready`. The pid says which kind a session is. Every version treats a pid
//! as opaque, and a client that alters one names no session.

use moim_raft::{command::Position, state::Session};

use crate::session::random_ids::{PID_CHARS, random_text};

/// Begins the pid of a session that needs the confirmation. Random text never contains it.
const PID_MARK: char = '.';

pub fn new_pid(needs_confirmation: bool) -> String {
    if needs_confirmation {
        format!("{PID_MARK}{}", random_text::<{ PID_CHARS - 1 }>())
    } else {
        random_text::<PID_CHARS>()
    }
}

pub fn needs_confirmation(pid: &str) -> bool {
    pid.starts_with(PID_MARK)
}

/// The lowest offset from which the client with this pid may recover its session.
pub fn offset_min(pid: &str, session: &Session) -> Option<Position> {
    needs_confirmation(pid).then_some(session.first)
}
