//! The client port alone: real sockets, real WebSockets, and socketioxide behind them.

#[path = "../harness/mod.rs"]
mod harness;

mod client_address;
mod connect_packets;
mod connections;
mod hostile;
mod inbound_packets;
mod mutated_input;
mod node_proxy;
mod origins;
mod polling;
mod tls;
