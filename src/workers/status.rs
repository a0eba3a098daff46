//! The status of one node's workers, for operators.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The workers of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkersStatus {
    pub connected: Vec<WorkerStatus>,
    /// Number of clients that have no worker.
    pub waiting_clients: usize,
    /// Total size of the events that are waiting for a worker.
    pub backlog_bytes: usize,
    pub totals: WorkerTotals,
    /// The last 32 worker stops, oldest first. A worker that was lost while it had clients is listed too.
    #[serde(default)]
    pub stops: Vec<WorkerStop>,
}

impl WorkersStatus {
    pub(crate) fn has_ready_worker(&self) -> bool {
        self.connected.iter().any(|worker| worker.phase == WorkerPhase::Ready)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerStatus {
    pub id: u64,
    pub name: String,
    pub phase: WorkerPhase,
    /// Number of this node's clients that the worker serves.
    pub clients: usize,
    /// The worker's `move.version`, which may be empty. Null without the `move` option.
    pub move_version: Option<String>,
    /// The worker's `handover.version`, which may be empty. Null without the `handover` option.
    #[serde(default)]
    pub handover_version: Option<String>,
    pub recovery: bool,
}

/// A worker's stop, with the outcome for one node's clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WorkerStop {
    pub id: u64,
    pub name: String,
    /// Time since the stop began, in milliseconds.
    pub age_ms: u64,
    /// Clients that the worker has released, and that no other worker has taken yet.
    pub moving: u64,
    /// Clients that another worker has taken.
    pub moved: u64,
    /// How many of `moved` had no worker for a while.
    pub moved_with_gap: u64,
    /// Clients that had to reconnect, by reason. Each reason is worded to follow "because". Reasons beyond the first
    /// eight are counted together.
    pub reconnected: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkerPhase {
    Starting,
    Ready,
    Stopping,
    EmitOnly,
}

impl WorkerPhase {
    pub const ALL: [Self; 4] = [Self::Starting, Self::Ready, Self::Stopping, Self::EmitOnly];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Stopping => "stopping",
            Self::EmitOnly => "emit_only",
        }
    }
}

/// Counters since the node's process started.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WorkerTotals {
    /// Events received from clients.
    pub events: u64,
    /// Clients that a stopping worker has released to another one.
    pub moved: u64,
    /// Clients that were reconnected because they could not be moved.
    pub unmovable: u64,
    /// Clients that were reconnected because the link to their worker was lost.
    pub worker_lost: u64,
    /// Clients that were reconnected after `workers.timeout`.
    pub timed_out: u64,
    /// Clients that were reconnected because too many events were waiting.
    pub backlog_full: u64,
}
