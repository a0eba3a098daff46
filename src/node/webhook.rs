//! The webhook: one node posts the events in the cluster's replicated outbox, and acknowledges each batch in the log.
//!
//! Invariant: a batch begins at the oldest unacknowledged event. The backend therefore first sees events in order, even
//! if two nodes both believe they are the sender, which only causes duplicates.

mod batch;
mod retry;
mod sender;

use std::time::Duration;

use futures_util::future::join_all;
use moim_raft::{
    NodeId, Ticket,
    command::Command,
    level,
    state::{Outbox, State},
};
use parking_lot::Mutex;
use tokio::time::timeout;

pub(crate) use self::batch::WebhookEvent;
use self::sender::{WebhookFailure, WebhookSender};
use super::Node;
use crate::{
    backend::credentials::BackendCredentials,
    client::pending_work_tracker::{JobGuard, JobTracker},
    config::FullConfig,
    limits::log_throttle::LogThrottle,
    observe::health::recently_seen_leader,
    peer::{self, PEER_QUERY_TIMEOUT, PeerRequest, PeerResponse},
};

/// `moim status` warns once the backlog is this old.
const BACKLOG_WARNING_AGE: Duration = Duration::from_secs(60);

/// This node's part of the webhook. Every node with `webhook.url` has a `sender`, but only one at a time may use it.
/// The other nodes only report the backlog.
#[derive(Default)]
pub(crate) struct Webhook {
    sender: Option<WebhookSender>,
    /// Tracks the batch being sent, until its ack is committed.
    pub in_flight: JobTracker,
    pauses: JobTracker,
    /// The outbox's count of dropped events at the last report.
    last_dropped_total: Mutex<Option<u64>>,
    warning: Mutex<Option<String>>,
}

impl Webhook {
    pub fn open(config: &FullConfig, credentials: &BackendCredentials) -> Result<Self, String> {
        Ok(Self { sender: WebhookSender::open(config, credentials)?, ..Self::default() })
    }

    pub async fn run(&self, node: &Node) {
        let Some(sender) = &self.sender else { return };
        _ = node.store.started().wait_for(|started| *started).await;
        sender.run(node).await;
    }

    /// Waits for the batch in flight, and sends no more until the guard is dropped, so that a planned stop causes no
    /// duplicates.
    pub async fn pause(&self, within: Duration) -> JobGuard {
        let pause = self.pauses.begin();
        _ = timeout(within, self.in_flight.wait_until_idle()).await;
        pause
    }

    pub fn warning(&self) -> Option<String> {
        self.warning.lock().clone()
    }

    /// Returns the warning only if this node's last request failed.
    pub fn failure_warning(&self) -> Option<String> {
        let warning = self.warning()?;
        self.failure().is_some().then_some(warning)
    }

    fn failure(&self) -> Option<WebhookFailure> {
        self.sender.as_ref()?.failure.lock().clone()
    }
}

/// Picks the node that sends: the leader, or the first live node with a webhook if the leader has none.
fn choose_sending_node(state: &State, leader: NodeId) -> Option<NodeId> {
    let subscriptions = &state.outbox().subscriptions;
    let first_live = || subscriptions.keys().copied().find(|id| state.node(*id).is_some_and(|node| node.live));
    if subscriptions.contains_key(&leader) { Some(leader) } else { first_live() }
}

fn has_any_webhook(outbox: &Outbox) -> bool {
    outbox.bytes_max() > 0
}

impl Node {
    /// Proposes this node's subscription if it differs from the replicated one. Call it periodically.
    pub(crate) fn declare_webhook(&self) {
        let subscription = self.webhook.sender.as_ref().map(|sender| &sender.subscription);
        let is_declared = self.store.read(|state| state.outbox().subscriptions.get(&self.store.node()) == subscription);
        if is_declared || !self.store.cluster_supports(level::WEBHOOKS) {
            return;
        }
        if subscription.is_none() {
            tracing::warn!("this node no longer has a webhook.url. The backlog is dropped when no node has one");
        }
        self.store.propose(Command::DeclareWebhook(subscription.cloned()), Ticket::fire_and_forget());
    }

    /// The outbox, and the age of its oldest event.
    pub(crate) fn webhook_backlog(&self) -> (Outbox, Duration) {
        let (outbox, oldest) = self.store.read(|state| (state.outbox().clone(), state.oldest_outbox_event()));
        (outbox, Duration::from_millis(oldest.map_or(0, |event| self.store.time().saturating_sub(event.at))))
    }

    /// Updates the metrics and the warning. Call it periodically.
    pub(crate) fn report_webhook_backlog(&self) {
        static DROP_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));
        let (outbox, age) = self.webhook_backlog();
        let previous_total = self.webhook.last_dropped_total.lock().replace(outbox.dropped);
        let newly_dropped = previous_total.map_or(0, |previous| outbox.dropped.saturating_sub(previous));
        let failure = self.webhook.failure();
        self.sessions.metrics.backend.record_backlog(&outbox, age, newly_dropped);
        self.sessions.metrics.backend.set_event_failures(failure.as_ref().map_or(0, |failure| failure.event_failures));
        if newly_dropped > 0 && has_any_webhook(&outbox) && DROP_LOG_THROTTLE.is_due("") {
            tracing::error!("webhook.backlog is full, so its oldest events are dropped. The webhook gets a gap");
        }
        *self.webhook.warning.lock() = self.webhook_warning(&outbox, age, failure);
    }

    fn webhook_warning(&self, outbox: &Outbox, age: Duration, failure: Option<WebhookFailure>) -> Option<String> {
        let is_late = age >= BACKLOG_WARNING_AGE && has_any_webhook(outbox);
        let why = if self.webhook.sender.is_none() {
            if !is_late {
                return None;
            }
            "it is not set here, and the nodes that have it do not keep up".to_owned()
        } else if !self.store.cluster_supports(level::WEBHOOKS) {
            "it gets no events until all nodes run a version that has webhooks".to_owned()
        } else if let Some(failure) = failure {
            failure.why
        } else if is_late && self.may_send_webhook() {
            "it is too slow".to_owned()
        } else {
            return None;
        };

        let events = outbox.events;
        let seconds = age.as_secs();
        let loss = if outbox.gap().is_some() {
            "; older ones were dropped (webhook.backlog), skipped or not restored"
        } else {
            ""
        };
        Some(format!("webhook.url: {why}. Events in the backlog: {events}, for up to {seconds} s{loss}"))
    }

    fn may_send_webhook(&self) -> bool {
        let leader = recently_seen_leader(&self.store.status());
        let chosen = leader.and_then(|leader| self.store.read(|state| choose_sending_node(state, leader)));
        // A node that has yielded its address to another cluster cannot commit an ack, and would send the same batch
        // forever.
        let has_stopped = self.sessions.stopping.is_cancelled() || self.store.has_yielded_address();
        chosen == Some(self.store.node()) && self.webhook.pauses.is_idle() && !has_stopped
    }

    /// True if no reachable node has a batch in flight, and this node has applied the acks of earlier batches.
    async fn has_previous_sender_finished(&self) -> bool {
        let others = self.sessions.hub.others().into_iter();
        let request = PeerRequest::WebhookInFlight;
        let responses =
            join_all(others.map(|id| peer::send_peer_request(&self.store, id, &request, PEER_QUERY_TIMEOUT)));
        let is_any_in_flight = responses.await.contains(&Some(PeerResponse::WebhookInFlight(true)));
        !is_any_in_flight && self.store.linearizable().await.is_ok()
    }
}
