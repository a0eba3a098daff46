//! Commands that drain, restart or upgrade nodes. Before each step they ask the [gate](crate::deploy::gate), which
//! decides whether it is safe to continue.

pub mod deploy_check;
pub mod drain;
pub mod drain_progress;
mod gate_input;
mod preflight;
pub mod rolling_restart;
pub mod upgrade;
