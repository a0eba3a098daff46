//! One node: its parts, and its planned stop.
//!
//! | file | purpose |
//! | --- | --- |
//! | `loaded_settings`, `ports` | opened first: the files that the settings name, and the ports |
//! | `wiring` | creates the parts of a node from its settings |
//! | `settings_check` | checks that this node has the same settings as the cluster |
//! | `compaction` | requests a compaction after a deletion, and erases texts from kept events |
//! | [`drain`] | takes the node out of service without losing an ack |
//! | [`upgrade`] | an upgrade in place, through which clients stay connected |
//!
//! [`server`](crate::server) starts a node and runs it.

mod compaction;
pub mod drain;
pub(crate) mod loaded_settings;
pub(crate) mod ports;
pub(crate) mod settings_check;
pub mod upgrade;
pub(crate) mod wiring;

use std::{sync::Arc, time::Instant};

use moim_raft::Store;

pub use self::loaded_settings::check_config_and_files;
use self::{drain::Drainer, settings_check::AccessSettingsChecker, upgrade::InPlaceUpgradeState};
use crate::{
    auth::operators::Operators,
    chat::{Chat, delivery::player::PlayObservers},
    client::Proxy,
    config::{Config, ExplicitDefaults},
    handlers::Handlers,
    limits::capacity::ConnectionCapacity,
    observe::{
        client_count_timeline::ClusterTimeline, disk_usage::DiskUsageReader, health::NodeHealth,
        metrics::PortCertificateExpiry,
    },
};

#[doc(hidden)]
pub use crate::aliases::node::*;

/// Parts that the tasks of a running node share.
pub struct Node {
    pub config: Config,
    pub(crate) explicit_defaults: ExplicitDefaults,
    /// Operators that may use the admin port.
    pub operators: Operators,
    pub handlers: Handlers,
    pub store: Store,
    pub chat: Chat,
    pub health: NodeHealth,
    pub capacity: ConnectionCapacity,
    pub proxy: Proxy,
    pub drain: Arc<Drainer>,
    pub observers: PlayObservers,
    /// Number of clients of each node in the last minutes.
    pub timeline: ClusterTimeline,
    pub(crate) disk_usage: DiskUsageReader,
    pub upgrade: InPlaceUpgradeState,
    /// Certificates of the ports that have one.
    pub certificates: Vec<PortCertificateExpiry>,
    pub started_at: Instant,
    pub(crate) access_check: AccessSettingsChecker,
}
