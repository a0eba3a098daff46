//! Classifies the commands that leave deleted content in the files, by how soon a compaction must remove it.

use super::Command;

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

impl Command {
    pub(crate) fn deletion_kind(&self) -> Option<DeletionKind> {
        match self {
            Self::DeleteEntries { .. }
            | Self::DeleteTrimmed { .. }
            | Self::DeleteRoom { .. }
            | Self::DeleteUser { .. }
            | Self::DeleteReactions { .. }
            | Self::RemoveReactions { .. } => Some(DeletionKind::Erasure),
            _ => self.deletes_content().then_some(DeletionKind::Routine),
        }
    }
}
