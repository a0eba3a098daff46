//! Tracks what each follower has acknowledged to this leader, to notice a follower whose log was rolled back.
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
    /// Last entry that this follower has acknowledged to the leader with that vote. Acks to another leader are
    /// forgotten here, because their entries may have been replaced.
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
        let acks = FollowerAcks::default();
        let leader = 7;
        let follower = 3;
        let other_follower = 4;
        let old_term = Vote::new(1, leader);
        let new_term = Vote::new(2, leader);
        assert_eq!(acks.acked_index(follower, &old_term), None);
        acks.record_ack(follower, &old_term, 10);
        acks.record_ack(follower, &old_term, 9);
        assert_eq!(acks.acked_index(follower, &old_term), Some(10), "the highest ack counts");
        assert_eq!(acks.acked_index(other_follower, &old_term), None);

        acks.record_lost_entry(follower, 8);
        assert_eq!(acks.lost_index(follower), Some(8));
        assert_eq!(acks.acked_index(follower, &new_term), None);
        assert_eq!(acks.lost_index(follower), None, "asking with a new term forgets the follower");

        acks.record_ack(follower, &new_term, 5);
        acks.record_lost_entry(follower, 5);
        acks.record_ack(follower, &new_term, 6);
        assert_eq!(acks.acked_index(follower, &new_term), Some(6));
        assert_eq!(acks.lost_index(follower), None, "a later ack shows that it has the entry again");
    }
}
