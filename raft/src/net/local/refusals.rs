//! Refusals: nodes that refuse this one, and nodes that this one refuses.
//!
//! Neither kind ends by itself. A node of another cluster, or with another secret, retries until an operator stops it.
//!
//! Invariants:
//! * An address that refused this node is retried with exponential backoff, but soon enough after an operator has fixed
//!   the cause.
//! * Log lines about the same refusal are throttled.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{net::protocol::hello::Lane, raft::NodeId};

/// Delay before the first retry. Each further delay doubles, up to [`BACKOFF_MAX`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LAST_PAUSE: Duration = Duration::from_secs(5);
/// Age up to which a refusal is reported as the reason why this node cannot connect.
const TELLING: Duration = Duration::from_secs(15);
/// Minimum interval between two log lines about the same refusal.
const SAY_EVERY: Duration = Duration::from_secs(60);
/// Number of refusals, and of texts, that are remembered. All are forgotten when there are more.
const KNOWN_MAX: usize = 1024;

/// Target of a refused connection: an address, the node that was wanted there, and the lane.
pub(super) type Door = (String, Option<NodeId>, Lane);

#[derive(Default)]
pub(in crate::net) struct Refusals {
    by: Mutex<HashMap<Door, Refusal>>,
    said: Mutex<HashMap<String, Instant>>,
}

struct Refusal {
    why: String,
    at: Instant,
    pause: Duration,
}

impl Refusals {
    /// Reason of the last refusal, while its backoff lasts.
    pub fn waits(&self, door: &Door) -> Option<String> {
        let by = self.by.lock();
        let refusal = by.get(door)?;
        (refusal.at.elapsed() < refusal.pause).then(|| refusal.why.clone())
    }

    pub fn refused(&self, door: Door, why: &str) {
        let mut by = self.by.lock();
        if by.len() >= KNOWN_MAX {
            by.clear();
        }
        let pause = by.get(&door).map_or(FIRST_PAUSE, |before| (before.pause * 2).min(LAST_PAUSE));
        by.insert(door, Refusal { why: why.to_owned(), at: Instant::now(), pause });
    }

    pub fn welcomed(&self, door: &Door) {
        self.by.lock().remove(door);
    }

    /// Reason of the newest refusal, if it is recent enough to report.
    pub fn newest(&self) -> Option<String> {
        let by = self.by.lock();
        let newest = by.values().max_by_key(|refusal| refusal.at)?;
        (newest.at.elapsed() < TELLING).then(|| newest.why.clone())
    }

    /// True if this refusal should be logged. Starts its `LOG_INTERVAL` if so.
    pub fn is_news(&self, why: &str) -> bool {
        let mut said = self.said.lock();
        if said.get(why).is_some_and(|at| at.elapsed() < SAY_EVERY) {
            return false;
        }
        if said.len() >= KNOWN_MAX {
            said.clear();
        }
        said.insert(why.to_owned(), Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn door(addr: &str) -> Door {
        (addr.to_owned(), Some(7), Lane::Beat)
    }

    #[test]
    fn each_pause_is_longer_up_to_a_bound_and_a_welcome_ends_it() {
        let refusals = Refusals::default();
        assert_eq!(refusals.waits(&door("a")), None);
        let pauses: Vec<Duration> = (0..10)
            .map(|_| {
                refusals.refused(door("a"), "foreign");
                assert_eq!(refusals.waits(&door("a")).as_deref(), Some("foreign"));
                refusals.by.lock()[&door("a")].pause
            })
            .collect();
        assert_eq!((pauses[0], pauses[1], pauses[9]), (FIRST_PAUSE, FIRST_PAUSE * 2, LAST_PAUSE));
        assert_eq!(refusals.waits(&door("b")), None);
        assert_eq!(refusals.newest().as_deref(), Some("foreign"));
        refusals.welcomed(&door("a"));
        assert_eq!((refusals.waits(&door("a")), refusals.newest()), (None, None));
    }

    #[test]
    fn the_same_word_is_said_once() {
        let refusals = Refusals::default();
        assert_eq!(["a", "b", "a", "b"].map(|why| refusals.is_news(why)), [true, true, false, false]);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let refusals = Refusals::default();
        for n in 0..3 * KNOWN_MAX {
            refusals.refused(door(&n.to_string()), "foreign");
            refusals.is_news(&n.to_string());
        }
        assert!(refusals.by.lock().len() <= KNOWN_MAX && refusals.said.lock().len() <= KNOWN_MAX);
    }
}
