//! Reads an import file as a sequence of JSON objects. The format is detected from the content, so pipes work too.

use std::io::{self, BufRead};

use moim_raft::user_file::BYTE_ORDER_MARK;

use super::{
    csv::Csv,
    decode::{decode, peek},
    field_map::FieldMap,
    json_stream::JsonStream,
    lines::Lines,
};
use crate::json::RawJsonObject;

/// Size limit for a line, row or element. The largest message fits, even with every character escaped.
pub const OBJECT_BYTES_MAX: usize = 16 << 20;
/// Advice for an oversized JSON value, which is usually a whole chat in one object.
pub const SPLIT_ADVICE: &str =
    "write one object per message; to extract a nested array, use \"jq -c .messages[] FILE\"";
const DETECTION_BYTES: usize = 64 << 10;

/// The line where an object starts, and either its unvalidated JSON or the reason why it could not be read.
pub type Object = (u64, Result<String, String>);

pub struct Objects {
    reader: Reader,
    peeked: Option<Object>,
}

enum Reader {
    Lines(Lines),
    JsonStream(JsonStream),
    Csv(Csv),
}

impl Objects {
    /// Detects the format. `map` supplies the column names that identify a CSV header.
    pub fn open(input: impl BufRead + 'static, map: &FieldMap) -> io::Result<Self> {
        let (start, input) = peek(decode(Box::new(input))?, DETECTION_BYTES)?;
        let text = String::from_utf8_lossy(&start).replace(BYTE_ORDER_MARK, "");
        let reader = match text.trim_start() {
            text if is_json_stream(text) => Reader::JsonStream(JsonStream::new(input)),
            text if is_json_lines(text) => Reader::Lines(Lines::new(input)),
            // An array below a comment line. The comment will be reported as a bad line.
            text if text.lines().nth(1) == Some("[") => Reader::JsonStream(JsonStream::new(input)),
            _ => Reader::Csv(Csv::new(&start, input, map)?),
        };
        Ok(Self { reader, peeked: None })
    }

    /// Like [`Objects::open`], for a file that cannot be CSV.
    pub fn open_json(input: impl BufRead + 'static) -> io::Result<Self> {
        let (start, input) = peek(decode(Box::new(input))?, DETECTION_BYTES)?;
        let is_stream = is_json_stream(String::from_utf8_lossy(&start).replace(BYTE_ORDER_MARK, "").trim_start());
        let reader =
            if is_stream { Reader::JsonStream(JsonStream::new(input)) } else { Reader::Lines(Lines::new(input)) };
        Ok(Self { reader, peeked: None })
    }

    /// Reading can continue after a bad object, but not after an `io::Error`.
    pub fn next_object(&mut self) -> io::Result<Option<Object>> {
        self.peek()?;
        Ok(self.peeked.take())
    }

    pub fn peek(&mut self) -> io::Result<Option<&Object>> {
        if self.peeked.is_none() {
            self.peeked = match &mut self.reader {
                Reader::Lines(lines) => lines.next_object(),
                Reader::JsonStream(stream) => stream.next_object(),
                Reader::Csv(csv) => csv.next_object(),
            }?;
        }
        Ok(self.peeked.as_ref())
    }

    pub fn is_csv(&self) -> bool {
        matches!(self.reader, Reader::Csv(_))
    }

    pub fn notices(&self) -> Vec<String> {
        if let Reader::Csv(csv) = &self.reader { csv.notices() } else { Vec::new() }
    }
}

/// True for an array or a pretty-printed object, but not for a CSV title such as `[Draft] Chat`.
fn is_json_stream(start: &str) -> bool {
    match start.strip_prefix('[').map(str::trim_start) {
        Some(elements) => elements.starts_with("null") || !elements.starts_with(char::is_alphabetic),
        None => start.lines().next().is_some_and(|line| line.trim_end() == "{"),
    }
}

/// Also true if a database client printed a heading above the objects, which is then reported as a bad line.
fn is_json_lines(start: &str) -> bool {
    let mut objects = start.lines().take(3).filter_map(RawJsonObject::read);
    start.is_empty() || start.starts_with('{') || objects.any(|object| object.members().next().is_some())
}

/// The error for an object that reaches [`OBJECT_BYTES_MAX`]. It is fatal, because the object may never end.
pub fn too_large(what: &str, line: u64, advice: &str) -> io::Error {
    io::Error::other(format!("{what} {line} is over {} MiB, so {advice}", OBJECT_BYTES_MAX >> 20))
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufReader, Cursor, Read},
        iter,
    };

    use flate2::{Compression, read::GzEncoder};
    use serde_json::Value;

    use super::*;

    /// Formats each object as `LINE JSON` or `LINE! CAUSE`.
    fn read_from(input: impl BufRead + 'static) -> io::Result<Vec<String>> {
        let mut objects = Objects::open(input, &FieldMap::default())?;
        let show =
            |(line, json): Object| json.map_or_else(|why| format!("{line}! {why}"), |json| format!("{line} {json}"));
        iter::from_fn(|| objects.next_object().transpose()).map(|object| object.map(show)).collect()
    }

    /// Reads from a pipe that delivers one byte at a time.
    fn read(bytes: impl Into<Vec<u8>>) -> io::Result<Vec<String>> {
        read_from(BufReader::with_capacity(1, Cursor::new(bytes.into())))
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut packed = Vec::new();
        GzEncoder::new(bytes, Compression::fast()).read_to_end(&mut packed).unwrap();
        packed
    }

    /// Checks a file in UTF-8 and UTF-16, with and without a byte order mark, both plain and as two gzip members.
    fn assert_reads(text: &str, expected: &[&str]) {
        for text in [text.to_owned(), format!("{BYTE_ORDER_MARK}{text}")] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(read([gzip(&bytes[..5]), gzip(&bytes[5..])].concat()).unwrap(), expected);
                assert_eq!(read(bytes).unwrap(), expected);
            }
        }
    }

    #[test]
    fn json_lines_are_numbered() {
        // In UTF-16, the first three characters contain the bytes of a line feed at an odd offset, which must not end
        // the line. The emoji straddle the decoder's chunks.
        let long_line = format!("\u{100}\u{a05}\u{100}{}", "🙂".repeat(3000));
        assert_reads(&format!("{{}}\r\n \r\n\n{BYTE_ORDER_MARK}{long_line}"), &["1 {}", &format!("4 {long_line}")]);
    }

    #[test]
    fn arrays_and_pretty_objects_are_split() {
        let with_brackets = r#"{"a":"}],\"\\","b":[{}]}"#;
        let concatenated_arrays = format!("[{with_brackets},7][]\u{feff}[\n {{\n}},\n{{}}\n]\n");
        assert_reads(&concatenated_arrays, &[&format!("1 {with_brackets}"), "1 7", "2 {\n}", "4 {}"]);
        assert_reads("// chat\n[\n{}]", &["1 // chat", "3 {}"]);
        assert_reads("{\n}\n{\n}{}", &["1 {\n}", "3 {\n}", "4 {}"]);
    }

    #[test]
    fn csv_is_read_as_spreadsheets_save_it() {
        // Each case puts a title in line 1, and replaces the commas and line feeds with its own delimiter and line end.
        let template = [
            "",
            "User ,text,time,",
            "ada,\"é,\n\"\"\",1,", // Lines 4 and 5: the text contains a delimiter, a line end and a quote.
            ",,,",
            "\u{feff}User,text,time,", // The header of a concatenated file.
            "007,,2,\"x\"",
        ]
        .join("\n");
        for (title, delimiter) in [("[Draft] Chat", ","), ("Chat, 2024;;", ";"), ("\"Chat\"", "\t"), ("sep=^", "^")] {
            for line_end in ["\n", "\r\n", "\r"] {
                let rows = template.replace(',', delimiter).replace('\n', line_end);
                let text = Value::from(format!("é{delimiter}{line_end}\""));
                let first = format!(r#"4 {{"User":"ada","text":{text},"time":"1","column_4":null}}"#);
                let second = r#"8 {"User":"007","text":null,"time":"2","column_4":"x"}"#;
                assert_reads(&format!("{title}{line_end}{rows}"), &[&first, second]);
            }
        }
    }

    #[test]
    fn bad_object_is_reported_with_its_line() {
        let utf16_with_lone_surrogate = b"{\0}\0\n\0\0\xd8\n\0";
        for (bytes, cause) in [
            (&b"{}\ntw\xf6\n{}"[..], "UTF-8"),
            (&utf16_with_lone_surrogate[..], "UTF-8"),
            (b"[{},\n{\"\xf6\":1}]", "UTF-8"),
            (b"user,time,text\na,1,tw\xf6", "UTF-8"),
            (b"user,time,text\na,1,yes, no", "this row has 4"),
            (b"user,time,text\na,1", "this row has 2"),
            (b"user,time,text\na,1,\"yes\" or \"no\"", "quote"),
            (b"user,time,text\na,1,\"open\nb,2,next\n", "quote"),
        ] {
            let objects = read(bytes).unwrap();
            assert!(objects.iter().any(|object| object.starts_with("2! ") && object.contains(cause)), "{objects:?}");
        }
    }

    #[test]
    fn unreadable_file_names_its_cause() {
        let packed = gzip(b"{}\n{}\n");
        let with_zeroed_trailer = [&packed[..packed.len() - 8], &[0; 8]].concat();
        for (bytes, cause) in [
            (&packed[..packed.len() - 1], "gzip data is cut short"),
            (&with_zeroed_trailer[..], "gzip data is damaged"),
            (b"\x28\xb5\x2f\xfd", "zstd -dc"),
            (b"PK\x03\x04", "workbook"),
            (b"[{},\n{},", "cut short in line 2"),
            (b"[{\n\"a\":\"b\n}]", "string in line 2"),
            (br#"[{"a":"5\\" disk"}]"#, "backslash"),
            (b"Chat\nwho;text;time", "line 2 has [\"who\", \"text\", \"time\"]"),
            (b"user,text,time,text", "\"text\" twice"),
            (b"user,text,time,gr\xf6sse", "UTF-8"),
            (b"hello", "not JSON"),
        ] {
            let why = read(bytes).unwrap_err().to_string();
            assert!(why.contains(cause), "{why}");
        }
    }

    #[test]
    fn endless_object_is_refused() {
        for (start, rest) in [("{}\n", b'x'), ("[\n{", b'['), ("user,text,time\n\"", b'\n'), ("user,text,at\n", b',')] {
            let why = read_from(BufReader::new(start.as_bytes().chain(io::repeat(rest)))).unwrap_err().to_string();
            assert!(why.contains("line 2 is over"), "{why}");
        }
    }
}
