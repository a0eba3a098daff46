//! Levels: what every node of a cluster understands.
//!
//! A level names a set of commands and of the bytes that carry them. A program knows a range of levels; each node announces
//! its range in every handshake and with every start. The cluster is at one level, which is part of the state:
//!
//! ```text
//! all members, learners included, have announced it ─▶ leader proposes SetLevel(n) ─▶ applied: commands of level n may be proposed
//! ```
//!
//! Invariants:
//! - A command of a higher level than the cluster's is not proposed. So until a level is set, every node can go back to the
//!   version that it ran before.
//! - The level never falls. A node that does not know it is refused by its peers, and stops when it finds it in its own
//!   log, because skipping a command that it does not understand would fork the state.
//! - A level may also change what an older command does. `apply` checks the state's level for that, so that all nodes
//!   change at the same position of the log.
//!
//! Each feature has a constant here, whose value is the level that introduced it. Code calls
//! `cluster_supports(level::FEATURE)`: on [`State`](crate::state::State::cluster_supports) in `apply` and in reads, and on
//! [`Store`](crate::Store::cluster_supports) everywhere else.
//!
//! The version of the peer protocol ([`crate::net::protocol::preamble::PEER_PROTOCOL_VERSIONS`]) is independent of this. Two
//! nodes agree on it for each connection.

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

#[doc(hidden)]
pub use crate::aliases::level::*;

/// A version of the set of commands that can be replicated.
pub type Level = u16;

/// The level that every version knows. Its commands may be proposed before any level was set.
pub const BASE: Level = 1;

/// A session may be taken over more often before that is refused.
pub const MORE_TAKEOVERS: Level = 2;
/// The leader deletes `mid`s that are past their window.
pub const MID_EXPIRY: Level = 2;
/// The end of a drain is fenced by an incarnation, so a late command cannot end a newer drain.
pub const FENCED_UNDRAIN: Level = 2;
/// A peer handshake names the process of each node.
pub const PROCESS_IDS: Level = 2;

/// Joins and leaves are stored apart from messages, and not at all in large rooms.
pub const MEMBER_EVENTS: Level = 3;
/// A message has other fields beside its text.
pub const MESSAGE_FIELDS: Level = 3;
/// A session stores a note of the server.
pub const SESSION_NOTES: Level = 3;
/// The end of a session is stored until one node has handled it.
pub const SESSION_ENDS: Level = 3;
/// One session can leave a room in which its user stays.
pub const SESSION_ONLY: Level = 3;
/// The limit on a user's sessions counts only those without a transport.
pub const LOST_SESSION_LIMIT: Level = 3;
/// Operators disconnect and ban users.
pub const BANS: Level = 3;
/// Operators add and remove members.
pub const GRANTS: Level = 3;
/// Operators and applications post messages.
pub const POSTED_MESSAGES: Level = 3;
/// Operators delete messages, rooms and users.
pub const OPERATOR_DELETIONS: Level = 3;
/// An upgrade in place keeps a session together with its connection.
pub const KEPT_SESSIONS: Level = 3;
/// The state records the last deploy.
pub const DEPLOY_RECORD: Level = 3;
/// The state's clock is set back if it was ahead. [`CLOCK_SHIFTS`] replaces this.
pub const CLOCK_RESET: Level = 3;
/// Nodes encrypt their connections.
pub const PEER_TLS: Level = 3;
/// A recovered cluster notifies the nodes of the old one that it has replaced it.
pub const SUCCESSOR_CLUSTERS: Level = 3;
/// A node restores a client's offset after any event that ends in a string.
pub const OFFSET_RESTORE: Level = 3;

/// The time of day is stored apart from the state's clock, so that a wrong wall clock deletes nothing.
pub const CLOCK_SHIFTS: Level = 4;

/// A session stores the rooms and the data that application handlers gave its socket.
pub const SOCKET_STATE: Level = 5;
/// Broadcasts of application handlers can be stored and replayed.
pub const STORED_BROADCASTS: Level = 5;

/// `ready` lists the abilities of a client.
pub const ABILITIES: Level = 6;
/// Authors edit their messages.
pub const EDITS: Level = 6;
/// Authors delete their messages, and deletions are stored apart from messages.
pub const DELETIONS: Level = 6;
/// Members react to messages.
pub const REACTIONS: Level = 6;
/// Members mark messages as read.
pub const READ_MARKS: Level = 6;
/// Users write to each other, and block each other.
pub const DIRECT_MESSAGES: Level = 6;
/// Users have profiles that others see.
pub const PROFILES: Level = 6;
/// A session may return to a granted room that it has left.
pub const REJOIN: Level = 6;
/// A room with a member keeps its newest message, however old that is.
pub const KEEP_NEWEST_MESSAGE: Level = 6;

/// A range of levels, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    pub min: Level,
    pub max: Level,
}

/// Levels that this program knows.
pub const KNOWN: Levels = Levels { min: BASE, max: 6 };

impl Default for Levels {
    fn default() -> Self {
        KNOWN
    }
}

impl Levels {
    /// True if a program with these levels has the feature.
    pub fn supports(self, feature: Level) -> bool {
        self.max >= feature
    }

    pub fn contains(self, level: Level) -> bool {
        (self.min..=self.max).contains(&level)
    }

    /// Refuses a level outside of this range. The error is written for the operator of `who`.
    pub fn check(self, level: Level, who: &str) -> Result<()> {
        let Self { min, max } = self;
        if level > max {
            return Err(Error::refused(format!(
                "the cluster is at level {level}, but {who} knows levels {min} to {max} only: it needs a newer version of moim, \
                 on the same data folder; nothing in it is lost"
            )));
        }
        if level < min {
            return Err(Error::refused(format!(
                "the cluster is at level {level}, which {who} does not know any more (levels {min} to {max}): it needs a \
                 version in between, and so do all other nodes, before this one"
            )));
        }
        Ok(())
    }
}

/// Level that a cluster can be at, given the announcements of its members. `None` if one of them has announced
/// nothing yet, or if there is no level that all know.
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
        assert!(why(4).contains("n1 knows levels 2 to 3 only: it needs a newer version"), "{}", why(4));
        assert!(why(1).contains("does not know any more") && why(1).contains("a version in between"), "{}", why(1));
    }
}
