//! Provides the timestamps for the log, and checks the nodes' wall clocks.
//!
//! The leader stamps each batch, and the stamps determine on all nodes which history is trimmed and which message ids
//! are forgotten. Because wall clocks can be changed, each node periodically compares its clock with the voters'. A
//! node with a wrong clock is not ready, and `leadership` keeps it from leading.
//!
//! The stamps form the *state's clock*, which follows the monotonic clock. The *time of day* is that plus a *shift*,
//! which changes when all wall clocks leap together and `cluster_time` accepts the leap.
//!
//! The median decides, so one wrong clock cannot make the right ones look wrong. If two halves disagree, none is wrong.

mod cluster_time;

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use cluster_time::{CLOCK_LEAP_DEBOUNCE, ReplicatedTime, Timekeeper};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{limits::CLOCK_CHECK_INTERVAL, majority, raft_handle::RaftHandle};
use crate::{
    command::{Command, NodeId, Stamp},
    machine::Replica,
    net::{CallRequest, CallResponse, Peers},
    raft::Peer,
};

#[doc(hidden)]
pub use crate::aliases::cluster_clock::*;

/// A clock that differs from the voters' median by more than this many milliseconds is wrong.
pub const CLOCK_SKEW_MAX_MS: i64 = 5000;
/// Interval between comparisons until the first result. After that, [`CLOCK_CHECK_INTERVAL`] applies.
const FIRST_CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A comparison can be off by half of this timeout, so it must be small compared with [`CLOCK_SKEW_MAX_MS`].
const CLOCK_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the time of day is extrapolated from a cached value. Every client event may need the time, and computing it
/// reads the state, which is locked while commands are applied.
const TIME_OF_DAY_CACHE_TTL: Duration = Duration::from_millis(100);

/// Milliseconds since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "the callers give their reasons")]
pub fn wall_clock() -> Stamp {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis().try_into().unwrap_or(Stamp::MAX))
}

pub(crate) struct Clock {
    node: NodeId,
    consensus: RaftHandle,
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    verdict: Mutex<Option<ClockVerdict>>,
    timekeeper: Mutex<Timekeeper>,
    cached_time: Mutex<Option<(Stamp, Instant)>>,
}

#[derive(Clone, Debug)]
struct ClockVerdict {
    /// This node's clock minus the median.
    skew_ms: i64,
    wrong_voters: BTreeSet<NodeId>,
}

impl Clock {
    pub fn new(node: NodeId, consensus: RaftHandle, peers: Arc<Peers>, replica: Arc<Replica>) -> Self {
        Self {
            node,
            consensus,
            peers,
            replica,
            verdict: Mutex::default(),
            timekeeper: Mutex::new(Timekeeper::new(Instant::now())),
            cached_time: Mutex::default(),
        }
    }

    /// This node's clock minus the voters' median. `None` before the first result.
    pub fn skew_ms(&self) -> Option<i64> {
        self.verdict.lock().as_ref().map(|verdict| verdict.skew_ms)
    }

    pub fn is_voter_skewed(&self, voter: NodeId) -> bool {
        self.verdict.lock().as_ref().is_some_and(|verdict| verdict.wrong_voters.contains(&voter))
    }

    pub fn batch_stamp(&self) -> Stamp {
        match self.with_timekeeper(Timekeeper::state_clock) {
            #[expect(clippy::disallowed_methods, reason = "the cluster has no time yet")]
            0 => wall_clock(),
            clock => clock,
        }
    }

    /// The time of day that all nodes agree on. It follows a leap of the wall clocks only once the leap is accepted.
    pub fn time_of_day(&self) -> Stamp {
        let now = Instant::now();
        let elapsed = |at: Instant| now.saturating_duration_since(at);
        let cached = *self.cached_time.lock();
        if let Some((time, at)) = cached.filter(|(_, at)| elapsed(*at) < TIME_OF_DAY_CACHE_TTL) {
            return time + saturating_millis(elapsed(at));
        }
        #[expect(clippy::disallowed_methods, reason = "the cluster has no time yet")]
        let time = self.with_timekeeper(Timekeeper::time_of_day).unwrap_or_else(wall_clock);
        *self.cached_time.lock() = Some((time, now));
        time
    }

    /// The command that makes the cluster follow a leap of all wall clocks, if one is due. It names the current shift
    /// in `seen`, so that it has no effect if another shift is applied first.
    pub fn due_shift_command(&self) -> Option<Command> {
        self.with_timekeeper(|timekeeper, replicated, now| {
            let ms = timekeeper.due_shift(replicated, now)?;
            Some(Command::Shift { seen: replicated.shift.since, ms })
        })
    }

    /// True after a restart of the whole cluster, until the time of day has been corrected.
    pub fn is_shift_pending(&self) -> bool {
        self.with_timekeeper(Timekeeper::is_shift_pending)
    }

    /// Warning about a leap of all wall clocks that is not accepted yet.
    pub fn leap_warning(&self) -> Option<String> {
        self.timekeeper.lock().pending_leap_ms().map(describe_clock_leap)
    }

    fn replicated_time(&self) -> ReplicatedTime {
        self.replica.read(ReplicatedTime::of)
    }

    fn with_timekeeper<T>(&self, f: impl FnOnce(&mut Timekeeper, ReplicatedTime, Instant) -> T) -> T {
        let replicated = self.replicated_time();
        f(&mut self.timekeeper.lock(), replicated, Instant::now())
    }

    pub async fn run(self: Arc<Self>) {
        loop {
            self.compare_clocks().await;
            sleep(if self.skew_ms().is_some() { CLOCK_CHECK_INTERVAL } else { FIRST_CLOCK_CHECK_INTERVAL }).await;
        }
    }

    /// Compares the clocks once. The timekeeper then gets this node's clock, or the median if that clock is wrong.
    /// If the comparison yields no median, the timekeeper stays as it is.
    pub async fn compare_clocks(&self) {
        let voters = self.consensus.voters();
        let at = Instant::now();
        #[expect(clippy::disallowed_methods, reason = "compares the clock with those of the other nodes")]
        let local_clock = wall_clock();
        let requests =
            voters.iter().filter(|(id, _)| *id != self.node).map(|(id, peer)| self.fetch_voter_time(*id, peer, at));
        let mut clocks: Vec<(NodeId, i64)> = join_all(requests).await.into_iter().flatten().collect();
        if voters.iter().any(|(id, _)| *id == self.node) {
            clocks.push((self.node, stamp_to_i64(local_clock)));
        }

        let Some(median) = median_clock(voters.len(), clocks.iter().map(|(_, clock)| *clock).collect()) else { return };
        let is_wrong = |clock: i64| clock.saturating_sub(median).abs() > CLOCK_SKEW_MAX_MS;
        let verdict = ClockVerdict {
            skew_ms: stamp_to_i64(local_clock).saturating_sub(median),
            wrong_voters: clocks.iter().filter(|(_, clock)| is_wrong(*clock)).map(|(id, _)| *id).collect(),
        };
        self.log_verdict(&verdict);
        *self.verdict.lock() = Some(verdict);

        let trusted_time = if is_wrong(stamp_to_i64(local_clock)) { median.unsigned_abs() } else { local_clock };
        let replicated = self.replicated_time();
        if let Some(leap_ms) = self.timekeeper.lock().observe_wall_clock(replicated, trusted_time, at) {
            tracing::warn!("{}", describe_clock_leap(leap_ms));
        }
    }

    /// Estimates what a voter's clock showed at `sent_at`. Returns `None` if the voter does not respond.
    async fn fetch_voter_time(&self, voter: NodeId, peer: &Peer, sent_at: Instant) -> Option<(NodeId, i64)> {
        match self.peers.call(voter, &peer.addr, &CallRequest::Probe, CLOCK_PROBE_TIMEOUT).await {
            // The voter read its clock about half-way between request and response.
            Ok(CallResponse::Probe(probed)) => {
                let one_way_ms = saturating_millis(sent_at.elapsed() / 2);
                Some((voter, stamp_to_i64(probed.clock_ms.saturating_sub(one_way_ms))))
            }
            _ => None,
        }
    }

    fn log_verdict(&self, new: &ClockVerdict) {
        let was_wrong = self.skew_ms().is_some_and(|off| off.abs() > CLOCK_SKEW_MAX_MS);
        let is_wrong = new.skew_ms.abs() > CLOCK_SKEW_MAX_MS;
        if is_wrong && !was_wrong {
            tracing::warn!(off_ms = new.skew_ms, "this node's wall clock is wrong");
        } else if was_wrong && !is_wrong {
            tracing::info!(off_ms = new.skew_ms, "this node's wall clock is correct again");
        }
    }
}

fn describe_clock_leap(ms: i64) -> String {
    let seconds = ms.unsigned_abs() / 1000;
    let side = if ms > 0 { "ahead" } else { "back" };
    format!(
        "the wall clocks of all nodes jumped {seconds} s {side} at once. Messages keep the old time until that has \
         lasted for {} s, and nothing is deleted because of it",
        CLOCK_LEAP_DEBOUNCE.as_secs()
    )
}

/// Median of the received clocks. `None` without a majority of the `voters`, or if the two middle ones disagree.
fn median_clock(voters: usize, mut clocks: Vec<i64>) -> Option<i64> {
    if clocks.len() < majority(voters) {
        return None;
    }
    clocks.sort_unstable();
    let lower_middle = clocks[(clocks.len() - 1) / 2];
    let upper_middle = clocks[clocks.len() / 2];
    let apart = upper_middle.saturating_sub(lower_middle);
    (apart <= CLOCK_SKEW_MAX_MS).then_some(lower_middle + apart / 2)
}

fn saturating_millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

fn stamp_to_i64(stamp: Stamp) -> i64 {
    stamp.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn one_wrong_clock_of_three_is_the_only_one_off_the_median() {
        for wrong in [HOUR_MS, -HOUR_MS, 24 * HOUR_MS, -180_000, i64::MAX / 2] {
            let now = 50 * HOUR_MS;
            let nearest_right_clock = if wrong > 0 { now + 40 } else { now };
            assert_eq!(median_clock(3, vec![now + wrong, now, now + 40]), Some(nearest_right_clock));
        }
    }

    #[test]
    fn median_needs_a_majority_of_the_voters() {
        assert_eq!(median_clock(0, vec![]), None);
        assert_eq!(median_clock(3, vec![7]), None);
        assert_eq!(median_clock(4, vec![7, 7]), None);
        assert_eq!(median_clock(1, vec![7]), Some(7));
        assert_eq!(median_clock(3, vec![7, 8]), Some(7));
    }

    #[test]
    fn two_halves_that_disagree_have_no_median() {
        assert_eq!(median_clock(3, vec![0, HOUR_MS]), None);
        assert_eq!(median_clock(5, vec![0, 0, HOUR_MS, HOUR_MS]), None);
        assert_eq!(median_clock(5, vec![0, 0, 10, HOUR_MS]), Some(5));
        let at_the_limit = vec![0, CLOCK_SKEW_MAX_MS];
        assert_eq!(median_clock(2, at_the_limit), Some(CLOCK_SKEW_MAX_MS / 2), "clocks this far apart still agree");
    }

    #[test]
    fn extreme_clocks_do_not_overflow() {
        assert_eq!(median_clock(3, vec![0, i64::MAX]), None);
        assert_eq!(median_clock(3, vec![i64::MAX, i64::MAX]), Some(i64::MAX));
    }
}
