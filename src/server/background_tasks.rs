//! A running node's background tasks. The *player* delivers the log's events to sockets; the other tasks handle notices
//! from other nodes, and run periodic checks.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use moim_raft::{Error, Play, command::Sid, tick::Ticker};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    admin,
    chat::delivery::player,
    node::{
        Node,
        defaults_check::{DefaultsCheck, record_served_settings},
        retention::RetentionLogger,
        settings_check::ClusterLimitsChecker,
    },
    observe::status_log::ClusterStatusLogger,
    peer::{self, PeerNotice},
    session::namespace_registration::{register_namespace, register_unserved_fallback},
    socketio::SocketIo,
};

const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for a new cluster to agree on its [level](moim_raft::level). The leader cannot set one until every
/// node has started at least once.
const CLUSTER_LEVEL_TIMEOUT: Duration = Duration::from_secs(2);
const CLUSTER_LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Node {
    /// Waits until this node proposes commands at the cluster's level, which a new cluster agrees on shortly after it
    /// starts. Until then, the log would refuse any client request that needs a newer command.
    async fn wait_for_cluster_level(&self) {
        while self.store.read(|state| state.level()) != Some(self.store.proposal_level()) {
            sleep(CLUSTER_LEVEL_POLL_INTERVAL).await;
        }
    }

    /// Waits until the node has joined its cluster, starts serving clients, and runs the tasks until an error.
    pub(super) async fn run_player_and_tasks(
        self: Arc<Self>,
        plays: mpsc::Receiver<Play>,
        mut bus: mpsc::Receiver<Bytes>,
        io: SocketIo,
        defaults_check: Arc<DefaultsCheck>,
    ) -> Error {
        _ = self.store.started().wait_for(|started| *started).await;
        _ = timeout(CLUSTER_LEVEL_TIMEOUT, self.wait_for_cluster_level()).await;
        if let Err(refusal) = self.store.read(|state| defaults_check.run(state)) {
            return refusal;
        }
        if let Some(cluster) = self.store.cluster() {
            self.sessions.encoder.set_cluster_id(&cluster);
        }

        // The hub keeps only a weak reference, so the application can reach the server until this function returns.
        let io = Arc::new(io);
        self.sessions.hub.belongs_to(&io);
        if let Err(why) = self.register_namespaces(&io) {
            return Error::refused(why);
        }
        // Propose this before any client's command, so that the webhook also receives the first message.
        self.declare_webhook();
        self.health.set_serving();
        self.handlers.attach_node(&self.chat);

        let playing = async {
            let stop_request = self.upgrade.wait_for_player_stop_request();
            let played = player::play(plays, self.chat.seats.clone(), &self.observers, stop_request).await;
            self.upgrade.set_player_stopped_at(played);
        };
        let notices = async {
            while let Some(bytes) = bus.recv().await {
                self.handle_peer_notice(&bytes);
            }
        };
        let never_cancelled = CancellationToken::new();
        let session_losses = self.sessions.losses.run(&self.store, &never_cancelled);
        let read_marks = self.chat.marks.run(&self.store);
        let timeline = admin::record_cluster_timeline(&self);
        let key_changes = async { tokio::join!(self.chat.auth.watch(), self.chat.close_clients_on_key_removal()) };
        // `FuturesUnordered` polls only the futures that were woken. `join!` would poll all of them for each command.
        let periodic = FuturesUnordered::from_iter([
            session_losses.boxed(),
            read_marks.boxed(),
            self.health.watch_leader_silence().boxed(),
            self.run_maintenance().boxed(),
            self.retry_failed_hook().boxed(),
            self.schedule_compactions().boxed(),
            self.last_backup.save_changes(&self.config.data).boxed(),
            record_served_settings(&self.config).boxed(),
            self.workers.run().boxed(),
            key_changes.map(drop).boxed(),
            timeline.boxed(),
        ]);
        tokio::join!(playing, notices, periodic.collect::<()>());
        Error::fatal("the store has closed its feed")
    }

    fn register_namespaces(&self, io: &SocketIo) -> Result<(), String> {
        let describe = |ns: &str, why| format!("the namespace {ns} cannot be served: {why}");
        for ns in self.chat.team.served_namespaces(&self.config.chat_namespaces()) {
            register_namespace(&self.sessions, &self.chat, io, ns).map_err(|why| describe(ns, why))?;
        }
        for ns in &self.config.worker_namespaces() {
            register_namespace(&self.sessions, &self.workers, io, ns).map_err(|why| describe(ns, why))?;
        }
        register_unserved_fallback(&self.sessions, io);
        Ok(())
    }

    fn handle_peer_notice(&self, bytes: &[u8]) {
        match peer::decode_peer_message(bytes) {
            Some(PeerNotice::Broadcast { ns, to, volatile, event }) => {
                self.sessions.hub.broadcast(&ns, to, volatile, event)
            }
            Some(PeerNotice::Volatile(event)) => self.chat.receive_volatile(event),
            Some(PeerNotice::Access { node, settings }) => {
                self.access_check.compare_with_peer(&self.config, &self.chat.auth, node, &settings)
            }
            None => tracing::debug!("another node sent a notice that this version does not know"),
        }
    }

    pub(super) async fn run_maintenance(&self) {
        let mut ticker = Ticker::new(MAINTENANCE_INTERVAL);
        let mut has_released_clients = false;
        let mut limits_check = ClusterLimitsChecker::default();
        let mut status_log = ClusterStatusLogger::default();
        let mut retention_log = RetentionLogger::default();
        let mut previous_level = 0;
        let mut unchecked_seats = Vec::new();
        loop {
            ticker.tick().await;

            limits_check.log_differences(self);
            retention_log.log_changes(&self.store);
            self.check_service();
            status_log.log_changes(&self.health, &self.store);
            self.access_check.broadcast(&self.config, &self.chat.auth, &self.sessions.hub);
            self.sessions.metrics.count_store_status_changes(&self.store.status());

            self.evict_abandoned_seats(&mut unchecked_seats);
            self.chat.end_orphaned_sessions();

            // A higher level may store socket state that the previous one could not.
            let level = self.store.proposal_level();
            let save_all = level > previous_level;
            self.chat.save_sockets(save_all);
            previous_level = level;

            let release_reason = self.health.release_reason();
            if let Some(why) = release_reason
                && !has_released_clients
            {
                tracing::warn!("{why}. All its clients are disconnected, and recover on other nodes");
                self.disconnect_clients();
            }
            has_released_clients = release_reason.is_some();

            self.release_drain_token();
            self.declare_webhook();
            self.report_webhook_backlog();
        }
    }

    /// Checks the next batch of `unchecked`, which is refilled with all seats once it is empty.
    fn evict_abandoned_seats(&self, unchecked: &mut Vec<Sid>) {
        for seat in self.chat.seats.next_abandoned(unchecked) {
            self.chat.release_seat(&seat);
            // Cut the transport so that the client reconnects. Closing a new session alone would leave it open, and
            // the client would wait forever.
            seat.evict();
        }
    }

    fn disconnect_clients(&self) {
        self.chat.seats.evict_all();
        self.proxy.cut_all();
        for transport in self.sessions.transports.all() {
            transport.cut();
        }
    }

    /// Drops a stopped node's sockets and namespace patterns, which refer back to it and would keep its files open.
    /// A seat is normally removed when its session's end is played, but that needs a quorum and a running player.
    pub(super) fn break_reference_cycles(&self) {
        self.disconnect_clients();
        self.workers.cut_all_sockets();
        self.sessions.transports.dynamic_namespaces.remove_patterns();
    }

    /// A node must hold the cluster's single token to drain. Releases it once this node has restarted and is ready.
    fn release_drain_token(&self) {
        let Some(held) = self.store.read(|state| state.drain_token()) else { return };
        let is_from_before_restart = held.node == self.store.node() && held.incarnation < self.store.incarnation();
        if !is_from_before_restart {
            return;
        }
        // The next node must not be replaced while this node's upgrade in place still has tunnels to that node parked,
        // or clients to move.
        let is_upgrading = self.upgrade.is_resuming_clients() || self.upgrade.has_leaving_clients();
        if self.health.not_ready_reasons().is_empty() && !is_upgrading {
            // Fencing: the command names the token that was read, because an operator may since have requested another
            // drain.
            self.store.propose(self.store.end_drain_command(held.incarnation), moim_raft::Ticket::fire_and_forget());
        }
    }
}
