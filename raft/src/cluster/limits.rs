//! The timeouts and lag limit that decide whether a node is up, cut off, dead or behind. They share one module because
//! they must fit together.
//!
//! ```text
//! time without contact
//!  0.1 s  HEARTBEAT_INTERVAL            a leader sends a heartbeat this often
//!  0.6 s  2 × ELECTION_TIMEOUT          the leader's lease expires: a follower may vote for another node
//!  0.9 s  3 × ELECTION_TIMEOUT          a follower stands for election; after 1.2 s at the latest
//!  1 s    NODE_UP_TIMEOUT               a node is no longer up: it can neither take over nor become a voter
//!  1.5 s  READY_WITHOUT_LEADER_TIMEOUT  a node cut off from a working leader is not ready: it gets no clients
//!  2 s    LINK_STALL_AGE                the node reports its link as stalled
//!  3 s    NO_QUORUM_TIMEOUT             a cut-off node refuses proposals at once, instead of letting them wait
//!         HEARTBEAT_PAUSE_THRESHOLD     a leader without a quorum pauses its heartbeats, so that others can elect one
//!         DEAD_NODE_TIMEOUT             a silent learner is removed or forgotten if a running node has its name
//!  4 s    WRONG_CLOCK_CAMPAIGN_DELAY    a node with a wrong clock may stand for election
//!  5 s    FOLLOWER_LOG_HOLD_TIMEOUT     the log is not kept for the node any more
//! 10 s    LOST_CLUSTER_TIMEOUT          a cluster without a quorum yields to the one recovered from it;
//!                                       a stopping voter gives up waiting for a spare;
//!                                       a node assumes that it may have been forgotten
//! ```
//!
//! Election and link timeouts grow with the measured round trip and sync time: see `latency`.
//!
//! A leader whose process has died is replaced sooner: see `election::failover`.
//!
//! How long it takes until a node is declared down and its sessions count as lost is a setting:
//! [`StoreConfig::node_timeout`].
//!
//! [`StoreConfig::node_timeout`]: crate::StoreConfig::node_timeout

use std::time::Duration;

#[doc(hidden)]
pub use crate::aliases::cluster_limits::*;

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Base timeout of elections. A leader's lease lasts twice this time. A node then waits between once and twice this
/// time before it stands.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);
/// Delay between two candidates, in addition to the round trips and syncs of an election.
pub const FAILOVER_CANDIDATE_DELAY: Duration = Duration::from_millis(100);
/// A node is up for this long after its last response.
pub const NODE_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// A node may be ready for this long after its last contact with a leader that has a quorum.
pub const READY_WITHOUT_LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
/// After this long without a leader that has a quorum, proposals are refused at once.
pub const NO_QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// A nominally live node is considered dead after this long without contact.
pub const DEAD_NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// After this long without a response from a quorum, a leader alternately pauses and resumes its heartbeats, for one
/// [`HEARTBEAT_PAUSE_DURATION`] each. It is long enough that a brief disk stall does not cause an election.
pub const HEARTBEAT_PAUSE_THRESHOLD: Duration = Duration::from_secs(3);
/// Length of one pause: long enough for the others to time out and elect another leader.
pub const HEARTBEAT_PAUSE_DURATION: Duration = Duration::from_secs(2);
/// After this long without a leader, a node with a wrong clock also stands. The others have had several tries by then.
pub const WRONG_CLOCK_CAMPAIGN_DELAY: Duration = Duration::from_secs(4);
/// The log is kept for a node that lacks entries and has responded within this time.
pub const FOLLOWER_LOG_HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long without a quorum, a cluster gives way to one that an operator has recovered from its data.
pub const LOST_CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);
pub const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How often a node probes each of the others for its progress.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Timeouts of a starting node's wait for silent voters. The second applies if no other voter is running, or if those
/// that respond disagree about its history.
pub(crate) const START_PROBE_TIMEOUT: Duration = Duration::from_millis(300);
pub(crate) const COLD_START_PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an entry may wait in each stage before the stage counts as stalled. The limit for apply is long, because a
/// reconnect storm causes a backlog of seconds, which disconnecting clients would make worse.
pub(crate) const DISK_STALL_AGE: Duration = Duration::from_secs(1);
pub(crate) const LINK_STALL_AGE: Duration = Duration::from_secs(2);
pub(crate) const APPLY_STALL_AGE: Duration = Duration::from_secs(10);
/// A node that has stalled for this long while the others are healthy transfers leadership and turns unready.
pub(crate) const DEGRADED_AFTER: Duration = Duration::from_millis(1500);
/// Such a node disconnects its clients after this time. Balancers have stopped sending clients to it by then.
pub(crate) const RELEASE_AFTER: Duration = Duration::from_millis(3500);
/// Such a node is ready again after this long without a stall.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(4);

/// A node that lacks fewer entries than this (a heartbeat or two in a busy cluster) is near the end of the log. A voter
/// that is further behind would delay commits.
pub const CAUGHT_UP_LAG_MAX: u64 = 1000;
/// A learner has to stay near the end of the log for this long before it is promoted: catching up briefly between two
/// bursts is not enough.
pub const LEARNER_PROMOTION_DELAY: Duration = Duration::from_secs(3);
/// Votes move only in a cluster with this many voters. A smaller one has no quorum once a voter has failed.
pub(crate) const TRANSFER_VOTERS_MIN: usize = 3;

/// Longest time from a leader's last message to the first vote for another node.
const ELECTION_DELAY_MAX: Duration = ELECTION_TIMEOUT.saturating_mul(4);

const _: () = {
    assert!(is_shorter_duration(ELECTION_DELAY_MAX, LINK_STALL_AGE), "an election is no stall");
    assert!(
        is_shorter_duration(HEARTBEAT_INTERVAL.saturating_mul(2), ELECTION_TIMEOUT),
        "one lost heartbeat is no reason for an election"
    );
    assert!(
        is_shorter_duration(ELECTION_DELAY_MAX, READY_WITHOUT_LEADER_TIMEOUT),
        "a node stays ready through an election"
    );
    assert!(
        is_shorter_duration(READY_WITHOUT_LEADER_TIMEOUT, NO_QUORUM_TIMEOUT),
        "a node that refuses proposals gets no clients"
    );
    assert!(is_shorter_duration(ELECTION_DELAY_MAX, HEARTBEAT_PAUSE_DURATION), "a quiet leader can be replaced");
    assert!(
        is_shorter_duration(CLOCK_CHECK_INTERVAL, DEAD_NODE_TIMEOUT),
        "a node is probed before it is considered dead"
    );
    assert!(
        is_shorter_duration(ELECTION_DELAY_MAX.saturating_mul(3), WRONG_CLOCK_CAMPAIGN_DELAY),
        "nodes with right clocks come first"
    );
    assert!(
        is_shorter_duration(NODE_UP_TIMEOUT, FOLLOWER_LOG_HOLD_TIMEOUT),
        "the log is kept for every node that is up"
    );
};

const fn is_shorter_duration(a: Duration, b: Duration) -> bool {
    a.as_nanos() < b.as_nanos()
}
