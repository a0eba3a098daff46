//! Reads CSV with a header row, and converts each row to a JSON object. Cells become strings, or `null` if empty.

use std::{
    cmp::Reverse,
    collections::HashSet,
    io::{self, BufRead},
    iter, mem,
};

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use moim_raft::user_file::BYTE_ORDER_MARK;
use serde_json::Value;

use super::{
    decode::{self, Input},
    field_map::{Field, FieldMap},
    objects::{OBJECT_BYTES_MAX, Object, too_large},
    warnings::Warnings,
};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// The delimiters used by `sqlite3` and `mysql`. These tools never quote cells, so a quote in their output is part of
/// the text, although the parser takes it for quoting.
const UNQUOTED_DELIMITERS: [u8; 2] = *b"\t|";
const UNQUOTED_ADVICE: &str = "export JSON, or CSV with commas, as with \"sqlite3 -csv\" or \"psql --csv\"";
/// Maximum cells per row, matching Excel's column limit.
const CELLS_MAX: usize = 16_384;
/// The fields that identify the header row.
const HEADER_FIELDS: [Field; 3] = [Field::User, Field::Text, Field::Time];

pub struct Csv {
    rows: Rows<Input>,
    header: Header,
    json_keys: Vec<String>,
    warnings: Warnings,
}

impl Csv {
    /// `start` is a copy of the first bytes of the input, which must contain the header.
    pub fn new(start: &[u8], input: Input, map: &FieldMap) -> io::Result<Self> {
        let header = Header::find(start, map).map_err(io::Error::other)?;
        let json_keys = header.json_keys().map_err(io::Error::other)?;
        Ok(Self { rows: Rows::new(input, header.delimiter), header, json_keys, warnings: Warnings::default() })
    }

    pub fn notices(&self) -> Vec<String> {
        let mut notices = Vec::new();
        if let line @ 2.. = self.header.line {
            notices.push(format!("the header is in line {line}, so the lines above it are skipped"));
        }
        if self.header.has_space_after_delimiters {
            notices.push(
                "warning: the header has a space after each delimiter; these spaces are kept in message texts"
                    .to_owned(),
            );
        }
        notices.extend(self.warnings.lines());
        notices
    }

    pub fn next_object(&mut self) -> io::Result<Option<Object>> {
        while let Some(Row { line, cells, has_quotes }) = self.rows.next_row()? {
            let is_after_header = line > self.header.line;
            if !is_after_header || cells.as_ref().is_ok_and(|cells| self.is_blank_or_repeated_header(cells)) {
                continue;
            }
            let cells = match cells {
                Ok(cells) if has_quotes && self.header.may_be_unquoted => self.check_quotes(line, cells),
                cells => cells,
            };
            return Ok(Some((line, cells.and_then(|cells| self.to_json(cells)))));
        }
        Ok(None)
    }

    /// Concatenated files repeat the header.
    fn is_blank_or_repeated_header(&self, cells: &[String]) -> bool {
        cells.iter().all(|cell| cell.trim().is_empty()) || column_names(cells).eq(&self.header.names)
    }

    /// Warns that a row's quotes may have been part of its text. Rejects the row if each of its lines would be a
    /// complete row, because a literal quote has then swallowed the rows below it.
    fn check_quotes(&mut self, line: u64, cells: Vec<String>) -> Result<Vec<String>, String> {
        let delimiter = char::from(self.header.delimiter).to_string();
        let row = cells.join(&delimiter);
        let is_complete_row = |line: &str| line.split(&delimiter).count() == self.json_keys.len();
        if row.lines().count() > 1 && row.lines().all(is_complete_row) {
            return Err(format!(
                "a quote at the start of a cell would merge later rows into that cell; {UNQUOTED_ADVICE}"
            ));
        }
        let effect = "quotes around a cell are removed, and all lines between them are one cell";
        self.warnings.add(line, &format!("{effect}; if the quotes belong to the text, {UNQUOTED_ADVICE}"));
        Ok(cells)
    }

    fn to_json(&self, cells: Vec<String>) -> Result<String, String> {
        if cells.len() != self.json_keys.len() {
            return Err(format!(
                "the header has {} cells, but this row has {}; put quotes around each cell that contains {:?} or a line break",
                self.json_keys.len(),
                cells.len(),
                char::from(self.header.delimiter)
            ));
        }
        let values = cells.into_iter().map(|cell| if cell.is_empty() { Value::Null } else { cell.into() });
        let members: Vec<_> = self.json_keys.iter().zip(values).map(|(key, value)| format!("{key}:{value}")).collect();
        Ok(format!("{{{}}}", members.join(",")))
    }
}

struct Header {
    line: u64,
    delimiter: u8,
    names: Vec<String>,
    has_space_after_delimiters: bool,
    /// True if the file may come from a tool that never quotes cells.
    may_be_unquoted: bool,
}

impl Header {
    /// Finds the first row that names the [`HEADER_FIELDS`], trying each delimiter. Rows above it count as titles.
    fn find(start: &[u8], map: &FieldMap) -> Result<Self, String> {
        // Excel lets a file name its delimiter in a first line such as `sep=;`.
        let delimiters = match start.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(start) {
            [b's', b'e', b'p', b'=', delimiter, ..] => &[*delimiter][..],
            _ => &DELIMITERS,
        };
        let candidates = || delimiters.iter().flat_map(|delimiter| Self::candidates(start, *delimiter));
        let complete_headers = candidates().filter(|row| row.missing_fields(map).is_empty());
        if let Some(header) = complete_headers.min_by_key(|row| row.line) {
            return Ok(header);
        }

        reject_legacy_encoding(start)?;
        // There is no header, so the error shows the row that comes closest to being a header.
        let closest =
            candidates().min_by_key(|row| (row.missing_fields(map).len(), row.line, Reverse(row.names.len())));
        let closest = closest.ok_or("it is not JSON or CSV with a header")?;
        let flags: Vec<_> = closest.missing_fields(map).iter().map(|field| format!("--map {field}=COLUMN")).collect();
        Err(format!(
            "as CSV, it needs a header with user, text and time, but line {} has {:.300}; add a header, or name the \
             columns with {}",
            closest.line,
            format!("{:?}", closest.names),
            flags.join(" ")
        ))
    }

    /// Yields every row with at least two non-empty cells.
    fn candidates(start: &[u8], delimiter: u8) -> impl Iterator<Item = Self> {
        let mut rows = Rows::new(start, delimiter);
        iter::from_fn(move || rows.next_row().ok()?).filter_map(move |Row { line, cells, has_quotes }| {
            let cells = cells.ok()?;
            let has_space_after_delimiters = cells.iter().skip(1).all(|cell| cell.starts_with(' '));
            let names: Vec<_> = column_names(&cells).map(str::to_owned).collect();
            let name_count = names.iter().filter(|name| !name.is_empty()).count();
            let may_be_unquoted = !has_quotes && UNQUOTED_DELIMITERS.contains(&delimiter);
            (name_count > 1).then_some(Self { line, delimiter, names, has_space_after_delimiters, may_be_unquoted })
        })
    }

    fn missing_fields(&self, map: &FieldMap) -> Vec<Field> {
        HEADER_FIELDS.into_iter().filter(|field| !self.names.iter().any(|name| map.matches(*field, name))).collect()
    }

    fn json_keys(&self) -> Result<Vec<String>, String> {
        let mut seen = HashSet::new();
        let key = |(number, name): (usize, &String)| {
            let name = if name.is_empty() { format!("column_{number}") } else { name.clone() };
            if seen.insert(name.clone()) {
                Ok(Value::String(name).to_string())
            } else {
                Err(format!("the header in line {} has the column {name:?} twice, so rename one", self.line))
            }
        };
        (1..).zip(&self.names).map(key).collect()
    }
}

/// Fails if `start` is not UTF-8, which would keep its header from being a candidate.
fn reject_legacy_encoding(start: &[u8]) -> Result<(), String> {
    match str::from_utf8(start) {
        // An error without a length is merely a character that is cut off at the end.
        Err(error) if error.error_len().is_some() => decode::text(start.to_vec()).map(drop),
        _ => Ok(()),
    }
}

fn column_names(cells: &[String]) -> impl Iterator<Item = &str> {
    cells.iter().map(|cell| cell.trim_start_matches(BYTE_ORDER_MARK).trim().trim_matches('"'))
}

struct Row {
    /// The line where the row starts.
    line: u64,
    cells: Result<Vec<String>, String>,
    has_quotes: bool,
}

struct Rows<R> {
    input: R,
    parser: Box<Reader>,
    lines: LineCounter,
}

impl<R: BufRead> Rows<R> {
    fn new(input: R, delimiter: u8) -> Self {
        let parser = Box::new(ReaderBuilder::new().delimiter(delimiter).build());
        Self { input, parser, lines: LineCounter { line: 1, previous_byte: 0 } }
    }

    fn skip_line_ends(&mut self) -> io::Result<()> {
        while let Some(&line_end @ (b'\r' | b'\n')) = self.input.fill_buf()?.first() {
            self.lines.count(&[line_end]);
            self.input.consume(1);
        }
        Ok(())
    }

    fn next_row(&mut self) -> io::Result<Option<Row>> {
        self.skip_line_ends()?;

        let line = self.lines.line;
        let mut cells = Vec::new();
        let mut row_bytes = 0;
        let mut has_quotes = false;
        // The current cell as written in the file, and after the parser has removed its quoting.
        let mut raw = Vec::new();
        let mut cell = Vec::new();
        let mut output = [0; 1024];
        loop {
            let buffer = self.input.fill_buf()?;
            let (result, read, written) = self.parser.read_field(buffer, &mut output);
            raw.extend_from_slice(&buffer[..read]);
            cell.extend_from_slice(&output[..written]);
            self.lines.count(&buffer[..read]);
            self.input.consume(read);
            row_bytes += read;

            if row_bytes >= OBJECT_BYTES_MAX {
                return Err(too_large("the row in line", line, "look for a quote that is not closed"));
            }
            if cells.len() >= CELLS_MAX {
                return Err(io::Error::other(format!("the row in line {line} is over the limit of {CELLS_MAX} cells")));
            }

            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::End => return Ok(None),
                ReadFieldResult::Field { record_end } => {
                    // Except at the end of the input, the last byte is a delimiter or a line end.
                    if read > 0 {
                        raw.pop();
                    }
                    cells.push(checked_cell(&raw, mem::take(&mut cell)));
                    has_quotes |= raw.starts_with(b"\"");
                    raw.clear();
                    if record_end {
                        return Ok(Some(Row { line, cells: cells.into_iter().collect(), has_quotes }));
                    }
                }
            }
        }
    }
}

/// Rejects malformed quoting. The parser accepts it, but would drop quotes from the text or swallow later rows.
fn checked_cell(raw: &[u8], cell: Vec<u8>) -> Result<String, String> {
    // Correct quoting doubles each quote in the cell, and adds one at each end.
    let quoted_length = || cell.len() + cell.iter().filter(|byte| **byte == b'"').count() + 2;
    let is_well_quoted = || raw.ends_with(b"\"") && raw.len() == quoted_length();
    if raw.starts_with(b"\"") && !is_well_quoted() {
        return Err("a cell that begins with a quote must end with one; write each quote inside it as \"\", without \
                    a backslash"
            .to_owned());
    }
    decode::text(cell)
}

/// Counts lines that end with LF, CRLF or CR.
struct LineCounter {
    line: u64,
    previous_byte: u8,
}

impl LineCounter {
    fn count(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            if byte == b'\r' || (byte == b'\n' && self.previous_byte != b'\r') {
                self.line += 1;
            }
            self.previous_byte = byte;
        }
    }
}
