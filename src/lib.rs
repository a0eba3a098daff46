//! moim: a Socket.IO chat server that is deployed without downtime.
//!
//! # A server with your own events
//!
//! `moim serve` is a complete server. Your own binary can be one too, with your events alongside the chat's. Create
//! your project beside a clone of moim, and add this line to its `Cargo.toml`:
//!
//! ```toml
//! moim = { path = "../moim", default-features = false }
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
//! Any Socket.IO client can now connect with `io("http://localhost:3000/game")`. This is a cluster of one node. For
//! three, run the binary three times, each with its own [`name`](Config::name), ports and [`data`](Config::data)
//! directory. Set [`join`](Config::join) to the three peer addresses and [`expect`](Config::expect) to `Some(3)`. You
//! can then restart any node, and its clients resume their sessions on another.
//!
//! | To | See |
//! | --- | --- |
//! | learn what a handler can do and rely on | [`handlers`] |
//! | port a Socket.IO server from Node.js | [`handlers`](handlers#migrate-from-nodejs) |
//! | port a plain socketioxide server | [`handlers`](handlers#migrate-from-socketioxide) |
//! | use JSON without adding a dependency | [`serde_json`] and [`serde`] |
//! | reach rooms and users from a game loop or an HTTP route | [`Server::cluster`] |
//! | emit with `io` from a game loop or an HTTP route | [`Cluster::io`] |
//! | serve your own [`axum`] routes on the same port | [`Server::serve`] |
//! | read the settings from the environment, like `moim serve` | [`FullConfig`] |
//! | test your handlers on one or several nodes | [`TestCluster`] |
//! | log with your own subscriber | [`TRACE_FILTER`]: `EnvFilter::new(format!("{TRACE_FILTER},info"))` |
//!
//! # Changing moim itself
//!
//! [`design`] (`src/docs/develop/design.md`) explains how the server works and where to start reading.
//! `src/docs/develop/tests.md` shows how to run and add tests.

#![cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the commands use some private items"))]

// The API for applications.
pub mod config;
pub mod handlers;
pub mod server;

pub use axum;
pub use bytes::Bytes;
pub use futures_util::StreamExt;
pub use moim_raft::TRACE_FILTER;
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

/// The version of this build. An optimised build also names its commit, as in `0.6.0+1c2992b`.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), env!("BUILD_METADATA"));

#[cfg(doc)]
#[doc = include_str!("docs/develop/design.md")]
pub mod design {}

// Internals, from the lowest layer up. Some are public only because a release made them so. Keep new items private.
#[doc(hidden)]
pub mod json;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod tls;
#[doc(hidden)]
pub mod http_client;
#[doc(hidden)]
pub mod packet;
#[doc(hidden)]
pub mod workarounds;
#[doc(hidden)]
pub mod client;
mod peer;
#[doc(hidden)]
pub mod socketio;
mod protocol;
pub mod backend;
pub mod auth;
#[doc(hidden)]
pub mod observe;
mod deploy;
mod session;
pub mod workers;
pub mod chat;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod web;
pub mod admin;
#[cfg(feature = "cli")]
mod cli;

#[cfg(feature = "cli")]
#[doc(hidden)]
pub use crate::cli::run_cli;

// Former names, kept for programs that were written against a release.
mod aliases;

#[doc(hidden)]
pub use crate::aliases::root::*;

/// The handler types under their names from the first release. New applications import them from [`moim`](crate).
pub mod adapter {
    pub use crate::{
        handlers::{SocketRef, legacy_socket_io::SocketIo},
        socketio::{AckSender, Hub, PeerAdapter, public_sid},
    };
}

// Test helpers, shared with the store.
#[cfg(test)]
#[path = "../raft/tests/common/open_file_limit.rs"]
mod open_file_limit;
#[cfg(test)]
#[path = "../raft/tests/common/script_arguments.rs"]
mod script_arguments;
#[cfg(test)]
#[path = "../raft/tests/common/script_directory.rs"]
mod script_directory;
