//! Assembles a node from its settings.
//!
//! [`Node::new`] builds the parts from the bottom up: the session layer on top of the store, then the owners of
//! namespaces (the chat and the workers), and finally the health checks, proxy and drainer that depend on them. The
//! store must already be open; [`store_config`] derives its settings.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use moim_raft::{
    Secret, Store,
    cluster::limits::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL},
    command::NodeInfo,
};
use tokio::{sync::Semaphore, time::Instant};
use tokio_util::task::TaskTracker;

use super::{
    Node, drain::Drainer, last_backup::LastBackup, loaded_settings::LoadedServices,
    settings_check::AccessSettingsChecker, upgrade::InPlaceUpgradeState,
};
use crate::{
    auth::Authenticator,
    backend::event_hooks::EventHooks,
    chat::{
        self, Chat,
        budget::UserBudgets,
        delivery::{player::PlayObservers, seats::Seats},
        wire::message_rules::MessageRules,
    },
    client::{
        AddressConnectionLimit, AdmissionGate, BalancerProbes, Proxy,
        accept::load_shedding::LoadShedding,
        admission::AdmissionControl,
        engineio::websocket_rejection::{NodeCondition, RejectionHolds},
    },
    config::{Ability, Config, ExplicitDefaults, FullConfig},
    handlers::Handlers,
    limits::{capacity::ConnectionCapacity, outcomes::ClientCause},
    observe::{
        client_count_timeline::ClusterTimeline,
        health::NodeHealth,
        metrics::{Metrics, PortCertificateExpiry},
    },
    session::{Sessions, owner::Owners},
    socketio::{Hub, SendQueueLimit, namespaces::ServedNamespaces},
    tls::PortTls,
    workers::Workers,
};

/// The value of `StoreConfig::expect` for a node that never forms a cluster.
const JOIN_ONLY: usize = usize::MAX;
/// A snapshot is taken after this many log entries, however small, because the log needs 16 bytes of memory for each.
/// Up to about ten million messages, the log's size decides first, so a message's share of a snapshot stays constant.
const ENTRIES_PER_SNAPSHOT: u64 = 4_000_000;
/// Maximum number of concurrent readers of `/v1/events`. Each holds a connection to the admin port.
const EVENT_READERS_MAX: usize = 64;

pub(crate) struct NodeParts {
    pub config: FullConfig,
    pub explicit_defaults: ExplicitDefaults,
    pub handlers: Handlers,
    pub services: LoadedServices,
    pub certificates: Vec<PortCertificateExpiry>,
    pub client_tls: Option<PortTls>,
    pub store: Store,
    pub upgrade: InPlaceUpgradeState,
}

impl Node {
    pub(crate) fn new(parts: NodeParts) -> Self {
        let NodeParts { config, explicit_defaults, handlers, services, certificates, client_tls, store, upgrade } =
            parts;
        let LoadedServices { auth, credentials, hooks, webhook, operators, namespaces } = services;

        let metrics = Arc::new(Metrics::default());
        let capacity = ConnectionCapacity::new(config.limits.connections, metrics.limit_hits.clone());
        let sessions = Arc::new(new_sessions(&config, &store, &handlers, namespaces, metrics, capacity.clone()));
        let chat = new_chat(&config, &sessions, &handlers, auth, hooks);
        let workers = Workers::new(sessions.clone(), &config, config.program_decides_origins(&explicit_defaults));
        let owners = Owners::new(vec![workers.clone(), chat.0.clone()]);

        let health = NodeHealth::new(store.clone(), capacity.clone(), config.node.isolation);
        let proxy = new_proxy(sessions.clone(), owners.clone(), config.drain.handler_timeout());
        let drain = Drainer {
            sessions: sessions.clone(),
            chat: chat.clone(),
            owners: owners.clone(),
            proxy: proxy.clone(),
            balancers: BalancerProbes::new(sessions.refusal_delay.redispatches.clone()),
            health: health.clone(),
            settings: config.drain.clone(),
            tasks: TaskTracker::new(),
            routes: Default::default(),
            closing: Default::default(),
            stop_began: Default::default(),
            quorum_warning: std::sync::Once::new(),
        };

        let started_at = health.started_at();
        Self {
            admission: Arc::new(AdmissionControl::new(sessions.metrics.handshakes_shed.clone())),
            last_backup: LastBackup::load(&config.data),
            config,
            operations: Default::default(),
            operators,
            handlers,
            store,
            sessions,
            owners,
            chat,
            health,
            capacity,
            proxy,
            drain: Arc::new(drain),
            observers: PlayObservers {
                consumer: workers.is_enabled().then(|| workers.clone() as _),
                ..Default::default()
            },
            workers,
            #[expect(clippy::disallowed_methods, reason = "only operators read events")]
            event_readers: Arc::new(Semaphore::new(EVENT_READERS_MAX)),
            webhook,
            credentials,
            timeline: ClusterTimeline::default(),
            upgrade,
            explicit_defaults,
            disk_usage: Default::default(),
            certificates,
            client_tls,
            started_at,
            service: Default::default(),
            access_check: AccessSettingsChecker::default(),
        }
    }

    pub(crate) fn new_per_address_limit(&self) -> AddressConnectionLimit {
        AddressConnectionLimit::new(
            self.config.limits.connections_per_address,
            self.sessions.metrics.limit_hits.clone(),
        )
    }

    pub(crate) fn load_shedding(&self) -> LoadShedding {
        LoadShedding {
            admission: self.admission.clone(),
            transports: self.sessions.transports.clone(),
            check_health: self.admission_gate().admit,
        }
    }

    pub(crate) fn rejection_holds(&self) -> RejectionHolds {
        let health = self.health.clone();
        let stopping = self.sessions.stopping.clone();
        let condition = move || {
            let is_leaving = health.is_draining() || stopping.is_cancelled();
            (!is_leaving).then(|| NodeCondition {
                admission: health.check_admission(),
                other_node_may_serve: health.is_in_contact_with_live_peers(),
            })
        };
        RejectionHolds { holds: self.sessions.refusal_holds.clone(), condition: Arc::new(condition) }
    }

    pub(crate) fn admission_gate(&self) -> AdmissionGate {
        let admission_health = self.health.clone();
        let readiness_health = self.health.clone();
        let liveness_health = self.health.clone();
        let outcomes = self.sessions.metrics.outcomes.clone();
        AdmissionGate {
            admit: Arc::new(move || {
                admission_health.check_admission().inspect_err(|_| outcomes.count_refused_client(ClientCause::NotReady))
            }),
            ready: Arc::new(move || readiness_health.check_ready()),
            is_full: false,
            live: Arc::new(move || liveness_health.check_live()),
            balancers: self.drain.balancers.clone(),
        }
    }
}

fn new_sessions(
    config: &FullConfig,
    store: &Store,
    handlers: &Handlers,
    namespaces: ServedNamespaces,
    metrics: Arc<Metrics>,
    capacity: ConnectionCapacity,
) -> Sessions {
    store.set_observer(Box::new({
        let metrics = metrics.clone();
        move |observation| metrics.record_store_observation(observation)
    }));
    let queue_limit =
        SendQueueLimit { queue_bytes_max: config.limits.queue_bytes, slow: metrics.slow_consumers_counter() };
    let app_handlers = handlers.app_handlers().clone();
    let has_offset_argument =
        Box::new(move |ns: &str| app_handlers.for_namespace(ns).is_some_and(|handlers| handlers.keeps_events));
    let hub = Hub::new(store.clone(), queue_limit, namespaces, config.broadcast_retention(), has_offset_argument);
    Sessions::new(config, store.clone(), hub, metrics, capacity)
}

fn new_chat(
    config: &FullConfig,
    sessions: &Arc<Sessions>,
    handlers: &Handlers,
    auth: Authenticator,
    hooks: Option<EventHooks>,
) -> Chat {
    let Sessions { store, metrics, limits, .. } = &**sessions;
    let seats = Seats::new(store.node(), limits.queue_bytes_max, sessions.encoder.clone(), metrics)
        .with_sessions(sessions)
        .with_own_profiles(config.user_info.is_some())
        .with_direct_messages(config.can.contains(&Ability::Direct))
        .with_receipts(config.can.contains(&Ability::Receipts));
    let settings = chat::ChatSettings {
        node_name: config.name.clone(),
        message_rules: MessageRules { bytes_max: config.limits.text, text_type: config.text_type },
        queue_bytes_max: limits.queue_bytes_max,
        replay: limits.replay,
        relay: config.relay.clone(),
        can: config.can.clone(),
        connections_per_user: config.limits.connections_per_user,
        handshakes: limits.handshakes,
    };
    let budgets =
        UserBudgets::with_limits(config.limits.history_per_user, config.limits.bytes, metrics.limit_hits.clone());
    store.set_cost_observer({
        let budgets = budgets.clone();
        move |user, cost| budgets.of(user).charge_command(cost, std::time::Instant::now())
    });
    Chat(Arc::new(chat::ChatState {
        sessions: sessions.clone(),
        auth,
        seats: Arc::new(seats),
        growth: budgets,
        reads: Default::default(),
        marks: Default::default(),
        team: handlers.app_handlers().clone(),
        hooks,
        settings,
        user_pattern_warnings: Default::default(),
        store: store.clone(),
        hub: sessions.hub.clone(),
        metrics: metrics.clone(),
        transports: sessions.transports.clone(),
        losses: sessions.losses.clone(),
        encoder: sessions.encoder.clone(),
        turns: sessions.connect_limiter.clone(),
        unserved: sessions.unserved.clone(),
        tasks: sessions.tasks.clone(),
        told_to_stop: sessions.told_to_stop.clone(),
        stopping: sessions.stopping.clone(),
    }))
}

/// Builds the proxy, which reaches other nodes through the store's tunnels.
fn new_proxy(sessions: Arc<Sessions>, owners: Owners, handler_timeout: Duration) -> Proxy {
    let node_id = sessions.store.node();
    let store = sessions.store.clone();
    let open_tunnel = move |node| {
        let store = store.clone();
        async move { store.open_tunnel(node).await.map_err(std::io::Error::other) }.boxed()
    };

    let store = sessions.store.clone();
    // A stalled node that has released its clients counts as down, because their disconnects may be stuck in tunnels.
    let is_up = move |node| {
        store.read(|state| state.node(node)).is_some_and(|node| node.live) && !store.has_released_clients(node)
    };

    let store = sessions.store.clone();
    let is_upgrading = move |node| store.is_upgrading(node);

    let store = sessions.store.clone();
    let store_responds = move |node| store.responds(node);

    let close_transport =
        move |transport| sessions.move_client(&owners, &transport, Instant::now() + handler_timeout).boxed();
    Proxy::from_parts(node_id, Arc::new(open_tunnel), Arc::new(is_up), Arc::new(close_transport))
        .with_upgrade_check(is_upgrading)
        .with_store_check(store_responds)
}

pub(crate) fn store_config(
    config: &Config,
    peer_address: String,
    secret: Secret,
    certificates: moim_raft::Certificates,
) -> moim_raft::StoreConfig {
    moim_raft::StoreConfig {
        data: config.data.clone(),
        info: NodeInfo {
            levels: moim_raft::level::KNOWN,
            name: config.name.clone(),
            client: config.client.to_string(),
            admin: config.admin_address(),
            peer: peer_address,
            version: crate::VERSION.to_owned(),
        },
        join: config.join.clone(),
        expect: config.expect.unwrap_or(JOIN_ONLY),
        secret,
        certificates,
        limits: config.initial_limits(),
        node_timeout: config.node.timeout,
        replace_after: config.node.replace_after,
        session_ttl: config.session.ttl,
        presence_grace: config.presence.grace,
        heartbeat: HEARTBEAT_INTERVAL,
        election: ELECTION_TIMEOUT,
        snapshot_every: ENTRIES_PER_SNAPSHOT,
        disk: moim_raft::disk::space::DiskThresholds { warn: config.disk.warn, stop: config.disk.stop },
    }
}
