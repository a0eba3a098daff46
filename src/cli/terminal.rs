//! Output, signals and help in the operator's terminal.

pub mod completions;
pub mod output;
pub mod progress;
pub mod stop_signal;
pub mod terminal_screen;
pub mod usage_tips;
