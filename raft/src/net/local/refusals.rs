//! Backs off from nodes that refuse this one, and throttles the log lines about nodes that this one refuses.
//!
//! Refusals persist: a node from another cluster, or with another secret, retries until an operator stops it.
//!
//! The backoff is exponential, but capped so that a node reconnects soon after an operator has fixed the cause.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{net::protocol::hello::Lane, raft::NodeId};

/// Delay before the first retry. Each further delay doubles, up to [`DIAL_BACKOFF_MAX`].
const DIAL_BACKOFF_MIN: Duration = Duration::from_millis(100);
const DIAL_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// For this long, a refusal is reported as the reason why this node cannot connect.
const REFUSAL_REPORT_AGE_MAX: Duration = Duration::from_secs(15);
/// Minimum interval between two log lines about the same refusal.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Bounds each map of [`DialRefusals`], which is cleared when it reaches this size.
const REMEMBERED_REFUSALS_MAX: usize = 1024;

/// Target of a refused connection: an address, the node that was wanted there, and the lane.
pub(super) type DialTarget = (String, Option<NodeId>, Lane);

#[derive(Default)]
pub(in crate::net) struct DialRefusals {
    by_target: Mutex<HashMap<DialTarget, DialRefusal>>,
    logged_at: Mutex<HashMap<String, Instant>>,
}

struct DialRefusal {
    why: String,
    at: Instant,
    backoff: Duration,
}

impl DialRefusals {
    /// The reason for the last refusal, while its backoff lasts.
    pub fn backoff_reason(&self, target: &DialTarget) -> Option<String> {
        let by_target = self.by_target.lock();
        let refusal = by_target.get(target)?;
        (refusal.at.elapsed() < refusal.backoff).then(|| refusal.why.clone())
    }

    pub fn record(&self, target: DialTarget, why: &str) {
        let mut by_target = self.by_target.lock();
        if by_target.len() >= REMEMBERED_REFUSALS_MAX {
            by_target.clear();
        }
        let backoff = match by_target.get(&target) {
            Some(previous) => (previous.backoff * 2).min(DIAL_BACKOFF_MAX),
            None => DIAL_BACKOFF_MIN,
        };
        by_target.insert(target, DialRefusal { why: why.to_owned(), at: Instant::now(), backoff });
    }

    pub fn reset_backoff(&self, target: &DialTarget) {
        self.by_target.lock().remove(target);
    }

    /// The reason for the newest refusal, if it is recent enough to report.
    pub fn newest_reason(&self) -> Option<String> {
        let by_target = self.by_target.lock();
        let newest = by_target.values().max_by_key(|refusal| refusal.at)?;
        (newest.at.elapsed() < REFUSAL_REPORT_AGE_MAX).then(|| newest.why.clone())
    }

    /// True if this refusal may be logged now. The same reason is then suppressed for `REFUSAL_LOG_INTERVAL`.
    pub fn try_claim_log_line(&self, why: &str) -> bool {
        let mut logged_at = self.logged_at.lock();
        if logged_at.get(why).is_some_and(|at| at.elapsed() < REFUSAL_LOG_INTERVAL) {
            return false;
        }
        if logged_at.len() >= REMEMBERED_REFUSALS_MAX {
            logged_at.clear();
        }
        logged_at.insert(why.to_owned(), Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target_at(addr: &str) -> DialTarget {
        (addr.to_owned(), Some(7), Lane::Beat)
    }

    #[test]
    fn backoff_doubles_up_to_a_limit_and_success_resets_it() {
        let refusals = DialRefusals::default();
        assert_eq!(refusals.backoff_reason(&target_at("a")), None);
        let backoffs: Vec<Duration> = (0..10)
            .map(|_| {
                refusals.record(target_at("a"), "foreign");
                assert_eq!(refusals.backoff_reason(&target_at("a")).as_deref(), Some("foreign"));
                refusals.by_target.lock()[&target_at("a")].backoff
            })
            .collect();
        assert_eq!(backoffs[..2], [DIAL_BACKOFF_MIN, DIAL_BACKOFF_MIN * 2]);
        assert_eq!(backoffs.last(), Some(&DIAL_BACKOFF_MAX));
        assert_eq!(refusals.backoff_reason(&target_at("b")), None);
        assert_eq!(refusals.newest_reason().as_deref(), Some("foreign"));
        refusals.reset_backoff(&target_at("a"));
        assert_eq!((refusals.backoff_reason(&target_at("a")), refusals.newest_reason()), (None, None));
    }

    #[test]
    fn the_same_refusal_is_logged_once() {
        let refusals = DialRefusals::default();
        assert!(refusals.try_claim_log_line("a"));
        assert!(refusals.try_claim_log_line("b"));
        assert!(!refusals.try_claim_log_line("a"));
        assert!(!refusals.try_claim_log_line("b"));
    }

    #[test]
    fn remembered_refusals_are_bounded() {
        let refusals = DialRefusals::default();
        for n in 0..3 * REMEMBERED_REFUSALS_MAX {
            refusals.record(target_at(&n.to_string()), "foreign");
            refusals.try_claim_log_line(&n.to_string());
        }
        assert!(refusals.by_target.lock().len() <= REMEMBERED_REFUSALS_MAX);
        assert!(refusals.logged_at.lock().len() <= REMEMBERED_REFUSALS_MAX);
    }
}
