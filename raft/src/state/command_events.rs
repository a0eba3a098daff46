//! Derives a command's [`ClusterEvent`]s right after it is applied, so that every node has the same events.
//!
//! The outbox makes events part of the state, so changing the events of an existing command needs a new level.

use super::{AppliedCommand, State, session::worker_commands::is_worker_session};
use crate::{
    command::{ClusterEvent, ClusterEventKind, Command, Effect, Reply, Room, Sid, User},
    level,
};

/// Facts about the current command that neither its effects nor the state show afterwards. Empty between commands.
#[derive(Debug, Default)]
pub(super) struct EventFacts {
    /// Events that cannot be derived from an effect, such as a presence change that no room is notified of.
    pub events: Vec<ClusterEventKind>,
    /// Conversations that were deleted or lost a user, with their former users.
    pub conversations: Vec<(Room, Vec<User>)>,
}

impl State {
    /// False for the session of a worker's socket, because only the worker knows who its client is.
    pub(super) fn has_events(&self, sid: &Sid, user: &User) -> bool {
        !(is_worker_session(sid, user) && self.cluster_supports(level::NO_WORKER_EVENTS))
    }

    pub(super) fn derive_events(
        &mut self,
        command: &Command,
        applied: &AppliedCommand,
        events: &mut Vec<ClusterEvent>,
    ) {
        let EventFacts { events: reported, conversations } = std::mem::take(&mut self.event_facts);
        // A room that expires is not reported as deleted, because an archive would then delete it too.
        let deletion = match (command, &applied.reply) {
            (Command::DeleteRoom { ns, room }, Reply::Done) => {
                Some(ClusterEventKind::RoomDeleted { ns: ns.clone(), room: room.clone() })
            }
            (Command::DeleteUser { user }, Reply::Done) => Some(ClusterEventKind::UserDeleted(user.clone())),
            _ => None,
        };
        // The backend is not told about imported records, only about the sessions that an imported ban ends.
        let is_import = matches!(command, Command::ImportRecords(_));
        let effects = applied.effects.iter().filter(|effect| !is_import || matches!(effect, Effect::Unseated { .. }));
        for kind in effects.filter_map(ClusterEventKind::from_effect).chain(reported).chain(deletion) {
            if let ClusterEventKind::Attached { sid, user, .. } | ClusterEventKind::Detached { sid, user, .. } = &kind
                && !self.has_events(sid, user)
            {
                continue;
            }
            // The users of the event's room, if it is a direct conversation or was one before this command.
            let direct = kind.room().and_then(|(ns, room)| match conversations.iter().find(|(name, _)| name == room) {
                Some((_, former_users)) => Some(former_users.clone()),
                None => Some(self.conversation(ns, room)?.users),
            });
            let is_marked = self.cluster_supports(level::OPERATOR_EVENTS) && is_by_operator(command, &kind);
            let kind = if is_marked { ClusterEventKind::ByOperator(Box::new(kind)) } else { kind };
            events.push(ClusterEvent { position: applied.position, at: applied.at, kind, direct });
        }
    }
}

/// True if the event is an operator's post, edit or deletion. The joins that begin a conversation do not count.
fn is_by_operator(command: &Command, kind: &ClusterEventKind) -> bool {
    match command {
        Command::Post { .. } | Command::PostDirect { .. } => kind.name() == "message",
        Command::PostEdit { .. } | Command::DeleteEntries { .. } | Command::DeleteTrimmed { .. } => true,
        _ => false,
    }
}
