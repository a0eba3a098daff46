//! Starts a node: its store, its background tasks, and its ports.

use std::{future, sync::Arc};

use axum::Router;
use futures_util::{FutureExt, future::BoxFuture};
use moim_raft::{Feeds, Result, disk::address_file, internal::StoreOptions, resolver};
use sd_notify::NotifyState;
use tokio::{net::TcpListener, sync::mpsc};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use super::{NodeLauncher, RunningNode};
use crate::{
    admin,
    chat::app::session_end_dispatch::run_session_end_handlers,
    client::{
        self, AllowedOrigins, ConnectionSources, TrustedProxies, accept::inherited_connections::InheritedConnections,
    },
    config::FullConfig,
    limits::file_descriptors,
    node::{
        Node,
        defaults_check::DefaultsCheck,
        loaded_settings::{LoadedSettings, TlsOfPorts},
        peer_address::advertised_peer_address,
        ports,
        upgrade::{self, InPlaceUpgradeState, InheritedState},
        wiring::{NodeParts, store_config},
    },
    server::{
        store_runtime::StoreRuntime,
        systemd::{self, notify_systemd},
    },
    session::owner::Owner,
    socketio::{
        SocketIo,
        service::{self, ClientPortService},
    },
    tls::{PortTls, peer::PeerTls},
    web,
};

impl NodeLauncher {
    pub(super) fn defaults_check(&self) -> DefaultsCheck {
        let has_foreign_page =
            self.from_predecessor.as_ref().is_some_and(|state| state.has_page_outside(&self.loaded.origins));
        DefaultsCheck::for_start(
            &self.config,
            &self.defaults,
            self.loaded.services.namespaces.clone(),
            has_foreign_page,
        )
    }

    /// # Errors
    /// `Refused` if the data directory cannot be used, or does not pass `defaults_check`.
    pub(super) async fn start_node(self, defaults_check: Arc<DefaultsCheck>) -> Result<RunningNode> {
        let Self { config, defaults, handlers, loaded, ports, app, program, from_predecessor: inheritance } = self;
        let LoadedSettings { services, origins, proxies, tls, secret } = loaded;
        // The store alone opens about a hundred files.
        file_descriptors::raise_file_limit_quietly();
        let listener = Arc::new(ports::into_tokio_listener(ports.client)?);
        let admin_port = ports::into_tokio_listener(ports.admin)?;
        let known_addresses = address_file::read(&config.data);
        resolver::add_known_addresses(&known_addresses);

        let peer_certificates = tls.peer.as_ref().map(PeerTls::certificates).unwrap_or_default();
        let peer_address = advertised_peer_address(&config).await?;
        let store_config = store_config(&config, peer_address, secret, peer_certificates);
        let options = StoreOptions {
            limits: Some(config.limit_settings(&defaults)),
            takes_votes: config.take_votes,
            check_state: Some(Box::new({
                let defaults_check = defaults_check.clone();
                move |state| defaults_check.run(state)
            })),
        };
        let opening = StoreRuntime::open_store(store_config, options, ports.peer);
        let (store_runtime, store, Feeds { plays, bus, tunnels }) =
            systemd::extend_systemd_timeout_while(opening).await?;
        // Log only now that the store is open, so that a refused start logs nothing but the reason.
        log_start(&config);
        file_descriptors::raise_file_limit(config.limits.connections);

        // After an upgrade in place, new clients wait until this node can serve them.
        let accepts_clients = inheritance.is_none();
        let (upgrade, upgrade_requests) = InPlaceUpgradeState::new(accepts_clients, program);
        let certificates = tls.expiries();
        let client_tls = tls.client.clone();
        let parts = NodeParts {
            config,
            explicit_defaults: defaults,
            handlers,
            services,
            certificates,
            client_tls,
            store,
            upgrade,
        };
        let node = Arc::new(Node::new(parts));
        if let Some(inheritance) = &inheritance {
            node.upgrade.admin_port.pause(inheritance.has_admin_listener());
            node.health.inherit_vote_check();
        }

        let tasks = NodeTasks::default();
        tasks.serve_operators_and_peers(&node, admin_port, tls.admin.clone());
        tasks.spawn_housekeeping(&node, known_addresses);
        tasks.spawn(node.admission.clone().adapt_limit(store_runtime.handle.clone()));
        tasks.spawn(node.chat.reads.attaches.clone().adapt_limit(store_runtime.handle.clone()));
        let limits = client_port_limits(&node, origins, proxies, tls.client.clone());
        tasks.watch_certificates(tls);

        // A graceful shutdown waits for requests to the application's routes, but not to moim's pages.
        let awaited_routes = if app.is_some() { node.drain.routes.clone() } else { Default::default() };
        let (service, io) = client_port_service(&node, app);
        let sources = ConnectionSources {
            localhost: ports::open_ipv6_localhost(&listener),
            listener,
            accepted: inheritance.as_ref().map(InheritedState::take_accepted_connections).unwrap_or_default(),
            routes: awaited_routes,
            accept_control: node.upgrade.accept_control(),
            tunnels,
            tunnel_pipes: node.store.accept_pipes(),
            inherited: tasks.resume_inherited_clients(&node, inheritance.clone(), &service, &limits),
        };
        let listener = Arc::downgrade(&sources.listener);
        tasks.spawn_graceful(|stop| {
            let service = node.load_shedding().wrap(service.clone());
            client::serve_client_port(sources, service, node.admission_gate(), limits, stop)
        });

        // The player needs a task of its own, because the caller may drive this future with `block_on`. The player
        // would then run outside the worker threads, and waking each socket would also have to wake a thread.
        let player = node.clone().run_player_and_tasks(plays, bus, io, defaults_check);
        let player_task = AbortOnDropHandle::new(tokio::spawn(player));
        notify_systemd(NotifyState::Ready);
        Ok(RunningNode { node, store_runtime, tasks, player_task, upgrade_requests, listener, service, inheritance })
    }
}

/// The tasks that must end before the store closes.
#[derive(Default)]
pub(super) struct NodeTasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl NodeTasks {
    pub async fn stop_and_join(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Spawns a task that is dropped when the node stops.
    fn spawn(&self, task: impl Future<Output: Send> + Send + 'static) {
        self.spawn_graceful(|stop| stop.run_until_cancelled_owned(task));
    }

    /// Spawns a task that watches its token, and finishes cleanly when that is cancelled.
    fn spawn_graceful<F: Future<Output: Send> + Send + 'static>(&self, task: impl FnOnce(CancellationToken) -> F) {
        self.tracker.spawn(task(self.stop.child_token()));
    }

    fn serve_operators_and_peers(&self, node: &Arc<Node>, admin_port: TcpListener, tls: Option<PortTls>) {
        self.spawn_graceful(|stop| admin::serve(admin_port, tls, node.clone(), stop));
        // The node owns the store, so a strong reference here would keep both alive, with their files open.
        let weak_node = Arc::downgrade(node);
        node.store.set_request_handler(Box::new(move |request| match weak_node.upgrade() {
            Some(node) => admin::respond_to_peer(node, request).boxed(),
            // The store has closed by then, so nobody waits for the response.
            None => future::pending().boxed(),
        }));
    }

    fn spawn_housekeeping(&self, node: &Arc<Node>, known_addresses: resolver::KnownAddresses) {
        self.spawn_graceful(|stop| run_session_end_handlers(node.chat.clone(), stop));
        let node = node.clone();
        self.spawn(async move {
            tokio::join!(
                node.operators.watch(),
                node.credentials.watch(),
                node.maintain_events(),
                node.maintain_name_resolution(known_addresses),
                node.webhook.run(&node)
            );
        });
    }

    fn watch_certificates(&self, tls: TlsOfPorts) {
        for port in [tls.client, tls.admin].into_iter().flatten() {
            self.spawn(async move { port.watch().await });
        }
        if let Some(peer) = tls.peer {
            self.spawn(async move { peer.watch().await });
        }
    }

    /// Returns the queue that feeds the inherited connections to the client port.
    fn resume_inherited_clients(
        &self,
        node: &Arc<Node>,
        inheritance: Option<InheritedState>,
        service: &ClientPortService,
        limits: &client::ClientPortLimits,
    ) -> mpsc::Receiver<BoxFuture<'static, ()>> {
        let (sender, connections) = InheritedConnections::new(limits.clone());
        if let Some(inheritance) = inheritance {
            inheritance.restore_workers(node);
            let node = node.clone();
            let service = service.clone();
            self.spawn(async move { upgrade::resume_inherited_clients(&node, inheritance, service, sender).await });
        }
        connections
    }
}

fn log_start(config: &FullConfig) {
    let version = crate::VERSION;
    let name = &config.name;
    let data = config.data.display();
    tracing::info!(version, name, client = %config.client, admin = %config.admin, peer = %config.peer, %data, "moim starts");
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    for port in [config.client.port(), config.admin.port()] {
        if web::is_browser_blocked_port(port) {
            tracing::warn!("browsers refuse port {port}: they can reach it only through a balancer on another port");
        }
    }
}

/// Builds the socketioxide service, with either the application's routes or moim's pages beside it.
fn client_port_service(node: &Node, app: Option<Router>) -> (ClientPortService, SocketIo) {
    let settings = service::SocketIoSettings {
        ping_interval: node.config.ping.interval,
        ping_timeout: node.config.ping.timeout,
        max_payload: node.config.limits.packet_bytes(),
        ..Default::default()
    };
    let pages = match app {
        Some(app) => web::client_port_routes_with_app(app),
        None if !node.config.has_chat() || node.workers.serves("/") => {
            web::client_port_routes_for_workers(&node.config.path)
        }
        None => web::client_port_routes().fallback(web::not_found),
    };
    let transports = node.sessions.transports.clone();
    let hub = node.sessions.hub.clone();
    let (service, io) = service::build_client_port_service(&settings, transports, node.proxy.clone(), pages, hub);
    let has_non_worker_namespaces = node.config.has_chat() || !node.chat.team.is_empty();
    let service = service.with_rejection_holds(node.rejection_holds());
    let service = service.with_handshake_check(node.workers.handshake_check(has_non_worker_namespaces));
    (service.with_cors_check(node.workers.cors_check(has_non_worker_namespaces)), io)
}

fn client_port_limits(
    node: &Node,
    origins: AllowedOrigins,
    proxies: TrustedProxies,
    tls: Option<PortTls>,
) -> client::ClientPortLimits {
    client::ClientPortLimits {
        path: client::ClientPath::new(&node.config.path),
        origins,
        proxies,
        capacity: node.capacity.clone(),
        address_limit: node.new_per_address_limit(),
        tls,
        outcomes: node.sessions.metrics.outcomes.clone(),
        idle_timeout: node.config.limits.idle,
        ..Default::default()
    }
}
