//! Calls the application's handler when a session has ended permanently, on one node of the cluster.
//!
//! The replicated state records ended sessions ([`moim_raft::state::EndedSession`]), called *ends*. Each node polls for
//! unclaimed ends, claims them (`TakeEnds`), calls the handlers, and then deletes the ends (`ForgetEnds`).

use std::{collections::HashSet, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, FutureExt, join_all};
use moim_raft::{
    command::{Command, SessionEpoch, Sid, UnseatReason},
    state::EndedSession,
    tick::Ticker,
};
use socketioxide::socket;
use tokio::{task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use super::AppHandlers;
use crate::{chat::Chat, client::pending_work_tracker::JobGuard};

const SESSION_END_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of ended sessions that one poll reads, and of handlers that run at once.
const SESSION_END_CALLS_MAX: usize = 500;
/// How long a stopping node waits for running handlers, on top of the wait during its drain.
const HANDLER_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A session that has ended permanently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionEnd {
    /// The client's socket id, which was the same on all of its connections.
    pub id: socket::Sid,
    pub namespace: String,
    pub user: String,
    /// The chat rooms whose messages the client received.
    pub rooms: Vec<String>,
    pub reason: EndReason,
}

/// Why a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// The client or a handler called `disconnect()`, or the client was given a new session because it could not
    /// recover or had missed too much.
    Closed,
    /// The client did not come back within `session.ttl`.
    Expired,
    /// The server replaced the session: its user opened too many, or its client came back as another user.
    Replaced,
    /// An operator disconnected, banned or deleted the user.
    Disconnected,
}

impl From<UnseatReason> for EndReason {
    fn from(why: UnseatReason) -> Self {
        match why {
            UnseatReason::Expired | UnseatReason::Lost => Self::Expired,
            UnseatReason::Evicted | UnseatReason::Resumed => Self::Replaced,
            UnseatReason::Disconnected => Self::Disconnected,
            UnseatReason::Closed => Self::Closed,
        }
    }
}

pub type OnSessionEnd = Arc<dyn Fn(SessionEnd) -> BoxFuture<'static, ()> + Send + Sync>;

impl AppHandlers {
    fn session_end_handlers(&self, ns: &str) -> Option<Vec<OnSessionEnd>> {
        Some(self.for_namespace(ns)?.ended.clone()).filter(|handlers| !handlers.is_empty())
    }
}

impl Chat {
    /// If the namespace has a session-end handler, tells the state to retain this session's end until it is handled.
    pub(crate) async fn track_session_end(&self, ns: &str, epoch: &SessionEpoch) -> moim_raft::Result<()> {
        let command = Command::AwaitEnd(epoch.clone());
        let should_propose = self.team.session_end_handlers(ns).is_some()
            // While some nodes are too old for the command, it is skipped. It is proposed again on a reconnect.
            && self.store.cluster_supports(command.level())
            && !self.store.read(|state| state.is_end_awaited(&epoch.sid));
        if should_propose {
            self.store.propose_and_wait(command).await?;
        }
        Ok(())
    }
}

/// Calls the handlers of ended sessions until `stop` is cancelled, then waits for the running ones.
pub(crate) async fn run_session_end_handlers(chat: Chat, stop: CancellationToken) {
    if chat.team.by_namespace.values().all(|handlers| handlers.ended.is_empty()) {
        return;
    }
    let mut worker =
        SessionEndWorker { chat, running: JoinSet::new(), started: HashSet::new(), handled: Vec::new(), cursor: None };
    let mut tick = Ticker::new(SESSION_END_POLL_INTERVAL);
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            Some(Ok(sid)) = worker.running.join_next() => {
                worker.handled.push(sid);
                worker.delete_handled().await;
            }
            _ = tick.tick() => {
                worker.delete_handled().await;
                let page = worker.claim_next_page().await;
                worker.start_handlers_for_own_claims(page);
            }
        }
    }

    let finish = async {
        while let Some(Ok(sid)) = worker.running.join_next().await {
            worker.handled.push(sid);
        }
        worker.delete_handled().await;
    };
    if timeout(HANDLER_SHUTDOWN_TIMEOUT, finish).await.is_err() {
        tracing::warn!("the node is stopping before all session-end handlers have returned. They will be called again");
    }
}

struct SessionEndWorker {
    chat: Chat,
    running: JoinSet<Sid>,
    /// Sessions whose handler has started, and whose end has not been deleted from the state yet.
    started: HashSet<Sid>,
    /// The sessions in `started` whose handler has returned.
    handled: Vec<Sid>,
    /// The next poll continues after this session. Set only while there are more ends than one poll reads.
    cursor: Option<Sid>,
}

struct PolledEnd {
    end: EndedSession,
    /// True if any live node has claimed it.
    is_claimed: bool,
}

impl SessionEndWorker {
    /// Tries to claim the unclaimed ends of the page at the cursor. Advances the cursor, and returns that page.
    async fn claim_next_page(&mut self) -> Vec<PolledEnd> {
        let mut page = self.read_page_at_cursor();
        let free_slots = SESSION_END_CALLS_MAX.saturating_sub(self.started.len());
        let claimable: Vec<Sid> = page
            .iter()
            .filter(|polled| !polled.is_claimed && self.handlers_for_end(&polled.end).is_some())
            .take(free_slots)
            .map(|polled| polled.end.sid.clone())
            .collect();
        if !claimable.is_empty() {
            // If the proposal fails, a later poll finds the same ends.
            let is_applied = self.chat.store.propose_and_wait(Command::TakeEnds(claimable)).await.is_ok();
            if is_applied {
                // Read again to see which claims this node has won.
                page = self.read_page_at_cursor();
            }
        }
        let is_full_page = page.len() == SESSION_END_CALLS_MAX;
        self.cursor = if is_full_page { page.last().map(|polled| polled.end.sid.clone()) } else { None };
        page
    }

    fn start_handlers_for_own_claims(&mut self, page: Vec<PolledEnd>) {
        let this_incarnation = Some((self.chat.store.node(), self.chat.store.incarnation()));
        for end in page.into_iter().map(|polled| polled.end).filter(|end| end.taken == this_incarnation) {
            let Some(handlers) = self.handlers_for_end(&end) else { continue };
            let is_new = self.started.insert(end.sid.clone());
            if is_new {
                self.running.spawn(call_session_end_handlers(handlers, end, self.chat.hub.work().begin()));
            }
        }
    }

    fn read_page_at_cursor(&self) -> Vec<PolledEnd> {
        self.chat.store.read(|state| {
            let ends = state.unhandled_session_ends(self.cursor.as_ref()).take(SESSION_END_CALLS_MAX);
            ends.map(|end| PolledEnd { is_claimed: state.is_session_end_claimed(&end), end }).collect()
        })
    }

    fn handlers_for_end(&self, end: &EndedSession) -> Option<Vec<OnSessionEnd>> {
        self.chat.team.session_end_handlers(end.ns.as_str())
    }

    /// Deletes the handled ends from the state. If the proposal fails, the next call retries.
    async fn delete_handled(&mut self) {
        // Collect the other handlers that have returned, so that one command deletes all their ends.
        while let Some(Ok(sid)) = self.running.try_join_next() {
            self.handled.push(sid);
        }
        if self.handled.is_empty() {
            return;
        }
        if self.chat.store.propose_and_wait(Command::ForgetEnds(self.handled.clone())).await.is_ok() {
            for sid in self.handled.drain(..) {
                self.started.remove(&sid);
            }
        }
    }
}

async fn call_session_end_handlers(handlers: Vec<OnSessionEnd>, end: EndedSession, _pending_work: JobGuard) -> Sid {
    // The panic hook has already reported any panic, and a retry would probably panic again.
    join_all(
        handlers.iter().map(|handler| AssertUnwindSafe(async { handler(end.clone().into()).await }).catch_unwind()),
    )
    .await;
    end.sid
}

impl From<EndedSession> for SessionEnd {
    fn from(end: EndedSession) -> Self {
        Self {
            // The fallback is unreachable: every version that records ends issues session ids that parse as socket ids.
            id: end.sid.as_str().parse().unwrap_or(socket::Sid::ZERO),
            namespace: end.ns.as_str().to_owned(),
            user: end.user.as_str().to_owned(),
            rooms: end.rooms.iter().map(|room| room.as_str().to_owned()).collect(),
            reason: end.why.into(),
        }
    }
}
