//! moim's replicated store: a single log of commands, identical on every node, that survives the loss of any one node.
//!
//! # Promises
//!
//! - **Acknowledged commands are durable.** When a [`Ticket`] receives `Ok`, a quorum has committed the command and
//!   synced it to disk, and this node has applied and played it.
//! - **Exactly once, in order.** A node's commands take effect once, in the order it proposed them, whatever happens to
//!   leaders, links and processes in between.
//! - **One state.** At the same applied index, all nodes have the same bytes and the same [hash](Store::hash_at).
//! - **No stale state after a restart.** A restarted node serves nothing until it has caught up with what it served
//!   before.
//! - **No progress without a quorum.** A node that is cut off acknowledges nothing and serves no linearizable read.
//!
//! # Where to start
//!
//! [`Store`] is the interface: open it, propose a [command](mod@command), read the [state](mod@state), and follow the
//! feed of applied commands.
//!
//! [`design`] (`src/docs/develop/store.md` in the repository) explains how the store keeps these promises, and lists
//! its invariants, modules and known limits.

pub use error::{Error, Result};
pub use machine::Play;
pub use net::{Certificates, Liveness, Member, MembershipChange, Secret};
pub use observe::{Observation, Observer};
pub use propose::Ticket;
pub use raft::NodeId;
pub use store::{Feeds, StateGrowth, Store, StoreConfig, StoreGauges, StoreStatus};

/// Tracing filter directives to put before the operator's. openraft reports an absent peer ten times a second and a
/// failed disk four times, while this crate reports each once. sled warns that it cannot run `sync`, which is intended,
/// and logs its own closing as an error.
pub const TRACE_FILTER: &str = "openraft=off,sled::heap=error,sled::metadata_store=off";

#[cfg(doc)]
#[doc = include_str!("../../src/docs/develop/store.md")]
pub mod design {}

// The modules, from the lowest layer up.
mod shell;
pub mod tick;
mod store_thread;
#[doc(hidden)]
pub mod resolver;
pub mod user_file;
pub mod error;
pub mod codec;
pub mod level;
pub mod raft;
pub mod command;
pub mod access;
#[cfg(debug_assertions)]
pub mod fail; // Fail points, which tests can arm in debug builds.
#[cfg(not(debug_assertions))]
mod fail;
pub mod wire;
mod observe;
pub mod disk;
mod keys;
pub mod net;
pub mod state;
pub mod events;
pub mod propose;
pub mod machine;
pub mod cluster;
pub mod store;
pub mod backup;
#[doc(hidden)]
pub mod internal;

// Former names, kept for programs that were written against a release.
mod aliases;

#[doc(hidden)]
pub use crate::aliases::root::*;

// Tests and their helpers. Those shared with `tests/` refer to this crate by its name.
#[cfg(test)]
extern crate self as moim_raft;
#[cfg(test)]
mod golden;
#[cfg(test)]
#[path = "../tests/common/open_file_limit.rs"]
mod open_file_limit;
#[cfg(test)]
#[path = "../tests/common/script_arguments.rs"]
mod script_arguments;
#[cfg(test)]
#[path = "../tests/common/script_directory.rs"]
mod script_directory;
#[cfg(test)]
#[path = "../tests/process/seeded_rng.rs"]
mod seeded_rng;
#[cfg(test)]
#[path = "../tests/cluster/harness.rs"]
mod test_cluster;
#[cfg(test)]
#[allow(dead_code, reason = "the unit tests need only a file system that can fill up")]
#[path = "../tests/process/test_file_systems.rs"]
mod test_file_systems;
