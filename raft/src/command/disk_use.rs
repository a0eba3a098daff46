//! Classifies commands by their effect on the disk: whether they add data, or delete what users wrote.

use super::Command;

#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskUse {
    Adds,
    /// Adds content and deletes its previous version.
    Replaces,
    Deletes,
    /// Runs the cluster or ends something. It may write a little, but clients cannot repeat it without an `Adds`
    /// command.
    Neutral,
}

impl Command {
    /// True if a leader with a full disk still appends this command.
    pub(crate) fn works_on_full_disk(&self) -> bool {
        matches!(self.disk_use(), DiskUse::Deletes | DiskUse::Neutral)
    }

    /// True if this command leaves deleted content in the files, for a compaction to remove.
    pub(crate) fn deletes_content(&self) -> bool {
        matches!(self.disk_use(), DiskUse::Deletes | DiskUse::Replaces)
    }

    /// There is no wildcard arm, so a new command does not compile until it is listed.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    #[rustfmt::skip]
    fn disk_use(&self) -> DiskUse {
        use Command::*;
        match self {
            Delete { .. } | DeleteEntries { .. } | DeleteTrimmed { .. } | DeleteRoom { .. } | DeleteUser { .. }
            | DeleteReactions { .. } | RemoveReactions { .. } | Sweep(_) => DiskUse::Deletes,

            Edit { .. } | PostEdit { .. } | SetRoomData { .. } | ChangeRoomData { .. } | SetProfiles { .. } => DiskUse::Replaces,

            Started(_) | ColdStarted { .. } | Down { .. } | Removed { .. } | SetLimits(_) | SetLevel(_) | SetExpected { .. }
            | TakeDrain { .. } | EndDrain { .. } | Undrain { .. } | ProxyDrained(_) | EndDeploy | Shift { .. } | Compact | DiskFull
            | ForgetMids(_) | Offline(_) | Keep(_) | Lost(_) | Expire(_) | Close(_) | TakeEnds(_) | ForgetEnds(_)
            | Disconnect { .. } | Ban { .. } | Unban { .. } | Revoke { .. } | DeclareLimits(_) | ChangeLimits { .. }
            | DeclareWebhook(_) | AckWebhook(_) | SkipWebhookEvent(_) | DeclareGrace(_) | ScheduleLimits { .. }
            | DeclareAvailability(_) | Forget { .. } | Mute { .. } | Unmute { .. } | ExpireMutes
            | HideHistory { .. } => DiskUse::Neutral,

            Open { .. } | Resume { .. } | Returned { .. } | Note { .. } | Describe { .. } | EnsureProfile(_) | AwaitEnd(_)
            | Join { .. } | Rejoin { .. } | Leave { .. } | Enter { .. } | UndoEnter { .. } | Exit { .. } | Grant { .. }
            | Publish { .. } | PublishObject { .. } | Direct { .. } | Post { .. } | React { .. } | Read(_) | Block { .. }
            | ChangeSocket { .. } | Broadcast { .. } | Emit { .. } | Import(_) | Noop | Rewritten { .. } | PostDirect { .. }
            | Worker(_) | ImportWithIds(_) | BackfillImportIds(_) | ImportRecords(_) | DescribeFromToken { .. } => DiskUse::Adds,
        }
    }
}
