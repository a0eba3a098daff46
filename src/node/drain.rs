//! Drains a node: takes it out of service without losing an ack. The cluster's single *drain token* lets only one node
//! drain at a time.
//!
//! ```text
//! not ready ─▶ take the token ─▶ transfer leadership ─▶ wait for balancers (`drain.delay`, or as long as they need)
//!   ─▶ start rejecting new clients, which were admitted until now
//!   ─▶ end the long polls that this node proxies to others
//!   ─▶ close clients at the `pace`, each once its handlers have returned and its acks are written: first the
//!      WebSockets that this node proxies, then clients that arrive through another node, which may be restarted next,
//!      then the rest
//!   ─▶ wait until the lost sessions are recorded in the log
//!   ─▶ if stopping: finish the application's remaining handlers and requests, and let a spare take the vote
//! ```
//!
//! An operator's drain (`start`) is refused if another node holds the token, or if the quorum would be lost. A shutdown
//! (`drain_for_shutdown`) is never refused: the node drains in the same way, with or without the token.

pub(super) mod paced_clients;

use std::{
    collections::HashSet,
    iter,
    pin::pin,
    sync::{Arc, Once, OnceLock},
    time::Duration,
};

use futures_util::{StreamExt, future::join};
use moim_raft::{
    Store,
    cluster::{limits::READY_WITHOUT_LEADER_TIMEOUT, majority},
    command::{Command, Refusal, Reply},
    internal,
};
use tokio::{
    sync::Mutex,
    task::{JoinHandle, JoinSet},
    time::Instant,
};
use tokio_util::task::TaskTracker;

use self::paced_clients::{Closable, paced};
use crate::{
    chat::Chat,
    client::{BalancerProbes, Proxy, Transport, accept::listener::AppRouteRequestTracker, proxy::ProxiedWebSocket},
    config,
    observe::health::NodeHealth,
    session::{
        Sessions,
        graceful_close::{DRAIN_NOTICE_PERIOD, SOCKET_FLUSH_TIMEOUT},
        owner::Owners,
    },
};

const DRAIN_TOKEN_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a drain was refused, and what to do about it.
#[derive(Debug)]
pub struct DrainRefused(pub String);

pub struct Drainer {
    pub(crate) sessions: Arc<Sessions>,
    pub chat: Chat,
    pub(crate) owners: Owners,
    pub proxy: Proxy,
    pub balancers: BalancerProbes,
    pub health: NodeHealth,
    pub settings: config::Drain,
    pub tasks: TaskTracker,
    pub routes: AppRouteRequestTracker,
    /// Held while closing clients, so that a shutdown during an operator's drain continues it instead of restarting it.
    pub(crate) closing: Mutex<()>,
    /// When the node was told to stop. Only a drain for shutdown has a deadline.
    pub(crate) stop_began: OnceLock<Instant>,
    pub(crate) quorum_warning: Once,
}

enum DrainedClient {
    Local(Transport),
    ProxiedToOtherNode(ProxiedWebSocket),
}

impl Closable for DrainedClient {
    fn is_closed(&self) -> bool {
        match self {
            Self::Local(transport) => transport.is_closed(),
            Self::ProxiedToOtherNode(websocket) => websocket.is_closed(),
        }
    }
}

impl Drainer {
    fn store(&self) -> &Store {
        &self.sessions.store
    }

    /// Starts an operator's drain, which continues in the background. `others_ready` is the number of other voters that
    /// are ready now. `force` takes the token even if another node holds it.
    ///
    /// # Errors
    /// Returns the reason if a drain would not be safe.
    pub async fn start(self: &Arc<Self>, others_ready: usize, force: bool) -> Result<(), DrainRefused> {
        if self.health.is_draining() {
            return Ok(());
        }
        let me = self.store().node();
        // The log decides who gets the token. This check only gives a better error in the usual case.
        if let Some(held) = self.store().read(|state| state.drain_token())
            && held.node != me
            && !force
        {
            return Err(DrainRefused(self.token_held_message(held.node)));
        }
        let voters = self.store().status().voters.len();
        let quorum = majority(voters);
        if others_ready < quorum {
            return Err(DrainRefused(format!(
                "without this node {others_ready} of {voters} voters would be ready, and {quorum} are needed: \
                 bring the others back first"
            )));
        }
        self.take_token(force).await?;
        self.health.set_draining(true);
        let drain = self.clone();
        self.spawn_tracked_task(async move { drain.transfer_leadership_and_close_clients().await });
        Ok(())
    }

    /// Runs work that must be finished even if the caller goes away. Its result is `None` if the node stopped first.
    pub fn spawn_tracked_task<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        self.tasks.spawn(self.sessions.stopping.clone().run_until_cancelled_owned(work))
    }

    pub async fn join_tasks(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// # Errors
    /// If another node holds it, or the command cannot be committed.
    pub async fn take_token(&self, force: bool) -> Result<(), DrainRefused> {
        match self.store().propose_and_wait(Command::TakeDrain { force }).await.map(|applied| applied.reply) {
            Ok(Reply::Refused(Refusal::DrainHeld(node))) => Err(DrainRefused(self.token_held_message(node))),
            Ok(_) => Ok(()),
            Err(e) => Err(DrainRefused(format!("the drain token could not be obtained: {e}"))),
        }
    }

    fn token_held_message(&self, node: u64) -> String {
        let name = self.store().read(|state| state.node(node)).map_or("another node".to_owned(), |n| n.info.name);
        format!("{name} is being drained or restarted; wait until it is back, or undrain it")
    }

    /// Returns the node to service. Transports that have not been closed yet stay open.
    ///
    /// # Errors
    /// If the process is shutting down, or the command cannot be committed.
    pub async fn undrain(&self) -> Result<(), DrainRefused> {
        if self.sessions.told_to_stop.is_cancelled() {
            return Err(DrainRefused("this node was told to stop; start it again once it has exited".to_owned()));
        }
        let ended = self.store().propose_and_wait(self.store().end_drain_command(self.store().incarnation())).await;
        ended.map_err(|e| DrainRefused(format!("the drain token could not be released: {e}")))?;
        self.health.set_draining(false);
        self.balancers.forget_rejections();
        Ok(())
    }

    pub async fn drain_for_shutdown(&self) {
        self.stop_began.get_or_init(Instant::now);
        self.sessions.told_to_stop.cancel();
        let was_draining = self.health.is_draining();
        self.health.set_draining(true);
        let take_token = async {
            if !was_draining {
                _ = self.store().propose_and_wait(Command::TakeDrain { force: false }).await;
            }
        };
        let leaving_and_token = join(internal::declare_leaving(self.store()), take_token);
        if tokio::time::timeout(DRAIN_TOKEN_TIMEOUT, leaving_and_token).await.is_err() {
            tracing::warn!("the request for the drain token timed out, so this node stops without it");
        }
        // A spare that takes this node's vote preserves the quorum, so `hand_over_vote` warns later in that case.
        if !internal::is_vote_transfer_pending(self.store()) {
            self.warn_if_stop_ends_quorum();
        }

        tokio::select! {
            biased;
            () = self.wait_until_isolated() => self.log_isolated_stop(),
            () = self.transfer_leadership_and_close_clients() => {}
        }
        self.finish_remaining_work().await;
    }

    async fn finish_remaining_work(&self) {
        self.sessions.transports.wait_for_websocket_probes().await;
        self.routes.close.cancel();
        self.routes.in_flight.wait_until_idle().await;
        self.wait_for_handlers().await;
        if let Some(hooks) = &self.chat.hooks {
            hooks.queued.wait_for_current_jobs().await;
        }
    }

    fn log_isolated_stop(&self) {
        if self.health.was_ever_ready() {
            tracing::warn!(
                "stopping without a quorum. The next start records which sessions have lost their connection"
            );
        } else {
            tracing::info!("stopping before this node had any clients");
        }
    }

    /// Keeps a stopping voter running while a spare can still take its vote, for at most `within`.
    pub(crate) async fn hand_over_vote(&self, within: Duration) {
        if tokio::time::timeout(within, internal::wait_for_vote_transfer(self.store())).await.is_err()
            && internal::is_vote_transfer_pending(self.store())
        {
            tracing::warn!(
                "no other node has taken this voter's vote within drain.deadline. Keep its data directory until \
                 \"moim status\" shows it as a learner"
            );
        }
        self.warn_if_stop_ends_quorum();
    }

    /// Warns once if the other voters do not form a majority. Voters that are also stopping count as missing.
    fn warn_if_stop_ends_quorum(&self) {
        let missing = self.store().voters_missing_for_stop().join(", ");
        if self.had_quorum_at_stop() && !missing.is_empty() {
            self.quorum_warning.call_once(|| {
                tracing::warn!(
                    "stopping this node loses the quorum, because other voters are down, stalled or stopping: \
                     {missing}. Messages are refused until a majority of the voters is running again, so keep their \
                     data directories. Run \"moim status --check-all\" before each step of a rollout, or set \
                     node.take-votes on nodes that replace others"
                );
            });
        }
    }

    /// True if the node had recently heard from a leader when it was told to stop.
    fn had_quorum_at_stop(&self) -> bool {
        let since_stop = self.stop_began.get().map_or(Duration::ZERO, Instant::elapsed);
        let silence_max = since_stop + READY_WITHOUT_LEADER_TIMEOUT;
        self.health.time_since_leader_contact().is_some_and(|silence| silence < silence_max)
    }

    /// Waits for the disconnect handlers of departed clients, and then for all other running handlers.
    pub(crate) async fn wait_for_handlers(&self) {
        self.sessions.hub.lifetimes().wait_for_closed_sockets().await;
        self.sessions.hub.work().wait_for_current_jobs().await;
    }

    pub(crate) fn is_app_work_running(&self) -> bool {
        !self.sessions.hub.work().is_idle() || !self.routes.in_flight.is_idle()
    }

    /// Waits until this node has neither a transport nor a quorum. The drain can then be skipped, which makes stopping
    /// a whole cluster quick: nothing can reach the log, and the node's next incarnation ends its sessions anyway.
    async fn wait_until_isolated(&self) {
        let has_lost_leader = || self.health.is_leader_silent();
        let has_stalled = || self.store().has_released_clients(self.store().node());
        let is_cut_off = || has_lost_leader() || has_stalled() || self.store().has_yielded_address();
        let is_isolated = || is_cut_off() && self.sessions.transports.is_empty();
        while !is_isolated() {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    async fn transfer_leadership_and_close_clients(&self) {
        self.store().transfer_leadership().await;
        self.wait_for_balancers().await;
        if !self.is_still_draining() {
            return;
        }
        self.health.stop_admitting();
        self.close_transports().await;
        self.chat.marks.flush(self.store()).await;
        self.sessions.losses.wait_until_committed().await;
    }

    /// Waits until balancers stop sending clients. This takes `drain.delay`, or no time if there are no clients.
    /// Balancers that poll `/readyz` get longer if they need it, provided the deadline leaves time to close all
    /// transports.
    async fn wait_for_balancers(&self) {
        let config::Drain { delay, window, deadline } = self.settings;
        let detection_time = self.balancers.time_to_detect_unready().min(deadline.saturating_sub(window));
        let has_drained_less_than = |time| self.health.draining_since().is_some_and(|since| since.elapsed() < time);
        let has_clients = || !self.sessions.transports.is_empty();
        while has_drained_less_than(detection_time) || (has_drained_less_than(delay) && has_clients()) {
            let longest_wait = delay.max(detection_time);
            tokio::time::sleep(DRAIN_POLL_INTERVAL.min(longest_wait)).await;
        }
    }

    /// False once the node is back in service, in which case the remaining transports stay open.
    fn is_still_draining(&self) -> bool {
        self.health.is_draining() || self.sessions.told_to_stop.is_cancelled()
    }

    async fn wait_until_undrained(&self) {
        while self.is_still_draining() {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// The deadline for the application to finish its work for a client whose close begins now.
    fn handler_deadline(&self) -> Instant {
        self.stop_began.get().copied().unwrap_or_else(Instant::now) + self.settings.handler_timeout()
    }

    /// Closes every transport, and releases everything that this node proxies.
    async fn close_transports(&self) {
        let _closing_guard = self.closing.lock().await;
        let clients = &self.sessions.clients;
        let mut close_tasks = JoinSet::new();
        let mut closing_ids = HashSet::new();
        // Each transport is closed once, so that its client is notified only once, however long closing takes.
        let mut begin_close = |transport: Transport| {
            if closing_ids.insert(transport.id()) {
                let close = self.sessions.close_after_handlers(&self.owners, &transport, self.handler_deadline());
                close_tasks.spawn(close);
            }
        };
        let in_order = self.clients_in_close_order();

        // Only pace the closes if the clients have another node to go to. A lone node closes them all at once below.
        let has_other_nodes = !self.sessions.hub.others().is_empty();
        if has_other_nodes {
            self.proxy.release_polls().await;
            let deadline = || self.stop_began.get().map(|began| *began + last_notice_time(&self.settings));
            let due = paced(&self.sessions, in_order, self.settings.window, deadline);
            let mut due = pin!(due.take_until(self.wait_until_undrained()));
            while let Some(client) = due.next().await {
                match client {
                    _ if client.is_closed() => {}
                    DrainedClient::Local(transport) => begin_close(transport),
                    DrainedClient::ProxiedToOtherNode(websocket) => websocket.release(),
                }
            }
        }

        // Close the rest, including clients that were still connecting when the drain began.
        while self.is_still_draining() && !clients.is_empty() {
            for client in clients.all() {
                begin_close(client.transport);
            }
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
        while close_tasks.join_next().await.is_some() {}
        self.release_proxied_clients_until_none_remain().await;
    }

    fn clients_in_close_order(&self) -> Vec<DrainedClient> {
        let mut transports: Vec<_> = self.sessions.clients.all().into_iter().map(|client| client.transport).collect();
        transports.retain(|transport| !transport.is_closed());
        shuffle(&mut transports);
        // Transports that another node proxies to this one come first.
        transports.sort_by_key(|transport| !transport.is_proxied());
        let outbound = self.proxy.websockets();
        tracing::info!(transports = transports.len(), passing = outbound.len(), "moving all clients to other nodes");
        let outbound = outbound.into_iter().map(DrainedClient::ProxiedToOtherNode);
        outbound.chain(transports.into_iter().map(DrainedClient::Local)).collect()
    }

    /// This has a deadline, because a balancer that notices the drain late or never keeps sending connections. A
    /// WebSocket may stay until `handler_timeout`, so that its handlers on the other node can finish.
    async fn release_proxied_clients_until_none_remain(&self) {
        let deadline = Instant::now() + self.settings.delay + DRAIN_NOTICE_PERIOD + SOCKET_FLUSH_TIMEOUT;
        let handler_deadline = self.handler_deadline();
        let handlers_may_run =
            || self.owners.run_application() && self.proxy.websocket_count() > 0 && Instant::now() < handler_deadline;
        let has_time_left = || Instant::now() < deadline || handlers_may_run();
        while self.is_still_draining() && !self.proxy.is_empty() && has_time_left() {
            let all_at_once = iter::repeat_with(Instant::now);
            self.proxy.drain(all_at_once).await;
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}

/// How long after the stop the last client's close must begin, with its drain notice, to end by `drain.deadline`.
pub(super) fn last_notice_time(settings: &config::Drain) -> Duration {
    settings.handler_timeout().saturating_sub(DRAIN_NOTICE_PERIOD)
}

pub(super) fn shuffle<T>(items: &mut [T]) {
    for last in (1..items.len()).rev() {
        items.swap(last, random_u32() as usize % (last + 1));
    }
}

fn random_u32() -> u32 {
    // The transports are simply not shuffled if there are no random numbers.
    getrandom::u32().unwrap_or(0)
}
