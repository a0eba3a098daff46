//! Decides what remains of a kept event after a compaction: no text that the state does not have any more.

use moim_raft::{command::MessageChange, state::State};

use super::ClusterEventKind;

/// Replacement of an event that holds deleted text.
pub(super) struct Erasure {
    pub replacement: ClusterEventKind,
    /// True if no `deleted` event explains the missing message, so a reader that has not seen it needs a gap.
    pub is_gap: bool,
}

impl ClusterEventKind {
    /// `None` if the event stays as it is. Events of an edited message get its present text.
    pub(super) fn erasure(&self, state: &State) -> Option<Erasure> {
        let (ns, room, id, kept) = match self {
            Self::Entry { ns, room, entry } => (ns, room, entry.position, Some(entry.what.message()?)),
            Self::Changed { ns, room, change } => match &**change {
                MessageChange::Edited { message, .. } => (ns, room, message.position, message.what.message()),
                MessageChange::Reacted { message, .. } => (ns, room, *message, None),
            },
            _ => return None,
        };
        let Some(stored) = state.message(ns, room, id) else {
            let is_gap = state.room(ns, room).is_none_or(|record| id <= record.floor);
            return Some(Erasure { replacement: Self::Erased, is_gap });
        };
        if kept.is_none() || kept == stored.what.message() {
            return None;
        }
        let (ns, room) = (ns.clone(), room.clone());
        let replacement = match self {
            Self::Changed { change, .. } => {
                let (MessageChange::Edited { reactions, .. } | MessageChange::Reacted { reactions, .. }) = &**change;
                let change = Box::new(MessageChange::Edited { message: stored, reactions: reactions.clone() });
                Self::Changed { ns, room, change }
            }
            _ => Self::Entry { ns, room, entry: stored },
        };
        Some(Erasure { replacement, is_gap: false })
    }
}
