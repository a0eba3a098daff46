//! Commands that drain, restart or upgrade nodes. They ask the [gate](crate::deploy::gate) before each step.

pub mod deploy_check;
pub mod drain;
pub mod drain_progress;
mod gate_input;
pub mod rolling_restart;
pub mod upgrade;
