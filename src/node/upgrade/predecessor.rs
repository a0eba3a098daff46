//! The old process's reversible steps in an upgrade in place: it checks that it can upgrade, and pauses its clients.

mod exec;

use std::{
    iter,
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use futures_util::future::join_all;
use moim_raft::Ticket;
use tokio::{
    net::TcpListener,
    sync::mpsc,
    time::{Instant, sleep, timeout, timeout_at},
};

pub use self::exec::PendingUpgradeExec;
use super::{
    UpgradeRefused, UpgradeResponder,
    admin_port::ResumeAdminPortOnDrop,
    preflight::{NOT_REPLACEABLE, run_preflight},
    program_check_and_exec::UpgradableProgram,
    successor_record::RollbackProgramFiles,
    successor_settings::SuccessorSettings,
};
use crate::{
    client::{Transport, pending_work_tracker::JobGuard},
    node::Node,
    session::{
        graceful_close,
        upgrade::{ClientKeptInUpgrade, UNKEPT_CLIENT_CLOSE_TIMEOUT, close_unkept_client},
    },
};

/// How long connecting clients have to enter their namespaces.
const PENDING_CONNECTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for committing one command. With a slower log, the clients would be paused for too long.
const UPGRADE_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a checkpoint before the pause, which leaves less to write at shutdown. Writing continues afterwards.
const EARLY_CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a client has for each step of being paused. Twice the measured commit latency is added to this.
const CLIENT_PAUSE_STEP_TIMEOUT: Duration = Duration::from_millis(250);
/// Timeout for the application's handlers and requests. The operator and new clients wait meanwhile.
const APP_WORK_TIMEOUT: Duration = Duration::from_secs(7);
/// Timeout for admin requests that began during the upgrade. A deletion may take minutes, so the upgrade is refused.
const LATE_ADMIN_REQUESTS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the requests and WebSocket probes in flight when the upgrade begins. Everyone is served meanwhile.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for an operator's upgrade request. An upgrade that takes longer to pause its clients is abandoned, because
/// the operator has then been told of a failure.
pub const UPGRADE_START_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the other nodes to report whether they can keep proxied WebSockets.
const UPGRADE_PEER_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const UPGRADE_PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(5);
const UNPACED_CLOSES_WARNING_THRESHOLD: usize = 200;

/// Waits until an operator requests an upgrade and every client is paused for it. Refuses all requests if no binary can
/// replace this process.
pub async fn await_upgrade_and_pause(
    node: &Node,
    mut requests: mpsc::Receiver<UpgradeResponder>,
    listener: Weak<TcpListener>,
) -> NodePausedForUpgrade<'_> {
    loop {
        let (Some(responder), Some(listener)) = (requests.recv().await, listener.upgrade()) else {
            return std::future::pending().await;
        };
        let begun = match &node.upgrade.program {
            Some(program) => NodePausedForUpgrade::begin(node, program, listener).await,
            None => Err(UpgradeRefused::NeedsRestart(NOT_REPLACEABLE.to_owned())),
        };
        match begun {
            Ok(paused) => {
                // An error means that the operator has disconnected.
                _ = responder.send(Ok(()));
                return paused;
            }
            Err(refused) => {
                tracing::warn!("not upgraded in place: {refused}");
                _ = responder.send(Err(refused));
            }
        }
    }
}

/// A node whose clients are paused. Dropping this value resumes them, and undoes the other preparations.
pub struct NodePausedForUpgrade<'a> {
    node: &'a Node,
    program: UpgradableProgram,
    listener: Arc<TcpListener>,
    clients: Vec<ClientKeptInUpgrade>,
    step_timeout: Duration,
    /// When this node stopped reading from its clients.
    silent_since: SystemTime,
    closed_count: usize,
    /// This binary and its settings. `None` if the successor is an earlier version that cannot roll back.
    rollback_files: Option<RollbackProgramFiles>,
    /// True if the successor and all other nodes can keep proxied WebSockets and polling sessions.
    keeps_proxied_and_polling: bool,
    webhook_pause: Option<JobGuard>,
    resume_admin_port: ResumeAdminPortOnDrop<'a>,
    /// Set once the upgrade can no longer be undone, after which dropping this value resumes nothing.
    is_final: bool,
}

impl<'a> NodePausedForUpgrade<'a> {
    /// Runs the checks, lets the application's work finish, and pauses the clients. After an error, the clients are
    /// served as before.
    #[expect(clippy::disallowed_methods, reason = "measures the silence of an upgrade, which is only shown")]
    async fn begin(
        node: &'a Node,
        program: &UpgradableProgram,
        listener: Arc<TcpListener>,
    ) -> Result<Self, UpgradeRefused> {
        let requested_at = Instant::now();
        node.upgrade.wait_until_resumed().await;
        let resume_admin_port = node.upgrade.admin_port.wind_down();
        let (webhook_pause, admin_requests, ()) = tokio::join!(
            node.webhook.pause(IN_FLIGHT_TIMEOUT),
            wait_for_admin_requests(node, IN_FLIGHT_TIMEOUT),
            node.sessions.transports.wait_for_websocket_probes_within(IN_FLIGHT_TIMEOUT),
        );
        let deadline = Instant::now() + APP_WORK_TIMEOUT;

        ensure_ready_for_upgrade(node)?;
        admin_requests?;
        let in_place = true;
        let capabilities = run_preflight(node, program, in_place).await?;
        program.check_can_take_over(&capabilities)?;
        let next_settings = capabilities.settings;
        if let Some(next) = &next_settings {
            let changed_admin_address = (next.admin != node.config.admin).then_some(next.admin);
            node.upgrade.next_admin_address.send_replace(changed_admin_address);
        }
        // Only a successor that reports its settings is recent enough to roll back.
        let rollback_files = if next_settings.is_some() { Some(capture_rollback_files(node)?) } else { None };
        take_drain_token(node).await?;

        let keeps_proxied_and_polling = can_keep_proxied_and_polling(node, next_settings.as_ref()).await;
        // From here on, an early return drops `paused`, undoing the preparations.
        let mut paused = Self {
            node,
            program: program.clone(),
            listener,
            clients: Vec::new(),
            step_timeout: CLIENT_PAUSE_STEP_TIMEOUT,
            silent_since: SystemTime::now(),
            closed_count: 0,
            rollback_files,
            keeps_proxied_and_polling,
            webhook_pause: Some(webhook_pause),
            resume_admin_port,
            is_final: false,
        };

        prepare_for_pause(node, deadline).await;
        paused.step_timeout += measure_commit_latency(node).await? * 2;

        // Wait for handlers while connections are still accepted, because polling clients need that to get their acks.
        let mut busy_transports = node.sessions.transports.all();
        busy_transports.retain(|transport| !transport.app_work().handlers.is_idle());
        let handlers_and_acks = join_all(busy_transports.iter().map(graceful_close::wait_for_handlers_and_acks));
        tokio::try_join!(
            wait_for_app_work(deadline, handlers_and_acks),
            wait_for_admin_requests(node, LATE_ADMIN_REQUESTS_TIMEOUT)
        )?;

        paused.stop_accepting().await;
        wait_for_app_work(deadline, node.drain.routes.in_flight.wait_until_idle()).await?;
        paused.close_unkept_clients(deadline).await;
        wait_for_app_work(deadline, node.drain.wait_for_handlers()).await?;

        paused.silent_since = SystemTime::now();
        tracing::info!(
            clients = paused.clients.len(),
            "upgrading in place: waiting until the answers to all clients are written"
        );
        paused.pause_clients(deadline).await?;
        wait_for_app_work(deadline, node.drain.wait_for_handlers()).await?;
        let keeps_admin_port =
            next_settings.is_some_and(|next| next.keeps_admin_port && next.admin == node.config.admin);
        node.upgrade.admin_port.pause(keeps_admin_port);
        wait_for_admin_requests(node, LATE_ADMIN_REQUESTS_TIMEOUT).await?;

        // If the quorum was lost meanwhile, no command would complete and the successor could not resume the clients.
        ensure_ready_for_upgrade(node)?;
        if paused.is_too_slow() || requested_at.elapsed() >= UPGRADE_START_TIMEOUT {
            return Err(upgrade_too_slow_error());
        }
        Ok(paused)
    }

    /// True if no client could be paused, and at least one timed out. Clients that are still connecting do not count:
    /// a client that waits for a worker or hook is late on any machine, and this upgrade may be the fix.
    fn is_too_slow(&self) -> bool {
        let any_paused = self.clients.iter().any(|client| client.is_paused);
        let any_late = self.clients.iter().any(|client| client.is_late && !client.transport().is_connecting());
        any_late && !any_paused
    }

    /// Leaves new connections in the kernel's queue, once the accepted clients no longer need any.
    async fn stop_accepting(&self) {
        let Node { sessions, upgrade, .. } = self.node;
        upgrade.accept_switch.send_replace(false);
        self.wait_for_connects().await;
        // A probing client switches only after its last poll and post, and one of these may be in that queue.
        if sessions.transports.has_websocket_probes() {
            upgrade.accept_switch.send_replace(true);
            sessions.transports.wait_for_websocket_probes().await;
            upgrade.accept_switch.send_replace(false);
            self.wait_for_connects().await;
        }
    }

    /// Waits until newly accepted clients have entered their namespaces and settled on their transports.
    async fn wait_for_connects(&self) {
        let Node { sessions, upgrade, .. } = self.node;
        // Polling clients cannot finish connecting, because each of their requests may need a new connection.
        let is_connecting = |transport: &Transport| transport.is_websocket() && !sessions.clients.contains(transport);
        let deadline = Instant::now() + PENDING_CONNECTS_TIMEOUT;
        loop {
            sessions.refusal_holds.release_connects();
            // Sleep first, because the client port may still accept one more connection.
            sleep(UPGRADE_PAUSE_POLL_INTERVAL).await;
            let all_have_transports = upgrade.new_connections.is_empty() && !sessions.transports.has_websocket_probes();
            let are_settled = || all_have_transports && !sessions.transports.all().iter().any(is_connecting);
            if Instant::now() > deadline || are_settled() {
                return;
            }
        }
    }

    /// Collects the clients that can be kept, and closes the rest as in a drain.
    async fn close_unkept_clients(&mut self, deadline: Instant) {
        let Node { sessions, owners, proxy, .. } = self.node;
        let mut closing = Vec::new();
        for transport in sessions.transports.all() {
            let client = sessions.clients.of(&transport);
            match ClientKeptInUpgrade::new(owners, &client, self.keeps_proxied_and_polling) {
                Some(kept) => self.clients.push(kept),
                None => closing.push(close_unkept_client(owners, client, self.step_timeout, deadline)),
            }
        }

        // A WebSocket that this node encrypts is never kept, because its TLS keys are lost with the process.
        let unkept_proxied_count =
            || if self.keeps_proxied_and_polling { proxy.tls_websocket_count() } else { proxy.websocket_count() };
        self.closed_count = closing.len() + unkept_proxied_count();
        // These closes cannot be paced: the node stays ready, so the clients would return before it is replaced.
        if self.closed_count > UNPACED_CLOSES_WARNING_THRESHOLD {
            tracing::warn!(
                connections = self.closed_count,
                "an upgrade in place cannot keep these connections, and closes them all at once. The usual causes are \
                 TLS terminated by moim, and Rust handlers. A rolling restart moves such clients gradually"
            );
        }

        let close_proxied = async {
            if self.keeps_proxied_and_polling {
                proxy.drain_non_inheritable().await;
            } else {
                let all_at_once = iter::repeat_with(Instant::now);
                proxy.drain(all_at_once).await;
            }
            while unkept_proxied_count() > 0 {
                sleep(UPGRADE_PAUSE_POLL_INTERVAL).await;
            }
        };
        // Clients that remain after this are cut when the process is replaced.
        _ = tokio::join!(join_all(closing), timeout(UNKEPT_CLIENT_CLOSE_TIMEOUT, close_proxied));
        sessions.transports.wait_for_websocket_probes().await;
    }

    async fn pause_clients(&mut self, deadline: Instant) -> Result<(), UpgradeRefused> {
        let Node { sessions, owners, chat, .. } = self.node;
        let step_timeout = self.step_timeout;
        join_all(self.clients.iter_mut().map(|client| client.stop_reading(step_timeout))).await;
        if let Some(hooks) = &chat.hooks {
            // Queued events may start their hook requests until the cutoff that `prepare_for_pause` has set.
            _ = timeout_at(hooks.cutoff().unwrap_or(deadline), hooks.queued.wait_until_idle()).await;
            wait_for_app_work(deadline, hooks.in_flight.wait_until_idle()).await?;
            // Give the events that are still queued time to fail, which they do without a request.
            _ = timeout(step_timeout, hooks.queued.wait_until_idle()).await;
        }
        join_all(self.clients.iter_mut().map(|client| client.pause(&sessions.clients, owners, step_timeout))).await;
        // Read marks that miss the timeout are lost, as after a crash.
        _ = timeout(step_timeout, chat.marks.flush(&chat.store)).await;
        // Clients whose session end misses the timeout stay online until `presence.grace` expires.
        _ = timeout(step_timeout, self.wait_for_session_ends()).await;
        Ok(())
    }

    /// Waits until the log has ended every session whose client has left, since the successor will not know them.
    async fn wait_for_session_ends(&self) {
        let clients = &self.node.sessions.clients;
        while clients.all().iter().flat_map(|client| &client.seats).any(|seat| seat.has_ended()) {
            sleep(UPGRADE_PAUSE_POLL_INTERVAL).await;
        }
    }
}

impl Drop for NodePausedForUpgrade<'_> {
    fn drop(&mut self) {
        if self.is_final {
            return;
        }
        self.node.chat.growth.set_log_rate_suspended(false);
        if let Some(hooks) = &self.node.chat.hooks {
            hooks.set_cutoff(None);
        }
        self.clients.iter().for_each(|client| client.resume());
        self.node.upgrade.accept_switch.send_replace(true);
        let Node { store, health, .. } = self.node;
        // Release the drain token, unless an operator has begun a drain meanwhile, which needs it.
        if !health.is_draining() {
            store.propose(store.end_drain_command(store.incarnation()), Ticket::fire_and_forget());
        }
    }
}

fn capture_rollback_files(node: &Node) -> Result<RollbackProgramFiles, UpgradeRefused> {
    RollbackProgramFiles::current(&node.config)
        .map_err(|error| UpgradeRefused::NotNow(format!("a rollback cannot be prepared: {error}")))
}

async fn can_keep_proxied_and_polling(node: &Node, next_settings: Option<&SuccessorSettings>) -> bool {
    let has_encrypted_tunnels = node.config.cluster_secret_file.is_some();
    let successor_keeps_them =
        next_settings.is_some_and(|next| next.keeps_all_kinds && (next.keeps_pipes || !has_encrypted_tunnels));
    successor_keeps_them && node.store.can_park_tunnels(UPGRADE_PEER_REPLY_TIMEOUT).await
}

/// Does the store's slow work while clients are still served, and lets their pending events finish by `deadline`.
async fn prepare_for_pause(node: &Node, deadline: Instant) {
    node.store.transfer_leadership().await;
    // The result can be ignored, because a failed checkpoint stops the node anyway.
    _ = timeout(EARLY_CHECKPOINT_TIMEOUT, node.store.checkpoint()).await;
    node.chat.growth.set_log_rate_suspended(true);
    if let Some(hooks) = &node.chat.hooks {
        // No hook request starts after the cutoff. The margin lets a request that starts just before it meet the
        // deadline, unless `hook.timeout` is long.
        let margin = (hooks.timeout() + CLIENT_PAUSE_STEP_TIMEOUT).min(APP_WORK_TIMEOUT / 2);
        hooks.set_cutoff(Some(deadline - margin));
    }
}

/// Times one commit, by taking the drain token that this node already holds.
async fn measure_commit_latency(node: &Node) -> Result<Duration, UpgradeRefused> {
    let started = Instant::now();
    timeout(UPGRADE_COMMIT_TIMEOUT, take_drain_token(node)).await.unwrap_or_else(|_| Err(upgrade_too_slow_error()))?;
    Ok(started.elapsed())
}

/// Waits for the application's work until `deadline`. Work that is already done succeeds even after the deadline.
async fn wait_for_app_work(deadline: Instant, work: impl Future) -> Result<(), UpgradeRefused> {
    let why = "this app's handlers or requests are still running; try again later, or restart the node, which waits \
        for them up to drain.deadline";
    timeout_at(deadline, work).await.map(drop).map_err(|_| UpgradeRefused::NotNow(why.to_owned()))
}

async fn wait_for_admin_requests(node: &Node, within: Duration) -> Result<(), UpgradeRefused> {
    let why = "it is deleting a room or a user, sending a backup, or serving another slow admin request; try again \
        when that has finished";
    timeout(within, node.upgrade.admin_port.wait_for_current_jobs())
        .await
        .map_err(|_| UpgradeRefused::NotNow(why.to_owned()))
}

fn upgrade_too_slow_error() -> UpgradeRefused {
    UpgradeRefused::NotNow("the log, or this machine, is too slow now; try again later".to_owned())
}

fn ensure_ready_for_upgrade(node: &Node) -> Result<(), UpgradeRefused> {
    // The next process could not know that these clients have to reconnect.
    if node.upgrade.has_leaving_clients() {
        let why = "clients are still reconnecting after its last upgrade; try again when they have left";
        return Err(UpgradeRefused::NotNow(why.to_owned()));
    }
    match node.health.not_ready_reasons().into_iter().next() {
        None => Ok(()),
        Some(reason) => Err(UpgradeRefused::NotNow(format!("{}; upgrade it when it is ready", reason.why))),
    }
}

/// Takes the cluster's single drain token, so that no other node leaves meanwhile. The successor releases it when it is
/// ready.
async fn take_drain_token(node: &Node) -> Result<(), UpgradeRefused> {
    let force = false;
    node.drain.take_token(force).await.map_err(|refused| UpgradeRefused::NotNow(refused.0))
}
