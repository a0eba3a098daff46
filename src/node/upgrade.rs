//! Upgrades a node in place: the process replaces itself with a new binary while its clients stay connected.
//!
//! TCP connections belong to the kernel and survive an `exec`. The old process (the *predecessor*) pauses its clients,
//! shuts down as usual, and execs the new binary (the *successor*) with the same process id and open connections:
//!
//! ```text
//! predecessor: leave new clients in the kernel's queue ─▶ close the clients that cannot be kept
//!   ─▶ stop reading from clients, and write all pending acks   (everything up to here can be undone)
//!   ─▶ stop the player at a position ─▶ flush all that it wrote ─▶ close the store ─▶ exec
//! successor: start, and rejoin the cluster
//!   ─▶ resume the sessions from that position, waiting clients first ─▶ resume reading from clients
//!   ─▶ if settings have changed, close the affected clients at the pace of a drain
//! ```
//!
//! Invariants:
//! - No client misses an event, gets one twice or loses an ack. An event that has not left the predecessor does not
//!   count as played, so the successor plays it again.
//! - Afterwards, every client can do exactly what it could do after a restart (`config::open_connections`).
//! - A client that cannot be paused in time is disconnected, and recovers as after any restart.
//! - The predecessor either finishes the application's handlers and requests and the admin requests (`admin_port`), or
//!   refuses the upgrade.
//!
//! Clients in namespaces with application handlers are kept only if the application opts in. WebSockets whose TLS
//! terminates at this node are closed as in a drain, because their keys are lost with the process. Proxied WebSockets
//! and polling sessions are closed too if any node runs a version that cannot keep them.

pub(crate) mod admin_port;
pub(crate) mod app;
mod changed_settings;
mod client_resumer;
mod inherited_state;
mod inherited_streams;
mod leaving_clients;
mod predecessor;
mod preflight;
mod presence;
pub mod program_check_and_exec;
mod proxied_websockets;
mod resume_queue;
mod successor;
pub mod successor_record;
mod successor_settings;

pub use inherited_state::InheritedState;
pub use predecessor::{PendingUpgradeExec, UPGRADE_START_TIMEOUT};
pub(crate) use preflight::FullNodePlan;
pub use preflight::NodePlan;
pub(crate) use {predecessor::await_upgrade_and_pause, preflight::plan_deploy, successor::resume_inherited_clients};

use std::{fmt, net::SocketAddr};

use admin_port::AdminPortControl;
use moim_raft::{Store, command::Position};
use presence::OnlineUsers;
use program_check_and_exec::UpgradableProgram;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::task::TaskTracker;

use crate::client::accept::listener::AcceptControl;

pub struct InPlaceUpgradeContext {
    pub program: UpgradableProgram,
    /// Everything that the predecessor left open. `None` after an ordinary start.
    pub legacy: Option<InheritedState>,
}

/// Why the process was not replaced. The node continues as before.
#[derive(Debug)]
pub enum UpgradeRefused {
    /// The node would not start with the current settings.
    Settings(String),
    /// The upgrade is not possible right now, but may succeed later or after a repair.
    NotNow(String),
    /// This node can only be restarted.
    NeedsRestart(String),
}

impl fmt::Display for UpgradeRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Settings(why) | Self::NotNow(why) | Self::NeedsRestart(why)) = self;
        f.write_str(why)
    }
}

pub(crate) type UpgradeResponder = oneshot::Sender<Result<(), UpgradeRefused>>;

/// The upgrade state that the parts of a running node share.
pub struct InPlaceUpgradeState {
    /// The binary that may replace this process. `None` if this process cannot be replaced.
    program: Option<UpgradableProgram>,
    /// Locked while an operator waits for the response, so that a second request is refused.
    request_sender: tokio::sync::Mutex<mpsc::Sender<UpgradeResponder>>,
    /// While this is false, new clients wait in the kernel's queue.
    accept_switch: watch::Sender<bool>,
    /// Accepted connections whose first request has no response yet.
    new_connections: TaskTracker,
    pub(crate) admin_port: AdminPortControl,
    /// Tells the player to stop after playing this position.
    player_stop_request: watch::Sender<Option<Position>>,
    player_stopped_at: watch::Sender<Option<Position>>,
    is_successor: bool,
    /// `None` until a successor serves all inherited clients.
    client_impact: watch::Sender<Option<UpgradeClientImpact>>,
    /// Set if a successor cannot serve with its new settings, and must roll back to the predecessor's binary.
    rollback_reason: watch::Sender<Option<String>>,
    next_admin_address: watch::Sender<Option<SocketAddr>>,
}

/// How an upgrade in place affected the clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Outcome")]
pub struct UpgradeClientImpact {
    /// Number of connections that were kept.
    pub kept: usize,
    /// Number of connections that were closed, or are about to be.
    pub closed: usize,
    /// Number of closed connections that are in fact still open. They are being closed at the pace of a drain.
    #[serde(default)]
    pub leaving: usize,
    /// Names of the changed settings that make clients reconnect.
    #[serde(default)]
    pub changed: Vec<String>,
    /// Milliseconds until the last kept client was served again. Chat clients with traffic are served sooner.
    pub silence_ms: u64,
    /// Why the new binary could not start. The previous one continues with its previous settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
}

impl InPlaceUpgradeState {
    /// Creates a node's upgrade state, and the receiver for operators' requests. `accepts` is false for a successor,
    /// which accepts new clients only once it can serve them.
    pub fn new(accepts: bool, program: Option<UpgradableProgram>) -> (Self, mpsc::Receiver<UpgradeResponder>) {
        let (sender, requests) = mpsc::channel(1);
        let state = Self {
            program,
            request_sender: sender.into(),
            accept_switch: watch::Sender::new(accepts),
            new_connections: TaskTracker::new(),
            admin_port: AdminPortControl::new(),
            player_stop_request: watch::Sender::default(),
            player_stopped_at: watch::Sender::default(),
            is_successor: !accepts,
            client_impact: watch::Sender::default(),
            rollback_reason: watch::Sender::default(),
            next_admin_address: watch::Sender::default(),
        };
        (state, requests)
    }

    /// Requests an upgrade, and returns once it can no longer be refused or undone.
    ///
    /// # Errors
    /// Returns the reason if the upgrade is refused.
    pub async fn request(&self) -> Result<(), UpgradeRefused> {
        let busy = || UpgradeRefused::NotNow("it is already being upgraded or stopped; see moim status".to_owned());
        let sender = self.request_sender.try_lock().map_err(|_| busy())?;
        let (responder, response) = oneshot::channel();
        sender.send(responder).await.map_err(|_| busy())?;
        response.await.unwrap_or_else(|_| Err(busy()))
    }

    /// How the upgrade that started this process affected clients. `None` if it is unfinished, or there was none.
    pub fn client_impact(&self) -> Option<UpgradeClientImpact> {
        self.client_impact.borrow().clone()
    }

    /// Address of the successor's admin port, if it changes.
    pub fn next_admin_address(&self) -> Option<SocketAddr> {
        *self.next_admin_address.borrow()
    }

    pub(crate) async fn wait_for_rollback_reason(&self) -> String {
        wait_for_watch_value(&self.rollback_reason).await
    }

    pub(crate) fn is_resuming_clients(&self) -> bool {
        self.is_successor && self.client_impact.borrow().is_none()
    }

    /// True while inherited clients that have to reconnect are still connected.
    pub(crate) fn has_leaving_clients(&self) -> bool {
        self.client_impact.borrow().as_ref().is_some_and(|impact| impact.leaving > 0)
    }

    fn count_client_as_left(&self) {
        self.client_impact.send_modify(|impact| {
            if let Some(impact) = impact {
                impact.leaving -= 1;
            }
        });
    }

    async fn wait_until_resumed(&self) {
        if self.is_successor {
            _ = wait_for_watch_value(&self.client_impact).await;
        }
    }

    pub(crate) fn accept_control(&self) -> AcceptControl {
        AcceptControl { enabled: self.accept_switch.subscribe(), new_connections: self.new_connections.clone() }
    }

    /// Waits until the player is told to stop, and returns the last position that it must play.
    pub(crate) async fn wait_for_player_stop_request(&self) -> Position {
        wait_for_watch_value(&self.player_stop_request).await
    }

    pub(crate) fn set_player_stopped_at(&self, upto: Position) {
        self.player_stopped_at.send_replace(Some(upto));
    }

    /// Stops the player after everything applied so far. Returns that position, and the users who were online at it.
    async fn stop_player(&self, store: &Store) -> (Position, OnlineUsers) {
        // Nothing is applied while the state is being read, so the player gets the stop position before it can pass it.
        let online = store.read(|state| {
            self.player_stop_request.send_replace(Some(state.position()));
            presence::users_to_compare(state)
        });
        (wait_for_watch_value(&self.player_stopped_at).await, online)
    }
}

async fn wait_for_watch_value<T: Clone + Default>(value: &watch::Sender<Option<T>>) -> T {
    let result = value.subscribe().wait_for(Option::is_some).await.map(|value| value.clone());
    // This cannot fail, because the caller holds the sender.
    result.ok().flatten().unwrap_or_default()
}
