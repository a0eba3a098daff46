//! The last time at which each follower has confirmed that this node leads. A linearizable read waits for these.
//!
//! openraft keeps such times too, but matches a response to its request by the last entry. A commit index that is sent
//! behind an append has the same last entry, so the append's response would confirm a time after it was made. A deposed
//! leader could then serve a stale read.

use std::collections::{BTreeSet, HashMap};

use tokio::{sync::watch, time::Instant};

use crate::raft::NodeId;

/// Term and send time of the newest request that each follower has accepted. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct LeaderConfirmations(watch::Sender<HashMap<NodeId, (u64, Instant)>>);

impl LeaderConfirmations {
    pub fn record(&self, follower: NodeId, term: u64, sent_at: Instant) {
        self.0.send_modify(|followers| {
            let newest = followers.entry(follower).or_insert((term, sent_at));
            *newest = (term, sent_at).max(*newest);
        });
    }

    /// The followers that have accepted a request of `term` that was sent after `since`.
    pub fn followers_since(&self, term: u64, since: Instant) -> BTreeSet<NodeId> {
        let followers = self.0.borrow();
        followers
            .iter()
            .filter(|(_, (accepted, sent_at))| *accepted == term && *sent_at > since)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Waits until `is_quorum` holds for those followers.
    pub async fn wait_for(&self, term: u64, since: Instant, is_quorum: impl Fn(BTreeSet<NodeId>) -> bool) {
        let mut changes = self.0.subscribe();
        while !is_quorum(self.followers_since(term, since)) {
            // The sender lives in `self`, so there is no error.
            _ = changes.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_a_request_of_the_same_term_sent_after_a_read_confirms_it() {
        let (confirmations, before) = (LeaderConfirmations::default(), Instant::now());
        let [read, after] = [1, 2].map(|ms| before + Duration::from_millis(ms));
        let is_confirmed = || confirmations.wait_for(5, read, |nodes| !nodes.is_empty()).now_or_never().is_some();
        confirmations.record(1, 5, before);
        confirmations.record(2, 4, after);
        confirmations.record(3, 6, after);
        assert!(!is_confirmed());
        confirmations.record(1, 5, after);
        confirmations.record(1, 5, before);
        assert!(is_confirmed());
    }
}
