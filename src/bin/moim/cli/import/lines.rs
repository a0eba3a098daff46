//! Splits a stream into numbered lines. It accepts the same encodings as [`user_file::text`], which needs a whole file.

use std::io::{self, BufRead, Chain, Cursor, Read};

use moim_raft::user_file::{self, BYTE_ORDER_MARK};

/// Longest line. The largest message fits, even if all of its characters are escaped.
const LINE_BYTES_MAX: usize = 16 << 20;

/// Number of a line, and its text or the reason why it is none.
type Line = (u64, Result<String, String>);

pub struct Lines<R> {
    input: Chain<Cursor<Vec<u8>>, R>,
    /// Byte-order mark and line feed in the stream's encoding.
    mark: &'static [u8],
    line_feed: &'static [u8],
    number: u64,
}

impl<R: BufRead> Lines<R> {
    pub fn new(mut input: R) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(2).read_to_end(&mut start)?;
        let (mark, line_feed): (&[u8], &[u8]) = match start[..] {
            [0xff, 0xfe] | [_, 0] => (b"\xff\xfe", b"\n\0"),
            [0xfe, 0xff] | [0, _] => (b"\xfe\xff", b"\0\n"),
            _ => (BYTE_ORDER_MARK.as_bytes(), b"\n"),
        };
        Ok(Self { input: Cursor::new(start).chain(input), mark, line_feed, number: 0 })
    }

    /// The next line that is not blank.
    pub fn next_line(&mut self) -> io::Result<Option<Line>> {
        while let Some(bytes) = self.read_marked_line()? {
            let Ok(text) = user_file::text(&bytes) else {
                return Ok(Some((self.number, Err("a character cannot be read; save the file as UTF-8".to_owned()))));
            };
            // Files that were concatenated have a mark at the start of each.
            let text = text.trim_start_matches(BYTE_ORDER_MARK).trim();
            if !text.is_empty() {
                return Ok(Some((self.number, Ok(text.to_owned()))));
            }
        }
        Ok(None)
    }

    /// The bytes of the next line behind a byte-order mark, so that they can be decoded alone.
    fn read_marked_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.number += 1;
        let (mut bytes, unit) = (self.mark.to_vec(), self.line_feed.len());
        let mut input = self.input.by_ref().take(LINE_BYTES_MAX as u64);
        while input.read_until(self.line_feed[unit - 1], &mut bytes)? > 0 {
            if bytes.ends_with(self.line_feed) && bytes.len().is_multiple_of(unit) {
                break;
            }
        }
        if input.limit() == 0 {
            return Err(io::Error::other(format!("line {} has over 16 MiB, so write one message a line", self.number)));
        }
        Ok((bytes.len() > self.mark.len()).then_some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Vec<Line> {
        let mut lines = Lines::new(bytes).unwrap();
        std::iter::from_fn(|| lines.next_line().unwrap()).collect()
    }

    #[test]
    fn each_encoding_gives_the_same_lines() {
        // In UTF-16, these characters have the bytes of a line feed between them.
        let last = "\u{100}\u{a05}\u{100}🙂";
        for mark in ["", BYTE_ORDER_MARK] {
            let text = format!("{mark}one\r\n \r\n\n{mark}{last}");
            let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(read(&bytes), [(1, Ok("one".to_owned())), (4, Ok(last.to_owned()))]);
            }
        }
    }

    #[test]
    fn bytes_that_are_no_text_are_reported() {
        assert!(matches!(read(b"one\ntw\xf6\nthree")[..], [(1, Ok(_)), (2, Err(_)), (3, Ok(_))]));
        assert!(Lines::new(io::BufReader::new(io::repeat(b'x'))).unwrap().next_line().is_err());
    }
}
