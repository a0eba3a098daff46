//! The admin port: its listener, its router, and the guards that a request passes before its handler.

mod access_control;
mod change_tasks;
mod connection;
mod connection_limit;
mod dot_name_rewrite;
pub mod listener;
mod loopback_guard;
mod query_key_check;
mod requirement_check;
mod router;
mod unknown_route;
