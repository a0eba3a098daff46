//! Reactions: the emojis on a message, each with its users. Added in level 6.
//!
//! Invariants:
//! - All reactions to a message are in one row, whose size is bounded.
//! - The user names in a room's reactions are bounded too. The oldest messages lose theirs and are *closed*: their
//!   counts stay, and only an operator can remove them.
//! - Since level 8, the forms of an emoji are one reaction. Older rows may have several, and are merged when they are read.

use std::{collections::BTreeSet, ops::Bound};

use serde::{Deserialize, Serialize};

use super::{
    message_changes::{MessageChanges, RoomChanges},
    operator_deletions::UserEntryScanCursor,
};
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

/// Largest number of different emojis on one message.
const EMOJIS_PER_MESSAGE_MAX: usize = 20;
/// Largest size of the user names in the reactions to one message: 1700 UUIDs.
const REACTOR_BYTES_PER_MESSAGE_MAX: u64 = 64 << 10;
/// Largest size of the user names in all reactions of a room.
const REACTOR_BYTES_PER_ROOM_MAX: u64 = 1 << 20;

/// One emoji on a message, with the users who reacted with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmojiTally {
    pub emoji: String,
    pub count: u64,
    /// Empty once the message is closed.
    pub users: NameSet,
}

impl MessageChanges {
    /// Size of the user names in all reactions.
    pub(super) fn reactor_name_bytes(&self) -> u64 {
        self.emojis.iter().map(|each| each.users.bytes()).sum()
    }

    fn emojis_of_user(&self, user: &User) -> Vec<String> {
        let by_user = self.emojis.iter().filter(|each| each.users.contains(user.as_str()));
        by_user.map(|each| each.emoji.clone()).collect()
    }

    pub(in crate::state) fn reactions_for_reader(&self, reader: Option<&User>) -> Reactions {
        let has_names = self.emojis.iter().all(|each| !each.users.is_empty());
        Reactions {
            counts: self.emojis.iter().map(|each| (each.emoji.clone(), each.count)).collect(),
            mine: reader.filter(|_| has_names).map(|user| self.emojis_of_user(user)),
        }
    }

    /// Merges the forms of each emoji into the first one.
    fn merge_emoji_forms(&mut self) {
        for tally in std::mem::take(&mut self.emojis) {
            let Some(first) = self.emojis.iter_mut().find(|first| is_same_emoji(&first.emoji, &tally.emoji)) else {
                self.emojis.push(tally);
                continue;
            };
            first.count += tally.count;
            for user in tally.users.names() {
                match first.users.contains(user) {
                    true => first.count -= 1,
                    false => first.users.insert(user),
                }
            }
        }
    }

    /// Removes the reactions that a filter selects. Returns their number, and their users as far as they are known.
    fn remove_matching(&mut self, ReactionFilter { emoji, user }: &ReactionFilter) -> (u64, BTreeSet<User>) {
        let (mut count, mut users) = (0, BTreeSet::new());
        for tally in
            self.emojis.iter_mut().filter(|it| emoji.as_ref().is_none_or(|emoji| is_same_emoji(emoji, &it.emoji)))
        {
            match user {
                None => {
                    count += std::mem::take(&mut tally.count);
                    users.extend(tally.users.names().filter_map(User::new));
                }
                Some(user) if tally.users.contains(user.as_str()) => {
                    (count, tally.count) = (count + 1, tally.count - 1);
                    tally.users.remove(user.as_str());
                    users.insert(user.clone());
                }
                Some(_) => {}
            }
        }
        self.emojis.retain(|each| each.count > 0);
        (count, users)
    }

    /// Adds a reaction that the user has not made yet.
    fn add_reaction(&mut self, user: &User, emoji: &str) -> Result<(), Refusal> {
        let nth = self.emojis.iter().position(|each| each.emoji == emoji).unwrap_or_else(|| {
            self.emojis.push(EmojiTally { emoji: emoji.to_owned(), count: 0, users: NameSet::default() });
            self.emojis.len() - 1
        });
        self.emojis[nth].count += 1;
        self.emojis[nth].users.insert(user.as_str());
        let fits =
            self.emojis.len() <= EMOJIS_PER_MESSAGE_MAX && self.reactor_name_bytes() <= REACTOR_BYTES_PER_MESSAGE_MAX;
        fits.then_some(()).ok_or(Refusal::TooManyReactions)
    }

    /// Removes a reaction that the user has made.
    fn remove_reaction(&mut self, user: &User, emoji: &str) {
        for each in self.emojis.iter_mut().filter(|each| each.emoji == emoji) {
            each.count -= 1;
            each.users.remove(user.as_str());
        }
        self.emojis.retain(|each| each.count > 0);
    }
}

/// True if two emojis differ at most in the variation selector U+FE0F, which keyboards add or omit as they like.
fn is_same_emoji(one: &str, other: &str) -> bool {
    let is_significant = |it: &char| *it != '\u{fe0f}';
    one.chars().filter(is_significant).eq(other.chars().filter(is_significant))
}

impl State {
    /// The changes of a message, with one tally for each emoji.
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
        removed: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_if_allowed(by, room, Action::Write)?;
        let (ns, user) = (&session.ns, &session.user);
        let entry = self.message(ns, room, message).ok_or(Refusal::NotFound)?;
        if self.room_change_counts(ns, room).is_some_and(|record| message <= record.closed) {
            return Err(Refusal::TooManyReactions);
        }
        let mut changes = self.merged_message_changes(ns, room, message);
        let first_form = changes.emojis.iter().map(|each| each.emoji.as_str()).find(|each| is_same_emoji(each, emoji));
        let emoji = &first_form.filter(|_| self.cluster_supports(level::EMOJI_FORMS)).unwrap_or(emoji).to_owned();
        match (changes.emojis_of_user(user).contains(emoji), removed) {
            (false, false) => changes.add_reaction(user, emoji)?,
            (true, true) => changes.remove_reaction(user, emoji),
            _ => return Ok(Reply::Reacted(changes.reactions_for_reader(None).counts)),
        }
        if let Some(content) = entry.what.message().filter(|_| !entry.what.is_changed()) {
            let (text, fields, mid) =
                (content.text.to_owned(), content.fields.to_owned(), content.mid.map(str::to_owned));
            self.replace_history_entry(
                ns,
                room,
                &RoomEntry { what: RoomEntryBody::Changed { text, fields, mid, edited: None }, ..entry },
            );
        }
        let reactions = changes.reactions_for_reader(Some(user));
        self.put_reactions(ns, room, message, changes);
        let reply = Reply::Reacted(reactions.counts.clone());
        let cause = Some(Reaction { user: user.clone(), emoji: emoji.clone(), removed });
        effects.push(self.message_changed_effect(ns, room, MessageChange::Reacted { message, reactions, cause }));
        Ok(reply)
    }

    /// Removes all reactions of a user to these messages.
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
            let (removed, _) = changes.remove_matching(&filter);
            if removed == 0 {
                continue;
            }
            // Each change needs a position of its own, also when one command makes several.
            self.position.0 += u64::from(!effects.is_empty());
            let reactions = changes.reactions_for_reader(None);
            self.put_reactions(ns, room, message, changes);
            effects.push(self.message_changed_effect(
                ns,
                room,
                MessageChange::Reacted { message, reactions, cause: None },
            ));
        }
        Ok(Reply::Done)
    }

    /// Removes reactions to a message, for an operator.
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
        let (count, users) = changes.remove_matching(filter);
        if count > 0 {
            let remaining = users.iter().map(|user| (user.clone(), changes.emojis_of_user(user))).collect();
            let change = MessageChange::Reacted { message, reactions: changes.reactions_for_reader(None), cause: None };
            self.put_reactions(ns, room, message, changes);
            effects.push(Effect::ReactionsRemoved {
                ns: ns.clone(),
                room: room.clone(),
                change: Box::new(change),
                remaining,
            });
        }
        Ok(Reply::ReactionsRemoved(count))
    }

    /// Stores changed reactions.
    pub(in crate::state) fn put_reactions(
        &mut self,
        ns: &Namespace,
        room: &Room,
        message: Position,
        mut new: MessageChanges,
    ) {
        let before = self.message_changes(ns, room, message).reactor_name_bytes();
        self.reindex_message_change(ns, room, message, &mut new.reacted);
        self.put_row(keys::room_entry_key(Table::MessageChanges, ns, room, message), &new);
        let mut record = self.room_change_counts(ns, room).unwrap_or_default();
        record.names = record.names - before + new.reactor_name_bytes();
        while record.names > REACTOR_BYTES_PER_ROOM_MAX
            && self.drop_oldest_reactor_names(ns, room, &mut record).is_some()
        {}
        self.put_room_change_counts(ns, room, &record);
    }

    /// Drops the user names of the oldest message that is not closed. `None` if there is no such message.
    fn drop_oldest_reactor_names(&mut self, ns: &Namespace, room: &Room, record: &mut RoomChanges) -> Option<()> {
        let (rows, closed) = (
            keys::room_entries_key_prefix(Table::MessageChanges, ns, room),
            keys::room_entry_key(Table::MessageChanges, ns, room, record.closed),
        );
        let (key, value) = self.kv.scan_from(&rows, Bound::Excluded(&closed)).next()?;
        let (message, mut changes) =
            (keys::position_from_entry_key(&key)?, decode_state_value_or_panic::<MessageChanges>(&value));
        drop((key, value));
        (record.closed, record.names) = (message, record.names - changes.reactor_name_bytes());
        changes.emojis.iter_mut().for_each(|each| each.users = NameSet::default());
        self.put_row(keys::room_entry_key(Table::MessageChanges, ns, room, message), &changes);
        Some(())
    }

    /// Reactions to a message, with those of `reader` in [`Reactions::mine`].
    pub fn reactions(&self, ns: &Namespace, room: &Room, message: &RoomEntry, reader: Option<&User>) -> Reactions {
        match message.what.is_changed() {
            true => self.merged_message_changes(ns, room, message.position).reactions_for_reader(reader),
            false => Reactions::default(),
        }
    }

    /// The emojis on a message, each with its users; `None` if there is no such message.
    pub fn emoji_tallies(&self, ns: &Namespace, room: &Room, message: Position) -> Option<Vec<EmojiTally>> {
        self.message(ns, room, message).map(|_| self.merged_message_changes(ns, room, message).emojis)
    }

    /// Scans the next `limit` changed messages of all rooms for the user's reactions. Returns the messages, and a
    /// cursor if there may be more.
    pub fn scan_user_reactions(
        &self,
        user: &User,
        after: Option<&UserEntryScanCursor>,
        limit: usize,
    ) -> (Vec<(RoomName, Position)>, Option<UserEntryScanCursor>) {
        self.scan_room_rows([Table::MessageChanges; 2], after, limit, |key, value| {
            keys::position_from_entry_key(key)
                .filter(|_| !decode_state_value_or_panic::<MessageChanges>(value).emojis_of_user(user).is_empty())
        })
    }
}
