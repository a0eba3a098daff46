//! Levels version the replicated commands, so that old and new binaries can run in one cluster.
//!
//! A level names a set of commands and their encodings. Each binary supports a range of levels, which its node
//! announces in every handshake and at every start. The cluster is at one level, which is part of the state:
//!
//! ```text
//! all members, even learners, announce n ─▶ the leader proposes SetLevel(n) ─▶ commands of level n may be proposed
//! ```
//!
//! Invariants:
//! - No command above the cluster's level is proposed, so until the level rises, every node can roll back to its
//!   previous version.
//! - The level never falls. A node that does not support it is refused by its peers, and stops if it finds it in its
//!   own log, because skipping an unknown command would fork the state.
//! - A level may also change what an older command does. `apply` then checks the state's level, so that all nodes
//!   switch at the same log position.
//!
//! Each feature has a constant here: its value is the level that introduced it, and its comment says what holds from
//! then on. Code calls `cluster_supports(level::FEATURE)`: on [`State`](crate::state::State::cluster_supports) in
//! `apply` and in reads, and on [`Store`](crate::Store::cluster_supports) everywhere else.
//!
//! The peer protocol's version ([`crate::net::protocol::preamble::PEER_PROTOCOL_VERSIONS`]) is independent of levels,
//! and is negotiated for each connection.

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

#[doc(hidden)]
pub use crate::aliases::level::*;

/// A version of the set of commands that can be replicated.
pub type Level = u16;

/// The level that every version knows. Its commands may be proposed before any level was set.
pub const BASE: Level = 1;

/// Declares each feature's constant, and derives `HIGHEST` from them.
macro_rules! features {
    ($($(#[$doc:meta])* $name:ident = $level:literal;)*) => {
        $($(#[$doc])* pub const $name: Level = $level;)*

        const HIGHEST: Level = {
            let mut highest = BASE;
            $(if $name > highest { highest = $name })*
            highest
        };
    };
}

features! {
    /// The limit on how often other connections may take over a session is higher.
    MORE_TAKEOVERS = 2;
    /// The leader deletes the `mid`s (client ids that deduplicate messages) that are past their window.
    MID_EXPIRY = 2;
    /// The end of a drain is fenced by an incarnation, so a late command cannot end a newer drain.
    FENCED_UNDRAIN = 2;
    /// The peer handshake identifies each node's process.
    PROCESS_IDS = 2;

    /// Joins and leaves are stored apart from messages, and not at all in large rooms.
    MEMBER_EVENTS = 3;
    /// A message can have fields besides its text.
    MESSAGE_FIELDS = 3;
    /// A session stores a note from the server.
    SESSION_NOTES = 3;
    /// The end of a session is stored until one node has handled it.
    SESSION_ENDS = 3;
    /// A single session can leave a room while its user stays in it.
    SESSION_ONLY = 3;
    /// The limit on a user's sessions counts only those without a transport.
    LOST_SESSION_LIMIT = 3;
    /// Operators disconnect and ban users.
    BANS = 3;
    /// Operators add and remove members.
    GRANTS = 3;
    /// Operators and applications post messages.
    POSTED_MESSAGES = 3;
    /// Operators delete messages, rooms and users.
    OPERATOR_DELETIONS = 3;
    /// An upgrade in place keeps a session together with its connection.
    KEPT_SESSIONS = 3;
    /// The state records the last deploy.
    DEPLOY_RECORD = 3;
    /// The state's clock is set back if it was ahead. [`CLOCK_SHIFTS`] replaces this.
    CLOCK_RESET = 3;
    /// Nodes encrypt their connections.
    PEER_TLS = 3;
    /// A recovered cluster tells the old cluster's nodes that it has replaced them.
    SUCCESSOR_CLUSTERS = 3;
    /// If an event ends in a string, the client takes that string for its offset. The node restores the real offset.
    OFFSET_RESTORE = 3;

    /// The time of day is stored apart from the state's clock, so that a wrong wall clock deletes nothing.
    CLOCK_SHIFTS = 4;

    /// A session stores the rooms and data that application handlers gave its socket.
    SOCKET_STATE = 5;
    /// Broadcasts by application handlers can be stored and replayed.
    STORED_BROADCASTS = 5;

    /// `ready` lists the abilities of a client.
    ABILITIES = 6;
    /// Authors edit their messages.
    EDITS = 6;
    /// Authors delete their messages, and deletions are stored apart from messages.
    DELETIONS = 6;
    /// Members react to messages.
    REACTIONS = 6;
    /// Members mark messages as read.
    READ_MARKS = 6;
    /// Users message and block each other.
    DIRECT_MESSAGES = 6;
    /// Users have profiles that others see.
    PROFILES = 6;
    /// A session may return to a granted room that it has left.
    REJOIN = 6;
    /// A room with members keeps its newest message, however old.
    KEEP_NEWEST_MESSAGE = 6;

    /// The deploy record counts clients that return with a new session, and those whose proxy was drained. An operator
    /// can end a deploy, and an expiring session does not prolong it.
    DEPLOY_MARKS = 7;

    /// A session enters a conversation without a membership, and can exit a room without silencing it. Names of ended
    /// conversations and messages to deleted users are refused. A conversation records who has written in it.
    ACCESS_RULE = 8;
    /// A user with too many conversations leaves the one that has been idle longest.
    IDLE_EVICTION = 8;
    /// A user's sessions receive all changes to the user's memberships, conversations and blocks.
    USER_EVENTS = 8;
    /// A replay includes changes in presence and visibility.
    PRESENCE_REPLAY = 8;
    /// Members see each other's read marks.
    RECEIPTS = 8;
    /// Deleting a trimmed message is either announced or refused.
    TRIMMED_DELETIONS = 8;
    /// Variant forms of an emoji count as one reaction.
    EMOJI_FORMS = 8;
    /// Operators remove reactions.
    REACTION_REMOVAL = 8;
    /// A `mid` is scoped to a namespace, and a retry of a direct message may name either its room or its recipient.
    SCOPED_MIDS = 8;
    /// A session without profile data keeps the stored profile.
    KEPT_PROFILES = 8;

    /// A start while no other node runs skips positions, so that no id is reused if all nodes were rolled back.
    COLD_STARTS = 9;

    /// The state records deletions and compaction requests, and every node then compacts.
    COMPACTION = 10;
    /// A leader with a full disk refuses individual commands in a batch, so that deletions do not wait behind them.
    FULL_DISK_REFUSALS = 10;
    /// Nodes declare their configured limits, so that a limit is lowered only if all voters agree.
    DECLARED_LIMITS = 10;
    /// An append trims a bounded number of entries, and a sweep trims by size too.
    BOUNDED_TRIM = 10;
    /// Operators import messages with their original times.
    IMPORTS = 10;
    /// Deleting a user processes their rooms in batches, and a replay reads only the rooms left since its offset.
    BOUNDED_WORK = 10;

    /// An index lists each user's namespaces.
    USER_INDEX = 11;

    /// An outbox keeps events until a webhook has received them.
    WEBHOOKS = 12;
    /// A retry is recognised even if the application has changed the message.
    REWRITTEN_MESSAGES = 12;
    /// Operators begin direct conversations.
    POSTED_DIRECT = 12;
    /// A room stores data for its members.
    ROOM_DATA = 12;
    /// The state records the position where each user last went online or offline.
    PRESENCE_SINCE = 12;

    /// A worker's operations are applied once and in order.
    WORKERS = 13;

    /// A node starts a connection's requests in order, so appends and batches may be pipelined.
    PIPELINING = 14;

    /// Operators skip a webhook event.
    WEBHOOK_SKIPS = 15;
    /// A new cluster skips positions, so that its ids are above those of every earlier cluster.
    NEW_CLUSTER_POSITIONS = 15;

    /// [`Command::Rejoin`](crate::command::Command::Rejoin) accepts any member, so a join can depend on a membership.
    MEMBER_REJOIN = 15;

    /// A worker's change to a session names the connection that caused it, and is refused after a recovery.
    WORKER_FENCING = 16;
    /// Worker sessions produce no events for the backend.
    NO_WORKER_EVENTS = 16;

    /// Operators edit messages.
    POSTED_EDITS = 17;
    /// A message, edit or deletion event says whether an operator caused it.
    OPERATOR_EVENTS = 17;
    /// The state counts all rooms and users.
    TOTALS = 17;

    /// An imported message is identified by its id in the source system.
    IMPORT_IDS = 18;
    /// Operators import the records of an export, with their positions.
    RECORD_IMPORTS = 18;
    /// A node checks a batch of messages without importing it.
    IMPORT_DRY_RUNS = 18;

    /// A history limit is lowered only after a grace period.
    HISTORY_GRACE = 19;

    /// Nodes declare their availability. A voter that leaves or fails trades roles with a spare, and an unreachable
    /// learner is forgotten.
    VOTE_TRANSFER = 20;

    /// Operators make a user read-only in a room.
    MUTES = 21;
    /// Operators set profiles. A change of a profile is announced, and an older token cannot undo it.
    OPERATOR_PROFILES = 21;
    /// A room can hide earlier messages from new members.
    HIDDEN_HISTORY = 21;
    /// A change of a room's data can depend on its current value, and produces an event for the backend.
    CONDITIONAL_ROOM_DATA = 21;

    /// Backends' emits and all broadcasts of application handlers are stored and replayed, unless they are volatile.
    STORED_EMITS = 22;
    /// With open authentication and no `origins` setting, only the nodes' own and loopback origins may connect.
    LOOPBACK_ORIGINS = 22;

    /// Old messages keep their reactions' users, however many reactions the room has.
    KEPT_REACTORS = 23;
    /// Member events expire even in a room that keeps its messages.
    MEMBER_EVENT_EXPIRY = 23;
    /// The state records operators' erasures apart from edits, authors' deletions and trims.
    SEPARATE_ERASURES = 23;
    /// A broadcast that is kept for no time takes no space. A client that misses it cannot recover.
    UNSTORED_BROADCASTS = 23;
}

/// An inclusive range of levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    pub min: Level,
    pub max: Level,
}

/// The levels that this binary supports.
pub const KNOWN: Levels = Levels { min: BASE, max: HIGHEST };

impl Default for Levels {
    fn default() -> Self {
        KNOWN
    }
}

impl Levels {
    pub fn supports(self, feature: Level) -> bool {
        self.max >= feature
    }

    pub fn contains(self, level: Level) -> bool {
        (self.min..=self.max).contains(&level)
    }

    /// Refuses a level outside this range. The error is addressed to the operator of `who`.
    pub fn check(self, level: Level, who: &str) -> Result<()> {
        let Self { min, max } = self;
        if level > max {
            return Err(Error::refused(format!(
                "the cluster is at level {level}, but {who} only supports levels {min} to {max}: it needs a newer \
                 version of moim, on the same data directory; no data is lost"
            )));
        }
        if level < min {
            return Err(Error::refused(format!(
                "the cluster is at level {level}, which {who} no longer supports (levels {min} to {max}): upgrade all \
                 nodes to an intermediate version first"
            )));
        }
        Ok(())
    }
}

/// True if a cluster at `level` has the feature. For the current level, use `cluster_supports`.
pub(crate) fn supports(level: Level, feature: Level) -> bool {
    level >= feature
}

/// The highest level that all members support. `None` if one has announced nothing yet, or if they share none.
pub fn common(announced: impl IntoIterator<Item = Option<Levels>>) -> Option<Level> {
    let announced: Vec<Levels> = announced.into_iter().collect::<Option<_>>()?;
    let level = announced.iter().map(|levels| levels.max).min()?;
    announced.iter().all(|levels| levels.contains(level)).then_some(level)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level_range(min: Level, max: Level) -> Option<Levels> {
        Some(Levels { min, max })
    }

    #[test]
    fn the_common_level_is_the_highest_that_all_have_announced() {
        assert_eq!(common([level_range(1, 1), level_range(1, 2), level_range(1, 3)]), Some(1));
        assert_eq!(common([level_range(1, 3), level_range(2, 3)]), Some(3));
        assert_eq!(common([level_range(1, 3), None]), None, "a learner that has not started yet");
        assert_eq!(common([level_range(1, 1), level_range(2, 3)]), None, "no level that both know");
        assert_eq!(common([]), None);
    }

    #[test]
    fn a_level_outside_of_the_range_is_refused_with_advice() {
        let range = Levels { min: 2, max: 3 };
        assert!(range.check(2, "n1").is_ok() && range.check(3, "n1").is_ok());
        let why = |level| range.check(level, "n1").unwrap_err().to_string();
        assert!(why(4).contains("n1 only supports levels 2 to 3: it needs a newer version"), "{}", why(4));
        assert!(why(1).contains("no longer supports") && why(1).contains("an intermediate version"), "{}", why(1));
    }
}
