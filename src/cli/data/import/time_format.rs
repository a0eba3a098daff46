//! The strftime dialect of `--time-format`, which is more lenient than jiff's: one format may stand for several of jiff's.

use jiff::{civil::DateTime, fmt::strtime::BrokenDownTime, tz::Offset};

#[derive(Clone, Default, PartialEq)]
pub struct TimeFormat {
    /// Formats for jiff, of which the first match counts.
    alternatives: Vec<String>,
    ends_with_offset: bool,
    has_12_hour_clock: bool,
}

pub struct ParsedTime {
    pub local: DateTime,
    pub offset: Option<Offset>,
}

/// `+09:00`, `+0900` and `+09`. A space matches any amount of whitespace, including none.
const OFFSETS: &[&str] = &[" %:z", " %z", " %:::z"];
/// Bounds the work for a format that repeats its specifiers.
const ALTERNATIVES_MAX: usize = 64;

impl TimeFormat {
    pub fn new(format: &str) -> Self {
        let format = normalize(format);
        let mut result = Self { alternatives: vec![String::new()], ..Self::default() };
        let mut rest = format.as_str();
        while !rest.is_empty() {
            let (token, after) = split_token(rest);
            let expansions = match token {
                "%z" | "%:z" | "%::z" | "%:::z" | "%#z" => OFFSETS,
                "%+" => &["%FT%T%.f %:z", "%FT%T%.f %z"],
                "%A" => &["%A", "%a"],
                "%B" => &["%B", "%b"],
                "%c" => &["%a %b %e %T %Y"],
                "%r" => &["%I:%M:%S %p"],
                "%v" => &["%e-%b-%Y"],
                "%x" => &["%D"],
                "%X" => &["%T"],
                // Some zones have an offset as their name.
                "%Z" => &["%Q", "(%Q)", "%:::z", ""],
                _ => &[token],
            };
            let expand = |start| expansions.iter().map(move |end| format!("{start}{end}"));
            result.alternatives = result.alternatives.iter().flat_map(expand).take(ALTERNATIVES_MAX).collect();
            result.ends_with_offset = expansions == OFFSETS || token == "%+";
            result.has_12_hour_clock |= token.starts_with('%') && token.ends_with(['I', 'l']);
            rest = after;
        }
        result
    }

    /// `None` unless the text matches, and has a date and an unambiguous time of day.
    pub fn parse(&self, text: &str) -> Option<ParsedTime> {
        let mut text = normalize(text);
        truncate_fraction(&mut text);
        if self.ends_with_offset
            && let Some(local) = ["Z", "z", "UTC", "Utc", "utc"].iter().find_map(|name| text.strip_suffix(name))
        {
            text = format!("{local}+00:00");
        }
        let fields = self.alternatives.iter().find_map(|format| BrokenDownTime::parse(format, &text).ok())?;
        if let Some(timestamp) = fields.timestamp() {
            let nanoseconds = fields.subsec_nanosecond().unwrap_or(0);
            let local = Offset::UTC.to_datetime(timestamp).with().subsec_nanosecond(nanoseconds).build().ok()?;
            return Some(ParsedTime { local, offset: Some(Offset::UTC) });
        }
        // jiff would assume midnight, or the morning.
        if fields.minute().is_none() || (self.has_12_hour_clock && fields.meridiem().is_none()) {
            return None;
        }
        Some(ParsedTime { local: fields.to_datetime().ok()?, offset: fields.offset() })
    }
}

/// Splits off a leading specifier with its flags, or else the text before the next specifier.
fn split_token(format: &str) -> (&str, &str) {
    let end = match format.strip_prefix('%') {
        Some(rest) => rest.find(|c: char| c.is_ascii_alphabetic() || matches!(c, '%' | '+')).map(|at| at + 2),
        None => format.find('%'),
    };
    format.split_at(end.unwrap_or(format.len()))
}

/// Cuts a fraction of a second to the nine digits that jiff reads. Db2 and Trino write up to twelve.
fn truncate_fraction(text: &mut String) {
    let Some(start) = text.find(':').and_then(|colon| Some(colon + text[colon..].find('.')? + 1)) else { return };
    let digits = text[start..].bytes().take_while(u8::is_ascii_digit).count();
    text.drain(start + digits.min(9)..start + digits);
}

/// Replaces Unicode's spaces and minus sign, which localised times contain, with those of ASCII.
fn normalize(text: &str) -> String {
    if text.is_ascii() { text.to_owned() } else { text.replace(char::is_whitespace, " ").replace('\u{2212}', "-") }
}
