//! Tests of the network between nodes, without a store: connections, cluster formation, and Raft on in-memory storage.

mod memory_storage;
mod node_fixture;
#[path = "../common/open_file_limit.rs"]
mod open_file_limit;
#[path = "../common/ports.rs"]
mod ports;
#[path = "../common/temp_directory.rs"]
mod temp_directory;

mod cluster_formation;
mod encryption;
mod peer_connections;
mod replication;
mod snapshot_transfer;
