//! Tracks when each node's current incarnation began, so that the leader counts its silence only from then.
//!
//! A restarted node may come up before the leader's next heartbeat reaches it. Its previous process's silence must not
//! count, or the node would be declared down just after starting.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::command::{Incarnation, NodeId};

pub(super) struct IncarnationStarts {
    leads_since: Instant,
    seen: BTreeMap<NodeId, (Incarnation, Instant)>,
}

impl IncarnationStarts {
    pub fn new(leads_since: Instant) -> Self {
        Self { leads_since, seen: BTreeMap::new() }
    }

    /// Returns when the node changed to this incarnation, or when this leader was elected if it has not changed since.
    pub fn observe(&mut self, node: NodeId, incarnation: Incarnation, now: Instant) -> Instant {
        let (last_incarnation, since) = self.seen.entry(node).or_insert((incarnation, self.leads_since));
        if *last_incarnation != incarnation {
            *last_incarnation = incarnation;
            *since = now;
        }
        *since
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn silence_counts_anew_for_a_new_incarnation() {
        let begin = Instant::now();
        let mut starts = IncarnationStarts::new(begin);
        let at = |seconds| begin + Duration::from_secs(seconds);
        const NODE: NodeId = 7;
        const FIRST: Incarnation = 1;
        const SECOND: Incarnation = 2;
        assert_eq!(starts.observe(NODE, FIRST, at(1)), begin);
        assert_eq!(starts.observe(NODE, SECOND, at(2)), at(2));
        assert_eq!(starts.observe(NODE, SECOND, at(3)), at(2));
    }
}
