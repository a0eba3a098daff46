//! Writes edits, reactions and read receipts to this node's seats.

use std::{collections::BTreeMap, sync::Arc};

use moim_raft::{
    command::{MessageChange, Namespace, Position, ReadMark, Room, User},
    internal::changed_message,
};

use super::{CROWDED_ROOM_SEATS_MIN, FanoutWriter, Seats};
use crate::session::seat::{MergeableReaction, Seat};

/// Whether an event includes `mine`, the emojis that the receiving user has reacted with.
const WITH_MINE: bool = true;
const WITHOUT_MINE: bool = false;

impl Seats {
    pub(super) fn play_message_change(
        &self,
        ns: &Namespace,
        room: &Room,
        at: Position,
        change: &MessageChange,
        fanout: &mut FanoutWriter,
    ) {
        let reactor = match change {
            MessageChange::Reacted { cause: Some(cause), .. } => Some(&cause.user),
            _ => None,
        };
        let (reactor_seats, others): (Vec<Arc<Seat>>, _) = self
            .readers_of(ns, room, changed_message(change))
            .into_iter()
            .partition(|seat| Some(&seat.user) == reactor);
        let is_crowded = reactor_seats.len() + others.len() >= CROWDED_ROOM_SEATS_MIN;
        let encode = |change: &MessageChange| self.encoder.encode_message_change(room, at, change, WITHOUT_MINE);
        if !reactor_seats.is_empty() {
            fanout.write_non_message(reactor_seats, &self.encoder.encode_message_change(room, at, change, WITH_MINE));
        }
        if others.is_empty() {
            return;
        }
        match change {
            MessageChange::Reacted { message, reactions, .. } if is_crowded => {
                // A seat sends `single` if this is the only reaction to the message that it holds, and else `merged`.
                let without_cause =
                    MessageChange::Reacted { message: *message, reactions: reactions.clone(), cause: None };
                let single = encode(change);
                let merged = encode(&without_cause);
                fanout.merge_reaction(others, &MergeableReaction { message: *message, single, merged });
            }
            _ => fanout.write_non_message(others, &encode(change)),
        }
    }

    /// Plays an operator's removal of reactions. Users in `remaining` are also told which of their emojis are left.
    pub(super) fn play_reaction_removal(
        &self,
        ns: &Namespace,
        room: &Room,
        at: Position,
        mut change: MessageChange,
        remaining: &BTreeMap<User, Vec<String>>,
        fanout: &mut FanoutWriter,
    ) {
        let mut by_own_emojis: BTreeMap<Option<&Vec<String>>, Vec<Arc<Seat>>> = BTreeMap::new();
        for seat in self.readers_of(ns, room, changed_message(&change)) {
            by_own_emojis.entry(remaining.get(&seat.user)).or_default().push(seat);
        }
        for (mine, seats) in by_own_emojis {
            let (MessageChange::Reacted { reactions, .. } | MessageChange::Edited { reactions, .. }) = &mut change;
            reactions.mine = mine.cloned();
            fanout.write_non_message(seats, &self.encoder.encode_message_change(room, at, &change, WITH_MINE));
        }
    }

    pub(super) fn play_receipt(
        &self,
        position: Position,
        ReadMark { ns, user, room, message }: ReadMark,
        fanout: &mut FanoutWriter,
    ) {
        if self.has_receipts {
            let event = self.encoder.encode_receipt(&room, position, &user, message);
            let mut seats = self.readers_of(&ns, &room, message);
            seats.retain(|seat| seat.user != user);
            fanout.write_non_message(seats, &event);
        }
    }
}
