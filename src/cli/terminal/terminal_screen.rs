//! Redraws full-screen text in the terminal, as for `moim status --watch`.

use std::{
    env,
    io::{IsTerminal, stdout},
};

use super::output::{print_or_exit_if_closed, print_stdout, terminal_line_width, wrap_lines};

const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h";
const LEAVE_ALTERNATE_SCREEN: &str = "\x1b[?1049l";
const HIDE_CURSOR: &str = "\x1b[?25l";
const SHOW_CURSOR: &str = "\x1b[?25h";
const CURSOR_HOME: &str = "\x1b[H";
const ERASE_REST_OF_LINE: &str = "\x1b[K";
const ERASE_REST_OF_SCREEN: &str = "\x1b[J";
const RESET_COLOUR: &str = "\x1b[0m";

/// The discriminants are ANSI colour codes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TerminalColour {
    Red = 31,
    Yellow = 33,
}

/// The terminal's alternate screen, with a hidden cursor. Dropping it restores the main screen.
pub struct AlternateScreen(());

impl AlternateScreen {
    /// Switches to the alternate screen. `None` if standard output is not a terminal that supports it.
    pub fn open() -> Option<Self> {
        let is_supported = stdout().is_terminal() && env::var_os("TERM").is_some_and(|term| term != "dumb");
        is_supported.then(|| {
            print_stdout(&format!("{ENTER_ALTERNATE_SCREEN}{HIDE_CURSOR}"));
            Self(())
        })
    }

    /// Shows as much of the text as fits. `colour` gets the index of each wrapped line.
    pub fn show(&self, text: &str, colour: impl Fn(usize) -> Option<TerminalColour>) {
        let (columns, rows) = terminal_size::terminal_size().map_or((80, 24), |(columns, rows)| (columns.0, rows.0));
        let visible = crop_to_terminal(&wrap_lines(text, terminal_line_width()), columns.into(), rows.into());
        print_or_exit_if_closed(&terminal_redraw_sequence(&colour_lines(&visible, colour)));
    }
}

impl Drop for AlternateScreen {
    fn drop(&mut self) {
        print_stdout(&format!("{SHOW_CURSOR}{LEAVE_ALTERNATE_SCREEN}"));
    }
}

fn crop_to_terminal(text: &str, columns: usize, rows: usize) -> String {
    let lines: Vec<String> = text.lines().take(rows).map(|line| line.chars().take(columns).collect()).collect();
    lines.join("\n")
}

/// Returns escape sequences that overwrite the previous frame line by line, to avoid flicker.
fn terminal_redraw_sequence(text: &str) -> String {
    let lines = text.replace('\n', &format!("{ERASE_REST_OF_LINE}\r\n"));
    format!("{CURSOR_HOME}{lines}{ERASE_REST_OF_LINE}{ERASE_REST_OF_SCREEN}")
}

/// Colours each line according to its index, unless `NO_COLOR` is set.
pub fn colour_lines(text: &str, colour: impl Fn(usize) -> Option<TerminalColour>) -> String {
    if env::var_os("NO_COLOR").is_some_and(|set| !set.is_empty()) {
        return text.to_owned();
    }
    let paint = |(nth, line): (usize, &str)| match (colour(nth), line.strip_suffix('\n')) {
        (None, _) => line.to_owned(),
        (Some(colour), Some(line)) => format!("\x1b[{}m{line}{RESET_COLOUR}\n", colour as u8),
        (Some(colour), None) => format!("\x1b[{}m{line}{RESET_COLOUR}", colour as u8),
    };
    text.split_inclusive('\n').enumerate().map(paint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_frame_is_cropped_and_overwrites_the_previous_one() {
        assert_eq!(crop_to_terminal("NAME  ROLE\nnode1  voter\nterm 1\n", 6, 2), "NAME  \nnode1 ");
        assert_eq!(terminal_redraw_sequence("a\nb"), "\x1b[Ha\x1b[K\r\nb\x1b[K\x1b[J");
    }
}
