//! Reads the lines typed into the terminal of `moim dev`.

use std::{io::stdin, thread};

use rustix::{process::getpgrp, termios::tcgetpgrp};
use tokio::sync::mpsc;

pub struct Keys {
    /// Signalled when the line is `r`.
    pub replace: mpsc::Receiver<()>,
    /// Signalled for any other line.
    pub enter: mpsc::Receiver<()>,
}

/// Starts watching standard input. Returns `None` if it is not a terminal, or if this is a background job, which the
/// system would suspend on its first read.
///
/// This reads on a detached thread, because a pending read on tokio's stdin would block the runtime's shutdown.
pub fn watch_keys() -> Option<Keys> {
    if !is_foreground_process() {
        return None;
    }
    let (on_enter, enter) = mpsc::channel(1);
    let (on_replace, replace) = mpsc::channel(1);
    thread::spawn(move || {
        for line in stdin().lines().map_while(Result::ok) {
            let pressed = if line.trim().eq_ignore_ascii_case("r") { &on_replace } else { &on_enter };
            // Drop further presses while one is pending.
            _ = pressed.try_send(());
        }
    });
    Some(Keys { replace, enter })
}

/// True if standard input is a terminal and this process is in its foreground process group.
fn is_foreground_process() -> bool {
    tcgetpgrp(stdin()) == Ok(getpgrp())
}
