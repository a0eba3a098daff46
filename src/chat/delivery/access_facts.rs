//! Collects the facts that the [access rule](moim_raft::access) needs to decide what a seat may do in a room.
//!
//! A *grant* admits a user to a room without any right from the token.

use moim_raft::{
    access::{AccessFacts, Action, Membership},
    command::{MemberRoom, Position, Room, UserChange},
    internal,
    state::{Conversation, State},
};

use crate::{auth::Rights, chat::Chat, session::seat::Seat};

impl Chat {
    /// A seat's access facts for a room, except its right to rejoin. `None` if the seat is gone. Only a direct
    /// conversation is looked up in the state, because the seats do not track which users have blocked each other.
    pub(crate) fn access_facts(&self, seat: &Seat, room: &Room) -> Option<AccessFacts> {
        if !Conversation::has_room_name_prefix(room) {
            return self.seats.access_facts(&seat.holder, room);
        }
        let rights = self.seats.rights(&seat.holder)?;
        self.store.read(|state| self.access_facts_in(state, seat, &rights, room))
    }

    /// A seat's access facts for a room, read from the state. `None` if its session has ended.
    pub(crate) fn access_facts_in(
        &self,
        state: &State,
        seat: &Seat,
        rights: &Rights,
        room: &Room,
    ) -> Option<AccessFacts> {
        let session = state.session(&seat.holder.sid)?;
        // The state looks for a grant only if the token does not list the room, so ask without the client's rights.
        let membership = || state.access_facts(&session, room, Rights::default().in_room(room.as_str())).membership;
        Some(state.access_facts(&session, room, self.seats.user_patterns.token_rights(rights, room, membership)))
    }
}

impl Seat {
    /// The room hides the messages up to this position from the seat. Zero if it hides none.
    pub(crate) fn history_floor(&self, state: &State, room: &Room) -> Position {
        internal::history_floor(state, &self.ns, room, &self.user, &self.holder.sid)
    }

    /// True if this seat should receive an event addressed to its user, live or in a replay. The event carries the
    /// facts from when it happened, because a grant ends with the membership.
    pub(crate) fn gets_user_event(&self, rights: &Rights, change: &UserChange) -> bool {
        match change {
            UserChange::Joined(MemberRoom::Ordinary { room, is_granted })
            | UserChange::Left { room: MemberRoom::Ordinary { room, is_granted }, .. }
            | UserChange::Muted { room, is_granted, .. } => {
                let membership = Membership { is_member: true, is_granted: *is_granted, ..Membership::default() };
                AccessFacts { membership, ..AccessFacts::of_token(rights.in_room(room.as_str())) }.allows(Action::List)
            }
            // A seat whose token lists the room gains nothing from the grant.
            UserChange::Granted(room) => !rights.allows(Action::List, room.as_str()),
            UserChange::Removed { sid, .. } => sid.as_ref().is_none_or(|sid| *sid == self.holder.sid),
            // Every token may read its user's conversations and blocks.
            UserChange::Joined(_)
            | UserChange::Left { .. }
            | UserChange::OtherUserDeleted(_)
            | UserChange::Blocked { .. } => true,
        }
    }
}
