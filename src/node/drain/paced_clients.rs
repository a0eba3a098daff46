//! Yields clients at the [`Pace`] at which they are to be closed, and polls the nodes for its signal.

use std::time::Duration;

use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use moim_raft::NodeId;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};

use super::pace::{Closes, Limit, Pace};
use crate::{
    peer::{self, PEER_QUERY_TIMEOUT, PeerRequest, PeerResponse},
    session::Sessions,
};

/// Interval at which clients are closed.
const STEP_INTERVAL: Duration = Duration::from_millis(10);
/// Interval at which each node is asked for its connects in progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// A client that waits to be closed.
pub trait Closable {
    fn is_closed(&self) -> bool;
}

/// Yields each client when its close is due, in the given order. A client that has left by itself is yielded without a wait.
/// `deadline` returns the time by which all must be yielded, if there is one by now.
pub fn paced<'a, C: Closable + 'a>(
    sessions: &'a Sessions,
    clients: Vec<C>,
    window: Duration,
    deadline: impl Fn() -> Option<Instant> + 'a,
) -> impl Stream<Item = C> + 'a {
    let pacer = Pacer::new(sessions, Pace::new(clients.len(), window));
    stream::unfold((clients.into_iter(), pacer, deadline), async |(mut clients, mut pacer, deadline)| {
        let client = clients.next()?;
        while pacer.due == 0 && !client.is_closed() {
            pacer.step(clients.len() + 1, deadline()).await;
        }
        if !client.is_closed() {
            pacer.due -= 1;
        }
        Some((client, (clients, pacer, deadline)))
    })
}

struct Pacer<'a> {
    pace: Pace,
    began: Instant,
    steps: Interval,
    /// Each node is polled separately, so that a silent one delays no report of another.
    reports: SelectAll<BoxStream<'a, (NodeId, usize)>>,
    /// Number of closes that are due.
    due: usize,
    has_logged_backlog: bool,
    has_logged_deadline: bool,
}

impl<'a> Pacer<'a> {
    fn new(sessions: &'a Sessions, pace: Pace) -> Self {
        let mut steps = interval(STEP_INTERVAL);
        steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let nodes = sessions.store.read(|state| state.nodes());
        Self {
            pace,
            began: Instant::now(),
            steps,
            reports: nodes.iter().map(|node| poll_connects(sessions, node.id)).collect(),
            due: 0,
            has_logged_backlog: false,
            has_logged_deadline: false,
        }
    }

    /// Records reports until the next step, and takes it.
    async fn step(&mut self, remaining: usize, deadline: Option<Instant>) {
        loop {
            tokio::select! {
                biased;
                Some((node, connects)) = self.reports.next() => self.pace.record(node, connects, self.began.elapsed()),
                _ = self.steps.tick() => break,
            }
        }
        let time_left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let Closes { count, limit } = self.pace.step(self.began.elapsed(), remaining, time_left);
        self.due = count;
        self.log_once(limit, remaining);
    }

    fn log_once(&mut self, limit: Limit, remaining: usize) {
        match limit {
            Limit::Backlog if !self.has_logged_backlog => {
                self.has_logged_backlog = true;
                tracing::info!(
                    remaining,
                    "clients move more slowly, because the nodes are behind with their connects. The usual causes are a busy \
                     processor, a slow auth hook and a worker's middleware"
                );
            }
            Limit::Deadline if !self.has_logged_deadline => {
                self.has_logged_deadline = true;
                tracing::warn!(
                    remaining,
                    "drain.deadline forces the pace: the remaining clients are moved even if they have to wait for their next \
                     connection. Raise drain.deadline, and keep the stop timeout of the process manager above it"
                );
            }
            _ => {}
        }
    }
}

/// The number of connects in progress on a node, each time that it responds. A node of an earlier version never does.
fn poll_connects(sessions: &Sessions, node: NodeId) -> BoxStream<'_, (NodeId, usize)> {
    let request = async move || {
        if node == sessions.store.node() {
            return Some(sessions.transports.connects_in_progress());
        }
        match peer::send_peer_request(&sessions.store, node, &PeerRequest::Connects, PEER_QUERY_TIMEOUT).await {
            Some(PeerResponse::Connects(connects)) => Some(connects),
            _ => None,
        }
    };
    let reports = stream::unfold(Duration::ZERO, move |delay| async move {
        sleep(delay).await;
        Some((request().await.map(|connects| (node, connects)), REPORT_INTERVAL))
    });
    reports.filter_map(std::future::ready).boxed()
}
