//! The chat translates between Socket.IO events and replicated commands. `src/docs/reference/events.md` has its events.
//!
//! The chat uses the session layer (`src/session/`). Its directories are layers (`tests/program/layers.rs`). From the top:
//!
//! | directory | purpose |
//! | --- | --- |
//! | `owner` | the chat's part in a drain and in an upgrade in place |
//! | `external` | changes and events of operators and applications |
//! | `connect` | a CONNECT, until the client has its seat, its replay and its `ready` |
//! | `request` | a client's events, from its socket to a command or a read, and their acks |
//! | `app` | the application's handlers, as the chat calls them |
//! | `delivery` | the way from the log to the sockets: player, seats, and the end of a seat |
//! | `wire` | payloads, events and refusals as JSON |
//! | `budget` | what the requests of one user may store and read |
//!
//! | a client sends | the chat does |
//! | --- | --- |
//! | CONNECT | identifies the client, proposes `Open` or `Resume`, and gives the new seat its socket |
//! | any event | queues it behind the client's earlier ones |
//! | an event that the application handles | calls the application's handler |
//! | an event that the backend checks or handles | sends it a request, and waits for the response |
//! | `join`, `leave`, `message`, `edit`, `delete`, `react`, `block` | proposes a command, and writes the ack when the command is played |
//! | `read` | writes the ack at once, and proposes the marks of all clients in one batch |
//! | `rooms`, `users`, `history`, `blocks`, `receipts`, `reactions` | reads this node's state when the client's earlier commands have been played, and orders the ack with the events |
//! | `typing`, relayed events | sends them straight to the sockets of all nodes |
//! | DISCONNECT | proposes `Close`, after everything that the client sent before |
//! | nothing, because its transport is gone | proposes `Lost` |
//!
//! ## Adding an event
//!
//! These are the steps for an event that changes the state and is sent to a room, such as `pin`. An event that only reads
//! needs steps 5 and 6 alone. Steps 1, 2, 3 and 5 each begin with a declaration. The compiler or a test then asks for
//! everything else in this table.
//!
//! | | file | add |
//! | --- | --- | --- |
//! | 1 | `raft/src/level.rs` | a row for the feature. If the highest level is released, use the next one |
//! | 2 | `raft/src/command.rs` | a variant at the end of `Command`, and its row in `properties`: level, lane and size |
//! | 3 | `raft/src/command/effect.rs` | a variant of `Effect`: what the player needs to know |
//! | 4 | `raft/src/state/dispatch.rs` | the arm that applies the command. `command_cost.rs` beside it names the session that is charged |
//! | 5 | `src/protocol/client_events.rs` | a row with the name, the action for the access rule (`raft/src/access.rs`), ability, level and example, and the `Ability` if it is new |
//! | 6 | `src/chat/request/dispatch.rs` | the arm that reads the payload and makes the command |
//! | 7 | `src/chat/delivery/seats/play.rs` | the arm that writes the effect to the seats. `wire/server_events.rs` has the encoders |
//! | 8 | `raft/src/command/cluster_event.rs` | the arm that decides whether `/v1/events` and webhooks have the effect |
//! | 9 | `raft/src/golden/chat_samples.rs` | a sample of the command. `MOIM_GOLDEN=write cargo test --lib golden` then writes its bytes |
//! | 10 | `src/docs/reference/events.md` and `src/chat/moim.d.ts` | the event. A new ability also goes into the help of `can` in `src/config/keys.rs` |
//!
//! No check asks for the following, because they depend on the feature:
//!
//! - A new table stands in `raft/src/keys.rs`, and its functions in a file of `raft/src/state/`. Its rows must be deleted with their
//!   room, message or user: see `delete_room_records` and `operator_deletions.rs` in that directory. A backup has every new table, unless
//!   a list in `raft/src/backup/rows_to_back_up.rs` says otherwise.
//! - A client that was away gets the event only if the state keeps it for `raft/src/state/replay.rs`, and `connect/replay.rs` encodes it.

pub(crate) mod app;
pub(crate) mod budget;
#[doc(hidden)]
pub mod connect;
pub(crate) mod delivery;
pub(crate) mod external;
mod owner;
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
};
use crate::{
    auth::Authenticator,
    backend::event_hooks::EventHooks,
    client::Transports,
    config::{Ability, TextType},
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

/// State that all handlers of the chat share. Cheap to clone.
#[doc(hidden)]
#[derive(Clone)]
pub struct Chat(pub Arc<ChatState>);

/// The contents of a [`Chat`].
#[doc(hidden)]
pub struct ChatState {
    pub(crate) sessions: Arc<Sessions>,
    pub auth: Authenticator,
    pub seats: Arc<Seats>,
    /// The budget of each user.
    pub growth: UserBudgets,
    /// Read marks that are not in the log yet.
    pub marks: PendingReadMarks,
    /// The application's handlers.
    pub team: AppHandlers,
    /// The application's backend, if it checks or handles events.
    pub(crate) hooks: Option<EventHooks>,
    pub settings: ChatSettings,
    pub(crate) text_type: TextType,
    pub(crate) user_pattern_warnings: delivery::user_patterns::UserPatternWarnings,

    // The remaining fields are handles of the parts of `sessions`. They stay here because released versions have made them public.
    pub store: Store,
    pub hub: Hub,
    pub metrics: Arc<Metrics>,
    pub transports: Transports,
    pub losses: PendingSessionLosses,
    pub encoder: EventEncoder,
    pub turns: Arc<ConnectLimiter>,
    pub unserved: Arc<UnservedNamespaceLimiter>,
    pub tasks: TaskTracker,
    pub told_to_stop: CancellationToken,
    pub stopping: CancellationToken,
}

/// The part of the configuration that the chat needs.
#[doc(hidden)]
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

impl ChatSettings {
    /// Names of the abilities that clients can use, for `ready`. An event is not usable if it is relayed, or unless its
    /// level `is_supported`.
    pub(crate) fn usable_abilities(&self, is_supported: impl Fn(Level) -> bool) -> Vec<&'static str> {
        Ability::usable_names(&self.can, &self.relay, is_supported)
    }
}

impl ChatState {
    /// The cluster's time since the Unix epoch. A wall clock that is briefly wrong does not affect it.
    pub fn cluster_time(&self) -> Duration {
        Duration::from_millis(self.store.time())
    }

    /// The room that a name refers to: see [`State::canonical_room`](moim_raft::state::State::canonical_room).
    pub fn canonical_room(&self, ns: &Namespace, room: Room) -> Room {
        // The state is locked only for names that are not normalized.
        match room.normalized() {
            Some(_) => self.store.read(|state| state.canonical_room(ns, room)),
            None => room,
        }
    }

    /// Names of the rooms that are not direct conversations. Clients of earlier versions get these lists, and show each
    /// name.
    fn non_direct_room_names<'a>(&self, ns: &Namespace, rooms: &'a [Room]) -> Vec<&'a str> {
        let is_direct = |room| {
            Conversation::has_room_name_prefix(room) && self.store.read(|state| state.conversation(ns, room)).is_some()
        };
        rooms.iter().filter(|room| !is_direct(room)).map(Room::as_str).collect()
    }

    pub(crate) fn budget_of(&self, user: &User) -> Arc<UserBudget> {
        self.growth.of(user)
    }

    /// The user that a name refers to in a namespace.
    pub(crate) fn canonical_user_in(&self, ns: &Namespace, user: User) -> User {
        match user.normalized() {
            Some(_) => self.store.read(|state| state.canonical_user_in(ns, user)),
            None => user,
        }
    }

    /// The user that a name refers to, for an operator's request about all namespaces.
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
