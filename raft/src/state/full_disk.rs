//! Decides which commands a full disk refuses. Proposers and the leader ask this; `apply` never does.

use super::State;
use crate::command::{Command, Fullness, Room, SessionEpoch, User};

impl State {
    /// True if a disk this full does not take the command.
    pub(crate) fn lacks_space_for(&self, command: &Command, fullness: Fullness) -> bool {
        let is_harmless_repeat = || fullness == Fullness::Full && self.is_repeat(command);
        fullness > command.fullness_max() && !is_harmless_repeat()
    }

    /// True for a member's join, and for a message whose `mid` is taken. Neither stores anything, and a refusal would
    /// tell the sender that a stored message was not stored.
    fn is_repeat(&self, command: &Command) -> bool {
        let is_member = |by: &SessionEpoch, room: &Room| {
            self.session(&by.sid).is_some_and(|session| self.is_member(&session.ns, &session.user, room))
        };
        let has_sent = |by: &SessionEpoch, mid: Option<&str>| {
            self.session(&by.sid).is_some_and(|session| self.is_mid_taken(&session.ns, &session.user, mid))
        };
        match command {
            Command::Join { by, room } | Command::Rejoin { by, room } => is_member(by, room),
            Command::Grant { ns, user, room } => self.is_member(ns, user, room),
            Command::Publish { by, mid, .. } | Command::PublishObject { by, mid, .. } => has_sent(by, mid.as_deref()),
            Command::Direct { by, message } => has_sent(by, message.mid.as_deref()),
            Command::Post { ns, user, mid, .. } => self.is_mid_taken(ns, user, mid.as_deref()),
            Command::PostDirect { ns, user, as_server, message } => {
                let sender = if *as_server { User::SERVER } else { user.clone() };
                self.is_mid_taken(ns, &sender, message.mid.as_deref())
            }
            Command::Rewritten { message, .. } => self.is_repeat(message),
            _ => false,
        }
    }
}
