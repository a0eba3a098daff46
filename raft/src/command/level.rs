//! The level that each command came with.

use super::Command;
use crate::level::{self, Level};

impl Command {
    /// Lowest level of the cluster at which this command may be proposed. A new command names the level that it came
    /// with.
    pub fn level(&self) -> Level {
        match self {
            Self::ForgetMids(_) | Self::Undrain { .. } => level::SECOND,
            Self::PublishObject { .. }
            | Self::Note { .. }
            | Self::Disconnect { .. }
            | Self::Ban { .. }
            | Self::Unban { .. }
            | Self::Grant { .. }
            | Self::Revoke { .. }
            | Self::Post { .. }
            | Self::DeleteEntries { .. }
            | Self::DeleteRoom { .. }
            | Self::DeleteUser { .. }
            | Self::AwaitEnd(_)
            | Self::TakeEnds(_)
            | Self::ForgetEnds(_)
            | Self::Keep(_) => level::THIRD,
            Self::Shift { .. } => level::FOURTH,
            Self::ChangeSocket { .. } | Self::Broadcast { .. } => level::FIFTH,
            Self::Edit { .. }
            | Self::Delete { .. }
            | Self::React { .. }
            | Self::DeleteReactions { .. }
            | Self::Read(_)
            | Self::Direct { .. }
            | Self::Block { .. }
            | Self::Describe { .. }
            | Self::Rejoin { .. } => level::SIXTH,
            // Each command is named, so that a new one cannot be forgotten here and reach older nodes.
            Self::Started(_)
            | Self::Down { .. }
            | Self::Open { .. }
            | Self::Resume { .. }
            | Self::Lost(_)
            | Self::Close(_)
            | Self::Expire(_)
            | Self::Join { .. }
            | Self::Leave { .. }
            | Self::Enter { .. }
            | Self::Exit { .. }
            | Self::Publish { .. }
            | Self::SetLimits(_)
            | Self::TakeDrain { .. }
            | Self::EndDrain { .. }
            | Self::Removed { .. }
            | Self::Offline(_)
            | Self::SetLevel(_)
            | Self::SetExpected { .. }
            | Self::Sweep(_) => level::FIRST,
        }
    }
}
