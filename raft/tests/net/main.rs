//! Connections between nodes, and their users without a store: forming a cluster, and Raft with storage in memory.

mod memory_storage;
mod network_node;
#[path = "../common/ports.rs"]
mod ports;
#[path = "../common/temp_folder.rs"]
mod temp_folder;

mod encryption;
mod formation;
mod lanes;
mod replication;
mod snapshot_transfer;
