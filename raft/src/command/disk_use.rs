//! Classifies commands by their effect on the disk: whether they add data, or delete what users wrote.

use serde::{Deserialize, Serialize};

use super::{Command, WorkerOperation};

/// A disk's fullness decides which commands it takes. Nodes send it to each other, so never change the order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Fullness {
    #[default]
    HasSpace,
    /// Usage exceeds `disk.stop`. There is space for sessions and deletions, but not for messages.
    Full,
    /// Only the space that a compaction needs is left, or less. It is kept for deletions.
    Critical,
}

/// The cause of a deletion, which decides how soon a compaction must remove its content from the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionKind {
    /// An operator has deleted a message, a reaction, a room or a user.
    Erasure,
    /// An edit, an author's own deletion or a trim. A busy cluster has these all the time.
    Routine,
}

impl DeletionKind {
    pub const ALL: [Self; 2] = [Self::Erasure, Self::Routine];
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskUse {
    Adds,
    /// Adds content and deletes its previous version.
    Replaces,
    Deletes(DeletionKind),
    /// Lets clients connect and read. What it stores ends with a session, or is small and stored once per user or
    /// membership. Broadcasts count too, because a full disk does not [store](Command::skip_storing_broadcast) them.
    Serves,
    /// Runs the cluster or ends something. It may write a little, but clients cannot repeat it without an `Adds` or
    /// `Serves` command.
    Neutral,
}

impl Command {
    /// The fullest disk that still takes this command, whatever the state.
    pub(crate) fn fullness_max(&self) -> Fullness {
        match self.disk_use() {
            DiskUse::Adds | DiskUse::Replaces => Fullness::HasSpace,
            DiskUse::Serves => Fullness::Full,
            DiskUse::Deletes(_) | DiskUse::Neutral => Fullness::Critical,
        }
    }

    /// Makes an application's broadcast reach only connected clients. Refusing it would stop the application, and
    /// storing it would use up the space that sessions and compactions need.
    pub(crate) fn skip_storing_broadcast(&mut self) {
        match self {
            Self::Broadcast { keep_ms, .. } => *keep_ms = 0,
            Self::Worker(command) => {
                if let WorkerOperation::Broadcast { keep_ms, .. } = &mut command.operation {
                    *keep_ms = 0;
                }
            }
            _ => {}
        }
    }

    /// The kind of deletion, if this command leaves deleted content in the files for a compaction to remove.
    pub(crate) fn deletion_kind(&self) -> Option<DeletionKind> {
        match self.disk_use() {
            DiskUse::Deletes(kind) => Some(kind),
            DiskUse::Replaces => Some(DeletionKind::Routine),
            DiskUse::Adds | DiskUse::Serves | DiskUse::Neutral => None,
        }
    }

    /// There is no wildcard arm, so a new command does not compile until it is listed.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    #[rustfmt::skip]
    fn disk_use(&self) -> DiskUse {
        use Command::*;
        match self {
            DeleteEntries { .. } | DeleteTrimmed { .. } | DeleteRoom { .. } | DeleteUser { .. } | DeleteReactions { .. }
            | RemoveReactions { .. } => DiskUse::Deletes(DeletionKind::Erasure),

            Delete { .. } | Sweep(_) | SetRoomData { data: None, .. }
            | ChangeRoomData { data: None, .. } => DiskUse::Deletes(DeletionKind::Routine),

            Edit { .. } | PostEdit { .. } | SetRoomData { .. } | ChangeRoomData { .. } | SetProfiles { .. } => DiskUse::Replaces,

            Started(_) | ColdStarted { .. } | Down { .. } | Removed { .. } | SetLimits(_) | SetLevel(_) | SetExpected { .. }
            | TakeDrain { .. } | EndDrain { .. } | Undrain { .. } | ProxyDrained(_) | EndDeploy | Shift { .. } | Compact | DiskFull
            | ForgetMids(_) | Offline(_) | Keep(_) | Lost(_) | Expire(_) | Close(_) | TakeEnds(_) | ForgetEnds(_)
            | Disconnect { .. } | Ban { .. } | Unban { .. } | Revoke { .. } | DeclareLimits(_) | ChangeLimits { .. }
            | DeclareWebhook(_) | AckWebhook(_) | SkipWebhookEvent(_) | DeclareGrace(_) | ScheduleLimits { .. }
            | DeclareAvailability(_) | Forget { .. } | Mute { .. } | Unmute { .. } | ExpireMutes
            | HideHistory { .. } => DiskUse::Neutral,

            Open { .. } | Resume { .. } | Returned { .. } | Note { .. } | Describe { .. } | DescribeFromToken { .. }
            | EnsureProfile(_) | AwaitEnd(_) | Leave { .. } | Enter { .. } | UndoEnter { .. } | Exit { .. } | Read(_)
            | React { remove: true, .. } | Block { remove: true, .. } | ChangeSocket { .. } | Broadcast { .. } | Worker(_)
            | Noop => DiskUse::Serves,

            Join { .. } | Rejoin { .. } | Grant { .. } | Publish { .. } | PublishObject { .. } | Direct { .. } | Post { .. }
            | PostDirect { .. } | Rewritten { .. } | React { .. } | Block { .. } | Emit { .. } | Import(_)
            | ImportWithIds(_) | BackfillImportIds(_) | ImportRecords(_) => DiskUse::Adds,
        }
    }
}
