//! Liveness of the other nodes, judged by the frames that they send and by the end of their connections. When a process
//! is killed, its operating system ends the connections at once.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::raft::NodeId;

/// Connections that end within this time of each other ended for the same reason.
const ONE_END: Duration = Duration::from_secs(1);

/// Liveness of another node. A time is `None` if the event has not occurred since this node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signs {
    /// Time since anything arrived.
    pub heard: Option<Duration>,
    /// Time since one of its connections ended. If that is shorter than `heard`, the node seems to be gone.
    pub gone: Option<Duration>,
}

impl Signs {
    /// True if a connection ended and nothing arrived since.
    pub fn is_gone(&self) -> bool {
        self.gone.is_some_and(|gone| self.heard.is_none_or(|heard| gone <= heard))
    }
}

#[derive(Debug, Default)]
pub(super) struct AllSigns {
    last: Mutex<BTreeMap<NodeId, LastSign>>,
    /// Notified when a connection has ended.
    pub ended: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct LastSign {
    heard: Option<Instant>,
    gone: Option<Instant>,
}

impl AllSigns {
    pub fn heard(&self, node: NodeId) {
        self.last.lock().entry(node).or_default().heard = Some(Instant::now());
    }

    pub fn gone(&self, node: NodeId) {
        let now = Instant::now();
        let mut all = self.last.lock();
        let seen = all.entry(node).or_default();
        // The first of several disconnects is nearest to the end of the process.
        let same = |gone: Instant| now - gone < ONE_END && seen.heard.is_none_or(|heard| heard < gone);
        if !seen.gone.is_some_and(same) {
            seen.gone = Some(now);
        }
        self.ended.notify_one();
    }

    pub fn of(&self, node: NodeId) -> Signs {
        let seen = self.last.lock().get(&node).copied().unwrap_or_default();
        let ago = |at: Option<Instant>| at.map(|at| at.elapsed());
        Signs { heard: ago(seen.heard), gone: ago(seen.gone) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_of_one_process_are_one_sign_and_a_word_undoes_it() {
        let signs = AllSigns::default();
        signs.heard(1);
        assert!(!signs.of(1).is_gone());
        signs.gone(1);
        let first = signs.last.lock()[&1].gone;
        signs.gone(1);
        assert!(signs.of(1).is_gone() && signs.last.lock()[&1].gone == first);
        signs.heard(1);
        assert!(!signs.of(1).is_gone());
        signs.gone(1);
        assert!(signs.of(1).is_gone() && signs.last.lock()[&1].gone > first);
    }
}
