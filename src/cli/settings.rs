//! The command-line flags for settings, and the commands that prepare settings and secrets.

pub mod config;
pub mod dev_settings;
pub mod setting_flags;
pub mod token;
