//! The access rule: what a session may do in a room, what it receives, and what it sees of other users.
//!
//! Only [`AccessFacts::check`] decides this. It is pure, and the chat manual shows it as a table. Its callers just
//! collect the facts:
//!
//! | caller | facts | decides |
//! | --- | --- | --- |
//! | a node, for a request or replay | the token and the state | reads, and whether to propose a command |
//! | `apply` | the state and [`TokenRights::ALL`] | commands; whose presence and receipts a room receives |
//! | the player | the token and the played effects | which sockets receive an event |
//!
//! `apply` assumes all rights because tokens are not replicated. An operator's restrictions apply on top of this rule:
//! a mute refuses every write, and a hidden history limits what is read.

use crate::command::Refusal;

/// Rooms with more members have no read receipts, because receipts grow quadratically with the members.
pub const RECEIPT_MEMBERS_MAX: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessFacts {
    pub token: TokenRights,
    pub membership: Membership,
    pub room: RoomKind,
}

/// A right in a room. Each includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    None,
    Read,
    Write,
}

/// The rights of a session's token for one room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenRights {
    /// The highest right that the token lists for this room, by a name pattern.
    pub listed: Right,
    /// True if the token may not write anywhere.
    pub is_read_only: bool,
}

impl TokenRights {
    pub const ALL: Self = Self { listed: Right::Write, is_read_only: false };
}

/// How a session and its user relate to a room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub is_member: bool,
    /// True if an operator made the user a member.
    pub is_granted: bool,
    /// True if this session left a granted room, and may join it again.
    pub may_rejoin: bool,
    /// True if this session joined without making its user a member (`only: "session"`).
    pub has_entered: bool,
    /// True if this session left while its user stays a member (`only: "session"`).
    pub is_silenced: bool,
}

/// The kind of a room, from one user's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoomKind {
    Ordinary,
    /// One of this user's conversations.
    Conversation(ConversationStatus),
    /// A conversation between other users, one that has ended or not yet begun, or an unused name with the conversation
    /// prefix.
    Reserved,
}

/// Whether the two users of a conversation can reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversationStatus {
    Open,
    /// One user has blocked the other.
    Blocked,
    OtherUserDeleted,
}

/// The facts about another user, whom a session wants to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherUser {
    pub is_member: bool,
    /// In a conversation, true if this user has not written there and shares no room with the session's user.
    pub is_stranger: bool,
}

/// Something that a session does or receives in a room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Make the user a member.
    Join,
    /// End the user's membership. This needs no right, because a membership can outlive the right to join.
    Leave,
    /// Join with this session alone.
    Enter,
    /// Leave with this session alone.
    Exit,
    /// See the room in the room list, and receive changes to the user's membership and read mark.
    List,
    /// Receive the room's events, request its views, and set a read mark.
    Read,
    /// Send a message.
    Send,
    /// Edit, react, or send an event that is not stored.
    Write,
    /// Delete one of the user's own messages.
    Delete,
    /// Message a user by name, or change a block. The room is the conversation with that user, and the token's rights
    /// are looked up under `@` plus that user's name.
    Contact,
    /// See a user's presence, profile and read mark.
    See(OtherUser),
}

impl AccessFacts {
    /// Allows an action, or returns the first reason to refuse it.
    pub fn check(&self, action: Action) -> Result<(), Refusal> {
        let Self { membership, room, .. } = *self;
        let require = |condition: bool, refusal| if condition { Ok(()) } else { Err(refusal) };
        let permit = |condition| require(condition, Refusal::Forbidden);

        let may_read = self.right() >= Right::Read;
        let may_write = self.right() == Right::Write && !self.token.is_read_only;

        let is_in_room = membership.has_entered || (membership.is_member && !membership.is_silenced);
        let in_room = require(is_in_room, Refusal::NotMember);
        let in_room_list = require(membership.has_entered || membership.is_member, Refusal::NotMember);
        let not_reserved = permit(room != RoomKind::Reserved);
        let unblocked = require(room != RoomKind::Conversation(ConversationStatus::Blocked), Refusal::Blocked);
        let has_recipient =
            require(room != RoomKind::Conversation(ConversationStatus::OtherUserDeleted), Refusal::RecipientDeleted);

        match action {
            Action::Join => not_reserved.and(permit(self.may_join())),
            Action::Leave | Action::Exit => Ok(()),
            Action::Enter => not_reserved.and(permit(may_read)),
            Action::List => not_reserved.and(permit(may_read)).and(in_room_list),
            Action::Read => permit(may_read).and(in_room),
            Action::Send => permit(may_write).and(in_room).and(unblocked).and(has_recipient),
            Action::Write => permit(may_write).and(in_room).and(unblocked),
            Action::Delete => permit(may_write).and(in_room),
            Action::Contact => permit(self.may_contact()).and(unblocked),
            Action::See(other) => permit(may_read && other.is_member && !other.is_stranger).and(unblocked),
        }
    }

    /// The token's patterns override an operator's grant, but do not apply to the user's own conversations.
    fn right(&self) -> Right {
        if self.is_decided_by_pattern() {
            self.token.listed
        } else if self.is_own_conversation() || self.membership.is_granted {
            Right::Write
        } else {
            Right::None
        }
    }

    fn is_decided_by_pattern(&self) -> bool {
        !self.is_own_conversation() && self.token.listed != Right::None
    }

    fn is_own_conversation(&self) -> bool {
        matches!(self.room, RoomKind::Conversation(_))
    }

    /// A read-only token can start a membership only in a room that it lists.
    fn may_join(&self) -> bool {
        let has_access = self.right() >= Right::Read || self.membership.may_rejoin;
        let may_start_membership = self.is_decided_by_pattern() || !self.token.is_read_only;
        has_access && (self.membership.is_member || may_start_membership)
    }

    /// Beginning a conversation needs a pattern with the right to write, but continuing one does not.
    fn may_contact(&self) -> bool {
        let has_conversation_begun = self.room != RoomKind::Reserved;
        !self.token.is_read_only && (has_conversation_begun || self.token.listed == Right::Write)
    }

    pub fn allows(&self, action: Action) -> bool {
        self.check(action).is_ok()
    }

    /// True unless the action is `Forbidden`. It may still be refused, for example if the session is not in the room.
    pub fn has_right(&self, action: Action) -> bool {
        self.check(action) != Err(Refusal::Forbidden)
    }

    /// The facts for a session that has not joined an ordinary room.
    pub fn of_token(token: TokenRights) -> Self {
        Self { token, membership: Membership::default(), room: RoomKind::Ordinary }
    }
}

#[cfg(test)]
mod tests {
    use super::{Action::*, ConversationStatus::*, *};

    const KNOWN_USER: OtherUser = OtherUser { is_member: true, is_stranger: false };

    fn writable(listed: Right) -> TokenRights {
        TokenRights { listed, is_read_only: false }
    }

    fn read_only(listed: Right) -> TokenRights {
        TokenRights { listed, is_read_only: true }
    }

    fn member() -> Membership {
        Membership { is_member: true, ..Membership::default() }
    }

    /// Returns one letter for each action that a member may take: leave, read, send, write, delete and see (`v`).
    fn allowed(token: TokenRights, membership: Membership, room: RoomKind) -> String {
        let facts = AccessFacts { token, membership, room };
        let actions = [Leave, Read, Send, Write, Delete, See(KNOWN_USER)].into_iter().zip("lrswdv".chars());
        actions.filter(|(action, _)| facts.allows(*action)).map(|(_, letter)| letter).collect()
    }

    #[test]
    fn grant_applies_only_to_rooms_that_the_token_does_not_list() {
        let granted = Membership { is_granted: true, ..member() };
        for (listed, membership, if_writable, if_read_only) in [
            (Right::Write, member(), "lrswdv", "lrv"),
            (Right::Read, member(), "lrv", "lrv"),
            (Right::Read, granted, "lrv", "lrv"),
            (Right::None, granted, "lrswdv", "lrv"),
            (Right::None, member(), "l", "l"),
        ] {
            let actual =
                [writable(listed), read_only(listed)].map(|token| allowed(token, membership, RoomKind::Ordinary));
            assert_eq!(actual, [if_writable, if_read_only], "{listed:?}, {membership:?}");
        }
    }

    #[test]
    fn patterns_do_not_apply_to_own_conversations() {
        for listed in [Right::None, Right::Read, Right::Write] {
            for (status, if_writable, if_read_only) in
                [(Open, "lrswdv", "lrv"), (Blocked, "lrd", "lr"), (OtherUserDeleted, "lrwdv", "lrv")]
            {
                let room = RoomKind::Conversation(status);
                assert_eq!(allowed(writable(listed), member(), room), if_writable, "{listed:?}, {status:?}");
                assert_eq!(allowed(read_only(listed), member(), room), if_read_only, "{listed:?}, {status:?}");
            }
        }
    }

    #[test]
    fn no_token_opens_a_reserved_room() {
        let facts = AccessFacts { room: RoomKind::Reserved, ..AccessFacts::of_token(TokenRights::ALL) };
        assert!(![Join, Enter, Read, Send, Write, Delete].into_iter().any(|action| facts.allows(action)));
    }

    #[test]
    fn only_a_new_conversation_needs_a_pattern() {
        let contact = |token, room| AccessFacts { room, ..AccessFacts::of_token(token) }.check(Contact);
        let not_begun = RoomKind::Reserved;
        assert_eq!(contact(writable(Right::None), not_begun), Err(Refusal::Forbidden));
        assert_eq!(contact(writable(Right::Read), not_begun), Err(Refusal::Forbidden));
        assert_eq!(contact(writable(Right::Write), not_begun), Ok(()));
        assert_eq!(contact(writable(Right::None), RoomKind::Conversation(Open)), Ok(()));
        assert_eq!(contact(writable(Right::None), RoomKind::Conversation(Blocked)), Err(Refusal::Blocked));
        assert_eq!(contact(read_only(Right::Write), RoomKind::Conversation(Open)), Err(Refusal::Forbidden));
    }

    #[test]
    fn strangers_and_former_members_are_hidden() {
        let facts = AccessFacts { room: RoomKind::Conversation(Open), ..AccessFacts::of_token(TokenRights::ALL) };
        assert!(facts.allows(See(KNOWN_USER)));
        assert!(!facts.allows(See(OtherUser { is_stranger: true, ..KNOWN_USER })));
        assert!(!facts.allows(See(OtherUser { is_member: false, ..KNOWN_USER })));
    }
}
