//! Connections between nodes, and their users without a store: forming a cluster, and Raft with storage in memory.

#[path = "../common/folder.rs"]
mod folder;
mod memory;
#[path = "../common/ports.rs"]
mod ports;
mod support;

mod form;
mod lanes;
mod links;
mod raft;
mod transfer;
