//! Runners of the golden scripts, one for each script language.

pub mod keys;
pub mod render;
pub mod snapshot;
pub mod state;
