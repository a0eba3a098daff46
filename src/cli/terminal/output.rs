//! Prints and formats the commands' output: results go to standard output, errors and notices to standard error.
//!
//! A write error never interrupts a command, which may be in the middle of a change. A closed pipe (`| head`) is not a
//! failure. Any other error on standard output fails the command when it finishes, so that a secret truncated by a full
//! disk does not look like a success.

use std::{
    io::{self, IsTerminal, Write, stderr, stdout},
    process::exit,
    sync::OnceLock,
};

pub use moim_raft::internal::shell_quote;
use terminal_size::terminal_size;
use unicode_width::UnicodeWidthStr;

use crate::cli::CliError;

/// Text is wrapped at this width even in wider terminals, because long lines are hard to read.
const TERMINAL_LINE_WIDTH_MAX: usize = 80;

static FIRST_STDOUT_ERROR: OnceLock<io::Error> = OnceLock::new();

pub fn print_stdout(text: &str) {
    try_write_stdout(text.as_bytes());
}

/// Writes to standard output. Returns false if the reader is gone or the write failed.
pub fn try_write_stdout(bytes: &[u8]) -> bool {
    let Err(error) = stdout().write_all(bytes).and_then(|()| stdout().flush()) else { return true };
    if error.kind() != io::ErrorKind::BrokenPipe {
        _ = FIRST_STDOUT_ERROR.set(error);
    }
    false
}

pub fn fail_on_stdout_error() -> Result<(), CliError> {
    match FIRST_STDOUT_ERROR.get() {
        Some(error) => Err(CliError::failed(format!("standard output cannot be written: {error}"))),
        None => Ok(()),
    }
}

/// Writes part of an endless stream of output, and exits the process once the reader is gone (`| head`).
pub fn print_or_exit_if_closed(text: &str) {
    if !try_write_stdout(text.as_bytes()) {
        match fail_on_stdout_error() {
            Ok(()) => exit(0),
            Err(failure) => exit(failure.print_and_get_exit_code().into()),
        }
    }
}

pub fn terminal_line_width() -> usize {
    terminal_size().map_or(TERMINAL_LINE_WIDTH_MAX, |(columns, _)| usize::from(columns.0).min(TERMINAL_LINE_WIDTH_MAX))
}

/// Writes text for people to standard output. It is wrapped only in a terminal, so that scripts can grep it.
pub fn print_wrapped(text: &str) {
    if stdout().is_terminal() { print_stdout(&wrap_lines(text, terminal_line_width())) } else { print_stdout(text) }
}

/// Writes an error or notice to standard error.
pub fn print_error(text: &str) {
    let text = format!("moim: {text}\n");
    let text = if stderr().is_terminal() { wrap_lines(&text, terminal_line_width()) } else { text };
    _ = stderr().write_all(text.as_bytes());
}

/// Writes a line of progress to standard error.
pub fn print_progress(line: &str) {
    _ = stderr().write_all(format!("{line}\n").as_bytes());
}

/// Wraps long lines between words. It leaves table rows, recognized by a double space, intact and never breaks quoted
/// text, which may be a command to copy.
pub fn wrap_lines(text: &str, columns: usize) -> String {
    let mut wrapped = String::new();
    for line in text.split_inclusive('\n') {
        if line.trim_start().contains("  ") {
            wrapped += line;
            continue;
        }
        let mut width = 0;
        let mut is_quoted = false;
        let is_word_end = |c: char| {
            if c == '"' {
                is_quoted = !is_quoted;
            }
            c == ' ' && !is_quoted
        };
        for word in line.split_inclusive(is_word_end) {
            if width > 0 && width + word.trim_end().chars().count() > columns {
                wrapped.truncate(wrapped.trim_end().len());
                wrapped.push('\n');
                width = 0;
            }
            wrapped += word;
            width += word.chars().count();
        }
    }
    wrapped
}

/// Formats a number with its noun, such as `1 room` and `2 rooms`.
pub fn pluralize(number: u64, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

pub fn format_byte_size(bytes: u64) -> String {
    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;
    match bytes {
        0..MIB => format!("{} KiB", bytes.div_ceil(1024)),
        MIB..GIB => format!("{:.1} MiB", bytes as f64 / MIB as f64),
        _ => format!("{:.1} GiB", bytes as f64 / GIB as f64),
    }
}

/// True for control characters, which could manipulate a terminal, and bidirectional marks, which could reverse text.
pub fn is_unsafe_for_terminal(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

pub fn sanitize_for_terminal(text: impl AsRef<str>) -> String {
    text.as_ref().replace(is_unsafe_for_terminal, " ")
}

/// Pads text to `width` columns. `format!` cannot be used, because its padding panics above 65,535.
pub fn pad_right(text: &str, fill: char, width: usize) -> String {
    text.to_owned() + &fill.to_string().repeat(width.saturating_sub(text.width()))
}

/// Formats a table. Each column is as wide as its widest cell.
pub fn format_table<const N: usize>(headings: [&str; N], rows: &[[String; N]]) -> String {
    let headings = headings.map(str::to_string);
    let rows: Vec<[String; N]> = rows.iter().map(|row| row.each_ref().map(sanitize_for_terminal)).collect();
    let all_rows = || std::iter::once(&headings).chain(&rows);
    let widths: Vec<usize> =
        (0..N).map(|column| all_rows().map(|row| row[column].width()).max().unwrap_or(0)).collect();
    let mut text = String::new();
    for row in all_rows() {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| pad_right(cell, ' ', *width)).collect();
        text += cells.join("  ").trim_end();
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_cells_of_any_width() {
        let table = format_table(["A", "B"], &[["모".repeat(70_000), "b".to_owned()]]);
        let row_width = 70_000 * 2 + "  b".len();
        assert_eq!(Vec::from_iter(table.lines().map(str::width)), [row_width; 2], "a Hangul letter has two columns");
    }

    #[test]
    fn arguments_are_quoted_for_the_shell() {
        for (word, copied) in [("/data/n-1", "/data/n-1"), ("my data", "'my data'"), ("it's", r"'it'\''s'"), ("", "''")]
        {
            assert_eq!(shell_quote(word), copied);
        }
    }

    #[test]
    fn long_sentences_are_broken_between_words_and_commands_are_not() {
        let command = "\"moim undrain node2 --admin 127.0.0.1:3101\"";
        let table_row = format!("NAME   {}", "x".repeat(90));
        let words = ["word"; 13].join(" ");
        let text = format!("{table_row}\n{words} {command} takes it back.\nshort\n");

        let wrapped = wrap_lines(&text, 80);
        let lines: Vec<_> = wrapped.lines().collect();
        assert_eq!(lines.len(), 4, "{lines:#?}");
        assert_eq!(lines[1], words, "the start of the command would fit, but the whole command does not");
        assert_eq!(lines[2..], [format!("{command} takes it back."), "short".to_owned()]);
        assert_eq!(Vec::from_iter(wrapped.split_whitespace()), Vec::from_iter(text.split_whitespace()));
    }
}
