//! Blocks between users. Added in level 6.
//!
//! Invariant: while one user has blocked another, neither can write to the other or see it in their conversation.

use crate::{
    command::{Effect, Namespace, Refusal, Reply, Room, SessionEpoch, User, UserChange},
    keys::{self, Table},
    state::{State, name_set::NameSet},
};

const BLOCKED_USERS_MAX: u64 = 1000;

impl State {
    /// Blocks `other`, or unblocks it if `remove` is set. Blocking also makes the blocker leave their conversation.
    pub(in crate::state) fn set_user_blocked(
        &mut self,
        by: &SessionEpoch,
        other: &User,
        remove: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        let ns = &session.ns;
        let user = &session.user;
        self.store_block(ns, user, other, remove, effects)?;
        if let Some(room) = self.conversation_of(ns, user, other)
            && !remove
        {
            // The block and the leave are two events, and each needs its own position.
            self.advance_past_user_event();
            self.remove_member(ns, user, &room, effects);
        }
        Ok(Reply::Done)
    }

    /// Adds or removes a block. Notifies the blocker, and tells their conversation who can now be seen in it.
    pub(in crate::state) fn store_block(
        &mut self,
        ns: &Namespace,
        user: &User,
        other: &User,
        remove: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let mut blocked = self.blocked_users(ns, user);
        let is_blocked = blocked.contains(other.as_str());
        let should_be_blocked = !remove;
        if is_blocked == should_be_blocked {
            return Ok(());
        }
        if remove {
            blocked.remove(other.as_str());
        } else if blocked.len() >= BLOCKED_USERS_MAX {
            return Err(Refusal::TooManyBlocks);
        } else {
            blocked.insert(other.as_str());
        }
        let key = keys::per_user_key(Table::Blocks, ns, user);
        match &self.conversation_of(ns, user, other) {
            Some(room) => {
                self.with_visibility_notices(ns, room, effects, |state, _| state.put_set_or_delete_empty(key, &blocked))
            }
            None => self.put_set_or_delete_empty(key, &blocked),
        }
        self.publish_user_event(ns, user, UserChange::Blocked { user: other.clone(), removed: remove }, effects);
        Ok(())
    }

    pub fn blocked_users(&self, ns: &Namespace, user: &User) -> NameSet {
        self.get_row(&keys::per_user_key(Table::Blocks, ns, user)).unwrap_or_default()
    }

    pub(in crate::state) fn is_either_user_blocked(&self, ns: &Namespace, one: &User, other: &User) -> bool {
        self.blocked_users(ns, one).contains(other.as_str()) || self.blocked_users(ns, other).contains(one.as_str())
    }

    pub fn is_conversation_blocked(&self, ns: &Namespace, room: &Room) -> bool {
        let Some(conversation) = self.conversation(ns, room) else { return false };
        matches!(&conversation.users[..], [one, other] if self.is_either_user_blocked(ns, one, other))
    }
}
