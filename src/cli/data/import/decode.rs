//! Decodes an import file to UTF-8 by unpacking gzip and converting UTF-16. Both are detected from the content rather
//! than the file name, so pipes work too.

use std::{
    io::{self, BufRead, BufReader, Cursor, ErrorKind, Read},
    ops::Range,
};

use flate2::bufread::MultiGzDecoder;

use crate::cli::data::file_argument::refuse_compressed;

/// How many leading bytes are examined to detect the file type.
const MAGIC_BYTES: usize = 16;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;
const UTF16_CHUNK_BYTES: u64 = 8 << 10;
/// A byte that never occurs in UTF-8. It replaces invalid UTF-16, so that the affected line is reported.
const INVALID_UTF8: u8 = 0xff;

pub type Input = Box<dyn BufRead>;

/// Returns the decoded stream, unvalidated. Readers call [`text`] on each line, so that errors have a line number.
pub fn decode(input: Input) -> io::Result<Input> {
    let (mut magic, mut input) = peek(input, MAGIC_BYTES)?;
    if magic.starts_with(GZIP_MAGIC) {
        (magic, input) = peek(Box::new(BufReader::new(Gzip(MultiGzDecoder::new(input)))), MAGIC_BYTES)?;
    }

    let refuse = |why| Err(io::Error::other(why));
    if let Some([b'0'..=b'9', ..]) = magic.strip_prefix(b"moim backup ") {
        return refuse("it is a backup, so use \"moim restore\", or convert it with \"moim export --from\"");
    }
    let unit_from_bytes = match magic[..] {
        [b'P', b'K', 3, 4, ..] => {
            return refuse("it is a workbook or a ZIP archive, so save it as \"CSV UTF-8\", or unpack it with unzip");
        }
        // A CSV header may start with the same two letters as a ZIP archive.
        [b'P', b'K', ..] => return Ok(input),
        [0xd0, 0xcf, 0x11, 0xe0, ..] => return refuse("it is a workbook, so save it as \"CSV UTF-8\""),
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return refuse("it is UTF-32, so save it as UTF-8"),
        // UTF-16 starts with a byte order mark, or with zero-padded ASCII.
        [0xff, 0xfe, ..] | [_, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, _, ..] => u16::from_be_bytes,
        _ => return refuse_compressed(&mut &magic[..]).map(|()| input),
    };
    Ok(Box::new(BufReader::new(Utf16 { input, unit_from_bytes, decoded: Cursor::default() })))
}

/// Returns a copy of a stream's first bytes, along with the unconsumed stream.
pub fn peek(mut input: Input, bytes: usize) -> io::Result<(Vec<u8>, Input)> {
    let mut start = Vec::new();
    input.by_ref().take(bytes as u64).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(input))))
}

/// Validates UTF-8. Legacy encodings are rejected, because they cannot be told apart by their bytes.
pub fn text(bytes: Vec<u8>) -> Result<String, String> {
    String::from_utf8(bytes).map_err(|_| {
        "a character cannot be read; save the file as UTF-8, or convert its encoding, as in \
         \"iconv -f WINDOWS-1252 -t UTF-8\""
            .to_owned()
    })
}

/// A gzip decoder with user-friendly errors.
struct Gzip(MultiGzDecoder<Input>);

impl Read for Gzip {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::other("its gzip data is cut short, so copy or export it again"),
            ErrorKind::InvalidInput | ErrorKind::InvalidData => {
                io::Error::other(format!("its gzip data is damaged ({error}), so copy or export it again"))
            }
            _ => error,
        })
    }
}

struct Utf16 {
    input: Input,
    unit_from_bytes: fn([u8; 2]) -> u16,
    decoded: Cursor<Vec<u8>>,
}

impl Utf16 {
    fn decode_chunk(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut decoded = Vec::new();
        self.input.by_ref().take(UTF16_CHUNK_BYTES).read_to_end(&mut bytes)?;
        // A chunk must not end between the halves of a surrogate pair.
        if bytes.last_chunk().is_some_and(|last| HIGH_SURROGATES.contains(&(self.unit_from_bytes)(*last))) {
            self.input.by_ref().take(2).read_to_end(&mut bytes)?;
        }
        let (units, odd_byte) = bytes.as_chunks();
        for char in char::decode_utf16(units.iter().copied().map(self.unit_from_bytes)) {
            match char {
                Ok(char) => decoded.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
                Err(_) => decoded.push(INVALID_UTF8),
            }
        }
        if !odd_byte.is_empty() {
            decoded.push(INVALID_UTF8);
        }
        Ok(decoded)
    }
}

impl Read for Utf16 {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() {
            self.decoded = Cursor::new(self.decode_chunk()?);
        }
        self.decoded.read(buffer)
    }
}
