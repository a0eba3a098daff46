#![doc = include_str!("README.md")]
//!
#![doc = include_str!("recipes.md")]
//!
//! # Implementation
//!
//! The chat translates between Socket.IO events and replicated commands.
//!
//! | a client sends | the chat does |
//! | --- | --- |
//! | CONNECT | identifies the client (`who`), proposes `Open` or `Resume` (`attach`), gives the new seat its socket ([`connect`]) |
//! | any event | queues it behind the client's earlier ones (`inbox`) |
//! | an event that a team handles | calls the team's handler ([`team`]) |
//! | `join`, `leave`, `message`, `edit`, `delete`, `react`, `block` | reads the payload (`payload`), proposes a command (`command`), answers when it is played (`request`) |
//! | `read` | answers at once, and proposes the marks of all clients together ([`marks`]) |
//! | `rooms`, `users`, `history`, `blocks` | reads this node's state when the client's own commands have been played (`view`) |
//! | `typing`, relayed events | sends them straight to the sockets of all nodes ([`volatile`]) |
//! | DISCONNECT | proposes `Close`, after everything that the client sent before |
//! | nothing, because its transport is gone | proposes `Lost` ([`loss`]) |

mod answer;
mod attach;
pub(crate) mod carried;
mod change;
mod command;
pub mod connect;
mod crowd;
pub mod emit;
pub mod event;
mod gap;
pub mod growth;
mod identify;
mod inbox;
mod kind;
pub mod loss;
pub mod marks;
mod missed;
pub(crate) mod name;
pub(crate) mod parting;
mod payload;
pub mod player;
mod posted;
mod refused;
mod request;
pub mod seat;
pub mod seats;
pub mod team;
mod token;
pub mod trace;
mod turns;
mod unseat;
mod view;
pub mod volatile;
mod who;

/// The path of earlier versions.
#[doc(hidden)]
pub use crate::socketio::name_rule;
pub use change::NotDone;
pub use posted::{Posted, said};
pub use refused::Refused;

use std::{sync::Arc, time::Duration};

use moim_raft::{
    Store,
    command::{Namespace, Room, User},
    state::Conversation,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{seats::Seats, team::Team};
use crate::{auth::Authenticator, client::Transports, config::Ability, observe::metrics::Metrics, socketio::Hub};

/// State that all handlers of the chat share. Cheap to clone.
#[derive(Clone)]
pub struct Chat(pub Arc<Shared>);

pub struct Shared {
    pub auth: Authenticator,
    pub store: Store,
    pub seats: Arc<Seats>,
    pub growth: growth::HistoryGrowth,
    pub transports: Transports,
    pub losses: loss::Losses,
    pub marks: marks::Marks,
    pub encoder: event::Encoder,
    pub hub: Hub,
    /// The handlers of a team's program.
    pub team: Team,
    pub metrics: Arc<Metrics>,
    pub settings: ChatSettings,
    pub turns: turns::Turns,
    pub unserved: turns::Unserved,
    /// Tasks that handle sockets and their requests. The node waits for them when it stops.
    pub tasks: TaskTracker,
    /// Cancelled when the node is told to stop, before its drain.
    pub told_to_stop: CancellationToken,
    /// Cancelled after the drain.
    pub stopping: CancellationToken,
}

/// The part of the configuration that the chat needs.
pub struct ChatSettings {
    pub node_name: String,
    pub text_bytes_max: usize,
    pub queue_bytes_max: usize,
    pub replay: moim_raft::state::replay::ReplayLimit,
    pub relay: Vec<String>,
    pub can: Vec<Ability>,
    pub connections_per_user: usize,
    pub handshakes: usize,
}

impl Shared {
    /// The cluster's time since the beginning of 1970. It does not follow a wall clock that is wrong for a moment.
    pub fn time(&self) -> Duration {
        Duration::from_millis(self.store.time())
    }

    /// The room that somebody means with this name: see [`State::room_meant`](moim_raft::state::State::room_meant).
    pub fn room_meant(&self, ns: &Namespace, room: Room) -> Room {
        // The state is locked only for names that are written in an unusual way.
        match room.usual() {
            Some(_) => self.store.read(|state| state.room_meant(ns, room)),
            None => room,
        }
    }

    /// Names of those rooms that are no direct conversations. Clients of earlier versions get these lists, and show each name.
    fn without_conversations<'a>(&self, ns: &Namespace, rooms: &'a [Room]) -> Vec<&'a str> {
        let is_direct =
            |room| Conversation::may_be(room) && self.store.read(|state| state.conversation(ns, room)).is_some();
        rooms.iter().filter(|room| !is_direct(room)).map(Room::as_str).collect()
    }

    /// The user that somebody means with this name.
    pub fn user_meant(&self, user: User) -> User {
        match user.usual() {
            Some(_) => self.store.read(|state| state.user_meant(user)),
            None => user,
        }
    }
}

impl std::ops::Deref for Chat {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}
