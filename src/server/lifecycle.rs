//! The lifecycle of a node: starts its parts in order, waits until something ends it, and stops the parts in reverse
//! order.
//!
//! ```text
//! listeners ─▶ store ─▶ (in a cluster, caught up, started) ─▶ namespaces, player ─▶ ready
//! drain ─▶ client port ─▶ tasks ─▶ store
//! ```
//!
//! Invariants:
//! - No handshake is accepted before the namespaces are registered and the node has caught up, or after balancers had
//!   time to notice a drain.
//! - Every task has an owner that waits for it.
//! - A node that can no longer keep its guarantees exits with an error.

use std::sync::{Arc, Weak};

use axum::Router;
use futures_util::{FutureExt, future::BoxFuture};
use moim_raft::{Error, Feeds, Result, disk::address_file, resolver};
use sd_notify::NotifyState;
use tokio::{
    net::TcpListener,
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use super::{
    exit_reason::{Ended, ExitReason, store_error_to_exit},
    store_runtime::StoreRuntime,
    systemd::{self, notify_systemd},
};
use crate::{
    admin,
    chat::app::session_end_dispatch::run_session_end_handlers,
    client,
    client::{ConnectionSources, pending_work_tracker::JobGuard},
    config::{Config, ExplicitDefaults, FullConfig},
    handlers::Handlers,
    limits::file_descriptors,
    node::{
        Node,
        loaded_settings::LoadedSettings,
        ports,
        ports::NodeListeners,
        upgrade,
        upgrade::{
            InPlaceUpgradeContext, InPlaceUpgradeState, InheritedState, UpgradeResponder,
            program_check_and_exec::UpgradableProgram,
        },
        wiring::store_config,
    },
    observe::metrics::PortCertificateExpiry,
    socketio::service,
    tls::{PortTls, peer::PeerTls},
    web,
};

/// Maximum number of inherited connections that are queued to be served.
const INHERITED_ACCEPT_QUEUE_MAX: usize = 64;

/// Everything that a node is started with.
pub struct NodeLauncher {
    pub config: FullConfig,
    pub defaults: ExplicitDefaults,
    pub handlers: Handlers,
    pub loaded: LoadedSettings,
    pub ports: NodeListeners,
    /// The application's routes on the client port, instead of the chat page.
    pub app: Option<Router>,
    /// The program that may replace this process.
    pub program: Option<UpgradableProgram>,
    /// Connections inherited from the predecessor.
    pub from_predecessor: Option<InheritedState>,
}

/// Runs a node with the chat and these handlers until `shutdown`, then drains and stops it within `drain.deadline`.
///
/// # Errors
/// `Refused` for settings that cannot be used; `Fatal` when the node can no longer keep its guarantees.
pub async fn run(
    config: Config,
    handlers: Handlers,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<ExitReason> {
    run_in_place(config, handlers, shutdown, std::future::pending(), None).await?.into_exit_reason()
}

/// The same as [`run`], for a process that can be [upgraded in place](crate::node::upgrade). The drain ends when
/// `hurry` completes: clients that are still connected then are cut off.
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

/// The same as [`run_in_place`], for a node that was given these defaults.
///
/// # Errors
/// The same as for [`run`].
pub async fn run_with_explicit_defaults(
    config: FullConfig,
    defaults: ExplicitDefaults,
    handlers: Handlers,
    shutdown: impl Future<Output = ()> + Send + 'static,
    hurry: impl Future<Output = ()> + Send + 'static,
    in_place: Option<InPlaceUpgradeContext>,
) -> Result<Ended> {
    let loaded = LoadedSettings::new(&config, &handlers).map_err(Error::refused)?;
    let (program, inheritance) = in_place.map(|InPlaceUpgradeContext { program, legacy }| (program, legacy)).unzip();
    let from_predecessor = inheritance.flatten();
    let ports = NodeListeners::open(
        &config,
        from_predecessor.as_ref().and_then(|inheritance| inheritance.client_listener_at(config.client)),
    )?;
    let launcher = NodeLauncher { config, defaults, handlers, loaded, ports, app: None, program, from_predecessor };
    launcher.run(shutdown.boxed(), hurry.boxed()).await
}

/// A node that has started.
struct RunningNode {
    node: Arc<Node>,
    store_runtime: StoreRuntime,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// Ends with an error only.
    serving: AbortOnDropHandle<Error>,
    /// Receives the upgrade requests of operators.
    upgrade_requests: mpsc::Receiver<UpgradeResponder>,
    listener: Weak<TcpListener>,
    service: service::ClientPortService,
    /// Connections inherited from the predecessor, which gets them back in a rollback.
    inheritance: Option<InheritedState>,
}

impl NodeLauncher {
    /// Runs the node until `shutdown`, then drains and stops it. The drain ends when `hurry` completes.
    pub fn run(
        self,
        shutdown: BoxFuture<'static, ()>,
        hurry: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<Ended>> {
        let run = async {
            let handlers = self.handlers.clone();
            handlers.report_node_failure(None);
            let _watchdog = AbortOnDropHandle::new(tokio::spawn(systemd::feed_systemd_watchdog()));
            let outcome = match self.start_node().await {
                Ok(running) => running.run(shutdown, hurry).await,
                Err(error) => store_error_to_exit(error),
            };
            handlers.report_node_failure(Ended::failure_reason(&outcome));
            outcome
        };
        run.boxed()
    }

    /// # Errors
    /// `Refused` if the data folder cannot be used.
    async fn start_node(self) -> Result<RunningNode> {
        let Self { config, defaults, handlers, loaded, ports, app, program, from_predecessor } = self;
        let LoadedSettings {
            auth,
            credentials,
            hooks,
            webhook,
            origins,
            proxies,
            operators,
            tls,
            admin_tls,
            peer_tls,
            secret,
            namespaces,
        } = loaded;
        // The store alone opens about a hundred files.
        file_descriptors::raise_file_limit_quietly();
        let listener = Arc::new(ports::into_tokio_listener(ports.client)?);
        let admin_port = ports::into_tokio_listener(ports.admin)?;
        let certificates = peer_tls.as_ref().map(PeerTls::certificates).unwrap_or_default();
        let config_of_store = store_config(&config, &defaults, secret, certificates);
        let known_addresses = address_file::read(&config.data);
        resolver::add_known_addresses(&known_addresses);
        let (store_runtime, store, Feeds { plays, bus, tunnels }) = systemd::extend_systemd_timeout_while(
            StoreRuntime::open_store(config_of_store, config.explicit_limits(&defaults), ports.peer),
        )
        .await?;
        let (version, name, data) = (crate::VERSION, &config.name, config.data.display());
        tracing::info!(version, name, client = %config.client, admin = %config.admin, peer = %config.peer, %data, "moim starts");
        config.warnings_with(&defaults).iter().for_each(|warning| tracing::warn!("{warning}"));
        for port in
            [config.client.port(), config.admin.port()].into_iter().filter(|port| web::is_browser_blocked_port(*port))
        {
            tracing::warn!("browsers refuse port {port}: they can reach it only through a balancer on another port");
        }
        // New clients wait after an upgrade in place, until this node can serve them.
        let (upgrade, upgrade_requests) = InPlaceUpgradeState::new(from_predecessor.is_none(), program);
        let expiry = [
            ("client", tls.as_ref().map(PortTls::expiry)),
            ("admin", admin_tls.as_ref().map(PortTls::expiry)),
            ("peer", peer_tls.as_ref().map(PeerTls::expiry)),
        ];
        let certificates =
            expiry.into_iter().filter_map(|(port, expiry)| Some(PortCertificateExpiry { port, expiry: expiry? }));
        let node = Node {
            certificates: certificates.collect(),
            webhook,
            credentials,
            ..Node::new((config, defaults), (auth, hooks), operators, handlers, namespaces, store, upgrade)
        };
        let node = Arc::new(node);
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        tasks.spawn(run_session_end_handlers(node.chat.clone(), stop.child_token()));
        tasks.spawn(admin::serve(admin_port, admin_tls.clone(), node.clone(), stop.child_token()));
        let (watching, watch_stop) = (node.clone(), stop.child_token());
        tasks.spawn(watch_stop.run_until_cancelled_owned(async move {
            tokio::join!(
                watching.operators.watch(),
                watching.credentials.watch(),
                watching.maintain_events(),
                watching.maintain_name_resolution(known_addresses),
                watching.webhook.run(&watching)
            );
        }));
        let responding = node.clone();
        node.store
            .set_request_handler(Box::new(move |request| admin::respond_to_peer(responding.clone(), request).boxed()));

        let socketio = service::SocketIoSettings {
            ping_interval: node.config.ping.interval,
            ping_timeout: node.config.ping.timeout,
            max_payload: node.config.limits.packet_bytes(),
            ..Default::default()
        };
        let (transports, hub) = (node.chat.transports.clone(), node.chat.hub.clone());
        // A planned stop does not wait for requests to moim's own pages.
        let routes = if app.is_some() { node.drain.routes.clone() } else { Default::default() };
        let pages = match app {
            Some(app) => web::client_port_routes_with_app(app),
            None if !node.config.has_chat() || node.workers.serves("/") => {
                web::client_port_routes_for_workers(&node.config.path)
            }
            None => web::client_port_routes(),
        };
        let (service, io) = service::build_client_port_service(&socketio, transports, node.proxy.clone(), pages, hub);
        let has_other_namespaces = node.config.has_chat() || !node.chat.team.is_empty();
        let service = service.with_cors_check(node.workers.cors_check(has_other_namespaces));
        let gate = node.admission_gate();
        let limits = client::ClientPortLimits {
            path: client::ClientPath::new(&node.config.path),
            origins,
            proxies,
            capacity: node.capacity.clone(),
            address_limit: node.new_per_address_limit(),
            tls: tls.clone(),
            outcomes: node.chat.metrics.outcomes.clone(),
            idle_timeout: node.config.limits.idle,
            ..Default::default()
        };
        // The store is open by now, so a node that was refused has logged only the reason.
        file_descriptors::raise_file_limit(node.config.limits.connections);
        for tls in [tls, admin_tls].into_iter().flatten() {
            let stop = stop.clone();
            tasks.spawn(async move { _ = stop.run_until_cancelled(tls.watch()).await });
        }
        if let Some(peer_tls) = peer_tls {
            let stop = stop.clone();
            tasks.spawn(async move { _ = stop.run_until_cancelled(peer_tls.watch()).await });
        }
        let (waiting, inherited) = mpsc::channel(INHERITED_ACCEPT_QUEUE_MAX);
        let inheritance = from_predecessor.clone();
        let accepted = inheritance.as_ref().map(InheritedState::take_accepted_connections).unwrap_or_default();
        let inherited_namespaces = inheritance.as_ref().map(InheritedState::client_namespaces).unwrap_or_default();
        if let Some(inheritance) = from_predecessor {
            inheritance.restore_workers(&node);
            let (node, service, stop) = (node.clone(), service.clone(), stop.clone());
            tasks.spawn(async move {
                _ = stop
                    .run_until_cancelled(upgrade::resume_inherited_clients(&node, inheritance, service, waiting))
                    .await;
            });
        }
        let open = Arc::downgrade(&listener);
        let localhost = ports::open_ipv6_localhost(&listener);
        let sources = ConnectionSources {
            listener,
            localhost,
            accepted,
            routes,
            accept_control: node.upgrade.accept_control(),
            tunnels,
            inherited,
        };
        tasks.spawn(client::serve_client_port(sources, service.clone(), gate, limits, stop.child_token()));

        // This runs as a task and not as part of this future, because the caller may run the node with `block_on`. The
        // player would then run on a thread that is no worker, and each socket that it wakes would cost a thread's
        // wake-up.
        let serving = AbortOnDropHandle::new(tokio::spawn(node.clone().run_player_and_tasks(
            plays,
            bus,
            io,
            inherited_namespaces,
            stop.clone(),
        )));
        notify_systemd(NotifyState::Ready);
        Ok(RunningNode {
            node,
            store_runtime,
            stop,
            tasks,
            serving,
            upgrade_requests,
            listener: open,
            service,
            inheritance,
        })
    }
}

impl RunningNode {
    async fn run(self, mut shutdown: BoxFuture<'static, ()>, hurry: BoxFuture<'static, ()>) -> Result<Ended> {
        let Self { node, store_runtime, stop, tasks, mut serving, upgrade_requests, listener, service, inheritance } =
            self;
        let outcome = tokio::select! {
            paused = upgrade::await_upgrade_and_pause(&node, upgrade_requests, listener) => Ok(Ended::Upgrade(paused.detach_clients(&service).await)),
            error = node.store.wait_for_fatal_error() => store_error_to_exit(error),
            why = node.upgrade.wait_for_rollback_reason() => Err(Error::fatal(why)),
            error = &mut serving => Err(error.unwrap_or_else(Error::fatal)),
            () = &mut shutdown => tokio::select! {
                _webhook_pause = drain_with_deadline(&node) => {
                    node.chat.stopping.cancel();
                    Ok(Ended::Exit(ExitReason::Shutdown))
                }
                () = hurry => {
                    tracing::warn!("a second signal stops this node at once. The remaining clients are disconnected");
                    Ok(Ended::Exit(ExitReason::Shutdown))
                }
                error = node.store.wait_for_fatal_error() => store_error_to_exit(error),
                error = &mut serving => Err(error.unwrap_or_else(Error::fatal)),
            },
        };
        drop(service);
        node.health.set_stopping();
        // systemd kills a process that reports `Stopping`, even if another program continues in it.
        let is_last = match &outcome {
            Ok(Ended::Upgrade(_)) => false,
            Ok(Ended::Exit(ExitReason::Shutdown)) => true,
            _ => !inheritance.is_some_and(|inheritance| inheritance.can_roll_back()),
        };
        if is_last {
            notify_systemd(NotifyState::Stopping);
        }
        node.chat.told_to_stop.cancel();
        node.chat.stopping.cancel();
        stop.cancel();
        tasks.close();
        tasks.wait().await;
        node.chat.transports.wait_for_websocket_upgrades().await;
        node.proxy.close().await;
        node.drain.join_tasks().await;
        let closed = node.store.close().await;
        if !serving.is_finished() {
            serving.abort();
            _ = serving.await;
        }
        drop(store_runtime);
        tracing::info!("moim has stopped");
        if node.store.is_removed() {
            // A removed node must not be started again, even if it has ended for another reason.
            return closed.map(|()| Ended::Exit(ExitReason::Removed));
        }
        match outcome.and_then(|ended| closed.map(|()| ended)) {
            // A shutdown was requested after the upgrade had begun.
            Ok(Ended::Upgrade(_)) if shutdown.now_or_never().is_some() => Ok(Ended::Exit(ExitReason::Shutdown)),
            ended => ended,
        }
    }
}

/// Moves all clients to other nodes and pauses the webhook, within `drain.deadline`.
async fn drain_with_deadline(node: &Node) -> JobGuard {
    let began = Instant::now();
    if timeout(node.config.drain.deadline, node.drain.drain_for_shutdown()).await.is_err() {
        match node.drain.is_app_work_running() {
            true => tracing::warn!(
                "handlers or requests of this program still run at drain.deadline. The node stops without them"
            ),
            false => tracing::warn!(
                "moving the clients took longer than drain.deadline. The remaining ones are disconnected"
            ),
        }
    }
    node.webhook.pause(node.config.drain.deadline.saturating_sub(began.elapsed())).await
}
