//! Tracks what each follower has acknowledged to this leader, in order to notice a follower whose log went back in
//! time.
//!
//! openraft assumes that this never happens. If a follower reports a conflict among entries that the leader considers
//! replicated, the leader repeats the same request forever.
//!
//! Invariant: a follower is blamed only for entries that it acknowledged to this leader, in this term, before the
//! request was sent. If it no longer has them, its log is an older copy.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::raft::{NodeId, Vote};

/// Acknowledgements by follower id. Bounded by the ids that this process ever replicated to.
#[derive(Default)]
pub struct FollowerAcks(Mutex<HashMap<NodeId, FollowerAck>>);

struct FollowerAck {
    /// Vote of the leader that the follower responded to.
    vote: Vote,
    index: u64,
    /// Entry that the follower had acknowledged and now reports as missing.
    lost_index: Option<u64>,
}

impl FollowerAcks {
    /// Last entry that this follower has acknowledged to the leader with that vote. Entries that it acknowledged to
    /// other leaders do not count, because they may have been replaced.
    pub fn acked_index(&self, node: NodeId, vote: &Vote) -> Option<u64> {
        let mut followers = self.0.lock();
        let ack = followers.get(&node)?;
        if ack.vote != *vote {
            followers.remove(&node);
            return None;
        }
        Some(ack.index)
    }

    pub fn record_ack(&self, node: NodeId, vote: &Vote, index: u64) {
        let mut followers = self.0.lock();
        let previous = followers.get(&node).filter(|ack| ack.vote == *vote).map_or(0, |ack| ack.index);
        followers.insert(node, FollowerAck { vote: *vote, index: index.max(previous), lost_index: None });
    }

    pub fn record_lost_entry(&self, node: NodeId, index: u64) {
        if let Some(follower) = self.0.lock().get_mut(&node) {
            follower.lost_index = Some(index);
        }
    }

    /// An entry that this follower acknowledged but no longer has, if any.
    pub fn lost_index(&self, node: NodeId) -> Option<u64> {
        self.0.lock().get(&node)?.lost_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acks_of_the_current_term_count() {
        let acked = FollowerAcks::default();
        let old = Vote::new(1, 7);
        let new = Vote::new(2, 7);
        assert_eq!(acked.acked_index(3, &old), None);
        acked.record_ack(3, &old, 10);
        acked.record_ack(3, &old, 9);
        assert_eq!((acked.acked_index(3, &old), acked.acked_index(4, &old)), (Some(10), None));
        acked.record_lost_entry(3, 8);
        assert_eq!((acked.lost_index(3), acked.acked_index(3, &new), acked.lost_index(3)), (Some(8), None, None));
        acked.record_ack(3, &new, 5);
        acked.record_lost_entry(3, 5);
        acked.record_ack(3, &new, 6);
        assert_eq!((acked.acked_index(3, &new), acked.lost_index(3)), (Some(6), None), "it has it again");
    }
}
