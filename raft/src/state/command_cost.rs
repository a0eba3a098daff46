//! The cost of a command: which users are charged for it, whether it can make the state grow, and whether it is quick.

use smallvec::{SmallVec, smallvec};

use super::State;
use crate::{
    command::{Command, Room, SessionEpoch, User},
    disk::kv::Cost,
};

/// About 80 joins, or 40 short messages.
const QUICK_BATCH_BYTES_MAX: usize = 8 << 10;

/// Expected effect of a command on the size of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// The command adds rows.
    Adds,
    /// The command usually frees as much as it stores, now or soon: it evicts or replaces a message, or enters or
    /// silences a room. Blocks count as this too, so that a user who has written a lot can still block someone.
    Replaces,
    /// The command undoes or repeats an earlier one, so it stores no more than a bound set by the earlier commands.
    Bounded,
}

pub(super) struct Payers(SmallVec<[User; 1]>);

impl Payers {
    /// Charges each user an equal share.
    pub(super) fn split(self, cost: Cost, mut charge: impl FnMut(User, Cost)) {
        let count = self.0.len();
        for user in self.0 {
            charge(user, Cost { stored: cost.stored / count as i64, read: cost.read / count as u64 });
        }
    }
}

impl State {
    /// Runs `read`, and also returns how many bytes it read.
    pub fn metered<T>(&self, read: impl FnOnce(&Self) -> T) -> (T, u64) {
        let before = self.kv.cost();
        let output = read(self);
        (output, (self.kv.cost() - before).read)
    }

    /// How a client's command is expected to change the state's size. One that no session requested is `Bounded`.
    pub fn expected_growth(&self, command: &Command) -> Growth {
        let Some(session) = requesting_session(command).and_then(|by| self.session(&by.sid)) else {
            return Growth::Bounded;
        };
        let ns = &session.ns;
        let user = &session.user;
        let bytes = command.payload_bytes();
        let is_full = |room: &Room| !self.has_history_capacity(ns, room, bytes);
        let edit_adds_no_bytes = |room, id| {
            let Some(old) = self.message(ns, room, id) else { return true };
            old.what.message().is_some_and(|old_content| bytes <= old_content.bytes())
        };
        match command {
            Command::Rewritten { message, .. } => self.expected_growth(message),
            // A member's exit silences the room, which stores rows for the session.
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
            Command::Edit { room, message, .. } if edit_adds_no_bytes(room, *message) => Growth::Replaces,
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

/// True for a few commands that each concern one client. Others may visit every session, or every message of a room.
pub(crate) fn is_quick_to_apply(commands: &[Command]) -> bool {
    use Command::*;
    let is_quick = |command: &Command| {
        requesting_session(command).is_some()
            || matches!(command, Open { .. } | Resume { .. } | Returned { .. } | Lost(_) | Close(_) | Read(_))
    };
    commands.iter().all(is_quick) && commands.iter().map(Command::size).sum::<usize>() <= QUICK_BATCH_BYTES_MAX
}

/// The session whose client requested a command. Commands of the cluster, operators and the application have none.
/// Neither do commands that open or end sessions, because sessions have separate limits. There is no wildcard arm, so a
/// new command does not compile until it is listed.
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
#[rustfmt::skip]
fn requesting_session(command: &Command) -> Option<&SessionEpoch> {
    use Command::*;
    match command {
        Join { by, .. } | Rejoin { by, .. } | Leave { by, .. } | Enter { by, .. } | UndoEnter { by, .. } | Exit { by, .. }
        | Publish { by, .. } | PublishObject { by, .. } | Direct { by, .. } | Edit { by, .. } | Delete { by, .. }
        | React { by, .. } | Block { by, .. } | Describe { by, .. } | EnsureProfile(by)
        | DescribeFromToken { by, .. } => Some(by),

        Rewritten { message, .. } => requesting_session(message),

        // Each read mark names its own user.
        Read(_) => None,

        Open { .. } | Resume { .. } | Returned { .. } | Note { .. } | Keep(_) | Lost(_) | Expire(_) | Close(_) | Offline(_)
        | AwaitEnd(_) | TakeEnds(_) | ForgetEnds(_) => None,

        Disconnect { .. } | Ban { .. } | Unban { .. } | Grant { .. } | Revoke { .. } | Post { .. } | Import(_)
        | DeleteEntries { .. } | DeleteTrimmed { .. } | DeleteRoom { .. } | DeleteUser { .. } | DeleteReactions { .. }
        | RemoveReactions { .. } | ChangeSocket { .. } | Broadcast { .. } | PostDirect { .. } | SetRoomData { .. }
        | PostEdit { .. } | Worker(_) | ImportWithIds(_) | BackfillImportIds(_) | ImportRecords(_) | Mute { .. }
        | Unmute { .. } | SetProfiles { .. } | HideHistory { .. } | ChangeRoomData { .. } | Emit { .. } => None,

        Started(_) | ColdStarted { .. } | Down { .. } | Removed { .. } | SetLimits(_) | DeclareLimits(_) | ChangeLimits { .. }
        | SetLevel(_) | SetExpected { .. } | TakeDrain { .. } | EndDrain { .. } | Undrain { .. } | ProxyDrained(_) | EndDeploy
        | Shift { .. } | Compact | DiskFull | Sweep(_) | ForgetMids(_) | Noop | DeclareWebhook(_) | AckWebhook(_)
        | SkipWebhookEvent(_) | DeclareGrace(_) | ScheduleLimits { .. } | DeclareAvailability(_) | Forget { .. }
        | ExpireMutes => None,
    }
}
