//! Decides how a compaction changes a buffered event, so that no event keeps text that the state has deleted.

use crate::{
    command::{ClusterEventKind, MessageChange, Namespace, Position, Reactions, Room, RoomEntry},
    state::State,
};

pub(crate) enum Erasure {
    Replace(Box<ClusterEventKind>),
    Remove,
    /// The message was trimmed or its room deleted, so no `deleted` event explains it. Readers must be told of a gap.
    RemoveWithGap,
}

impl ClusterEventKind {
    /// `None` if the event can stay. One with outdated text or a removed emoji is given the current text and reactions.
    pub(crate) fn erasure(&self, state: &State) -> Option<Erasure> {
        match self {
            Self::Entry { ns, room, entry } if entry.what.message().is_some() => entry_erasure(state, ns, room, entry),
            Self::Changed { ns, room, change } => change_erasure(state, ns, room, change),
            // A backend may edit one message hundreds of times, and replacing would turn each event into a copy of the
            // last.
            Self::ByOperator(kind) if kind.is_superseded_edit(state) => Some(Erasure::Remove),
            Self::ByOperator(kind) => kind.erasure(state).map(|erasure| match erasure {
                Erasure::Replace(kind) => Erasure::Replace(Box::new(Self::ByOperator(kind))),
                removal => removal,
            }),
            _ => None,
        }
    }

    /// True for an edit whose text or fields a later edit has replaced.
    fn is_superseded_edit(&self, state: &State) -> bool {
        let Self::Changed { ns, room, change } = self else { return false };
        let MessageChange::Edited { message, .. } = &**change else { return false };
        state.message(ns, room, message.position).is_some_and(|stored| stored.what.message() != message.what.message())
    }
}

fn entry_erasure(state: &State, ns: &Namespace, room: &Room, entry: &RoomEntry) -> Option<Erasure> {
    let Some(stored) = state.message(ns, room, entry.position) else {
        return Some(missing_message_erasure(state, ns, room, entry.position));
    };
    if entry.what.message() == stored.what.message() {
        return None;
    }
    let replacement = ClusterEventKind::Entry { ns: ns.clone(), room: room.clone(), entry: stored };
    Some(Erasure::Replace(Box::new(replacement)))
}

fn change_erasure(state: &State, ns: &Namespace, room: &Room, change: &MessageChange) -> Option<Erasure> {
    let message_id = change.message_id();
    let Some(stored) = state.message(ns, room, message_id) else {
        return Some(missing_message_erasure(state, ns, room, message_id));
    };
    let reader = None;
    let reactions = state.reactions(ns, room, &stored, reader);
    let change = Box::new(updated_change(change, reactions, stored)?);
    let replacement = ClusterEventKind::Changed { ns: ns.clone(), room: room.clone(), change };
    Some(Erasure::Replace(Box::new(replacement)))
}

fn missing_message_erasure(state: &State, ns: &Namespace, room: &Room, message_id: Position) -> Erasure {
    let is_trimmed_or_room_deleted = state.room(ns, room).is_none_or(|record| message_id <= record.floor);
    if is_trimmed_or_room_deleted { Erasure::RemoveWithGap } else { Erasure::Remove }
}

/// The change with the current text and reactions; `None` if it contains nothing that was deleted.
fn updated_change(change: &MessageChange, reactions: Reactions, stored: RoomEntry) -> Option<MessageChange> {
    let is_gone = |emoji: &String| reactions.counts.iter().all(|(present, _)| present != emoji);
    let has_lost_emoji = |in_event: &Reactions| in_event.counts.iter().any(|(emoji, _)| is_gone(emoji));
    match change {
        MessageChange::Edited { message, reactions: in_event } => {
            let is_outdated = message.what.message() != stored.what.message() || has_lost_emoji(in_event);
            is_outdated.then_some(MessageChange::Edited { message: stored, reactions })
        }
        MessageChange::Reacted { message, reactions: in_event, cause } => {
            let is_outdated = has_lost_emoji(in_event) || cause.as_ref().is_some_and(|cause| is_gone(&cause.emoji));
            is_outdated.then_some(MessageChange::Reacted { message: *message, reactions, cause: None })
        }
    }
}
