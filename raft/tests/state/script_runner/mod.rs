//! Runners of the golden scripts, one for each script language.

pub mod key_format;
pub mod render;
pub mod snapshot;
pub mod state;
