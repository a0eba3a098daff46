//! Metrics that are set on each scrape: gauges, and counters whose values are kept elsewhere.

use std::time::UNIX_EPOCH;

use moim_raft::{
    StoreGauges, StoreStatus,
    cluster::progress::{Stall, StallCause},
};
use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts};

use super::MetricFactory;
use crate::{
    client::TransportCounts,
    observe::{
        health,
        service::{ServiceProblem, problem_kind},
    },
    tls::expiry::CertificateExpiry,
};

pub(super) const STARTS_METRIC: &str = "moim_starts_total";
const SECONDS_PER_DAY: u64 = 86_400;
/// Client transports, in the order of [`TransportCounts`].
const TRANSPORT_LABELS: [&str; 2] = ["websocket", "polling"];
const TLS_PORT_LABELS: [&str; 3] = ["client", "admin", "peer"];

pub struct GaugeValues {
    pub status: StoreStatus,
    pub stall: Option<Stall>,
    pub sockets: usize,
    /// True while the node should receive clients.
    pub ready: bool,
    pub bus_dropped: u64,
    pub clients: TransportCounts,
    pub store_gauges: StoreGauges,
    /// How often the node has started, or 0 while that is unknown.
    pub starts: u64,
    /// Time of the last backup, in milliseconds since the Unix epoch.
    pub last_backup_at: Option<u64>,
    pub certificates: Vec<PortCertificateExpiry>,
    pub problems: Vec<ServiceProblem>,
}

#[derive(Clone, Debug)]
pub struct PortCertificateExpiry {
    /// One of `TLS_PORT_LABELS`.
    pub port: &'static str,
    pub expiry: CertificateExpiry,
}

impl PortCertificateExpiry {
    /// Returns a warning that names the port, if its certificate has expired or is about to.
    pub fn warning(&self) -> Option<String> {
        self.expiry.warning().map(|warning| format!("{} port: {warning}", self.port))
    }
}

pub(super) struct Gauges {
    opened: IntCounterVec,
    connections: IntGaugeVec,
    client_queue: IntGauge,
    log_queue: IntGauge,
    snapshot_index: IntGauge,
    snapshot_bytes: IntGauge,
    disk_bytes: IntGauge,
    disk_free_bytes: IntGauge,
    disk_files: IntGauge,
    disk_free_files: IntGauge,
    disk_full: IntGauge,
    disk_time_left: IntGauge,
    state_bytes: IntGauge,
    state_growth: IntGauge,
    sockets: IntGauge,
    ready: IntGauge,
    stall: IntGaugeVec,
    diverged: IntGauge,
    term: IntGauge,
    leader: IntGauge,
    voters: IntGauge,
    committed: IntGauge,
    applied: IntGauge,
    lag: IntGauge,
    log_bytes: IntGauge,
    bus_dropped: IntCounter,
    starts: IntCounter,
    last_backup: IntGauge,
    certificates: IntGaugeVec,
    problems: IntGaugeVec,
}

impl Gauges {
    pub fn new(factory: &MetricFactory) -> Self {
        let opened = Opts::new("moim_connections_opened_total", "Client connections opened, by initial transport.");
        let opened: IntCounterVec = factory.register(IntCounterVec::new(opened, &["transport"]));
        let connections = Opts::new("moim_connections", "Open client connections, by transport.");
        let connections: IntGaugeVec = factory.register(IntGaugeVec::new(connections, &["transport"]));
        let certificates = Opts::new(
            "moim_certificate_expiry_timestamp_seconds",
            "When the certificate expires, or 0 without one, by port.",
        );
        let certificates: IntGaugeVec = factory.register(IntGaugeVec::new(certificates, &["port"]));
        // Touch each label value, because unused ones are missing from the output.
        for transport in TRANSPORT_LABELS {
            opened.with_label_values(&[transport]);
        }
        for port in TLS_PORT_LABELS {
            certificates.with_label_values(&[port]);
        }

        let build = Opts::new("moim_build_info", "Always 1, labelled with the running version.");
        let build: IntGaugeVec = factory.register(IntGaugeVec::new(build, &["version"]));
        build.with_label_values(&[crate::VERSION]).set(1);
        let stall = Opts::new("moim_stall_seconds", "Age of the oldest stalled entry, or 0, by peer and cause.");
        let problems = Opts::new("moim_problem", "1 while the node has a problem of this kind; see moim status.");
        Self {
            problems: factory.register(IntGaugeVec::new(problems, &["kind"])),
            stall: factory.register(IntGaugeVec::new(stall, &["cause", "peer"])),
            diverged: factory.gauge("moim_diverged", "1 while the nodes' states differ."),
            opened,
            connections,
            certificates,
            client_queue: factory.gauge("moim_client_queue_bytes", "Bytes waiting for clients to read them."),
            log_queue: factory.gauge("moim_log_queue_commands", "Commands waiting to enter the log."),
            snapshot_index: factory.gauge("moim_raft_snapshot_index", "Last log index in the latest snapshot."),
            snapshot_bytes: factory.gauge("moim_raft_snapshot_bytes", "Size of the latest snapshot."),
            disk_bytes: factory.gauge("moim_disk_size_bytes", "Size of the data directory's file system."),
            disk_free_bytes: factory.gauge("moim_disk_free_bytes", "Disk space available to the node."),
            disk_files: factory.gauge("moim_disk_files", "Total inodes; 0 if unlimited."),
            disk_free_files: factory.gauge("moim_disk_free_files", "Inodes available to the node."),
            disk_full: factory.gauge("moim_disk_full", "1 while full disks make the cluster refuse messages."),
            disk_time_left: factory.gauge(
                "moim_disk_time_left_seconds",
                "Forecast of the time until the disk is full, or -1 without one.",
            ),
            state_bytes: factory.gauge("moim_state_bytes", "Size of the stored data."),
            state_growth: factory.gauge("moim_state_daily_growth_bytes", "Growth of the stored data per day."),
            sockets: factory.gauge("moim_sockets", "Sessions attached to this node."),
            ready: factory.gauge("moim_ready", "1 while /readyz succeeds, otherwise 0."),
            term: factory.gauge("moim_raft_term", "Current Raft term."),
            leader: factory.gauge("moim_raft_leader", "1 on the leader."),
            voters: factory.gauge("moim_raft_voters", "Voters in the cluster; 0 until the node has joined."),
            committed: factory.gauge("moim_raft_committed_index", "Last log index known to be committed."),
            applied: factory.gauge("moim_raft_applied_index", "Last log index applied."),
            lag: factory.gauge("moim_raft_lag_entries", "Entries committed but not yet applied."),
            log_bytes: factory.gauge("moim_raft_log_bytes", "Size of the Raft log files."),
            bus_dropped: factory.counter(
                "moim_bus_frames_dropped_total",
                "Ephemeral frames to peers dropped because of a full queue or missing connection.",
            ),
            last_backup: factory.gauge(
                "moim_last_backup_timestamp_seconds",
                "When the cluster's last backup was stored; 0 before the first.",
            ),
            starts: factory.counter(STARTS_METRIC, "Node starts since the data directory was created."),
        }
    }

    pub fn set(&self, now: &GaugeValues) {
        let GaugeValues {
            status,
            stall,
            sockets,
            ready,
            bus_dropped,
            clients,
            store_gauges,
            starts,
            last_backup_at,
            certificates,
            problems,
        } = now;
        let set = |gauge: &IntGauge, value: u64| gauge.set(value.try_into().unwrap_or(i64::MAX));
        let raise_to = |counter: &IntCounter, total: u64| counter.inc_by(total.saturating_sub(counter.get()));

        for (index, transport) in TRANSPORT_LABELS.iter().enumerate() {
            raise_to(&self.opened.with_label_values(&[*transport]), clients.opened[index]);
            set(&self.connections.with_label_values(&[*transport]), clients.open[index]);
        }
        for PortCertificateExpiry { port, expiry } in certificates {
            let end = expiry.expires_at().and_then(|end| end.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
            set(&self.certificates.with_label_values(&[*port]), end.as_secs());
        }
        for kind in problem_kind::ALL.into_iter().chain([problem_kind::REFUSALS]) {
            let has_problem = problems.iter().any(|problem| problem.kind == kind);
            set(&self.problems.with_label_values(&[kind]), u64::from(has_problem));
        }

        // Reset first, to remove the series of peers whose link works again. Each cause keeps a series without a peer.
        self.stall.reset();
        for cause in StallCause::ALL {
            self.stall.with_label_values(&[cause.as_str(), ""]);
        }
        if let Some(Stall { cause, age, peers, .. }) = stall {
            let no_peer = peers.is_empty().then_some("");
            for peer in peers.iter().map(String::as_str).chain(no_peer) {
                set(&self.stall.with_label_values(&[cause.as_str(), peer]), age.as_secs());
            }
        }

        set(&self.diverged, u64::from(status.diverged.is_some()));
        set(&self.client_queue, clients.queued_bytes);
        set(&self.log_queue, store_gauges.queued_commands as u64);
        set(&self.sockets, *sockets as u64);
        set(&self.ready, u64::from(*ready));
        set(&self.term, status.term);
        set(&self.leader, u64::from(health::recently_seen_leader(status) == Some(status.node)));
        set(&self.voters, status.voters.len() as u64);
        set(&self.committed, status.committed);
        set(&self.applied, status.applied);
        set(&self.lag, status.committed.saturating_sub(status.applied));
        set(&self.log_bytes, status.log_bytes);
        set(&self.snapshot_index, status.snapshot);
        set(&self.snapshot_bytes, store_gauges.snapshot_bytes);
        set(&self.disk_bytes, store_gauges.disk_bytes);
        set(&self.disk_free_bytes, store_gauges.disk_free_bytes);
        set(&self.disk_files, store_gauges.disk_files);
        set(&self.disk_free_files, store_gauges.disk_free_files);
        set(&self.disk_full, u64::from(store_gauges.is_cluster_full));
        let growth = store_gauges.growth;
        set(&self.state_bytes, growth.bytes);
        self.state_growth.set(growth.daily_bytes);
        match growth.days_left {
            Some(days) => set(&self.disk_time_left, days.saturating_mul(SECONDS_PER_DAY)),
            None => self.disk_time_left.set(-1),
        }
        set(&self.last_backup, last_backup_at.unwrap_or_default() / 1000);
        raise_to(&self.bus_dropped, *bus_dropped);
        raise_to(&self.starts, *starts);
    }
}
