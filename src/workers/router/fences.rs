//! Makes an emit or a query see the *changes*, such as joins, that other workers made before it.
//!
//! A worker does not wait for its changes to reach the node. If it then signals another process, that one's emit can
//! arrive first. The emitting worker therefore puts a *fence* before the emit. This node probes the other workers,
//! whose acks follow their earlier changes, and *releases* the fence once it has handled those changes. A query waits
//! in the same way, but holds back no messages.
//!
//! A fence awaits only the workers that use its namespace. Having a socket there is not the test, because any worker
//! can change the sockets of others, as with `socketsJoin`.
//!
//! Among workers that share a namespace, fences are released oldest first, and events that arrive later do not overtake
//! them. The exception is a fence that awaits a change behind another fence, which then goes first. If two fences await
//! each other, the older one does.

use std::{mem, time::Duration};

use moim_raft::command::WorkerId;
use tokio::sync::oneshot;

use super::Router;
use crate::{
    limits::log_throttle::LogThrottle,
    workers::{
        input_queue::Fence,
        link::Link,
        message::{Lane, RequestId},
        status::WorkerPhase,
    },
};

/// The timeout of a fence. It bounds the delay that a worker with a blocked event loop causes for all clients.
const FENCE_TIMEOUT: Duration = Duration::from_millis(250);
/// The timeout of a query. It must be shorter than the timeout of the admin API's requests to other nodes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

static TIMEOUT_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

pub(super) struct Fences {
    /// Golden scripts replace both timeouts.
    pub timeout: Duration,
    pub query_timeout: Duration,
    /// The id of the last fence that a worker has sent, for each lane.
    last: [RequestId; Lane::ALL.len()],
    queries: Vec<(Fence, Query)>,
}

impl Default for Fences {
    fn default() -> Self {
        Self { timeout: FENCE_TIMEOUT, query_timeout: QUERY_TIMEOUT, last: Default::default(), queries: Vec::new() }
    }
}

enum Query {
    Worker { worker: WorkerId, id: RequestId },
    Operator(oneshot::Sender<()>),
}

impl Query {
    fn sender(&self) -> Option<WorkerId> {
        match self {
            Self::Worker { worker, .. } => Some(*worker),
            Self::Operator(_) => None,
        }
    }
}

impl Router {
    pub(super) fn add_fence(&mut self, worker: WorkerId, lane: Lane, clock_ms: Option<f64>, ns: Option<String>) {
        let mut fence = self.new_fence(Some(worker), ns);
        self.fences.last[lane as usize] = fence.id;
        self.with_link(worker, |link| {
            if let Some(reading) = clock_ms {
                fence.emitted_at = link.clock.convert(reading, fence.since);
            }
            link.input_mut(lane).push_fence(fence);
        });
        self.request_probes();
        self.release_fences();
    }

    /// Keeps a worker's next event behind the fences that other workers have sent so far.
    pub(super) fn queue_behind_fences(&mut self, worker: WorkerId, lane: Lane) {
        let last = self.fences.last[lane as usize];
        if self.tables.links.get(&worker).is_some_and(|link| link.input(lane).last_fence < last) {
            let fence = Fence::new(self.tables.next_id());
            self.with_link(worker, |link| link.input_mut(lane).push_fence(fence));
            self.release_fences();
        }
    }

    /// Responds to a worker's `sync` once this node has the other workers' earlier changes.
    pub(super) fn sync_with_other_workers(&mut self, worker: WorkerId, id: RequestId, ns: Option<String>) {
        self.add_query(Query::Worker { worker, id }, ns);
    }

    /// The receiver completes once this node has all workers' earlier changes, in `ns` if that is given.
    pub fn sync_with_workers(&mut self, ns: Option<String>) -> oneshot::Receiver<()> {
        let (sender, synced) = oneshot::channel();
        self.add_query(Query::Operator(sender), ns);
        synced
    }

    fn add_query(&mut self, query: Query, ns: Option<String>) {
        let fence = self.new_fence(query.sender(), ns);
        self.fences.queries.push((fence, query));
        self.probe_for_fences();
        self.finish_queries();
    }

    /// Notifies the task that calls `probe_for_fences` at a limited rate.
    pub(super) fn request_probes(&self) {
        if self.tables.links.values().any(|link| link.probes.needs_probe()) {
            self.needs_probes.notify_one();
        }
    }

    pub fn has_recovery(&self) -> bool {
        self.tables.links.values().any(|link| link.hello.recovery_ms.is_some())
    }

    /// Releases all fences and queries that need not wait any longer.
    pub(super) fn release_fences(&mut self) {
        for lane in Lane::ALL {
            while let Some((link, fence)) = self.next_release(lane) {
                let worker = link.hello.worker;
                self.log_late_worker(Some(worker), lane, fence);
                let Some(link) = self.tables.links.get_mut(&worker) else { break };
                let has_waiting_task = link.is_full_behind_fence() || link.phase == WorkerPhase::Stopping;
                link.input_mut(lane).pop_fence();
                self.dispatch_input(worker, lane);
                if has_waiting_task {
                    self.changed.notify_waiters();
                }
            }
        }
        self.finish_queries();
    }

    /// The fence that is released next, if any is due, and its link.
    fn next_release(&self, lane: Lane) -> Option<(&Link, &Fence)> {
        let mut fences = Vec::from_iter(self.blocking_fences(lane));
        while !fences.is_empty() {
            if let Some(due) = self.next_release_in(lane, take_group(&mut fences)) {
                return Some(due);
            }
        }
        None
    }

    fn next_release_in<'a>(&self, lane: Lane, mut group: Vec<(&'a Link, &'a Fence)>) -> Option<(&'a Link, &'a Fence)> {
        group.sort_unstable_by_key(|(_, fence)| (fence.emitted_at, fence.id));
        let timeout = self.fences.timeout;
        for &(link, fence) in &group {
            if !fence.awaits_workers || fence.since.elapsed() >= timeout {
                return Some((link, fence));
            }
            if self.responsive_links(fence, timeout).any(|link| link.probes.owes_ack_for(fence.id)) {
                return None;
            }
            if self.links_with_changes(Some(link.hello.worker), lane, fence).next().is_none() {
                return Some((link, fence));
            }
        }
        // Each fence awaits a change. A change behind a later fence was made after the oldest emit.
        let &(link, oldest) = group.first()?;
        let is_fenced = |link: &Link| link.input(lane).blocking_fence().is_some();
        self.links_with_changes(Some(link.hello.worker), lane, oldest).all(is_fenced).then_some((link, oldest))
    }

    fn finish_queries(&mut self) {
        for (fence, query) in mem::take(&mut self.fences.queries) {
            let (lane, timeout) = (Lane::Messages, self.fences.query_timeout);
            let is_due = fence.since.elapsed() >= timeout
                || (self.responsive_links(&fence, timeout).all(|link| !link.probes.owes_full_ack_for(fence.id))
                    && self.links_with_changes(query.sender(), lane, &fence).next().is_none()
                    && self
                        .blocking_fences(lane)
                        .all(|(link, other)| other.id > fence.id || !link.uses_namespace_of(&fence)));
            if !is_due {
                self.fences.queries.push((fence, query));
                continue;
            }
            self.log_late_worker(query.sender(), lane, &fence);
            match query {
                Query::Worker { worker, id } => self.with_link(worker, |link| link.respond(id, &())),
                Query::Operator(sender) => _ = sender.send(()),
            }
        }
    }

    /// Returns a fence that awaits the other workers of its namespace.
    fn new_fence(&mut self, sender: Option<WorkerId>, ns: Option<String>) -> Fence {
        let fence = Fence { awaits_workers: true, ns, ..Fence::new(self.tables.next_id()) };
        for link in self.tables.links.values_mut() {
            if Some(link.hello.worker) != sender && link.accepts_probes() && link.uses_namespace_of(&fence) {
                link.probes.record_fence(fence.id);
            }
        }
        fence
    }

    fn links_in_namespace_of(&self, fence: &Fence) -> impl Iterator<Item = &Link> {
        self.tables.links.values().filter(|link| link.uses_namespace_of(fence))
    }

    /// Leaves out the workers whose ack is overdue, so that they delay the others only once.
    fn responsive_links(&self, fence: &Fence, timeout: Duration) -> impl Iterator<Item = &Link> {
        self.links_in_namespace_of(fence).filter(move |link| !link.probes.is_overdue(timeout))
    }

    fn blocking_fences(&self, lane: Lane) -> impl Iterator<Item = (&Link, &Fence)> {
        self.tables.links.values().filter_map(move |link| Some((link, link.input(lane).blocking_fence()?)))
    }

    /// The links that still hold a change which this fence awaits.
    fn links_with_changes(&self, sender: Option<WorkerId>, lane: Lane, fence: &Fence) -> impl Iterator<Item = &Link> {
        self.links_in_namespace_of(fence).filter(move |link| {
            Some(link.hello.worker) != sender
                && link.probes.is_awaited_by(fence.id)
                && link.has_change_before(lane, fence)
        })
    }

    /// Logs a worker whose changes a fence or a query that ends now may miss.
    fn log_late_worker(&self, sender: Option<WorkerId>, lane: Lane, fence: &Fence) {
        let unacked = self.links_in_namespace_of(fence).filter(|link| link.probes.owes_ack_for(fence.id));
        let has_expired = fence.since.elapsed() >= self.fences.timeout;
        let awaited = unacked.chain(self.links_with_changes(sender, lane, fence));
        let mut late = awaited.filter(|link| has_expired || link.probes.is_overdue(self.fences.timeout));
        if fence.awaits_workers
            && let Some(link) = late.next()
            && TIMEOUT_LOG_THROTTLE.is_due("late")
        {
            tracing::info!(
                worker = link.hello.name,
                "a worker has not confirmed its joins and leaves in time, so other processes no longer wait for them. \
                 Check whether its event loop is blocked"
            );
        }
    }
}

/// Takes one fence, and all whose workers share a namespace with its worker, directly or through each other.
fn take_group<'a>(fences: &mut Vec<(&'a Link, &'a Fence)>) -> Vec<(&'a Link, &'a Fence)> {
    let mut group = Vec::from_iter(fences.pop());
    let mut visited = 0;
    while let Some(&(member, _)) = group.get(visited) {
        group.extend(fences.extract_if(.., |(link, _)| link.namespaces.overlaps(&member.namespaces)));
        visited += 1;
    }
    group
}
