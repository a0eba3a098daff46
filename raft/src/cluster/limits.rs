//! Limits of time and lag by which a node counts as up, cut off, dead or behind. They are all on this page, because
//! they have to fit together.
//!
//! ```text
//! time without a word
//!  0.1 s  HEARTBEAT      a leader sends a heartbeat this often
//!  0.6 s  2 ELECTION     the leader's lease ends: a follower may vote for another node
//!  0.9 s  3 ELECTION     a follower stands for election; after 1.2 s at the latest
//!  1 s    UP_WITHIN      a node is not up any more: it can neither take over nor become a voter
//!  1.5 s  READY_WITHIN   a node that hears no leader with a quorum is not ready: it gets no clients
//!  3 s    REFUSE_AFTER   such a node refuses proposals at once, instead of letting them wait
//!         QUIET_AFTER    a leader that no quorum answers falls silent in turns, so that others can elect one
//!         DEAD_AFTER     a silent learner is removed if a voter with its name is up
//!  4 s    LEADERLESS     a node with a wrong clock may stand for election
//!  5 s    HELD_WITHIN    the log is not kept for the node any more
//! 10 s    LOST_AFTER     a cluster that was recovered elsewhere gives way, if no quorum was heard for this long
//! ```
//!
//! A leader whose process has ended is replaced sooner: see `failover`.
//!
//! The time after which a node is declared down, and its sessions count as lost, is a setting:
//! [`Config::node_timeout`].
//!
//! [`Config::node_timeout`]: crate::Config::node_timeout

use std::time::Duration;

/// Pause between two heartbeats of a leader.
pub const HEARTBEAT: Duration = Duration::from_millis(100);
/// Unit of the times of an election. A leader's lease lasts twice this time. A node then waits between once and twice this
/// time before it stands.
pub const ELECTION: Duration = Duration::from_millis(300);
/// Time between the turns of two voters in a failover. An election needs a round trip and two syncs.
pub const CANDIDATES_APART: Duration = Duration::from_millis(100);
/// A node that was heard within this time is up.
pub const UP_WITHIN: Duration = Duration::from_secs(1);
/// A node that heard a leader with a quorum within this time may be ready.
pub const READY_WITHIN: Duration = Duration::from_millis(1500);
/// Time without a leader that has a quorum, after which proposals are refused at once.
pub const REFUSE_AFTER: Duration = Duration::from_secs(3);
/// Time without a sign of life after which a node that still counts as live is taken for dead.
pub const DEAD_AFTER: Duration = Duration::from_secs(3);
/// Time without an answer from a quorum after which a leader sends no heartbeats for one [`TURN`], sends them for the
/// next, and so on. A disk that stalls for a moment also delays answers, and is no reason to elect anybody.
pub const QUIET_AFTER: Duration = Duration::from_secs(3);
/// Length of one such turn: long enough for the others to miss the leader and to elect another.
pub const TURN: Duration = Duration::from_secs(2);
/// Time without a leader after which a node with a wrong clock stands for election too. The others had several tries by
/// then.
pub const LEADERLESS: Duration = Duration::from_secs(4);
/// The log is kept for a node that was heard within this time and lacks entries.
pub const HELD_WITHIN: Duration = Duration::from_secs(5);
/// A cluster that an operator has recovered as another one has not lost its majority, if a quorum was heard within this
/// time.
pub const LOST_AFTER: Duration = Duration::from_secs(10);
/// Pause between two comparisons of the clocks. It is the longest time between two questions of one node to another.
pub const CLOCKS_EVERY: Duration = Duration::from_secs(2);

/// A node that lacks fewer entries than this is near the end of the log: a heartbeat or two of a busy cluster. Commits
/// would have to wait for the vote of one that lacks more.
pub const LAG_MAX: u64 = 1000;
/// A learner has to stay near the end of the log for this long before it gets a vote: a moment's luck between two
/// bursts is not enough.
pub const NEAR_FOR: Duration = Duration::from_secs(3);

/// Longest time from the last word of a leader to the first vote for another.
const ELECTION_MAX: Duration = ELECTION.saturating_mul(4);

const _: () = {
    assert!(less(HEARTBEAT.saturating_mul(2), ELECTION), "one lost heartbeat is no reason for an election");
    assert!(less(ELECTION_MAX, READY_WITHIN), "a node stays ready through an election");
    assert!(less(READY_WITHIN, REFUSE_AFTER), "a node that refuses proposals gets no clients");
    assert!(less(ELECTION_MAX, TURN), "a quiet leader can be replaced");
    assert!(less(CLOCKS_EVERY, DEAD_AFTER), "a node is asked before it is taken for dead");
    assert!(less(ELECTION_MAX.saturating_mul(3), LEADERLESS), "nodes with right clocks come first");
    assert!(less(UP_WITHIN, HELD_WITHIN), "the log is kept for every node that is up");
};

const fn less(a: Duration, b: Duration) -> bool {
    a.as_nanos() < b.as_nanos()
}
