//! The client port alone: real sockets, real WebSockets, and socketioxide behind them.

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
