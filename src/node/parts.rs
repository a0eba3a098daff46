//! Creates the parts of a node from its settings, and wires them together.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use moim_raft::{
    Secret, Store,
    command::NodeInfo,
    limits::{ELECTION, HEARTBEAT},
    state::replay::ReplayLimit,
};
use tokio::time::Instant;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    Node,
    agreement::{self, Access},
    drain::Drainer,
    handover::Handover,
};
use crate::{
    auth::{Authenticator, operators::Operators},
    chat,
    chat::{
        Chat,
        delivery::{graceful_close, lost_sessions::Losses, player::Records, seats::Seats},
        request::history_quota::HistoryGrowth,
        wire::server_events::Encoder,
    },
    client::{Balancers, Gate, Places, Relay, Transports, proxy, rate_limit::Allowed},
    config::Config,
    handlers::Handlers,
    limits::room::Room,
    observe::{health::Health, metrics::Metrics, timeline::Timeline},
    socketio::{Bound, Hub, namespaces::ServedNamespaces},
};

/// Number of log entries after which a snapshot is made, even if they are tiny. Each entry takes 16 bytes of memory
/// as long as the log holds it.
const SNAPSHOT_EVERY: u64 = 1_000_000;

impl Node {
    pub(crate) fn new(
        config: Config,
        auth: Authenticator,
        operators: Operators,
        handlers: Handlers,
        namespaces: ServedNamespaces,
        store: Store,
        handover: Handover,
    ) -> Self {
        let encoder = Encoder::default();
        let metrics = Arc::new(Metrics::default());
        let (queue_bytes_max, slow) = (config.limits.queue_bytes, metrics.slow_consumers());
        let seats = Arc::new(Seats::new(store.node(), queue_bytes_max, encoder.clone(), &metrics));
        // A lost connection may stay unnoticed for the time of a ping, and its session lives on after that.
        let (team, keep) = (handlers.team().clone(), config.ping.interval + config.ping.timeout + config.session.ttl);
        let keeps_events = Box::new(move |ns: &str| team.of(ns)?.keeps_events.then_some(keep));
        let hub = Hub::new(store.clone(), Bound { queue_bytes_max, slow }, namespaces, keeps_events);
        let observing = metrics.clone();
        store.on_observation(Box::new(move |observation| observing.observe(observation)));
        let settings = chat::ChatSettings {
            node_name: config.name.clone(),
            text_bytes_max: config.limits.text,
            queue_bytes_max: config.limits.queue_bytes,
            replay: ReplayLimit { entries: config.replay.limit, bytes: config.replay.bytes },
            relay: config.relay.clone(),
            can: config.can.clone(),
            connections_per_user: config.limits.connections_per_user,
            handshakes: config.limits.handshakes,
        };
        let growth = HistoryGrowth::new(config.limits.history_per_user);
        let allowed = Allowed::new(config.limits.events, config.limits.bytes, metrics.reached.clone());
        let chat = Chat(Arc::new(chat::Shared {
            auth,
            store: store.clone(),
            seats,
            growth,
            transports: Transports::new(allowed),
            losses: Losses::default(),
            marks: Default::default(),
            encoder,
            hub,
            team: handlers.team().clone(),
            metrics,
            settings,
            turns: Default::default(),
            unserved: Default::default(),
            tasks: TaskTracker::new(),
            told_to_stop: CancellationToken::new(),
            stopping: CancellationToken::new(),
        }));
        let room = Room::new(config.limits.connections, chat.metrics.reached.clone());
        let health = Health::new(store.clone(), room.clone());
        let asking = store.clone();
        let relay =
            Relay::new(others(&chat, config.drain.for_work())).waiting_for(move |node| asking.is_replaced(node));
        let drain = Drainer {
            chat: chat.clone(),
            relay: relay.clone(),
            balancers: Balancers::default(),
            health: health.clone(),
            settings: config.drain.clone(),
            tasks: TaskTracker::new(),
            routes: Default::default(),
        };
        let started_at = std::time::Instant::now();
        Self {
            config,
            operators,
            handlers,
            store,
            chat,
            health,
            room,
            relay,
            drain: Arc::new(drain),
            records: Records::default(),
            timeline: Timeline::default(),
            handover,
            certificates: Vec::new(),
            started_at,
            access: Access::default(),
        }
    }

    pub(crate) fn places(&self) -> Places {
        Places::new(self.config.limits.connections_per_address, self.chat.metrics.reached.clone())
    }

    pub(crate) fn gate(&self) -> Gate {
        let (admit, ready) = (self.health.clone(), self.health.clone());
        Gate {
            admit: Arc::new(move || admit.admit()),
            ready: Arc::new(move || ready.check()),
            is_full: false,
            live: Arc::new(|| Ok(())),
            balancers: self.drain.balancers.clone(),
        }
    }
}

/// Callbacks through which the proxy reaches other nodes and their clients.
fn others(chat: &Chat, for_work: Duration) -> proxy::Others {
    let (dialing, asking, leaving) = (chat.store.clone(), chat.store.clone(), chat.clone());
    proxy::Others {
        me: chat.store.node(),
        dial: Arc::new(move |node| {
            let store = dialing.clone();
            async move { store.tunnel(node).await.map_err(std::io::Error::other) }.boxed()
        }),
        is_up: Arc::new(move |node| asking.read(|state| state.node(node)).is_some_and(|node| node.live)),
        let_go: Arc::new(move |transport| {
            let seats = leaving.seats.on(&transport);
            graceful_close::close_after_work(transport, seats, Instant::now() + for_work).boxed()
        }),
    }
}

/// Settings of the store.
pub(crate) fn store_config(
    config: &Config,
    secret: Secret,
    certificates: moim_raft::Certificates,
) -> moim_raft::Config {
    moim_raft::Config {
        data: config.data.clone(),
        info: NodeInfo {
            levels: moim_raft::level::KNOWN,
            name: config.name.clone(),
            client: config.client.to_string(),
            admin: config.admin_address(),
            peer: config.peer_address(),
            version: crate::VERSION.to_owned(),
        },
        join: config.join.clone(),
        expect: config.expect.unwrap_or(usize::MAX),
        secret,
        certificates,
        limits: agreement::limits(config),
        node_timeout: config.node.timeout,
        replace_after: config.node.replace_after,
        session_ttl: config.session.ttl,
        presence_grace: config.presence.grace,
        heartbeat: HEARTBEAT,
        election: ELECTION,
        snapshot_every: SNAPSHOT_EVERY,
        disk: moim_raft::space::Bounds { warn: config.disk.warn, stop: config.disk.stop },
    }
}
