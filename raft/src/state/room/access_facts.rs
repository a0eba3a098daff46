//! Reads the facts that the [access rule](crate::access) needs from the state.
//!
//! The server checks a token before it proposes a command, so commands are checked here with `TokenRights::ALL`.

use super::direct_messages::Conversation;
use crate::{
    access::{AccessFacts, Action, ConversationStatus, Membership, OtherUser, Right, RoomKind, TokenRights},
    command::{Namespace, Refusal, Room, SessionEpoch, User},
    level,
    state::{State, session::Session},
};

impl State {
    pub fn access_facts(&self, session: &Session, room: &Room, token: TokenRights) -> AccessFacts {
        let Session { ns, user, sid, entered, .. } = session;
        // An operator's grants matter only if the token gives no right to the room, so most requests skip these reads.
        let needs_grant = token.listed == Right::None;
        let membership = Membership {
            is_member: self.is_member(ns, user, room),
            is_granted: needs_grant && self.operator_granted_rooms(ns, user).contains(room.as_str()),
            may_rejoin: needs_grant && self.has_rejoin_right(session, room),
            has_entered: entered.iter().any(|(entered, _)| entered == room),
            is_silenced: self.is_room_silenced(ns, room, sid),
        };
        AccessFacts { token, membership, room: self.room_kind(ns, room, user) }
    }

    /// The command's session, if it may perform this action in the room.
    pub(in crate::state) fn session_if_allowed(
        &self,
        by: &SessionEpoch,
        room: &Room,
        action: Action,
    ) -> Result<Session, Refusal> {
        let session = self.session_at_epoch(by)?;
        self.check_access(&session, room, action).map(|()| session)
    }

    pub(in crate::state) fn check_access(&self, session: &Session, room: &Room, action: Action) -> Result<(), Refusal> {
        let facts = match action {
            // With all rights, these two do not depend on the membership, and reading it would slow joins.
            Action::Join | Action::Enter => self.room_facts(&session.ns, room, &session.user),
            _ => self.access_facts(session, room, TokenRights::ALL),
        };
        facts.check(action)?;
        match action {
            Action::Send | Action::Write | Action::Delete => self.refuse_muted(&session.ns, room, &session.user),
            _ => Ok(()),
        }
    }

    /// True if the room's other readers can see this user's presence, profile and read mark.
    pub fn is_visible_in(&self, ns: &Namespace, room: &Room, user: &User) -> bool {
        let other =
            OtherUser { is_member: self.is_member(ns, user, room), is_stranger: self.is_stranger(ns, room, user) };
        // The room's kind is the same for all who may read it, so `user` can stand in for them.
        self.room_facts(ns, room, user).allows(Action::See(other))
    }

    /// The facts about a direct message from `user` to `to`. `listed` is the sender's right to begin a conversation.
    pub(super) fn contact_facts(
        &self,
        ns: &Namespace,
        [user, to]: [&User; 2],
        has_begun: bool,
        listed: Right,
    ) -> AccessFacts {
        let room = if self.is_either_user_blocked(ns, user, to) {
            RoomKind::Conversation(ConversationStatus::Blocked)
        } else if has_begun {
            RoomKind::Conversation(ConversationStatus::Open)
        } else {
            RoomKind::Reserved
        };
        AccessFacts { room, ..AccessFacts::of_token(TokenRights { listed, is_read_only: false }) }
    }

    pub(super) fn room_facts(&self, ns: &Namespace, room: &Room, user: &User) -> AccessFacts {
        AccessFacts { room: self.room_kind(ns, room, user), ..AccessFacts::of_token(TokenRights::ALL) }
    }

    /// The room's kind for this user. `Reserved` is another pair's conversation, or a name kept for conversations.
    fn room_kind(&self, ns: &Namespace, room: &Room, user: &User) -> RoomKind {
        let is_strict = self.cluster_supports(level::ACCESS_RULE);
        let Some(conversation) = self.conversation(ns, room) else {
            // A name with the conversation prefix is reserved, unless an operator or earlier version has used it.
            let is_unused = Conversation::has_room_name_prefix(room) && self.room(ns, room).is_none();
            // Earlier versions reopened an ended conversation as an ordinary room. Only its members keep access.
            let was_private = Conversation::is_generated_name(room) && !self.is_member(ns, user, room);
            return if is_strict && (is_unused || was_private) { RoomKind::Reserved } else { RoomKind::Ordinary };
        };
        if !conversation.has_user(user) {
            return RoomKind::Reserved;
        }
        RoomKind::Conversation(match conversation.other_user(user) {
            Some(other) if self.is_either_user_blocked(ns, user, other) => ConversationStatus::Blocked,
            None if is_strict => ConversationStatus::OtherUserDeleted,
            _ => ConversationStatus::Open,
        })
    }
}
