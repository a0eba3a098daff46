//! Statistics of the last deploy: what clients noticed during a rolling restart of the nodes. Added in level 3.
//!
//! ```text
//! a node takes the drain token ─▶ its sessions lose their transport ─▶ they resume elsewhere ─▶ the next node …
//! ```
//!
//! The record is part of the state, so every node can show it, even after restarting. It needs no deploy tool, because
//! at every planned stop a node takes the cluster's single drain token. A node that stops while another holds the token
//! is *uncounted*, and makes the record partial.
//!
//! Invariants:
//! - A deploy continues from node to node. A new one replaces it when one of its nodes drains again in a later
//!   incarnation, or at the first drain after it was [ended](crate::command::Command::EndDeploy) or idle for
//!   [`DEPLOY_IDLE_TIMEOUT_MS`].
//! - A session has *moved* if it was disconnected because its node, or the node that proxied it, drained. It is then
//!   *away* until its *outcome* is known: it is either *recovered* (its client is back) or *lost* (it ended first).
//!   Thus `moved = recovered + lost + away`. A session [inherited](crate::command::Command::Keep) in an upgrade in
//!   place has not moved.
//! - A client that *returns* without its session's secret does not say which session it had, so one of its user's moved
//!   sessions is [marked](DeployMark) as recovered. That session is not ended, because it may belong to another device.
//!   If that device resumes it, the mark passes to the user's next moved session.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Session;
use crate::{
    command::{Availability, Incarnation, Namespace, NodeId, Refusal, Reply, SessionEpoch, Sid, Stamp, User},
    keys, level,
    state::{Node, Proposer, State},
};

/// After this much idle time, the next drain begins a new deploy.
const DEPLOY_IDLE_TIMEOUT_MS: Stamp = 3_600_000;
/// An uncounted node may outlast the token's holder by its drain, which by default takes at most this long.
const UNCOUNTED_END_DELAY_MS: Stamp = 30_000;
const DEPLOY_ROW: &str = "deploy";
/// Meta row that exists from when an operator ends a deploy until the next drain.
const DEPLOY_ENDED_ROW: &str = "deploy_ended";
/// A *gap* is a session's time without a transport. Gaps below this are counted exactly, longer ones to within 1/32.
const EXACT_GAP_LIMIT_MS: u64 = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deploy {
    /// In drain order.
    pub nodes: Vec<DrainedNode>,
    /// When this record last changed, not counting increments of `lost`.
    pub changed: Stamp,
    pub moved: u64,
    pub recovered: u64,
    pub lost: u64,
    /// Histogram of the gaps. Each key is a bucket's lower bound, in milliseconds.
    pub gaps: BTreeMap<u64, u64>,
    pub longest_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainedNode {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub since: Stamp,
}

/// Exception to the rule that a session has moved if its own node drained. Added in level 7.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeployMark {
    /// The node that proxies the session's connection began to drain at this time, so the session counts as moved.
    ProxyDrained(Stamp),
    /// Its user returned with a new session at this time. It was counted as recovered, and must not be counted again.
    Returned(Stamp),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Recovered { gap_ms: Option<u64> },
    Lost,
}

impl Deploy {
    /// Percentile of the gaps of the recovered sessions, by nearest rank. It is rounded down by less than 1/32.
    pub fn gap_ms(&self, percent: u64) -> Option<u64> {
        let rank = (self.gaps.values().sum::<u64>() * percent).div_ceil(100).max(1);
        let mut cumulative = 0;
        for (ms, count) in &self.gaps {
            cumulative += count;
            if cumulative >= rank {
                return Some(*ms);
            }
        }
        None
    }

    /// Number of moved sessions that have neither been resumed nor ended yet: those that are *away*.
    pub fn unresumed_session_count(&self) -> u64 {
        self.moved.saturating_sub(self.recovered + self.lost)
    }

    fn is_continued_by_drain(&self, by: Proposer, now: Stamp) -> bool {
        let drains_again =
            self.nodes.iter().any(|drained| drained.node == by.node && drained.incarnation != by.incarnation);
        !drains_again && !self.is_idle(now)
    }

    fn is_idle(&self, now: Stamp) -> bool {
        now.saturating_sub(self.changed) >= DEPLOY_IDLE_TIMEOUT_MS
    }

    fn has_begun_by(&self, time: Stamp) -> bool {
        self.nodes.first().is_some_and(|first| first.since <= time)
    }

    fn was_node_draining(&self, session: &Session, disconnected_at: Stamp) -> bool {
        self.nodes.iter().any(|drained| {
            drained.node == session.node
                && drained.incarnation == session.incarnation
                && drained.since <= disconnected_at
        })
    }

    fn count_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Recovered { gap_ms } => {
                self.recovered += 1;
                if let Some(ms) = gap_ms {
                    self.record_resume_gap(ms);
                }
            }
            Outcome::Lost => self.lost += 1,
        }
    }

    fn remove_resume_gap(&mut self, ms: u64) {
        self.gaps.entry(resume_gap_bucket(ms)).and_modify(|clients| *clients -= 1);
        self.gaps.retain(|_, clients| *clients > 0);
    }

    fn record_resume_gap(&mut self, ms: u64) {
        *self.gaps.entry(resume_gap_bucket(ms)).or_default() += 1;
        self.longest_ms = self.longest_ms.max(Some(ms));
    }
}

/// Lower bound of the histogram bucket that contains this gap: its 6 highest bits, with the rest cleared.
fn resume_gap_bucket(ms: u64) -> u64 {
    let cleared_bits = (ms / EXACT_GAP_LIMIT_MS).checked_ilog2().map_or(0, |log| log + 1);
    (ms >> cleared_bits) << cleared_bits
}

impl State {
    pub fn last_deploy_stats(&self) -> Option<Deploy> {
        self.get_row(&keys::meta_row_key(DEPLOY_ROW))
    }

    /// The nodes that are stopping, or have stopped during this deploy, without being recorded in it. A node's record
    /// does not say why it ended, so this includes a node that crashed.
    pub(crate) fn uncounted_nodes(&self, deploy: &Deploy) -> BTreeSet<NodeId> {
        let Some(first) = deploy.nodes.first() else { return BTreeSet::new() };
        let last_change = if self.drain_token().is_some() { self.clock } else { deploy.changed };
        let ended = self.incarnations_ended_in(first.since..=last_change.saturating_add(UNCOUNTED_END_DELAY_MS));
        let availabilities = self.availabilities();
        let is_stopping = |node: &Node| availabilities.get(&node.id) == Some(&Availability::Leaving);
        let stopping = self.live_nodes().into_iter().filter(is_stopping).map(|node| (node.id, node.incarnation));
        let is_recorded = |stop| deploy.nodes.iter().any(|drained| (drained.node, drained.incarnation) == stop);
        ended.chain(stopping).filter(|stop| !is_recorded(*stop)).map(|(id, _)| id).collect()
    }

    pub(in crate::state) fn record_drain_start(&mut self, by: Proposer) {
        if !self.cluster_supports(level::DEPLOY_RECORD) {
            return;
        }
        let was_ended = self.kv.get(&keys::meta_row_key(DEPLOY_ENDED_ROW)).is_some();
        if was_ended {
            self.kv.delete(&keys::meta_row_key(DEPLOY_ENDED_ROW));
        }
        let continued =
            self.last_deploy_stats().filter(|deploy| !was_ended && deploy.is_continued_by_drain(by, self.clock));
        let mut deploy = continued.unwrap_or_default();
        if !deploy.nodes.iter().any(|drained| drained.node == by.node) {
            deploy.nodes.push(DrainedNode { node: by.node, incarnation: by.incarnation, since: self.clock });
        }
        self.put_deploy_changed_now(deploy);
    }

    /// Makes the next drain begin another deploy. The last record stays until then.
    pub(in crate::state) fn end_deploy(&mut self) -> Result<Reply, Refusal> {
        self.put_row(keys::meta_row_key(DEPLOY_ENDED_ROW), &true);
        Ok(Reply::Done)
    }

    /// Restarts the deploy's idle time, because a node has released the drain token.
    pub(in crate::state) fn record_drain_end(&mut self) {
        if let Some(deploy) = self.last_deploy_stats() {
            self.put_deploy_changed_now(deploy);
        }
    }

    /// Counts the moved sessions among these newly disconnected ones.
    pub(super) fn record_drained_sessions(&mut self, sessions: &[Session]) {
        let Some(mut deploy) = self.last_deploy_stats() else { return };
        let moved = sessions.iter().filter(|session| self.is_awaiting_outcome(&deploy, session)).count() as u64;
        if moved > 0 {
            deploy.moved += moved;
            self.put_deploy_changed_now(deploy);
        }
    }

    /// Marks attached sessions as moving, because the node that proxies them drains.
    pub(in crate::state) fn record_drained_proxy(&mut self, epochs: &[SessionEpoch]) -> Result<Reply, Refusal> {
        if self.drain_token().is_none() {
            return Ok(Reply::Done);
        }
        let Some(deploy) = self.last_deploy_stats() else { return Ok(Reply::Done) };
        for epoch in epochs {
            let is_attached = self.session_at_epoch(epoch).is_ok_and(|session| self.is_attached(&session));
            if is_attached && self.deploy_mark(&deploy, &epoch.sid).is_none() {
                self.put_row(keys::deploy_mark_key(&epoch.sid), &DeployMark::ProxyDrained(self.clock));
            }
        }
        Ok(Reply::Done)
    }

    /// Counts one moved session of this user as recovered at the time `at`, if there is one.
    pub(in crate::state) fn record_return(&mut self, ns: &Namespace, user: &User, at: Stamp) -> Result<Reply, Refusal> {
        if let Some(session) = self.session_awaiting_return(ns, user)
            && let Some(deploy) = self.last_deploy_stats()
        {
            let gap_ms = self.gap_until(&session, at);
            self.record_outcome(deploy, &session, Outcome::Recovered { gap_ms });
            self.put_row(keys::deploy_mark_key(&session.sid), &DeployMark::Returned(at));
        }
        Ok(Reply::Done)
    }

    /// The session that [`Returned`](crate::command::Command::Returned) would count: the one that has been away
    /// longest. During a drain, attached sessions count too: a client may return before its disconnect is recorded.
    pub fn session_awaiting_return(&self, ns: &Namespace, user: &User) -> Option<Session> {
        let deploy = self.last_deploy_stats()?;
        let is_deploy_over = deploy.unresumed_session_count() == 0 && deploy.is_idle(self.clock);
        if is_deploy_over {
            return None;
        }
        let is_draining = self.drain_token().is_some();
        let mut sessions = self.sessions_of(ns, user);
        sessions.retain(|session| {
            let may_be_disconnected = is_draining || !self.is_attached(session);
            may_be_disconnected && self.is_awaiting_outcome(&deploy, session)
        });
        let away_since = |session: &Session| self.lost_since(session).unwrap_or(Stamp::MAX);
        sessions.into_iter().min_by_key(|session| (away_since(session), session.first))
    }

    /// Records that a session was resumed, even if its disconnect was never recorded. `before` is its previous record.
    pub(super) fn record_deploy_session_resume(&mut self, before: &Session, gap_ms: Option<u64>) {
        let Some(deploy) = self.last_deploy_stats() else { return };
        if let Some(DeployMark::Returned(returned_at)) = self.deploy_mark(&deploy, &before.sid) {
            self.reassign_return(deploy, before, returned_at, gap_ms);
        } else {
            self.record_outcome(deploy, before, Outcome::Recovered { gap_ms });
        }
    }

    /// `resumed` was counted as recovered when its user returned, but the returning client was another device. Replaces
    /// the gap from then with the real one, and credits the return to the user's next moved session.
    fn reassign_return(&mut self, mut deploy: Deploy, resumed: &Session, returned_at: Stamp, real_gap_ms: Option<u64>) {
        if let Some(assumed_gap_ms) = self.gap_until(resumed, returned_at) {
            deploy.remove_resume_gap(assumed_gap_ms);
        }
        if let Some(ms) = real_gap_ms {
            deploy.record_resume_gap(ms);
        }
        self.put_deploy_changed_now(deploy);
        _ = self.record_return(&resumed.ns, &resumed.user, returned_at);
    }

    /// Time from a session's disconnect until `at`. `None` if it was attached then.
    fn gap_until(&self, session: &Session, at: Stamp) -> Option<u64> {
        at.checked_sub(self.lost_since(session)?)
    }

    pub(super) fn record_deploy_session_end(&mut self, session: &Session) {
        if !self.is_attached(session)
            && let Some(deploy) = self.last_deploy_stats()
        {
            self.record_outcome(deploy, session, Outcome::Lost);
        }
    }

    fn record_outcome(&mut self, mut deploy: Deploy, session: &Session, outcome: Outcome) {
        if !self.is_awaiting_outcome(&deploy, session) {
            return;
        }
        // `record_drained_sessions` counts a move when the disconnect is recorded. Without that, it is counted here.
        let was_disconnect_recorded = session.lost_at.is_some();
        if !was_disconnect_recorded {
            deploy.moved += 1;
        }
        deploy.count_outcome(outcome);
        // An expiry comes long after the last restart, so it leaves `changed` alone and does not prolong the deploy.
        if outcome == Outcome::Lost && self.cluster_supports(level::DEPLOY_MARKS) {
            self.put_row(keys::meta_row_key(DEPLOY_ROW), &deploy);
        } else {
            self.put_deploy_changed_now(deploy);
        }
    }

    /// True if the deploy has moved this session, or would if it disconnected now, and its outcome is not counted yet.
    fn is_awaiting_outcome(&self, deploy: &Deploy, session: &Session) -> bool {
        match self.deploy_mark(deploy, &session.sid) {
            Some(DeployMark::ProxyDrained(_)) => true,
            Some(DeployMark::Returned(_)) => false,
            None => deploy.was_node_draining(session, self.lost_since(session).unwrap_or(self.clock)),
        }
    }

    /// The session's mark, unless it is from an earlier deploy.
    fn deploy_mark(&self, deploy: &Deploy, sid: &Sid) -> Option<DeployMark> {
        let mark: DeployMark = self.get_row(&keys::deploy_mark_key(sid))?;
        let (DeployMark::ProxyDrained(at) | DeployMark::Returned(at)) = mark;
        deploy.has_begun_by(at).then_some(mark)
    }

    fn put_deploy_changed_now(&mut self, deploy: Deploy) {
        self.put_row(keys::meta_row_key(DEPLOY_ROW), &Deploy { changed: self.clock, ..deploy });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_histogram_is_exact_for_short_gaps_and_rounds_longer_ones_down() {
        let mut deploy = Deploy::default();
        assert_eq!((deploy.gap_ms(50), deploy.longest_ms), (None, None));
        (1..=100).for_each(|ms| deploy.record_resume_gap(ms));
        assert_eq!(deploy.gap_ms(50), Some(50));
        assert_eq!(deploy.gap_ms(99), Some(98), "from 64 ms on, a bucket is 2 ms wide");
        assert_eq!(deploy.gap_ms(100), Some(100));
        for ms in [0, 63, 64, 131, 1_000, 120_001, u64::MAX] {
            let lower_bound = resume_gap_bucket(ms);
            assert!(lower_bound <= ms && ms - lower_bound <= ms / 32, "{ms}: {lower_bound}");
        }
        deploy.record_resume_gap(120_001);
        assert_eq!(deploy.longest_ms, Some(120_001));
        assert!(deploy.gaps.len() < 100, "some of the 101 gaps share a bucket");
    }
}
