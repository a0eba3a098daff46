//! Tracks the other nodes' liveness from the frames that they send and the connections that close. When a process is
//! killed, its operating system closes the connections at once.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::raft::NodeId;

/// Connections that close within this time of each other count as one disconnect.
const DISCONNECT_MERGE_WINDOW: Duration = Duration::from_secs(1);

/// Liveness of another node. A time is `None` if the event has not occurred since this node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Liveness {
    /// Time since anything arrived.
    pub heard: Option<Duration>,
    /// Time since one of its connections closed. If that is more recent than `heard`, the node seems to be gone.
    pub gone: Option<Duration>,
}

impl Liveness {
    /// True if a connection closed and nothing has arrived since.
    pub fn is_gone(&self) -> bool {
        let Some(since_disconnect) = self.gone else { return false };
        self.heard.is_none_or(|since_frame| since_disconnect <= since_frame)
    }
}

#[derive(Debug, Default)]
pub(crate) struct LivenessTracker {
    last: Mutex<BTreeMap<NodeId, PeerActivity>>,
    /// Notified when a connection closes.
    pub disconnected: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerActivity {
    last_frame: Option<Instant>,
    last_disconnect: Option<Instant>,
}

impl LivenessTracker {
    pub fn record_frame(&self, node: NodeId) {
        self.last.lock().entry(node).or_default().last_frame = Some(Instant::now());
    }

    pub fn record_disconnect(&self, node: NodeId) {
        let now = Instant::now();
        let mut peers = self.last.lock();
        let activity = peers.entry(node).or_default();
        // Keep the first of several disconnects, which is closest to the process's exit.
        let is_same_disconnect = |previous: Instant| {
            let is_silent_since = activity.last_frame.is_none_or(|last_frame| last_frame < previous);
            is_silent_since && now - previous < DISCONNECT_MERGE_WINDOW
        };
        if !activity.last_disconnect.is_some_and(is_same_disconnect) {
            activity.last_disconnect = Some(now);
        }
        self.disconnected.notify_one();
    }

    pub fn get(&self, node: NodeId) -> Liveness {
        let activity = self.last.lock().get(&node).copied().unwrap_or_default();
        let ago = |at: Option<Instant>| at.map(|at| at.elapsed());
        Liveness { heard: ago(activity.last_frame), gone: ago(activity.last_disconnect) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disconnects_in_quick_succession_count_once_and_a_frame_revives_the_node() {
        let tracker = LivenessTracker::default();
        let last_disconnect = || tracker.last.lock()[&1].last_disconnect;
        tracker.record_frame(1);
        assert!(!tracker.get(1).is_gone());

        tracker.record_disconnect(1);
        let first = last_disconnect();
        tracker.record_disconnect(1);
        assert!(tracker.get(1).is_gone());
        assert_eq!(last_disconnect(), first, "the second disconnect is merged into the first");

        tracker.record_frame(1);
        assert!(!tracker.get(1).is_gone());
        tracker.record_disconnect(1);
        assert!(tracker.get(1).is_gone());
        assert!(last_disconnect() > first, "after a frame, a disconnect counts as a new one");
    }
}
