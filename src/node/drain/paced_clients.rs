//! Yields a draining node's clients at the [`Pace`] of the drain. This module polls each node's number of connects in
//! progress. From those, [`Pace`] derives the *backlog*: the connects above the nodes' baseline.

use std::time::Duration;

use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use moim_raft::{NodeId, internal};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};

use crate::{
    deploy::pace::{Closes, Limit, Pace, STEP_INTERVAL},
    peer::{PEER_QUERY_TIMEOUT, extension},
    session::Sessions,
};

const CONNECTS_POLL_INTERVAL: Duration = Duration::from_millis(50);
const CLOSED_CLIENT_SCAN_INTERVAL: Duration = Duration::from_millis(500);

pub trait Closable {
    fn is_closed(&self) -> bool;
}

/// Yields each client, in order, when it is due to be closed. A client that has already left is yielded early.
/// `deadline` returns the time to finish by, which may be set only after the drain has begun.
pub fn paced<'a, C: Closable + 'a>(
    sessions: &'a Sessions,
    clients: Vec<C>,
    window: Duration,
    deadline: impl Fn() -> Option<Instant> + 'a,
) -> impl Stream<Item = C> + 'a {
    let batches = stream::unfold((Pacer::new(sessions, clients, window), deadline), async |(mut pacer, deadline)| {
        if pacer.waiting.is_empty() {
            return None;
        }
        pacer.wait_for_step().await;
        let batch = pacer.step(deadline());
        Some((batch, (pacer, deadline)))
    });
    batches.flat_map(stream::iter)
}

struct Pacer<'a, C> {
    pace: Pace,
    /// The clients still to be yielded. The next one is last.
    waiting: Vec<C>,
    began: Instant,
    next_scan: Instant,
    steps: Interval,
    /// Each node is polled separately, so that an unresponsive one does not delay the others' reports.
    reports: SelectAll<BoxStream<'a, (NodeId, usize)>>,
    has_logged_backlog: bool,
    has_logged_deadline: bool,
}

impl<'a, C: Closable> Pacer<'a, C> {
    fn new(sessions: &'a Sessions, clients: Vec<C>, window: Duration) -> Self {
        let mut steps = interval(STEP_INTERVAL);
        steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let nodes = internal::member_nodes(&sessions.store);
        Self {
            pace: Pace::new(clients.len(), window),
            waiting: clients.into_iter().rev().collect(),
            began: Instant::now(),
            next_scan: Instant::now(),
            steps,
            reports: nodes.iter().map(|node| poll_connects_in_progress(sessions, node.id)).collect(),
            has_logged_backlog: false,
            has_logged_deadline: false,
        }
    }

    async fn wait_for_step(&mut self) {
        loop {
            tokio::select! {
                biased;
                Some((node, connects)) = self.reports.next() => self.pace.record(node, connects, self.began.elapsed()),
                _ = self.steps.tick() => break,
            }
        }
    }

    /// Takes the clients that have left or are due.
    fn step(&mut self, deadline: Option<Instant>) -> Vec<C> {
        let now = Instant::now();
        let mut taken = Vec::new();
        if now >= self.next_scan {
            self.next_scan = now + CLOSED_CLIENT_SCAN_INTERVAL;
            taken.extend(self.waiting.extract_if(.., |client| client.is_closed()));
        }
        let remaining = self.waiting.len();
        let time_left = deadline.map(|deadline| deadline.saturating_duration_since(now));
        let Closes { count, limit } = self.pace.step(now - self.began, remaining, time_left);
        self.log_once(limit, remaining);
        taken.extend(self.waiting.drain(remaining - count..).rev());
        taken
    }

    fn log_once(&mut self, limit: Limit, remaining: usize) {
        match limit {
            Limit::Backlog if !self.has_logged_backlog => {
                self.has_logged_backlog = true;
                tracing::info!(
                    remaining,
                    "clients are moving more slowly, because the nodes have a connection backlog. The usual causes are \
                     a busy CPU, a slow auth hook and a worker's middleware"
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

/// Older versions never respond, so their stream yields nothing.
fn poll_connects_in_progress(sessions: &Sessions, node: NodeId) -> BoxStream<'_, (NodeId, usize)> {
    let request = async move || {
        if node == sessions.store.node() {
            return Some(sessions.connects_in_progress());
        }
        extension::count(&sessions.store, node, &extension::Request::Connects, PEER_QUERY_TIMEOUT).await
    };
    let first_delay = Duration::ZERO;
    let reports = stream::unfold(first_delay, move |delay| async move {
        sleep(delay).await;
        let report = request().await.map(|connects| (node, connects));
        Some((report, CONNECTS_POLL_INTERVAL))
    });
    reports.filter_map(std::future::ready).boxed()
}
