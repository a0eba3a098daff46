//! Reactions: the emojis on a message, each with its users. Added in level 6.
//!
//! Invariants:
//! - All reactions to a message are in one row, whose size is bounded.
//! - Below level 23, the user names in a room's reactions are bounded too. Beyond that bound, the oldest messages lose
//!   their names and are *closed* for good: their counts stay, and only an operator can remove them.
//! - Since level 8, all forms of an emoji count as one. Older rows may list several, which are merged on reading.

use std::{collections::BTreeSet, ops::Bound};

use serde::{Deserialize, Serialize};

use super::{message_changes::MessageChanges, operator_deletions::UserEntryScanCursor};
use crate::{
    access::Action,
    command::{
        Effect, MessageChange, Namespace, Position, Reaction, ReactionFilter, Reactions, Refusal, Reply, Room,
        RoomEntry, RoomEntryBody, SessionEpoch, User,
    },
    keys::{self, Table},
    level,
    state::{State, decode_state_value_or_panic, name_set::NameSet, room::room_membership::RoomName},
};

const EMOJIS_PER_MESSAGE_MAX: usize = 20;
/// Maximum size of the user names in one message's reactions: enough for 1700 names that are UUIDs.
const REACTOR_BYTES_PER_MESSAGE_MAX: u64 = 64 << 10;
const REACTOR_BYTES_PER_ROOM_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmojiTally {
    pub emoji: String,
    pub count: u64,
    /// Empty once the message is closed.
    pub users: NameSet,
}

#[derive(Default)]
struct RemovedReactions {
    count: u64,
    /// Their users, unless the message is closed.
    users: BTreeSet<User>,
}

impl MessageChanges {
    pub(super) fn reactor_name_bytes(&self) -> u64 {
        self.emojis.iter().map(|tally| tally.users.bytes()).sum()
    }

    fn emojis_of_user(&self, user: &User) -> Vec<String> {
        let by_user = self.emojis.iter().filter(|tally| tally.users.contains(user.as_str()));
        by_user.map(|tally| tally.emoji.clone()).collect()
    }

    fn reactions_for_everyone(&self) -> Reactions {
        self.reactions_for_reader(None)
    }

    /// The counts, and in `mine` the reader's own emojis, unless the message is closed.
    pub(in crate::state) fn reactions_for_reader(&self, reader: Option<&User>) -> Reactions {
        let is_closed = self.emojis.iter().any(|tally| tally.users.is_empty());
        Reactions {
            counts: self.emojis.iter().map(|tally| (tally.emoji.clone(), tally.count)).collect(),
            mine: if is_closed { None } else { reader.map(|user| self.emojis_of_user(user)) },
        }
    }

    /// Merges the tallies of an emoji's forms into the first one. A user who reacted with several forms counts once.
    fn merge_emoji_forms(&mut self) {
        for tally in std::mem::take(&mut self.emojis) {
            let Some(first) = self.emojis.iter_mut().find(|first| is_same_emoji(&first.emoji, &tally.emoji)) else {
                self.emojis.push(tally);
                continue;
            };
            first.count += tally.count;
            for user in tally.users.names() {
                if first.users.contains(user) {
                    first.count -= 1;
                } else {
                    first.users.insert(user);
                }
            }
        }
    }

    fn remove_matching(&mut self, filter: &ReactionFilter) -> RemovedReactions {
        let mut removed = RemovedReactions::default();
        for tally in &mut self.emojis {
            if filter.emoji.as_ref().is_some_and(|emoji| !is_same_emoji(emoji, &tally.emoji)) {
                continue;
            }
            match &filter.user {
                None => {
                    removed.count += std::mem::take(&mut tally.count);
                    removed.users.extend(tally.users.names().filter_map(User::new));
                }
                Some(user) if tally.users.contains(user.as_str()) => {
                    tally.count -= 1;
                    tally.users.remove(user.as_str());
                    removed.count += 1;
                    removed.users.insert(user.clone());
                }
                Some(_) => {}
            }
        }
        self.emojis.retain(|tally| tally.count > 0);
        removed
    }

    /// Adds a reaction that the user has not made yet. After a refusal, `self` is over its limits and must be dropped.
    fn add_reaction(&mut self, user: &User, emoji: &str) -> Result<(), Refusal> {
        let index = self.emojis.iter().position(|tally| tally.emoji == emoji).unwrap_or_else(|| {
            self.emojis.push(EmojiTally { emoji: emoji.to_owned(), count: 0, users: NameSet::default() });
            self.emojis.len() - 1
        });
        self.emojis[index].count += 1;
        self.emojis[index].users.insert(user.as_str());
        if self.emojis.len() > EMOJIS_PER_MESSAGE_MAX || self.reactor_name_bytes() > REACTOR_BYTES_PER_MESSAGE_MAX {
            return Err(Refusal::TooManyReactions);
        }
        Ok(())
    }

    fn remove_reaction(&mut self, user: &User, emoji: &str) {
        for tally in self.emojis.iter_mut().filter(|tally| tally.emoji == emoji) {
            tally.count -= 1;
            tally.users.remove(user.as_str());
        }
        self.emojis.retain(|tally| tally.count > 0);
    }
}

/// True if two emojis differ at most in the variation selector U+FE0F, which keyboards add or omit inconsistently.
fn is_same_emoji(one: &str, other: &str) -> bool {
    let is_significant = |c: &char| *c != '\u{fe0f}';
    one.chars().filter(is_significant).eq(other.chars().filter(is_significant))
}

impl State {
    pub(in crate::state) fn merged_message_changes(
        &self,
        ns: &Namespace,
        room: &Room,
        message: Position,
    ) -> MessageChanges {
        let mut changes = self.message_changes(ns, room, message);
        if self.cluster_supports(level::EMOJI_FORMS) {
            changes.merge_emoji_forms();
        }
        changes
    }

    pub(in crate::state) fn add_or_remove_reaction(
        &mut self,
        by: &SessionEpoch,
        room: &Room,
        message: Position,
        emoji: &str,
        is_removal: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_if_allowed(by, room, Action::Write)?;
        let ns = &session.ns;
        let user = &session.user;
        let entry = self.visible_message(&session, room, message).ok_or(Refusal::NotFound)?;
        let is_closed = self.room_change_counts(ns, room).is_some_and(|record| message <= record.closed);
        if is_closed {
            return Err(Refusal::TooManyReactions);
        }
        let mut changes = self.merged_message_changes(ns, room, message);
        let emoji = self.stored_emoji_form(&changes, emoji);
        let has_reacted = changes.emojis_of_user(user).contains(&emoji);
        if is_removal && has_reacted {
            changes.remove_reaction(user, &emoji);
        } else if !is_removal && !has_reacted {
            changes.add_reaction(user, &emoji)?;
        } else {
            // Nothing changes, so that a retry is harmless.
            return Ok(Reply::Reacted(changes.reactions_for_everyone().counts));
        }
        self.mark_message_changed(ns, room, entry);
        let reactions = changes.reactions_for_reader(Some(user));
        self.put_reactions(ns, room, message, changes);
        let reply = Reply::Reacted(reactions.counts.clone());
        let cause = Some(Reaction { user: user.clone(), emoji, removed: is_removal });
        effects.push(self.message_changed_effect(ns, room, MessageChange::Reacted { message, reactions, cause }));
        Ok(reply)
    }

    /// The form to count an emoji under: the one that the message already has, if any.
    fn stored_emoji_form(&self, changes: &MessageChanges, emoji: &str) -> String {
        match changes.emojis.iter().find(|tally| is_same_emoji(&tally.emoji, emoji)) {
            Some(tally) if self.cluster_supports(level::EMOJI_FORMS) => tally.emoji.clone(),
            _ => emoji.to_owned(),
        }
    }

    /// Marks a message as changed, so that readers look up its reactions.
    fn mark_message_changed(&mut self, ns: &Namespace, room: &Room, entry: RoomEntry) {
        if entry.what.is_changed() {
            return;
        }
        let Some(content) = entry.what.message() else { return };
        let what = RoomEntryBody::Changed {
            text: content.text.to_owned(),
            fields: content.fields.to_owned(),
            mid: content.mid.map(str::to_owned),
            edited: None,
        };
        self.replace_history_entry(ns, room, &RoomEntry { what, ..entry });
    }

    pub(in crate::state) fn delete_user_reactions(
        &mut self,
        ns: &Namespace,
        room: &Room,
        messages: &[Position],
        user: &User,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let filter = ReactionFilter { emoji: None, user: Some(user.clone()) };
        for message in messages.iter().copied() {
            let mut changes = self.merged_message_changes(ns, room, message);
            let removed = changes.remove_matching(&filter);
            if removed.count == 0 {
                continue;
            }
            self.advance_position_if_used_by(effects);
            let change = MessageChange::Reacted { message, reactions: changes.reactions_for_everyone(), cause: None };
            self.put_reactions(ns, room, message, changes);
            effects.push(self.message_changed_effect(ns, room, change));
        }
        Ok(Reply::Done)
    }

    /// Removes reactions to a message, as an operator.
    pub(in crate::state) fn remove_reactions(
        &mut self,
        ns: &Namespace,
        room: &Room,
        message: Position,
        filter: &ReactionFilter,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        self.message(ns, room, message).ok_or(Refusal::NotFound)?;
        let mut changes = self.merged_message_changes(ns, room, message);
        let removed = changes.remove_matching(filter);
        if removed.count > 0 {
            let remaining_by_user =
                removed.users.iter().map(|user| (user.clone(), changes.emojis_of_user(user))).collect();
            let change = MessageChange::Reacted { message, reactions: changes.reactions_for_everyone(), cause: None };
            self.put_reactions(ns, room, message, changes);
            effects.push(Effect::ReactionsRemoved {
                ns: ns.clone(),
                room: room.clone(),
                change: Box::new(change),
                remaining: remaining_by_user,
            });
        }
        Ok(Reply::ReactionsRemoved(removed.count))
    }

    /// Stores changed reactions. Below level 23, it closes the oldest messages if the room now holds too many names.
    pub(in crate::state) fn put_reactions(
        &mut self,
        ns: &Namespace,
        room: &Room,
        message: Position,
        mut new: MessageChanges,
    ) {
        let old_name_bytes = self.message_changes(ns, room, message).reactor_name_bytes();
        self.reindex_message_change(ns, room, message, &mut new.reacted);
        self.put_row(keys::room_entry_key(Table::MessageChanges, ns, room, message), &new);
        let mut record = self.room_change_counts(ns, room).unwrap_or_default();
        record.names = record.names - old_name_bytes + new.reactor_name_bytes();
        while !self.cluster_supports(level::KEPT_REACTORS) && record.names > REACTOR_BYTES_PER_ROOM_MAX {
            let Some((oldest, changes)) = self.next_changed_message(ns, room, record.closed) else { break };
            record.closed = oldest;
            record.names -= changes.reactor_name_bytes();
            self.drop_reactor_names(ns, room, oldest, changes);
        }
        self.put_room_change_counts(ns, room, &record);
    }

    fn next_changed_message(&self, ns: &Namespace, room: &Room, after: Position) -> Option<(Position, MessageChanges)> {
        let prefix = keys::room_entries_key_prefix(Table::MessageChanges, ns, room);
        let start = keys::room_entry_key(Table::MessageChanges, ns, room, after);
        let (key, value) = self.kv.scan_from(&prefix, Bound::Excluded(&start)).next()?;
        Some((keys::position_from_entry_key(&key)?, decode_state_value_or_panic(&value)))
    }

    fn drop_reactor_names(&mut self, ns: &Namespace, room: &Room, message: Position, mut changes: MessageChanges) {
        for tally in &mut changes.emojis {
            tally.users = NameSet::default();
        }
        self.put_row(keys::room_entry_key(Table::MessageChanges, ns, room, message), &changes);
    }

    /// Reactions to a message, with those of `reader` in [`Reactions::mine`].
    pub fn reactions(&self, ns: &Namespace, room: &Room, message: &RoomEntry, reader: Option<&User>) -> Reactions {
        if !message.what.is_changed() {
            return Reactions::default();
        }
        self.merged_message_changes(ns, room, message.position).reactions_for_reader(reader)
    }

    /// The emojis on a message, each with its users; `None` if there is no such message.
    pub fn emoji_tallies(&self, ns: &Namespace, room: &Room, message: Position) -> Option<Vec<EmojiTally>> {
        self.message(ns, room, message)?;
        Some(self.merged_message_changes(ns, room, message).emojis)
    }

    /// Scans the next `limit` changed messages of all rooms for the user's reactions. Returns the messages, and a
    /// cursor if there may be more.
    pub fn scan_user_reactions(
        &self,
        user: &User,
        after: Option<&UserEntryScanCursor>,
        limit: usize,
    ) -> (Vec<(RoomName, Position)>, Option<UserEntryScanCursor>) {
        self.scan_room_rows(Table::MessageChanges..=Table::MessageChanges, after, limit, |key, value| {
            let message = keys::position_from_entry_key(key)?;
            let changes: MessageChanges = decode_state_value_or_panic(value);
            let has_reacted = !changes.emojis_of_user(user).is_empty();
            has_reacted.then_some(message)
        })
    }
}
