//! One node: its parts, and its planned stop.
//!
//! | file | purpose |
//! | --- | --- |
//! | `loaded_settings`, `ports` | opened first: the files that the settings name, and the ports |
//! | `wiring` | creates the parts of a node from its settings |
//! | `settings_check` | checks that this node has the same settings as the cluster |
//! | [`drain`] | takes the node out of service without losing an ack |
//! | [`upgrade`] | an upgrade in place, through which clients stay connected |
//!
//! [`server`](crate::server) starts a node and runs it.

pub(crate) mod agreement;
pub mod drain;
pub mod handover;
pub(crate) mod parts;
pub(crate) mod ports;
pub(crate) mod prepared;

use std::{sync::Arc, time::Instant};

use moim_raft::Store;

pub use self::prepared::check;
use self::{agreement::Access, drain::Drainer, handover::Handover};
/// Paths of earlier versions. Programs that use them still compile.
#[doc(hidden)]
pub use crate::server::{Ended, ExitReason, REMOVED, run, run_in_place};
use crate::{
    auth::operators::Operators,
    chat::{Chat, delivery::player::Records},
    client::Relay,
    config::Config,
    handlers::Handlers,
    limits::room::Room,
    observe::{health::Health, metrics::PortCertificate, timeline::Timeline},
};

/// Parts that the tasks of a running node share.
pub struct Node {
    pub config: Config,
    /// Operators that may use the admin port.
    pub operators: Operators,
    pub handlers: Handlers,
    pub store: Store,
    pub chat: Chat,
    pub health: Health,
    pub room: Room,
    pub relay: Relay,
    pub drain: Arc<Drainer>,
    pub records: Records,
    /// Number of clients of each node in the last minutes.
    pub timeline: Timeline,
    pub handover: Handover,
    /// Certificates of the ports that have one.
    pub certificates: Vec<PortCertificate>,
    pub started_at: Instant,
    pub(crate) access: Access,
}
