//! moim: a Socket.IO chat server that is deployed without downtime.
//!
//! # A server with your own events
//!
//! `moim serve` is a whole server. Your own program can be one too, with your events beside the chat's. It needs this line
//! in `Cargo.toml`:
//!
//! ```toml
//! moim = { git = "URL of this repository", default-features = false }
//! ```
//!
//! ```no_run
//! use moim::{Auth, Config, Data, Server, SocketRef};
//!
//! fn main() -> Result<(), moim::Error> {
//!     let config = Config { auth: Some(Auth::Open), ..Config::default() };
//!     Server::builder(config)
//!         .on("/game", async |socket: SocketRef| socket.join("table"))
//!         .event("/game", "move", async |socket: SocketRef, Data::<String>(to)| {
//!             socket.to("table").emit("moved", &to).await.ok();
//!         })
//!         .build()?
//!         .run_blocking()
//! }
//! ```
//!
//! Any Socket.IO client can connect: `io("http://localhost:3000/game")`. This server is a cluster of one node. Run the same
//! program three times for a cluster of three. Each node needs a [`name`](Config::name), ports and [`data`](Config::data) of its
//! own. All need [`join`](Config::join) with the three peer addresses, and [`expect`](Config::expect) with `Some(3)`. Any of
//! them may then be restarted, and its clients continue with the same session on another one.
//!
//! | to | read |
//! | --- | --- |
//! | know what a handler can do and rely on | [`handlers`] |
//! | bring a server that was written for Socket.IO on Node.js | [`handlers`](handlers#from-socketio-on-nodejs) |
//! | read and write JSON without a line for it in `Cargo.toml` | [`serde_json`], and [`serde`] for types of your own |
//! | bring a server that was written with plain socketioxide | [`handlers`](handlers#from-socketioxide) |
//! | reach rooms and users from a game loop or an HTTP route | [`Server::cluster`] |
//! | emit from a game loop or an HTTP route, with `io` | [`Cluster::io`] |
//! | serve your own [`axum`] routes on the same port | [`Server::serve`] |
//! | read the settings from the environment, like `moim serve` | [`Config::from_env`] |
//! | use the settings of a [`backend`] too | [`FullConfig`] |
//! | test your handlers on one node or several, with free ports and a temporary folder | [`TestCluster`] |
//! | write moim's log with a subscriber of your own | [`TRACE_FILTER`]: `EnvFilter::new(format!("{TRACE_FILTER},info"))` |
//!
//! The rest of this page is for developers of moim itself.
//!
//! # Design: every node plays the log
//!
//! ```text
//! client ── event ──▶ node ── command ──▶ replicated log ──▶ every node applies it ──▶ and plays it to its own sockets
//! ```
//!
//! Everything that must not be lost (a session, a join, a leave, a message) is a command in one log, which the store in
//! `raft/` replicates. Each node applies the committed commands in order to its own copy of the state, and then plays them to the
//! sockets that it holds. The rest follows from this:
//!
//! - All members of a room see its messages in one order, because there is one log.
//! - A client's position in every conversation is one number: the position of the last event that it saw. A client is recovered by
//!   playing the log again from that number, on any node.
//! - No node owns a room or a session, so any node may be restarted.
//!
//! Events that may be lost (`typing`, relayed events, an application's broadcasts unless it stores them) do not enter the log. They go from node to node
//! over the peer links.
//!
//! This design has a cost: a message waits for one round trip to a quorum and one disk sync before anybody sees it, and every
//! node applies every message.
//!
//! # Path of a message
//!
//! ```text
//! client ─▶ client::transport ─▶ socketioxide ─▶ chat::request ─▶ Store::propose ─▶ log ─▶ apply   (raft/, on every node)
//!                                                                                            │
//! client ◀─ client::transport ◀─ socketioxide ◀─ socketio::socket_sink ◀─ seat ◀─ seats ◀─ player ◀─┘   (chat::delivery)
//! ```
//!
//! The sender's ack is written when its own node plays the message, so it comes after the message itself. Messages that
//! wait for the player reach a large room as one burst, which is framed once for all sockets (`workarounds::preframed_events`). The
//! store has threads of its own, so that Raft never waits behind clients (`server::store_runtime`).
//!
//! # Path of a client that returns
//!
//! ```text
//! CONNECT with pid and offset ─▶ chat::connect: proposes `Resume`
//!     ─▶ applied on every node: the session belongs to this node now; the position of the command is the seam
//!     ─▶ player: makes a seat, which collects all events from the seam on
//!     ─▶ chat::connect: reads the events between the offset and the seam, and checks that none is missing
//!     ─▶ CONNECT reply, `ready`, the replay, the events that the seat has collected, then live events
//! ```
//!
//! # Irreversible steps
//!
//! Each needs a proof that cannot be a transient fault, or two witnesses. Otherwise it waits, and is retried.
//!
//! | step | evidence | otherwise |
//! | --- | --- | --- |
//! | A client is refused permanently (`chat::wire::connect_error`) | its own token, name or ban is wrong; all addresses of keys were read since it came; the cluster's time and the wall clock both say that a token has expired; if it has a session, no older node has other rules, or it has retried for 15 s | its transport is cut, and it reconnects |
//! | The application's backend refuses a client (`auth::hook`) | status 401 or 403 with JSON or nothing; a page or another text may be a firewall's | the client reconnects |
//! | A worker refuses a client (`workers::connect`) | the program's middleware has returned an error, or it has no such namespace | the client reconnects |
//! | `Invalid namespace` | all other nodes have responded, and none serves it | the client reconnects |
//! | A deploy stops the next node (`bin/moim/cli/gate`) | all other nodes are ready now, and the restarted ones serve as well as the old ones | it waits, or ends and puts the node back into service |
//! | A session ends | nobody came back for `session.ttl`, on the leader's monotonic clock | it waits |
//! | Old messages are deleted, and `mid`s forgotten | the cluster has run for that long since (`moim_raft::state::clock_shifts`) | they stay |
//! | A limit of the state falls, such as `history.size` | every voter was given a lower value | the cluster keeps its value, and the nodes warn |
//! | An event leaves the webhook's outbox | status 2xx; or an operator skips it, the outbox is full, or no node has a webhook any more | it is sent again |
//! | A voter is replaced | it was silent for `node.replace-after`, and a new node has its name; or an operator says so | the new node is a learner, and not ready while the cluster cannot spare another voter |
//! | An upgrade in place replaces the process | the preflight has passed; the successor can roll back until it serves | it is refused, and nothing changes |
//! | A node stops permanently | it was removed, or its log holds what it does not know | it is started again |
//! | A node serves nobody, also after a restart (`moim_raft::cluster::formation`) | it is alone, was not restored, and has just founded its cluster or holds no data; and a node that proves the secret expects a member of another cluster at its address | it serves, and warns |
//! | The cluster's level rises | every member has announced that it knows the level | it stays |
//! | An earlier secret, key or certificate ends | an operator has taken it out of its file | a broken or missing file changes nothing |
//! | A key of `jwt.keys` ends with its file | the file has been missing for 6 s, while its folder was there and another file or URL had usable keys | the key stays, and the node warns |
//!
//! `tests/program/source_conventions.rs` finds new code that takes such steps.
//!
//! # Modules
//!
//! They are layers: a module uses only those below it (`tests/program/layers.rs`). From the top:
//!
//! | in `src/` | purpose | read first |
//! | --- | --- | --- |
//! | `bin/moim/` | the program: commands (`cli/`), the cluster on one machine (`dev/`), `moim bench` (`bench/`) | |
//! | `aliases.rs` | the names that released versions had for items that have been renamed or moved | |
//! | [`server`] | starts a node and runs it until its end | `lifecycle.rs` |
//! | [`admin`], `web/` | requests of operators; the pages | `README.md`, `routes.rs` |
//! | `node/` | the parts of a node, its planned stop (`drain`), its upgrade in place (`upgrade`), the `webhook` | `wiring.rs` |
//! | [`workers`] | the application's own Socket.IO processes, and their npm package | `README.md`, `protocol.md` |
//! | [`handlers`] | the application's handlers, and what they can call | `README.md` |
//! | [`chat`] | events of clients, and the way from the log to the sockets | `README.md`, `mod.rs` |
//! | `observe/` | metrics, the reasons why a node is not ready (`health`), and whether it serves its clients (`service`) | |
//! | [`auth`] | who a client is, and what it may do | `README.md` |
//! | [`backend`] | signed requests to the application's backend, and its verdicts | `README.md` |
//! | [`config`] | every setting | `keys.rs`: one table |
//! | `protocol/` | the events that clients send | `client_events.rs`: one table |
//! | `socketio/` | socketioxide, and its rooms and broadcasts across nodes | |
//! | `peer/` | requests and notices between nodes, above the store | |
//! | `client/` | connections of clients, below Socket.IO | |
//! | `workarounds/` | the corrections of socketioxide | `mod.rs`: one table |
//! | `packet/` | packets of Engine.IO and Socket.IO on the wire | |
//! | `http_client.rs`, `tls/`, `limits/`, `json.rs` | requests to other servers; certificates; rate limits and quotas; JSON as clients write it | |
//!
//! The store in `raft/` is below all of them, and knows nothing of sockets. Its front page is `raft/src/lib.rs`. Read
//! `raft/src/state/` first: the replicated state, and the effect of each command. `raft/src/cluster/leadership.rs` has the choice
//! of the leader.
//!
//! # Terms
//!
//! | word | meaning |
//! | --- | --- |
//! | *position* | number of a command in the order of all commands; the `id` of a message is its position |
//! | *applied* | said of a command that has changed a node's state |
//! | *played* | said of a command whose effects have also reached the node's sockets |
//! | *session* | one client in one namespace, from its first CONNECT on, across reconnects |
//! | *seat* | an attached session on its node: the queue between the player and the socket |
//! | *epoch* | a session and its generation, which rises with each resume. It fences commands of an earlier connection. Public fields call it `holder` |
//! | *seam* | the position at which a session was attached: earlier events are replayed, later ones are played live |
//! | *member* | a user in a room; durable, for all of the user's sessions |
//! | *transport* | the carrier of a client's packets: a WebSocket, or polls and posts |
//! | *node* | one moim process |
//! | *application* | the program of moim's user: its handlers, its backend, or its workers |
//! | *rules* | the keys and settings of a node that can decide whether a client or an event is accepted |
//! | *worker* | a process of the application that runs a Socket.IO server for connections that the nodes hold |
//!
//! Each of these has its own verbs for its end. A *transport* is cut, or closed gracefully. A *seat* is evicted (with its transport)
//! or vacated (without). A *session* is closed by its client, lost with its transport, or expires. A *node* drains.

// Applications rely on `config`, `handlers` and `server`, and on the manuals of `admin`, `auth`, `backend` and `chat`. Hidden items are
// public for the program and the tests of this package.
pub mod admin;
mod aliases;
pub mod auth;
pub mod backend;
pub mod chat;
#[doc(hidden)]
pub mod client;
pub mod config;
pub mod handlers;
#[doc(hidden)]
pub mod http_client;
#[doc(hidden)]
pub mod json;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod observe;
#[doc(hidden)]
pub mod packet;
mod peer;
mod protocol;
pub mod server;
#[doc(hidden)]
pub mod socketio;
#[doc(hidden)]
pub mod tls;
#[doc(hidden)]
pub mod web;
#[doc(hidden)]
pub mod workarounds;
pub mod workers;

pub use axum;
pub use bytes::Bytes;
pub use futures_util::StreamExt;
pub use moim_raft::TRACE_FILTER;

/// Version of this build. An optimised one also names its commit, as `0.2.0+1c2992b`.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), env!("BUILD_METADATA"));
pub use serde;
pub use serde_json;
pub use socketioxide::{
    AckError, BroadcastError, EmitWithAckError, ParserError, SendError, SocketError, TransportType,
    extract::{Extension, MaybeExtension},
    socket::{DisconnectReason, Sid},
};

pub use self::{
    config::{Ability, Auth, Config, FullConfig},
    handlers::{
        CallError, Cluster, Data, Event, FetchedSocket, Handlers, Handshake, Namespace, Refusal, SessionEnd, SocketIo,
        SocketRef, State, TryData, Verdict,
    },
    server::{Addresses, Builder, Error, Server, TestCluster},
    socketio::AckSender,
};

#[doc(hidden)]
pub use crate::aliases::root::*;

/// Types of handlers under the names of the first release. New applications take them from [`moim`](crate) itself.
pub mod adapter {
    pub use crate::{
        handlers::{SocketRef, legacy_socket_io::SocketIo},
        socketio::{AckSender, Hub, PeerAdapter, public_sid},
    };
}
