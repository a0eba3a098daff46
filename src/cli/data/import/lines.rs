//! Reads a JSON Lines import file as a sequence of numbered lines.

use std::io::{self, BufRead, Read};

use moim_raft::user_file::BYTE_ORDER_MARK;

use super::{
    decode::{Input, text},
    objects::{OBJECT_BYTES_MAX, Object, SPLIT_ADVICE, too_large},
};

pub struct Lines {
    input: Input,
    number: u64,
}

impl Lines {
    pub fn new(input: Input) -> Self {
        Self { input, number: 0 }
    }

    /// Returns the next non-blank line.
    pub fn next_object(&mut self) -> io::Result<Option<Object>> {
        loop {
            self.number += 1;
            let mut bytes = Vec::new();
            match self.input.by_ref().take(OBJECT_BYTES_MAX as u64).read_until(b'\n', &mut bytes)? {
                0 => return Ok(None),
                OBJECT_BYTES_MAX => return Err(too_large("line", self.number, SPLIT_ADVICE)),
                _ => {}
            }
            // Concatenated files may each start with a byte order mark.
            let line = text(bytes).map(|line| line.trim_start_matches(BYTE_ORDER_MARK).trim().to_owned());
            if line.as_deref() != Ok("") {
                return Ok(Some((self.number, line)));
            }
        }
    }
}
