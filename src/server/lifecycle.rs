//! A node's lifecycle: start its parts in order, run until something stops it, and stop the parts in reverse order.
//!
//! ```text
//! start: listeners ─▶ store ─▶ (in a cluster, caught up, started) ─▶ namespaces, player ─▶ ready
//! stop:  drain ─▶ client port ─▶ tasks ─▶ store
//! ```
//!
//! Invariants:
//! - No handshake is accepted before the namespaces are registered and the node has caught up, or after balancers have
//!   had time to notice a drain.
//! - Every task has an owner that waits for it.
//! - A node that can no longer keep its guarantees exits with an error.

mod start;

use std::sync::{Arc, Weak};

use axum::Router;
use futures_util::{FutureExt, future::BoxFuture};
use moim_raft::{Error, Result};
use sd_notify::NotifyState;
use tokio::{
    net::TcpListener,
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use self::start::NodeTasks;
use super::{
    exit_reason::{Ended, ExitReason, store_error_to_exit},
    store_runtime::StoreRuntime,
    systemd::{self, notify_systemd},
};
use crate::{
    client::pending_work_tracker::JobGuard,
    config::{Config, ExplicitDefaults, FullConfig},
    handlers::Handlers,
    node::{
        Node,
        loaded_settings::LoadedSettings,
        ports::NodeListeners,
        upgrade::{
            self, InPlaceUpgradeContext, InheritedState, UpgradeResponder, program_check_and_exec::UpgradableProgram,
        },
    },
    socketio::service,
};

pub struct NodeLauncher {
    pub config: FullConfig,
    pub defaults: ExplicitDefaults,
    pub handlers: Handlers,
    pub loaded: LoadedSettings,
    pub ports: NodeListeners,
    /// The application's routes on the client port, which replace the chat page.
    pub app: Option<Router>,
    /// The binary that may replace this process in an upgrade in place.
    pub program: Option<UpgradableProgram>,
    /// Connections inherited from the previous process.
    pub from_predecessor: Option<InheritedState>,
}

/// Runs a node with the chat and these handlers until `shutdown`, then drains and stops it within `drain.deadline`.
///
/// # Errors
/// `Refused` if the settings are invalid, and `Fatal` if the node can no longer keep its guarantees.
pub async fn run(
    config: Config,
    handlers: Handlers,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<ExitReason> {
    run_in_place(config, handlers, shutdown, std::future::pending(), None).await?.into_exit_reason()
}

/// Like [`run`], for a process that can be [upgraded in place](crate::node::upgrade). If `hurry` completes, the drain
/// is cut short and the remaining clients are disconnected.
///
/// # Errors
/// The same as for [`run`].
pub async fn run_in_place(
    config: Config,
    handlers: Handlers,
    shutdown: impl Future<Output = ()> + Send + 'static,
    hurry: impl Future<Output = ()> + Send + 'static,
    in_place: Option<InPlaceUpgradeContext>,
) -> Result<Ended> {
    run_with_explicit_defaults(config.into(), ExplicitDefaults::default(), handlers, shutdown, hurry, in_place).await
}

/// Like [`run_in_place`], for a node with settings that were explicitly set to their defaults.
///
/// # Errors
/// The same as for [`run`].
pub async fn run_with_explicit_defaults(
    mut config: FullConfig,
    defaults: ExplicitDefaults,
    handlers: Handlers,
    shutdown: impl Future<Output = ()> + Send + 'static,
    hurry: impl Future<Output = ()> + Send + 'static,
    in_place: Option<InPlaceUpgradeContext>,
) -> Result<Ended> {
    config.fill_access_defaults();
    let loaded = LoadedSettings::new(&config, &handlers).map_err(Error::refused)?;
    let (program, from_predecessor) = match in_place {
        Some(InPlaceUpgradeContext { program, legacy: inheritance }) => (Some(program), inheritance),
        None => (None, None),
    };
    let client = from_predecessor.as_ref().and_then(|inheritance| inheritance.client_listener_at(config.client));
    let admin = from_predecessor.as_ref().and_then(|inheritance| inheritance.admin_listener_at(config.admin));
    let ports = NodeListeners::open(&config, client, admin)?;
    let launcher = NodeLauncher { config, defaults, handlers, loaded, ports, app: None, program, from_predecessor };
    launcher.run(shutdown.boxed(), hurry.boxed()).await
}

struct RunningNode {
    node: Arc<Node>,
    store_runtime: StoreRuntime,
    tasks: NodeTasks,
    /// Finishes only with an error.
    player_task: AbortOnDropHandle<Error>,
    upgrade_requests: mpsc::Receiver<UpgradeResponder>,
    listener: Weak<TcpListener>,
    service: service::ClientPortService,
    /// Connections inherited from the previous process, which takes them back in a rollback.
    inheritance: Option<InheritedState>,
}

impl NodeLauncher {
    pub fn run(
        self,
        shutdown: BoxFuture<'static, ()>,
        hurry: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<Ended>> {
        let run = async {
            let handlers = self.handlers.clone();
            handlers.report_node_failure(None);
            let _watchdog = AbortOnDropHandle::new(tokio::spawn(systemd::feed_systemd_watchdog()));
            let defaults_check = Arc::new(self.defaults_check());
            let outcome = match self.start_node(defaults_check.clone()).await {
                Ok(running) => running.run(shutdown, hurry).await,
                // The settings are at fault, and not the data directory.
                Err(error) if defaults_check.has_refused() => Err(error),
                Err(error) => store_error_to_exit(error),
            };
            handlers.report_node_failure(Ended::failure_reason(&outcome));
            outcome
        };
        run.boxed()
    }
}

impl RunningNode {
    /// Serves until an upgrade, a shutdown or a failure, and then stops the node's parts.
    async fn run(self, mut shutdown: BoxFuture<'static, ()>, hurry: BoxFuture<'static, ()>) -> Result<Ended> {
        let Self { node, store_runtime, tasks, mut player_task, upgrade_requests, listener, service, inheritance } =
            self;
        // Reading a damaged checkpoint makes a task panic. The store's error then explains more than the panic does.
        let panic_cause =
            |panic| node.store.wait_for_fatal_error().now_or_never().unwrap_or_else(|| Error::fatal(panic));

        let outcome = tokio::select! {
            paused = upgrade::await_upgrade_and_pause(&node, upgrade_requests, listener) => {
                Ok(Ended::Upgrade(paused.detach_clients(&service).await))
            }
            error = node.store.wait_for_fatal_error() => store_error_to_exit(error),
            why = node.upgrade.wait_for_rollback_reason() => Err(Error::fatal(why)),
            error = &mut player_task => Err(error.unwrap_or_else(panic_cause)),
            // The node keeps serving during the drain, so it can still fail.
            () = &mut shutdown => tokio::select! {
                _webhook_pause = drain_with_deadline(&node) => {
                    // Cancel this before the pause is dropped, so that the webhook starts no further batch.
                    node.sessions.stopping.cancel();
                    Ok(Ended::Exit(ExitReason::Shutdown))
                }
                () = hurry => {
                    tracing::warn!(
                        "received a second signal, stopping immediately. The remaining clients are disconnected"
                    );
                    Ok(Ended::Exit(ExitReason::Shutdown))
                }
                error = node.store.wait_for_fatal_error() => store_error_to_exit(error),
                error = &mut player_task => Err(error.unwrap_or_else(panic_cause)),
            },
        };

        // Whatever the outcome, stop the node's parts in reverse order.
        drop(service);
        node.health.set_stopping();
        // systemd kills a process that reports `Stopping`, even if it then execs another binary.
        let is_final_exit = match &outcome {
            Ok(Ended::Upgrade(_)) => false,
            Ok(Ended::Exit(ExitReason::Shutdown)) => true,
            Ok(Ended::Exit(_)) | Err(_) => {
                let can_roll_back = inheritance.is_some_and(|inheritance| inheritance.can_roll_back());
                !can_roll_back
            }
        };
        if is_final_exit {
            notify_systemd(NotifyState::Stopping);
        }

        // A drain cancels `told_to_stop` at its start and `stopping` at its end, but there may have been no drain.
        node.sessions.told_to_stop.cancel();
        node.sessions.stopping.cancel();

        tasks.stop_and_join().await;
        node.sessions.transports.wait_for_websocket_upgrades().await;
        node.proxy.close().await;
        node.drain.join_tasks().await;
        let store_closed = node.store.close().await;
        if !player_task.is_finished() {
            player_task.abort();
            _ = player_task.await;
        }
        // In an upgrade or a rollback, the next process takes over the connections.
        if is_final_exit {
            node.break_reference_cycles();
        }
        drop(store_runtime);
        tracing::info!("moim has stopped");

        if node.store.is_removed() {
            // A removed node must not be restarted, even if it stopped for another reason.
            return store_closed.map(|()| Ended::Exit(ExitReason::Removed));
        }
        let ended = outcome?;
        store_closed?;
        match ended {
            // A shutdown was requested after the upgrade had begun.
            Ended::Upgrade(_) if shutdown.now_or_never().is_some() => Ok(Ended::Exit(ExitReason::Shutdown)),
            ended => Ok(ended),
        }
    }
}

/// Moves all clients and the vote to other nodes, and finishes deletions, within `drain.deadline`. The returned guard
/// keeps the webhook paused.
async fn drain_with_deadline(node: &Node) -> JobGuard {
    let began = Instant::now();
    if timeout(node.config.drain.deadline, node.drain.drain_for_shutdown()).await.is_err() {
        if node.drain.is_app_work_running() {
            tracing::warn!(
                "this app's handlers or requests are still running at drain.deadline. The node stops without them"
            );
        } else {
            tracing::warn!("moving the clients took longer than drain.deadline. The remaining ones are disconnected");
        }
    }
    let time_left = node.config.drain.deadline.saturating_sub(began.elapsed());
    let finish_deletions = async {
        if timeout(time_left, node.operations.deletions.wait_until_idle()).await.is_err() {
            tracing::warn!("a deletion is still running at drain.deadline. Request it again to finish it");
        }
    };
    let (webhook_pause, (), ()) =
        tokio::join!(node.webhook.pause(time_left), node.drain.hand_over_vote(time_left), finish_deletions);
    webhook_pause
}
