//! Tests of the client port in isolation, with real sockets and socketioxide but no store.

#[path = "../harness/mod.rs"]
mod harness;

mod client_address;
mod connect_packets;
mod connections;
mod cors_and_keep_alive;
mod cross_node_proxying;
mod hostile_clients;
mod inbound_packets;
mod mutated_input;
mod polling;
mod tls;
