//! Tests of complete nodes, alone or in clusters of three. They run in this process, unless a test has to kill one.

#[path = "../../raft/tests/process/fault_proxy.rs"]
mod fault_proxy;
#[path = "../harness/mod.rs"]
mod harness;
mod processes;
mod single_node_fixture;

mod adapter;
mod admin;
mod admin_access;
mod admin_manual_examples;
mod client_limits;
mod drain_and_handlers;
mod large_room;
mod membership;
mod metrics;
mod one_way_partition;
