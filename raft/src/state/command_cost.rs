//! The cost of commands: which users are charged for one, and whether it can make the state grow.

use smallvec::{SmallVec, smallvec};

use super::State;
use crate::{
    command::{Command, Room, SessionEpoch, User},
    disk::kv::Cost,
};

/// Expected effect of a command on the size of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// The command adds rows.
    Adds,
    /// The command usually frees as much as it stores, now or soon: it evicts or replaces a message, or opens or mutes a room.
    /// A block counts too, because a user who has written much must still be able to stop another one.
    Replaces,
    /// The command undoes an earlier one, or repeats it. What it stores is bounded by what the earlier ones have stored.
    Bounded,
}

/// The users that share the cost of one command.
pub(super) struct Payers(SmallVec<[User; 1]>);

impl Payers {
    /// Charges each user an equal part.
    pub(super) fn split(self, cost: Cost, mut charge: impl FnMut(User, Cost)) {
        let count = self.0.len();
        for user in self.0 {
            charge(user, Cost { stored: cost.stored / count as i64, read: cost.read / count as u64 });
        }
    }
}

impl State {
    /// Runs a read, and returns the number of bytes that it has read too.
    pub fn metered<T>(&self, read: impl FnOnce(&Self) -> T) -> (T, u64) {
        let before = self.kv.cost();
        let output = read(self);
        (output, (self.kv.cost() - before).read)
    }

    /// The expected effect of a client's command. A command that is not named here counts as one that adds rows.
    pub fn expected_growth(&self, command: &Command) -> Growth {
        let Some(session) = requesting_session(command).and_then(|by| self.session(&by.sid)) else {
            return Growth::Bounded;
        };
        let ns = &session.ns;
        let user = &session.user;
        let bytes = command.payload_bytes();
        let is_full = |room: &Room| !self.has_history_capacity(ns, room, bytes);
        let is_not_longer = |room, id| {
            self.message(ns, room, id).is_none_or(|old| old.what.message().is_some_and(|old| bytes <= old.bytes()))
        };
        match command {
            Command::Rewritten { message, .. } => self.expected_growth(message),
            // A mute stores rows for each session.
            Command::Exit { room, .. } if self.is_member(ns, user, room) => Growth::Replaces,
            Command::Leave { .. } | Command::Exit { .. } | Command::UndoEnter { .. } => Growth::Bounded,
            Command::Delete { .. } => Growth::Bounded,
            Command::React { remove: true, .. } | Command::Block { remove: true, .. } => Growth::Bounded,
            Command::Join { room, .. } | Command::Rejoin { room, .. } if self.is_member(ns, user, room) => {
                Growth::Bounded
            }
            Command::Enter { .. } | Command::Block { .. } => Growth::Replaces,
            Command::Publish { room, .. } | Command::PublishObject { room, .. } if is_full(room) => Growth::Replaces,
            Command::Direct { message, .. }
                if self.conversation_of(ns, user, &message.to).as_ref().is_some_and(is_full) =>
            {
                Growth::Replaces
            }
            Command::Edit { room, message, .. } if is_not_longer(room, *message) => Growth::Replaces,
            _ => Growth::Adds,
        }
    }

    pub(super) fn payers(&self, command: &Command) -> Payers {
        if let Command::Read(marks) = command {
            return Payers(marks.iter().map(|mark| mark.user.clone()).collect());
        }
        let session = requesting_session(command).and_then(|by| self.session(&by.sid));
        Payers(session.map_or_else(SmallVec::new, |session| smallvec![session.user]))
    }
}

/// The session whose client has requested a command. Commands of the cluster, of operators and of the application have none.
/// Nor have those that open and end sessions, because sessions have limits of their own.
/// The table has no wildcard, so a command without a row does not compile.
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
#[rustfmt::skip]
fn requesting_session(command: &Command) -> Option<&SessionEpoch> {
    use Command::*;
    match command {
        Join { by, .. } | Rejoin { by, .. } | Leave { by, .. } | Enter { by, .. } | UndoEnter { by, .. } | Exit { by, .. }
        | Publish { by, .. } | PublishObject { by, .. } | Direct { by, .. } | Edit { by, .. } | Delete { by, .. }
        | React { by, .. } | Block { by, .. } | Describe { by, .. } | EnsureProfile(by) => Some(by),

        Rewritten { message, .. } => requesting_session(message),

        // Each read mark names its own user.
        Read(_) => None,

        Open { .. } | Resume { .. } | Returned { .. } | Note { .. } | Keep(_) | Lost(_) | Expire(_) | Close(_) | Offline(_)
        | AwaitEnd(_) | TakeEnds(_) | ForgetEnds(_) => None,

        Disconnect { .. } | Ban { .. } | Unban { .. } | Grant { .. } | Revoke { .. } | Post { .. } | Import(_)
        | DeleteEntries { .. } | DeleteTrimmed { .. } | DeleteRoom { .. } | DeleteUser { .. } | DeleteReactions { .. }
        | RemoveReactions { .. } | ChangeSocket { .. } | Broadcast { .. } | PostDirect { .. } | SetRoomData { .. }
        | PostEdit { .. } | Worker(_) | ImportWithIds(_) | BackfillImportIds(_) | ImportRecords(_) => None,

        Started(_) | ColdStarted { .. } | Down { .. } | Removed { .. } | SetLimits(_) | DeclareLimits(_) | ChangeLimits { .. }
        | SetLevel(_) | SetExpected { .. } | TakeDrain { .. } | EndDrain { .. } | Undrain { .. } | ProxyDrained(_) | EndDeploy
        | Shift { .. } | Compact | DiskFull | Sweep(_) | ForgetMids(_) | Noop | DeclareWebhook(_) | AckWebhook(_)
        | SkipWebhookEvent(_) | DeclareGrace(_) | ScheduleLimits { .. } | DeclareAvailability(_) | Forget { .. } => None,
    }
}
