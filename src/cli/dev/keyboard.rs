//! Keyboard input of `moim dev`: the lines that are typed in its terminal.

use std::{io::stdin, thread};

use rustix::{process::getpgrp, termios::tcgetpgrp};
use tokio::sync::mpsc;

pub struct Keys {
    /// Receives each line `r`.
    pub replace: mpsc::Receiver<()>,
    /// Receives each other line.
    pub enter: mpsc::Receiver<()>,
}

/// Returns the receivers of the keys. `None` if nobody can press them: standard input is no terminal, or this is a job in the
/// background, which the system would stop as soon as it reads from its terminal.
///
/// The thread that reads ends with the process: the runtime would wait for its own read to return before the process could
/// end.
pub fn watch_keys() -> Option<Keys> {
    if !is_foreground_process() {
        return None;
    }
    let (on_enter, enter) = mpsc::channel(1);
    let (on_replace, replace) = mpsc::channel(1);
    thread::spawn(move || {
        for line in stdin().lines().map_while(Result::ok) {
            let pressed = if line.trim().eq_ignore_ascii_case("r") { &on_replace } else { &on_enter };
            // Further presses are dropped while one is still waiting to be handled.
            _ = pressed.try_send(());
        }
    });
    Some(Keys { replace, enter })
}

/// True if standard input is a terminal, and this process belongs to the group that may read from it.
fn is_foreground_process() -> bool {
    tcgetpgrp(stdin()) == Ok(getpgrp())
}
