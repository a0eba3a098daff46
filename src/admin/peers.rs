//! Node-to-node requests, which let any node serve admin requests for the whole cluster.

pub mod bulk_writes;
mod local_actions;
pub mod node_reports;
pub mod peer_requests;
pub mod removal_barrier;
pub mod worker_sockets;
