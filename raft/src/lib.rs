//! moim's replicated store: one order of commands, the same on every node, that survives the loss of any node.
//!
//! # Promises
//!
//! - **Acknowledged commands are kept.** When a [`Ticket`] gets `Ok`, a quorum has committed the command and synced it
//!   to disk, and this node has applied and played it.
//! - **Once, and in order.** The commands of a node take effect once, in the order in which the node made them,
//!   whatever happens to leaders, links and processes in between.
//! - **One state.** All nodes have the same bytes, and the same [hash](Store::hash_at), at the same applied index.
//! - **No older state after a restart.** A node that was restarted serves nothing before it has caught up with what it
//!   served.
//! - **No progress without a quorum.** A node that is cut off acknowledges nothing and serves no linearizable read.
//!
//! # Path of a command
//!
//! ```text
//!              propose                 batch_sender                 openraft, net
//!  Store ───▶ queue ───▶ batches in flight ─────▶ leader: stamp, append ───▶ quorum: wal, one fdatasync a group
//!                                                                               │ committed
//!  Ticket ◀── player ◀── feed (bounded, lossless) ◀── machine: State::apply ◀───┘
//!                                                        │ every couple of seconds
//!                                                        ▼
//!                                                 checkpoint: in sled             snapshot: files
//! ```
//!
//! # Modules
//!
//! | module | holds | read first |
//! | --- | --- | --- |
//! | [`cluster`] | how nodes are one cluster: forming it, members, elections, progress, clocks, timers | [`cluster::formation`], [`level`] |
//! | [`disk`] | what is on disk: log, snapshots, identity, and the applied state | [`disk::wal`], [`disk::checkpoint`], [`disk::kv`] |
//! | [`backup`] | backups, and new clusters that begin with one or with the last node of another | [`backup`] |
//! | [`command`], `keys`, [`state`] | what is replicated, and what each command does to it | [`command`], [`state`] |
//! | [`events`] | recent events, for backends and operators | [`events`] |
//! | [`access`] | who may do and see what in a room | [`access`] |
//! | [`net`] | connections and messages between nodes | [`net`] |
//! | `resolver` | name resolution for all outgoing connections | `resolver` |
//! | [`tick`] | periodic checks that share their wake-ups | [`tick`] |
//! | [`user_file`] | the reader for all files that people write or copy | [`user_file`] |
//!
//! A command passes between them: [`propose`] gets it into the log once, and [`machine`] applies it. [`store`] puts
//! everything together.
//!
//! Folders are layers: a module uses only those below it. The test `tests/program/layers.rs` has their order.
//!
//! # Primary and derived data
//!
//! The log with the vote and the snapshot files are primary. The checkpoint in sled is derived from them. It saves a
//! start from applying the whole log again, and saves memory: apply works on an overlay with the changes since the
//! checkpoint ([`disk::kv`], [`disk::checkpoint`]). A checkpoint carries the sum of all its pairs. A start uses it at once, and
//! verifies it in the background. If the checkpoint does not open, does not add up or hangs, the node ends
//! with a clear message, and its next start rebuilds the checkpoint.
//!
//! # Invariants
//!
//! - `purged ≤ snapshot ≤ applied ≤ committed ≤ last`. None of them goes back across a restart; nor do term and vote.
//! - A vote and the entries around it reach the disk in the order in which Raft made them: they share one stream.
//! - A node stops rather than truncate below its commit point, apply an entry out of order, or vote after its disk went
//!   back in time (`cluster::rollback`).
//! - The first failed write or sync is final: the node reports it and ends. Nothing is retried on that disk.
//! - The feed loses nothing, because apply waits for the player (backpressure). Entries that a start applies again are not played.
//! - Commands are fenced: a late one for an old incarnation or generation changes nothing, because it names the one that
//!   it is about.
//! - Time enters the log in one place, the leader's stamp. The lifetime of sessions is measured on a leader's monotonic
//!   clock.
//! - Nothing depends on a leader's lease: each read asks a quorum. So a failover may elect a leader before the lease ends.
//! - Only this crate uses openraft and sled, and it uses no web or socket library.
//!
//! # Known limits
//!
//! - sled keeps every leaf in memory that it has written, and 512 that it has read, whatever their size. So the node
//!   reopens it from time to time. That needs a file system with hard links.
//! - sled frees an empty leaf, but not the unused half of another one. A compaction packs the leaves again.
//! - All nodes share one secret. Anybody who has it can join as a node and change everything, unless the nodes also
//!   demand certificates of an operator's authority.

// The test cluster is used by tests inside the crate and outside of it, and names the crate as those outside do.
#[cfg(test)]
extern crate self as moim_raft;

pub mod access;
mod aliases;
pub mod backup;
pub mod cluster;
pub mod codec;
pub mod command;
pub mod disk;
pub mod error;
pub mod events;
#[cfg(debug_assertions)]
pub mod fail;
#[cfg(not(debug_assertions))]
mod fail;
#[cfg(test)]
mod golden;
mod keys;
pub mod level;
pub mod machine;
pub mod net;
mod observe;
pub mod propose;
pub mod raft;
#[doc(hidden)]
pub mod resolver;
pub mod state;
pub mod store;
#[cfg(test)]
#[path = "../tests/cluster/harness.rs"]
mod test_cluster;
pub mod tick;
pub mod user_file;
pub mod wire;

pub use error::{Error, Result};
pub use machine::Play;
pub use net::{Certificates, Liveness, Member, MembershipChange, Secret};
pub use observe::{Observation, Observer};
pub use propose::Ticket;
pub use raft::NodeId;
pub use store::{Feeds, Store, StoreConfig, StoreGauges, StoreStatus};

#[doc(hidden)]
pub use crate::aliases::root::*;

/// Directives for tracing's filter, to be put before those of an operator. openraft reports an absent peer ten times a
/// second and a failed disk four times. This crate reports each of them once, in its own words. sled warns
/// that it cannot run `sync`, which is intended, and logs its own closing as an error.
pub const TRACE_FILTER: &str = "openraft=off,sled::heap=error,sled::metadata_store=off";
