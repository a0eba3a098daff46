//! An upgrade in place: the process replaces itself by the new version of its program, and its clients stay connected.
//!
//! A TCP connection belongs to the kernel, not to the program. So the node brings its clients' connections to rest, stops
//! in the usual way, and runs the new program under the same process id, with the connections still open:
//!
//! ```text
//! new clients wait in the kernel's queue ─▶ the clients that cannot be kept are moved away
//!   ─▶ the node reads no more from clients, and writes all answers that are due   (everything can be undone up to here)
//!   ─▶ the player stops at a position ─▶ everything that was written before has left this process
//!   ─▶ the store closes ─▶ the new program runs, starts, and is in its cluster
//!   ─▶ it resumes the clients' sessions from that position ─▶ clients are read again
//! ```
//!
//! Invariants:
//! - No client misses an event, gets one twice or loses an answer: an event that has not left the old process does not
//!   count as played, and the new process plays it again.
//! - A client that does not come to rest in time is cut off, and recovers like after any restart.
//! - A team's handlers and requests are finished by the old process, or the upgrade is refused.
//!
//! Clients in namespaces with a team's handlers are kept only if it allows that. WebSockets that speak TLS with this node are moved
//! away as in a drain, because their keys end with the process. So are relayed WebSockets and sessions that poll, as long as one
//! node runs a version that cannot keep them.

mod arrive;
mod client;
mod leave;
mod next;
mod presence;
pub mod program;
pub mod record;
mod relayed;
mod resume;
pub(crate) mod team;

pub use arrive::Legacy;
pub use leave::Leaving;
pub(crate) use {arrive::arrive, leave::leave, next::check_settings};

use std::{fmt, net::SocketAddr};

use moim_raft::{Store, command::Position};
use presence::Online;
use program::Program;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::task::TaskTracker;

use crate::client::accept::listener::Accepts;

/// A process that can be upgraded in place.
pub struct InPlace {
    pub program: Program,
    /// Everything that the process before this one has left open. `None` after an ordinary start.
    pub legacy: Option<Legacy>,
}

/// Reason why the process was not replaced. The node goes on as before.
#[derive(Debug)]
pub enum UpgradeRefused {
    /// The node would not start with the settings that are there now.
    Settings(String),
    /// The upgrade is not possible now: something has to be repaired first, or it can be tried again later.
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

/// Answer to an operator who has asked for an upgrade.
pub(crate) type UpgradeAnswer = oneshot::Sender<Result<(), UpgradeRefused>>;

/// The upgrade in place, as the parts of a running node see it.
pub struct Handover {
    /// The program that may replace this process. `None` if this process cannot be replaced.
    program: Option<Program>,
    /// Locked while an operator waits for the answer.
    asked: tokio::sync::Mutex<mpsc::Sender<UpgradeAnswer>>,
    /// While this is false, new clients wait in the kernel's queue.
    accepts: watch::Sender<bool>,
    /// Connections that were accepted, and whose first request is not answered yet.
    arriving: TaskTracker,
    /// Last position that the player has to play, once it has to stop.
    last: watch::Sender<Option<Position>>,
    /// Position at which the player has stopped.
    played: watch::Sender<Option<Position>>,
    /// True if this process has taken over the clients of another one.
    is_successor: bool,
    outcome: watch::Sender<Option<Outcome>>,
    /// Reason why the others do not let this node in with its new settings.
    refused: watch::Sender<Option<String>>,
    /// Address of the admin port in the next process, if it changes.
    next_admin: watch::Sender<Option<SocketAddr>>,
}

/// Effect of an upgrade in place on the clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Outcome {
    /// Number of connections that were kept.
    pub kept: usize,
    /// Number of connections that were closed.
    pub closed: usize,
    /// Time for which the kept clients were neither read nor written to, in milliseconds.
    pub silence_ms: u64,
    /// Reason why the new program could not start. The former one goes on with its settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
}

impl Handover {
    /// Makes the hand-over of a node, and the receiver of operators' requests. `accepts` says whether clients are let in
    /// from the beginning. A process that has taken over clients lets others in when it can serve them.
    pub fn new(accepts: bool, program: Option<Program>) -> (Self, mpsc::Receiver<UpgradeAnswer>) {
        let (asked, requests) = mpsc::channel(1);
        let handover = Self {
            program,
            asked: asked.into(),
            accepts: watch::Sender::new(accepts),
            arriving: TaskTracker::new(),
            last: watch::Sender::default(),
            played: watch::Sender::default(),
            is_successor: !accepts,
            outcome: watch::Sender::default(),
            refused: watch::Sender::default(),
            next_admin: watch::Sender::default(),
        };
        (handover, requests)
    }

    /// Asks for an upgrade. Returns when nothing can stop it any more.
    ///
    /// # Errors
    /// Returns the reason if the process goes on as it is.
    pub async fn ask(&self) -> Result<(), UpgradeRefused> {
        let busy = || UpgradeRefused::NotNow("it is being upgraded or stopped already; see moim status".to_owned());
        let asked = self.asked.try_lock().map_err(|_| busy())?;
        let (answer, answered) = oneshot::channel();
        asked.send(answer).await.map_err(|_| busy())?;
        answered.await.unwrap_or_else(|_| Err(busy()))
    }

    /// Effect of the upgrade with which this process began; `None` if it began otherwise, or the upgrade is not finished.
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome.borrow().clone()
    }

    /// Address of the admin port in the next process, if it changes.
    pub fn next_admin(&self) -> Option<SocketAddr> {
        *self.next_admin.borrow()
    }

    /// Waits until it is clear that the process before this one has to go on, and returns the reason.
    pub(crate) async fn has_failed(&self) -> String {
        known(&self.refused).await
    }

    /// True until all clients that this process has taken over are served.
    pub(crate) fn is_arriving(&self) -> bool {
        self.is_successor && self.outcome.borrow().is_none()
    }

    /// Waits until all clients that this process has taken over are served.
    async fn has_arrived(&self) {
        if self.is_successor {
            _ = known(&self.outcome).await;
        }
    }

    /// Switch of the client port, and the clients that are just arriving there.
    pub(crate) fn accepts(&self) -> Accepts {
        Accepts { now: self.accepts.subscribe(), arriving: self.arriving.clone() }
    }

    /// Waits until the player has to stop, and returns the last position that it has to play.
    pub(crate) async fn last(&self) -> Position {
        known(&self.last).await
    }

    /// Notes the position at which the player has stopped.
    pub(crate) fn has_played(&self, upto: Position) {
        self.played.send_replace(Some(upto));
    }

    /// Stops the player after everything that is applied now. Returns the position at which it has stopped, and the users
    /// that were online then.
    async fn stop_player(&self, store: &Store) -> (Position, Online) {
        // Nothing is applied while the state is read. So the player hears of the last position before it can pass it.
        let online = store.read(|state| {
            self.last.send_replace(Some(state.position()));
            state.online()
        });
        (known(&self.played).await, online)
    }
}

/// Waits until the value is known.
async fn known<T: Clone + Default>(value: &watch::Sender<Option<T>>) -> T {
    let known = value.subscribe().wait_for(Option::is_some).await.map(|value| value.clone());
    // No error is possible, because the caller has the sender.
    known.ok().flatten().unwrap_or_default()
}
