//! Runners for the golden scripts, one per script language, and the formatting of their output.

pub mod key_format;
pub mod output_format;
pub mod snapshot_scripts;
pub mod state_machine_scripts;
