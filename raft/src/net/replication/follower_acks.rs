//! Entries that each follower has acknowledged to this leader, to notice a follower whose log went back.
//!
//! openraft relies on logs that never go back. If a follower reports a conflict below the entries that its leader knows
//! as replicated, the leader repeats the same request forever, and the follower waits forever.
//!
//! Invariant: a follower is blamed only for entries that it had acknowledged to this leader, in this term, before the
//! request was sent. If the follower does not have them any more, its log is an older copy.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::raft::{NodeId, Vote};

/// Acknowledgements by follower id. Bounded by the ids that this process ever replicated to.
#[derive(Default)]
pub struct Acked(Mutex<HashMap<NodeId, Follower>>);

struct Follower {
    /// Vote of the leader that the follower responded to.
    vote: Vote,
    index: u64,
    /// Entry that the follower had acknowledged and now reports as missing.
    denies: Option<u64>,
}

impl Acked {
    /// Last entry that this follower has acknowledged to the leader with that vote. Entries that it acknowledged to
    /// other leaders do not count, because they may have been replaced.
    pub fn upto(&self, node: NodeId, vote: &Vote) -> Option<u64> {
        let mut followers = self.0.lock();
        let known = followers.get(&node)?;
        if known.vote != *vote {
            followers.remove(&node);
            return None;
        }
        Some(known.index)
    }

    pub fn acknowledged(&self, node: NodeId, vote: &Vote, index: u64) {
        let mut followers = self.0.lock();
        let known = followers.get(&node).filter(|follower| follower.vote == *vote).map_or(0, |known| known.index);
        followers.insert(node, Follower { vote: *vote, index: index.max(known), denies: None });
    }

    pub fn denied(&self, node: NodeId, index: u64) {
        if let Some(follower) = self.0.lock().get_mut(&node) {
            follower.denies = Some(index);
        }
    }

    /// Entry that this follower had acknowledged and does not have any more, if there is one.
    pub fn denies(&self, node: NodeId) -> Option<u64> {
        self.0.lock().get(&node)?.denies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_counts_is_what_was_acknowledged_in_this_term() {
        let (acked, old, new) = (Acked::default(), Vote::new(1, 7), Vote::new(2, 7));
        assert_eq!(acked.upto(3, &old), None);
        acked.acknowledged(3, &old, 10);
        acked.acknowledged(3, &old, 9);
        assert_eq!((acked.upto(3, &old), acked.upto(4, &old)), (Some(10), None));
        acked.denied(3, 8);
        assert_eq!((acked.denies(3), acked.upto(3, &new), acked.denies(3)), (Some(8), None, None));
        acked.acknowledged(3, &new, 5);
        acked.denied(3, 5);
        acked.acknowledged(3, &new, 6);
        assert_eq!((acked.upto(3, &new), acked.denies(3)), (Some(6), None), "it has it again");
    }
}
