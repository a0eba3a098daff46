//! openraft over the network: log entries, votes and snapshots.
//!
//! | file | holds |
//! | --- | --- |
//! | [`snapshot_file`] | the file of a snapshot, complete or still being received |
//! | [`leader_contact`] | when this node last accepted a leader's request |
//! | [`raft_rpc_handler`] | openraft's receiving side |
//! | [`outgoing_snapshots`] | the rate limit for snapshots, and the part of the log that is kept for them |
//! | `snapshot_transfer` | resumable transfer of a snapshot on the `bulk` lane |
//! | `follower_acks` | detection of a follower that has lost entries it acknowledged |
//! | [`raft_client`] | openraft's sending side, with pipelined appends |

pub(super) mod follower_acks;
pub mod leader_contact;
pub mod outgoing_snapshots;
pub mod raft_client;
pub mod raft_rpc_handler;
pub mod snapshot_file;
pub(crate) mod snapshot_transfer;
