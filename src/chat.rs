//! The chat translates between Socket.IO events and replicated commands. `src/docs/reference/events.md` lists the
//! events.
//!
//! It builds on the session layer (`src/session/`). Its modules are layered (`tests/program/layers.rs`), from the top:
//!
//! | module | purpose |
//! | --- | --- |
//! | `owner` | the chat's part in a drain and in an upgrade in place |
//! | `external` | changes and events that come from operators and applications |
//! | `connect` | handles a CONNECT, until the client has its seat, its replay and its `ready` |
//! | `request` | turns a client's events into commands or reads, and acknowledges them |
//! | `app` | calls the application's handlers |
//! | `delivery` | the player, which writes the log's effects to each socket's outgoing queue (its *seat*) |
//! | `wire` | payloads, events and refusals as JSON |
//! | `read_queue` | limits how many reads the node runs at a time |
//! | `budget` | limits how much each user may store and read |
//!
//! | a client sends | the chat |
//! | --- | --- |
//! | CONNECT | identifies the client, proposes `Open` or `Resume`, and attaches the socket to the new seat |
//! | any event | queues it behind the client's earlier ones |
//! | an event that the application handles | calls the application's handler |
//! | an event that the backend checks or handles | sends the backend a request, and waits for the response |
//! | `join`, `leave`, `message`, `edit`, `delete`, `react`, `block` | proposes a command, and acks it when played |
//! | `read` | acks immediately, and proposes the read marks of all clients in one batch |
//! | `rooms`, `users`, `history`, `blocks`, `receipts`, `reactions` | reads this node's state |
//! | `typing`, relayed events | sends them straight to the sockets of all nodes |
//! | DISCONNECT | proposes `Close`, after everything that the client sent before |
//! | nothing, because its transport is gone | proposes `Lost` |
//!
//! A read waits until the client's earlier commands have been played, and its ack is ordered with the events.
//!
//! ## Adding an event
//!
//! Follow these steps for an event that changes the state and is sent to a room, such as `pin`. A read-only event needs
//! only steps 5 and 6. Once you have added the declarations in steps 1, 2, 3 and 5, the compiler or a test demands the
//! rest.
//!
//! 1. `raft/src/level.rs`: add a row for the feature. If the highest level is already released, use the next one.
//! 2. `raft/src/command.rs`: append a `Command` variant, and give its level, lane and size in `properties`.
//! 3. `raft/src/command/effect.rs`: add an `Effect` variant that carries what the player needs.
//! 4. `raft/src/state/dispatch.rs`: apply the command. In `command_cost.rs` next to it, name the session to charge.
//! 5. `src/protocol/client_events.rs`: add a row with the name, access action (`raft/src/access.rs`), ability, level
//!    and example. Add the `Ability` if it is new.
//! 6. `src/chat/request/dispatch.rs`: parse the payload and build the command.
//! 7. `src/chat/delivery/seats/play.rs`: write the effect to the seats, with an encoder from `wire/server_events.rs`.
//! 8. `raft/src/command/cluster_event.rs`: decide whether `/v1/events` and webhooks report the effect.
//! 9. `raft/src/golden/chat_samples.rs`: add a sample command. `MOIM_GOLDEN=write cargo test --lib golden` records it.
//! 10. `src/docs/reference/events.md` and `src/chat/moim.d.ts`: document the event. List a new ability in the help for
//!     `can` in `src/config/keys.rs`.
//!
//! Nothing checks the remaining steps, because they depend on the feature:
//!
//! - Declare a new table in `raft/src/keys.rs`, and put its functions in `raft/src/state/`. Delete its rows along with
//!   their room, message or user: see `delete_room_records` and `operator_deletions.rs` in that directory. Backups
//!   include every new table, unless `raft/src/backup/rows_to_back_up.rs` excludes it.
//! - To export and import the new data, extend `src/admin/export_format` and `raft/src/state/record_import`.
//! - To replay the event to returning clients, store it for `raft/src/state/replay.rs` and encode it in
//!   `connect/replay.rs`.

pub(crate) mod app;
pub(crate) mod budget;
#[doc(hidden)]
pub mod connect;
pub(crate) mod delivery;
pub(crate) mod external;
mod owner;
mod read_queue;
pub(crate) mod request;
pub(crate) mod wire;

use std::{sync::Arc, time::Duration};

use moim_raft::{
    Store,
    command::{Namespace, Room, User},
    level::Level,
    state::Conversation,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    app::AppHandlers,
    budget::{UserBudget, UserBudgets},
    delivery::seats::Seats,
    request::read_marks::PendingReadMarks,
    wire::message_rules::MessageRules,
};
use crate::{
    auth::Authenticator,
    backend::event_hooks::EventHooks,
    client::Transports,
    config::Ability,
    observe::metrics::Metrics,
    session::{
        Sessions,
        connect_rate::{ConnectLimiter, UnservedNamespaceLimiter},
        lost_sessions::PendingSessionLosses,
        offsets::EventEncoder,
    },
    socketio::Hub,
};

#[doc(hidden)]
pub use crate::aliases::chat::*;

/// The state shared by all of the chat's handlers. Cheap to clone.
#[doc(hidden)]
#[derive(Clone)]
pub struct Chat(pub Arc<ChatState>);

#[doc(hidden)]
pub struct ChatState {
    pub(crate) sessions: Arc<Sessions>,
    pub auth: Authenticator,
    pub seats: Arc<Seats>,
    /// The budget of each user.
    pub growth: UserBudgets,
    pub(crate) reads: read_queue::ReadQueue,
    /// Read marks that are not in the log yet.
    pub marks: PendingReadMarks,
    /// The application's handlers.
    pub team: AppHandlers,
    /// The application's backend, if it checks or handles events.
    pub(crate) hooks: Option<EventHooks>,
    pub settings: ChatSettings,
    pub(crate) user_pattern_warnings: delivery::user_patterns::UserPatternWarnings,

    // The remaining fields are handles to parts of `sessions`. They stay because they are public in released versions.
    pub store: Store,
    pub hub: Hub,
    pub metrics: Arc<Metrics>,
    pub transports: Transports,
    pub losses: PendingSessionLosses,
    pub encoder: EventEncoder,
    pub turns: Arc<ConnectLimiter>,
    pub unserved: Arc<UnservedNamespaceLimiter>,
    pub tasks: TaskTracker,
    /// Cancelled when a shutdown is requested, before the drain.
    pub told_to_stop: CancellationToken,
    /// Cancelled after the drain.
    pub stopping: CancellationToken,
}

/// The part of the configuration that the chat needs.
#[doc(hidden)]
pub struct ChatSettings {
    pub node_name: String,
    pub(crate) message_rules: MessageRules,
    pub queue_bytes_max: usize,
    pub replay: moim_raft::state::replay::ReplayLimit,
    pub relay: Vec<String>,
    pub can: Vec<Ability>,
    pub connections_per_user: usize,
    pub handshakes: usize,
}

impl ChatSettings {
    /// The names of the abilities that `ready` announces. Omits events that are relayed or whose level is not
    /// supported.
    pub(crate) fn usable_abilities(&self, is_supported: impl Fn(Level) -> bool) -> Vec<&'static str> {
        Ability::usable_names(&self.can, &self.relay, is_supported)
    }
}

impl ChatState {
    /// The cluster's time since the Unix epoch, which is unaffected by a briefly wrong wall clock.
    pub fn cluster_time(&self) -> Duration {
        Duration::from_millis(self.store.time())
    }

    /// The room that a name refers to: see [`State::canonical_room`](moim_raft::state::State::canonical_room).
    pub fn canonical_room(&self, ns: &Namespace, room: Room) -> Room {
        // `normalized` returns `None` for a name that is already normalized, so most names do not lock the state.
        match room.normalized() {
            Some(_) => self.store.read(|state| state.canonical_room(ns, room)),
            None => room,
        }
    }

    /// The names of `rooms` without the direct conversations, because older clients display every name in the list.
    fn non_direct_room_names<'a>(&self, ns: &Namespace, rooms: &'a [Room]) -> Vec<&'a str> {
        let is_direct = |room| {
            Conversation::has_room_name_prefix(room) && self.store.read(|state| state.conversation(ns, room)).is_some()
        };
        rooms.iter().filter(|room| !is_direct(room)).map(Room::as_str).collect()
    }

    pub(crate) fn budget_of(&self, user: &User) -> Arc<UserBudget> {
        self.growth.of(user)
    }

    /// Resolves a user name within a namespace.
    pub(crate) fn canonical_user_in(&self, ns: &Namespace, user: User) -> User {
        match user.normalized() {
            Some(_) => self.store.read(|state| state.canonical_user_in(ns, user)),
            None => user,
        }
    }

    /// Resolves a user name for an operator's request that spans all namespaces.
    pub fn canonical_user(&self, user: User) -> User {
        match user.normalized() {
            Some(_) => self.store.read(|state| state.canonical_user(user)),
            None => user,
        }
    }
}

impl std::ops::Deref for Chat {
    type Target = ChatState;

    fn deref(&self) -> &ChatState {
        &self.0
    }
}
