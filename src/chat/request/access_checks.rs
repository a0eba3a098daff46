//! Checks a client's events against the [access rule](moim_raft::access).

use moim_raft::{
    access::{AccessFacts, Action},
    command::Room,
    internal,
    state::{Conversation, State},
};

use super::EventWorker;
use crate::{
    chat::wire::{
        payload::EventPayload,
        refusal::{
            ChatRefusal, FORBIDDEN_IN_ROOM, MUTED_IN_ROOM, READ_ONLY_TOKEN, SESSION_MOVED_REFUSAL,
            USER_PATTERN_OPENS_NO_ROOM,
        },
    },
    protocol::EventKind,
};

impl EventWorker {
    /// Refuses an event if the session lacks the right to it. All other checks are left to the command or read, because
    /// this client's earlier commands may still change their outcome.
    pub(super) async fn check_right(&self, kind: EventKind, payload: &EventPayload<'_>) -> Result<(), ChatRefusal> {
        let Some(action) = kind.spec().action else { return Ok(()) };
        let action = match (action, payload.is_session_only()) {
            (Action::Contact, _) => {
                return if self.rights.allows(Action::Contact, "") { Ok(()) } else { Err(READ_ONLY_TOKEN) };
            }
            (Action::Join, Ok(true)) => Action::Enter,
            (Action::Leave, Ok(true)) => Action::Exit,
            (action, _) => action,
        };
        // An event without a valid room is refused later.
        let Ok(room) = payload.room() else { return Ok(()) };

        // The token alone decides most events. The exception is a read-only token in a conversation, where it allows
        // less than its patterns say.
        let is_read_only = self.rights.is_read_only();
        let is_read_only_in_conversation = is_read_only && Conversation::has_room_name_prefix(&room);
        if self.token_allows(action, &room) && !is_read_only_in_conversation {
            return Ok(());
        }

        // A read-only token may only repeat an existing join, and the state machine does not enforce that. Wait for
        // earlier commands, so that the check below sees the result of a `leave` that is still in flight.
        if is_read_only && action == Action::Join {
            drop(self.seat.wait_until_commands_acked().await);
        }
        self.chat.warn_of_user_pattern_member(&self.seat, &self.rights, &room);

        // A user pattern (`@…`) is meant for direct messages, but may also match a room's name.
        let only_user_pattern_matches =
            || self.rights.allows(action, room.as_str()) && !self.token_allows(action, &room);
        let checked = self.check_facts(&room, |facts| {
            if facts.has_right(action) {
                Ok(())
            } else if only_user_pattern_matches() {
                Err(USER_PATTERN_OPENS_NO_ROOM)
            } else if is_read_only && facts.has_right(Action::Enter) {
                Err(READ_ONLY_TOKEN)
            } else {
                Err(FORBIDDEN_IN_ROOM)
            }
        });
        checked.await.inspect_err(|refused| self.record_access_refusal(action, &room, refused))
    }

    fn record_access_refusal(&self, action: Action, room: &Room, refused: &ChatRefusal) {
        // Many apps rejoin their rooms on each connect and send nothing if that fails, so count it as a refused write.
        let is_member = || self.read_state(|state| state.is_member(&self.seat.ns, &self.seat.user, room));
        if action == Action::Join && is_member() {
            self.acks.witness.record_refusal(&self.seat.user, refused.code);
        }
        if *refused == USER_PATTERN_OPENS_NO_ROOM {
            self.chat.warn_of_user_pattern_refusal(&self.seat.ns, room);
        }
    }

    /// True if the token allows this action in an ordinary room, even for a non-member.
    pub(super) fn token_allows(&self, action: Action, room: &Room) -> bool {
        let no_membership = Default::default;
        let token = self.chat.seats.user_patterns.token_rights(&self.rights, room, no_membership);
        AccessFacts::of_token(token).has_right(action)
    }

    /// Returns the room if the session may perform `action` in it.
    pub(super) async fn require_access(&self, room: Room, action: Action) -> Result<Room, ChatRefusal> {
        self.check_facts(&room, |facts| Ok(facts.check(action)?)).await?;
        let is_muted =
            || self.read_state(|state| internal::mute(state, &self.seat.ns, &room, &self.seat.user).is_some());
        if action == Action::Write && is_muted() { Err(MUTED_IN_ROOM) } else { Ok(room) }
    }

    /// Runs `check` on the seat's current facts. If that fails, waits for the client's earlier commands, because one of
    /// them may be a `join`, and runs it again on facts from the state.
    async fn check_facts(
        &self,
        room: &Room,
        check: impl Fn(AccessFacts) -> Result<(), ChatRefusal>,
    ) -> Result<(), ChatRefusal> {
        if self.chat.access_facts(&self.seat, room).is_some_and(|facts| check(facts).is_ok()) {
            return Ok(());
        }
        drop(self.seat.wait_until_commands_acked().await);
        check(self.read_state(|state| self.access_facts_in(state, room))?)
    }

    pub(super) fn access_facts_in(&self, state: &State, room: &Room) -> Result<AccessFacts, ChatRefusal> {
        self.chat.access_facts_in(state, &self.seat, &self.rights, room).ok_or(SESSION_MOVED_REFUSAL)
    }
}
