//! Commands that drain, restart or upgrade nodes, and the gate that stops a bad deploy.

pub mod deploy_check;
pub mod drain;
pub mod drain_progress;
pub mod gate;
pub mod rolling_restart;
pub mod upgrade;
