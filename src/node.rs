//! The parts of a running node, and the ways to stop or upgrade it.
//!
//! | file | purpose |
//! | --- | --- |
//! | `loaded_settings`, `ports` | opened first: the files that the settings name, and the ports |
//! | `wiring` | creates the parts of a node from its settings |
//! | `defaults_check` | keeps a default from taking away what the cluster is using |
//! | `settings_check` | checks that this node has the same settings as the cluster |
//! | `retention` | reports and logs when the history limits are lowered |
//! | `config_summary` | says who can read what with these settings, for `moim config check` |
//! | `service_monitor` | collects the node's problems and refusals, and withdraws a node that cannot serve clients |
//! | `queue_ages` | reports how long work has been waiting in each queue, and for each worker |
//! | `compaction` | requests a compaction after a deletion |
//! | `event_maintenance` | backfills the recent events from other nodes, and erases deleted texts from them |
//! | `last_backup` | remembers when the cluster was last backed up |
//! | `operations` | tracks the admin requests that take long, and their progress |
//! | `name_resolution` | refreshes and saves resolved DNS names, and reports failing lookups |
//! | `webhook` | posts the cluster's events to the application |
//! | [`drain`] | takes the node out of service without losing an ack |
//! | [`upgrade`] | replaces the binary while clients stay connected |
//!
//! [`server`](crate::server) starts a node and runs it.

mod compaction;
mod config_summary;
pub(crate) mod defaults_check;
pub mod drain;
mod event_maintenance;
mod last_backup;
pub(crate) mod loaded_settings;
mod name_resolution;
pub(crate) mod operations;
pub(crate) mod peer_address;
pub(crate) mod ports;
pub(crate) mod queue_ages;
pub(crate) mod retention;
mod service_monitor;
pub(crate) mod settings_check;
pub mod upgrade;
pub(crate) mod webhook;
pub(crate) mod wiring;

use std::{sync::Arc, time::Instant};

use moim_raft::Store;
use tokio::sync::Semaphore;

pub(crate) use self::config_summary::config_warnings;
pub use self::{config_summary::config_summary, loaded_settings::check_config_and_files};
use self::{
    drain::Drainer, last_backup::LastBackup, operations::Operations, service_monitor::ServiceMonitor,
    settings_check::AccessSettingsChecker, upgrade::InPlaceUpgradeState, webhook::Webhook,
};
use crate::{
    auth::operators::Operators,
    backend::credentials::BackendCredentials,
    chat::{Chat, delivery::player::PlayObservers},
    client::{Proxy, admission::AdmissionControl},
    config::{ExplicitDefaults, FullConfig},
    handlers::Handlers,
    limits::capacity::ConnectionCapacity,
    observe::{
        client_count_timeline::ClusterTimeline, disk_usage::DiskUsageReader, health::NodeHealth,
        metrics::PortCertificateExpiry,
    },
    session::{Sessions, owner::Owners},
    tls::PortTls,
    workers::Workers,
};

#[doc(hidden)]
pub use crate::aliases::node::*;

/// The parts that a running node's tasks share.
pub struct Node {
    pub config: FullConfig,
    pub(crate) explicit_defaults: ExplicitDefaults,
    /// Operators that may use the admin port.
    pub operators: Operators,
    pub handlers: Handlers,
    pub store: Store,
    pub(crate) sessions: Arc<Sessions>,
    /// `workers` and `chat`, for the code that treats both alike.
    pub(crate) owners: Owners,
    pub chat: Chat,
    pub(crate) workers: Arc<Workers>,
    pub health: NodeHealth,
    pub capacity: ConnectionCapacity,
    pub(crate) admission: Arc<AdmissionControl>,
    pub proxy: Proxy,
    pub drain: Arc<Drainer>,
    pub observers: PlayObservers,
    /// One permit for each reader of `/v1/events`.
    pub(crate) event_readers: Arc<Semaphore>,
    pub(crate) webhook: Webhook,
    pub(crate) credentials: BackendCredentials,
    /// Each node's client count over the last few minutes.
    pub timeline: ClusterTimeline,
    pub(crate) disk_usage: DiskUsageReader,
    pub(crate) last_backup: LastBackup,
    pub(crate) operations: Operations,
    pub upgrade: InPlaceUpgradeState,
    /// Certificates of the ports that have one.
    pub certificates: Vec<PortCertificateExpiry>,
    pub(crate) client_tls: Option<PortTls>,
    pub started_at: Instant,
    pub(crate) service: ServiceMonitor,
    pub(crate) access_check: AccessSettingsChecker,
}
