//! Runners of the golden scripts, one for each script language.

pub mod key_format;
pub mod output_format;
pub mod snapshot_scripts;
pub mod state_machine_scripts;
