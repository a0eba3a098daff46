//! Keyboard input of `moim dev`: the Enter key in its terminal.

use std::{
    fs,
    io::{IsTerminal, stdin},
    thread,
};

use tokio::sync::mpsc;

/// Returns a receiver of each Enter. `None` if nobody can press it: standard input is no terminal, or this is a job in the
/// background, which the system would stop as soon as it reads from its terminal.
///
/// The thread that reads ends with the process: the runtime would wait for its own read to return before the process could
/// end.
pub fn watch_enter_key() -> Option<mpsc::Receiver<()>> {
    if !stdin().is_terminal() || !is_foreground_process() {
        return None;
    }
    let (pressed, enter) = mpsc::channel(1);
    thread::spawn(move || {
        for _ in stdin().lines().map_while(Result::ok) {
            // Further presses are dropped while one is still waiting to be handled.
            _ = pressed.try_send(());
        }
    });
    Some(enter)
}

/// True if this process belongs to the group that may read from the terminal.
fn is_foreground_process() -> bool {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The command's name stands in parentheses and may contain anything, so fields are counted from its end.
    let fields: Vec<&str> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    matches!(fields[..], [_state, _parent, group, _session, _terminal, terminals_group, ..] if group == terminals_group)
}
