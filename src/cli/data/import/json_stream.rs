//! Splits a sequence of JSON arrays and objects into single objects, regardless of line breaks.
//!
//! This reader only finds where each object ends; serde_json parses it later. serde_json's streaming API cannot descend
//! into an array, limit an element's size, or continue after a bad element.

use std::io::{self, BufRead};

use moim_raft::user_file::BYTE_ORDER_MARK;

use super::{
    backslashes,
    decode::{Input, text},
    objects::{OBJECT_BYTES_MAX, Object, SPLIT_ADVICE, too_large},
};

pub struct JsonStream {
    input: Input,
    line: u64,
    is_in_array: bool,
}

impl JsonStream {
    pub fn new(input: Input) -> Self {
        Self { input, line: 1, is_in_array: false }
    }

    pub fn next_object(&mut self) -> io::Result<Option<Object>> {
        while let Some(&byte) = self.input.fill_buf()?.first() {
            match byte {
                b'[' if !self.is_in_array => self.is_in_array = true,
                b']' if self.is_in_array => self.is_in_array = false,
                b'\n' => self.line += 1,
                b',' | b' ' | b'\t' | b'\r' => {}
                _ if BYTE_ORDER_MARK.as_bytes().contains(&byte) => {}
                _ => return self.read_value().map(Some),
            }
            self.input.consume(1);
        }
        if self.is_in_array {
            Err(io::Error::other(format!("the array is cut short in line {}, so export it again", self.line)))
        } else {
            Ok(None)
        }
    }

    fn read_value(&mut self) -> io::Result<Object> {
        let line = self.line;
        let mut bytes = Vec::new();
        let mut scanner = ValueScanner::default();
        loop {
            let buffer = self.input.fill_buf()?;
            let is_end_of_input = buffer.is_empty();
            let value_end = buffer.iter().position(|byte| !scanner.accept(*byte));
            let length = value_end.unwrap_or(buffer.len());
            bytes.extend_from_slice(&buffer[..length]);
            self.input.consume(length);
            if bytes.len() >= OBJECT_BYTES_MAX {
                return Err(too_large("the value in line", line, SPLIT_ADVICE));
            }
            if value_end.is_some() || is_end_of_input {
                break;
            }
        }
        self.line += scanner.line_feeds;

        // After an unbalanced quote, there is no way to find the next object.
        if scanner.is_in_string {
            let cause = if backslashes::has_doubled_quote_escape(&String::from_utf8_lossy(&bytes)) {
                backslashes::CAUSE
            } else {
                "a quote is missing, or the file is cut short"
            };
            return Err(io::Error::other(format!("a string in line {} is unterminated: {cause}", self.line)));
        }
        Ok((line, text(bytes)))
    }
}

/// Finds the end of one JSON value.
#[derive(Default)]
struct ValueScanner {
    depth: usize,
    line_feeds: u64,
    has_begun: bool,
    has_ended: bool,
    is_in_string: bool,
    is_escaped: bool,
}

impl ValueScanner {
    /// Advances by one byte. Returns false for the first byte that is not part of the value.
    fn accept(&mut self, byte: u8) -> bool {
        if self.has_ended {
            return false;
        }
        if self.is_in_string {
            return self.accept_in_string(byte);
        }
        match byte {
            b'"' => self.is_in_string = true,
            // A value without brackets, such as a number, ends at the next separator.
            b',' | b']' | b'\n' if self.depth == 0 && self.has_begun => return false,
            b'\n' => self.line_feeds += 1,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                self.has_ended = self.depth == 0;
            }
            _ => {}
        }
        self.has_begun = true;
        true
    }

    fn accept_in_string(&mut self, byte: u8) -> bool {
        match byte {
            b'\n' => return false,
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = true,
            b'"' => self.is_in_string = false,
            _ => {}
        }
        true
    }
}
