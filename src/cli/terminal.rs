//! Terminal support for the commands: output, progress, signals, completions and usage tips.

pub mod completions;
pub mod output;
pub mod progress;
pub mod stop_signal;
pub mod terminal_screen;
pub mod usage_tips;
