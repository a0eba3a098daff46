//! Maintains this node's [recent events](moim_raft::events): backfills them from other nodes, and erases deleted texts.
//!
//! One task does both, so that a backfill cannot bring back a text during its erasure.

use std::time::Duration;

use moim_raft::{NodeId, events::EventScope};
use tokio::time::sleep;

use super::Node;
use crate::peer::{self, PeerRequest, PeerResponse};

const BACKFILL_PAGE_TIMEOUT: Duration = Duration::from_secs(2);
const BACKFILL_RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often a node with missing events checks whether other nodes have returned.
const PEER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(PartialEq)]
enum Backfill {
    /// There are no older events to fetch.
    Complete,
    /// The other node lacks older events itself.
    PeerIncomplete,
    Retry,
}

impl Node {
    /// Runs each backfill and erasure that is due. Never returns.
    pub(crate) async fn maintain_events(&self) {
        _ = self.store.started().wait_for(|started| *started).await;
        let events = self.store.events();
        let mut due_backfill = events.due_backfill();
        let mut compaction = self.store.compaction_status();
        // Backfill again whenever the live peers change, because a node that was down may return with older events.
        let mut peers_at_last_backfill = Vec::new();
        loop {
            let due = *due_backfill.borrow_and_update();
            let peers: Vec<_> = peer::live_peers(&self.store).iter().map(|node| (node.id, node.incarnation)).collect();
            let needs_backfill = due.is_some() || peers != peers_at_last_backfill;
            let needs_retry = needs_backfill && !self.backfill_both_scopes().await;
            if !needs_retry {
                peers_at_last_backfill = peers;
            }

            let compacted = compaction.borrow_and_update().position;
            if compacted > events.erased_position() {
                self.store.erase_deleted_events(compacted).await;
            }
            if let Some(due) = due
                && !needs_retry
            {
                events.complete_backfill(due);
            }

            tokio::select! {
                _ = due_backfill.changed() => {}
                _ = compaction.changed() => {}
                () = sleep(BACKFILL_RETRY_DELAY), if needs_retry => {}
                () = sleep(PEER_CHECK_INTERVAL), if events.missing_up_to(EventScope::All).is_some() => {}
            }
        }
    }

    async fn backfill_both_scopes(&self) -> bool {
        self.backfill(EventScope::All).await && self.backfill(EventScope::Nodes).await
    }

    /// Requests older events from each live node. Returns true if all responded, or a fully backfilled one did.
    async fn backfill(&self, scope: EventScope) -> bool {
        let mut outcomes = Vec::new();
        for node in peer::live_peers(&self.store) {
            outcomes.push(self.backfill_from(node.id, scope).await);
        }
        outcomes.contains(&Backfill::Complete) || !outcomes.contains(&Backfill::Retry)
    }

    /// Fetches all of one node's older events.
    async fn backfill_from(&self, node: NodeId, scope: EventScope) -> Backfill {
        while let Some(upto) = self.store.events().missing_up_to(scope) {
            let request = PeerRequest::Events { scope, upto };
            let page = match peer::send_peer_request(&self.store, node, &request, BACKFILL_PAGE_TIMEOUT).await {
                Some(PeerResponse::Events(Some(page))) => page,
                Some(PeerResponse::Events(None)) | None => return Backfill::Retry,
                // The node runs an earlier version.
                Some(_) => return Backfill::PeerIncomplete,
            };
            let is_peer_backfilled = page.is_backfilled;
            let has_made_progress = self.store.events().prepend(scope, page);
            if !has_made_progress {
                return if is_peer_backfilled { Backfill::Complete } else { Backfill::PeerIncomplete };
            }
        }
        Backfill::Complete
    }
}
