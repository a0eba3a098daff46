//! Reads JSON from clients without changing it, and rewrites the values that other parsers reject.
//!
//! `serde_json::Value` is unsuitable because it rounds large numbers, sorts object keys, and rejects lone surrogates
//! (half of an emoji, for example).
//!
//! JSON is stored as it arrived, and rewritten only on output. That also covers data stored by earlier versions, and
//! preserves the hashes that every version uses to recognise a retried or imported message.
//!
//! There are three rewrites, each stricter than the last: `readable_json` for any parser, [`portable_json`] for a
//! backend's web framework too, and [`storable_json`] for its database too.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// Maximum nesting depth. .NET reads 64 levels, and clients receive a message nested inside other values.
pub const JSON_DEPTH_MAX: usize = 50;
pub const JSON_TOO_DEEP_MESSAGE: &str =
    "it has more than 50 arrays and objects inside each other, which some clients cannot read";
/// Longest number that is sent unchanged. Jackson rejects more than 1,000 characters.
const NUMBER_DIGITS_MAX: usize = 500;
/// Longest member name that is sent unchanged. Jackson rejects more than 50,000 characters.
const MEMBER_NAME_BYTES_MAX: usize = 10_000;
/// The largest integer that every JSON library reads exactly.
pub(crate) const SAFE_INTEGER_MAX: f64 = 9_007_199_254_740_991.0;
const UNICODE_ESCAPE_LENGTH: usize = r"\u0000".len();
const SIMPLE_ESCAPE_LENGTH: usize = r"\n".len();

/// The members of a JSON object as raw JSON, in their original order.
pub struct RawJsonObject<'a>(Vec<(Cow<'a, str>, &'a str)>);

impl<'a> RawJsonObject<'a> {
    /// Reads a JSON object. Returns `None` for JSON of any other type.
    pub fn read(json: &'a str) -> Option<Self> {
        // This check avoids formatting an error for every payload that is just a room name.
        if json.trim_start().starts_with('{') { serde_json::from_str(json).ok() } else { None }
    }

    /// The JSON of the member `name`, which must not contain escapes. The last duplicate wins, as in `JSON.parse`.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().rev().find(|(key, _)| key == name).map(|(_, json)| *json)
    }

    pub fn get_non_null(&self, name: &str) -> Option<&'a str> {
        self.get(name).filter(|json| *json != "null")
    }

    /// All members, as the minified name without quotes and the value's JSON.
    pub fn members(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.0.iter().map(|(name, json)| (&**name, *json))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for RawJsonObject<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct RawJsonObjectVisitor;

        impl<'de> Visitor<'de> for RawJsonObjectVisitor {
            type Value = RawJsonObject<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawJsonObject<'de>, A::Error> {
                let mut members = Vec::new();
                while let Some((name, json)) = map.next_entry::<&RawValue, &RawValue>()? {
                    let name = if name.get().contains('\\') {
                        Cow::Owned(strip_quotes(&minify_json(name.get())).to_owned())
                    } else {
                        Cow::Borrowed(strip_quotes(name.get()))
                    };
                    members.push((name, json.get()));
                }
                Ok(RawJsonObject(members))
            }
        }

        deserializer.deserialize_map(RawJsonObjectVisitor)
    }
}

fn strip_quotes(string: &str) -> &str {
    &string[1..string.len() - 1]
}

/// Parses a name, such as a user's or a room's. A safe integer is read as its digits, because database ids are often
/// numbers: `42` and `"42"` are the same name.
///
/// # Errors
/// A description of the value, if it cannot be a name.
pub fn name_from_json(json: &str) -> Result<String, &'static str> {
    match json.as_bytes().first() {
        Some(b'"') => serde_json::from_str(json).map_err(|_| "a string with half of a character in it"),
        Some(b'{') => Err("an object"),
        Some(b'[') => Err("an array"),
        Some(b't' | b'f') => Err("a boolean"),
        Some(b'n') => Err("null"),
        _ => {
            let number = serde_json::from_str::<f64>(json).ok();
            let whole = number.filter(|number| number.fract() == 0.0 && number.abs() <= SAFE_INTEGER_MAX);
            whole.map(|number| (number as i64).to_string()).ok_or("a number that is not whole or has too many digits")
        }
    }
}

/// Converts valid JSON to the form that `JSON.stringify` writes: no whitespace between values, and only the required
/// escapes. Numbers are unchanged. A lone surrogate stays escaped, because UTF-8 cannot represent it.
pub fn minify_json(json: &str) -> String {
    let mut minified = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(quote) = rest.find('"') {
        minified.extend(rest[..quote].split_ascii_whitespace());
        rest = push_minified_string(&rest[quote + 1..], &mut minified);
    }
    minified.extend(rest.split_ascii_whitespace());
    minified
}

/// True if a JSON value is a string. The value must be valid, and have no leading whitespace.
pub fn is_json_string(json: &str) -> bool {
    json.starts_with('"')
}

pub fn is_nested_too_deep(json: &str) -> bool {
    let opening_brackets = json.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count();
    if opening_brackets <= JSON_DEPTH_MAX {
        return false;
    }

    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut rest = json;
    while let Some(at) = rest.find(['[', '{', ']', '}', '"']) {
        match rest.as_bytes()[at] {
            b'[' | b'{' => depth += 1,
            b'"' => {
                rest = skip_string(&rest[at + 1..]);
                continue;
            }
            _ => depth = depth.saturating_sub(1),
        }
        deepest = deepest.max(depth);
        rest = &rest[at + 1..];
    }
    deepest > JSON_DEPTH_MAX
}

fn skip_string(after_opening_quote: &str) -> &str {
    push_minified_string(after_opening_quote, &mut String::new())
}

/// Minifies JSON and replaces each lone surrogate with U+FFFD, as browsers show it, for parsers that reject them.
pub fn replace_lone_surrogates(json: &str) -> String {
    replace_code_units(&minify_json(json), is_surrogate)
}

fn is_surrogate(unit: u16) -> bool {
    (0xd800..=0xdfff).contains(&unit)
}

/// In minified JSON, replaces the escapes of the matching UTF-16 code units with U+FFFD. Minifying decodes surrogate
/// pairs, so any surrogate that is still escaped is a lone one.
fn replace_code_units(minified: &str, is_replaced: impl Fn(u16) -> bool) -> String {
    let mut replaced = String::with_capacity(minified.len());
    let mut rest = minified;
    while let Some(at) = rest.find('\\') {
        replaced.push_str(&rest[..at]);
        if parse_unicode_escape(&rest[at..]).is_some_and(&is_replaced) {
            replaced.push('\u{fffd}');
            rest = &rest[at + UNICODE_ESCAPE_LENGTH..];
        } else {
            // Copy the next character too, because it may be an escaped backslash.
            let (escape, after) = rest[at..].split_at(SIMPLE_ESCAPE_LENGTH);
            replaced.push_str(escape);
            rest = after;
        }
    }
    replaced + rest
}

/// Converts JSON to a form that every parser accepts, so that one odd message cannot break a whole page. All other
/// bytes are unchanged. Returns `None` if the text is not JSON.
///
/// | rejected | by | becomes |
/// | --- | --- | --- |
/// | a lone surrogate | PHP, jq, RapidJSON | U+FFFD |
/// | a name that begins with U+0000 | PHP | U+FFFD |
/// | a number beyond a double | Go, RapidJSON, serde_json | `null`, as in `JSON.stringify` |
/// | a number with very many digits, or a huge exponent | Jackson, PostgreSQL | the nearest double |
/// | a very long name | Jackson | a prefix, followed by `…` |
pub(crate) fn readable_json(json: &str) -> Option<Box<RawValue>> {
    let valid: &RawValue = serde_json::from_str(json).ok()?;
    match replace_rejected_values(valid.get()) {
        Cow::Borrowed(_) => Some(valid.to_owned()),
        Cow::Owned(readable) => RawValue::from_string(readable).ok(),
    }
}

/// Minifies JSON for a backend request, and replaces the values that parsers reject. Fastify and hapi also reject the
/// name `__proto__`, and `prototype` inside `constructor`, so a `_` is appended to those.
pub fn portable_json(json: &str) -> String {
    rename_prototype_members(&replace_rejected_values(&minify_json(json))).into_owned()
}

/// Like [`portable_json`], but also replaces U+0000 with U+FFFD, because PostgreSQL rejects it. Use it where a backend
/// must store the JSON before it is sent any more.
pub fn storable_json(json: &str) -> String {
    portable_json(&replace_code_units(&minify_json(json), |unit| unit == 0))
}

/// Replaces the values that [`readable_json`] lists, in valid JSON.
pub(crate) fn replace_rejected_values(json: &str) -> Cow<'_, str> {
    replace_tokens(json, |token, after| match token.as_bytes()[0] {
        b'"' => {
            let is_name = after.trim_ascii_start().starts_with(':');
            replace_rejected_string(token, is_name)
        }
        b'{' | b'}' => None,
        _ => replace_rejected_number(token),
    })
}

fn replace_rejected_number(number: &str) -> Option<String> {
    match number.parse::<f64>() {
        Ok(value) if value.is_finite() && is_short_number(number) => None,
        // serde_json writes an infinite number as `null`.
        value => Some(serde_json::json!(value.ok()).to_string()),
    }
}

/// Renames the members that [`portable_json`] lists, in minified JSON.
fn rename_prototype_members(minified: &str) -> Cow<'_, str> {
    // One entry per open object: true if it is the value of a `constructor` member.
    let mut open_objects = Vec::new();
    let mut next_object_is_constructor = false;
    replace_tokens(minified, |token, after| {
        match token {
            "{" => open_objects.push(next_object_is_constructor),
            "}" => _ = open_objects.pop(),
            _ => {}
        }
        next_object_is_constructor = token == r#""constructor""# && after.starts_with(":{");

        let is_name = after.starts_with(':');
        let is_in_constructor = open_objects.last() == Some(&true);
        let is_rejected = token == r#""__proto__""# || (token == r#""prototype""# && is_in_constructor);
        (is_name && is_rejected).then(|| format!("\"{}_\"", strip_quotes(token)))
    })
}

/// Calls `replacement` with each string, number and brace in valid JSON, and the text that follows it. The JSON is
/// copied only if a token is replaced.
fn replace_tokens(json: &str, mut replacement: impl FnMut(&str, &str) -> Option<String>) -> Cow<'_, str> {
    let mut replaced = String::new();
    let mut copied_until = 0;
    let mut rest = json;
    while let Some(at) = rest.bytes().position(|byte| matches!(byte, b'"' | b'{' | b'}' | b'-' | b'0'..=b'9')) {
        let (token, after) = rest[at..].split_at(token_length(&rest[at..]));
        if let Some(new) = replacement(token, after) {
            let end = json.len() - after.len();
            let start = end - token.len();
            replaced.extend([&json[copied_until..start], &new]);
            copied_until = end;
        }
        rest = after;
    }
    let is_unchanged = copied_until == 0;
    if is_unchanged { Cow::Borrowed(json) } else { Cow::Owned(replaced + &json[copied_until..]) }
}

/// Length of the string, number or brace at the start of `json`.
fn token_length(json: &str) -> usize {
    let mut is_escaped = false;
    let is_closing_quote = |byte| {
        let is_closing = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_closing
    };
    let length = match json.as_bytes()[0] {
        b'"' => json.bytes().skip(1).position(is_closing_quote).map(|between_quotes| between_quotes + 2),
        b'{' | b'}' => Some(1),
        _ => json.bytes().position(|byte| !matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')),
    };
    length.unwrap_or(json.len())
}

/// True if a number has few digits, even when its exponent is expanded.
fn is_short_number(number: &str) -> bool {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let exponent = exponent.trim_start_matches(['+', '-']).parse::<usize>();
    number.len() <= NUMBER_DIGITS_MAX
        && exponent.is_ok_and(|exponent| digits.len().saturating_add(exponent) <= NUMBER_DIGITS_MAX)
}

/// Returns the replacement for a quoted string, or `None` if every parser accepts it.
fn replace_rejected_string(string: &str, is_name: bool) -> Option<String> {
    let is_long_name = |string: &str| is_name && strip_quotes(string).len() > MEMBER_NAME_BYTES_MAX;
    let may_be_rejected = is_long_name(string) || string.contains(r"\u");
    if !may_be_rejected {
        return None;
    }
    let minified = minify_json(string);
    let mut readable = replace_code_units(&minified, is_surrogate);
    if is_name && let Some(rest) = readable.strip_prefix(r#""\u0000"#) {
        readable = format!("\"\u{fffd}{rest}");
    }
    if is_long_name(&readable) {
        // Keep the opening quote and a prefix. Cut before the first escape, so as not to split one.
        let kept = &readable[..readable.floor_char_boundary(1 + MEMBER_NAME_BYTES_MAX)];
        let cut = kept.find('\\').unwrap_or(kept.len());
        readable.replace_range(cut.., "…\"");
    }
    (readable != minified).then_some(readable)
}

/// Appends a string whose opening quote has just been read. Returns the text after its closing quote.
fn push_minified_string<'a>(mut rest: &'a str, minified: &mut String) -> &'a str {
    minified.push('"');
    while let Some(special) = rest.find(['"', '\\']) {
        minified.push_str(&rest[..special]);
        rest = &rest[special..];
        if let Some(after) = rest.strip_prefix('"') {
            minified.push('"');
            return after;
        }
        rest = push_minified_escape(rest, minified);
    }
    // Valid JSON never gets here, because it closes its strings.
    rest
}

/// Appends the character that an escape stands for. Returns the text after the escape.
fn push_minified_escape<'a>(escape: &'a str, minified: &mut String) -> &'a str {
    let Some(first) = parse_unicode_escape(escape) else {
        let (simple, after) = escape.split_at(SIMPLE_ESCAPE_LENGTH);
        minified.push_str(if simple == r"\/" { "/" } else { simple });
        return after;
    };
    let (first_escape, after) = escape.split_at(UNICODE_ESCAPE_LENGTH);

    // A surrogate pair is two escapes for one character above U+FFFF.
    if let Some(second) = parse_unicode_escape(after)
        && let Some(Ok(character)) = char::decode_utf16([first, second]).next()
        && character > '\u{ffff}'
    {
        minified.push(character);
        return &after[UNICODE_ESCAPE_LENGTH..];
    }

    match char::from_u32(first.into()) {
        Some(character) => minified.push_str(strip_quotes(&serde_json::json!(character).to_string())),
        // A lone surrogate stays escaped.
        None => minified.push_str(&first_escape.to_ascii_lowercase()),
    }
    after
}

/// The UTF-16 code unit of a leading escape such as `\u00e9`, or `None` for any other text.
fn parse_unicode_escape(escape: &str) -> Option<u16> {
    u16::from_str_radix(escape.strip_prefix(r"\u")?.get(..4)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portable_json_changes_only_what_some_parser_rejects() {
        let kept = r#"{"1e999":["\"-1e999\\",12345678901234567890123,-1.5E+3,true,"\u0000"]}"#;
        assert_eq!(portable_json(kept), kept);
        assert_eq!(portable_json(&format!(r#"[-1e999, "\ud83d", {}]"#, "9".repeat(5000))), "[null,\"\u{fffd}\",null]");
    }

    #[test]
    fn portable_json_rewrites_names_and_numbers_that_some_parser_rejects() {
        let kept = r#"{"prototype":"__proto__","constructor":{"a":{"prototype":1}},"b":{"prototype":"\u0000"}}"#;
        assert_eq!(portable_json(kept), kept);
        for (json, portable) in [
            (r#"[{"__pr\u006fto__" : {}}]"#, r#"[{"__proto___":{}}]"#),
            (r#"{"constructor": {"a": {}, "prototype": 1}}"#, r#"{"constructor":{"a":{},"prototype_":1}}"#),
            (r#"{"\u0000a\u0000":1}"#, "{\"\u{fffd}a\\u0000\":1}"),
            (&format!("[0.5{}]", "0".repeat(1000)), "[0.5]"),
            ("[1e-20000,0e99999999999999999999,1e-300]", "[0.0,0.0,1e-300]"),
            (&format!(r#"{{"é\n{}":1}}"#, "k".repeat(60_000)), r#"{"é…":1}"#),
        ] {
            assert_eq!(portable_json(json), portable);
        }
    }

    #[test]
    fn readable_json_keeps_every_other_byte() {
        let kept =
            r#"{ "__proto__": [1.0, -0, 1E+3, true, "\u00e9 \uD83D\uDE00", "\\ud83d", "\\", "1e999", "\u0000"] }"#;
        assert_eq!(readable_json(kept).unwrap().get(), kept);
        for (json, readable) in [
            (r#"[ 1.0, "a\uD83D", 1e999 , "\ude00\ud83d\ude00" ]"#, "[ 1.0, \"a\u{fffd}\", null , \"\u{fffd}😀\" ]"),
            (r#"{"\u0000a" : -1E999, "\ud83d": "\u0000"}"#, "{\"\u{fffd}a\" : null, \"\u{fffd}\": \"\\u0000\"}"),
            (r#""\\\ud83d""#, "\"\\\\\u{fffd}\""),
            ("1e999", "null"),
        ] {
            assert_eq!(readable_json(json).unwrap().get(), readable);
        }
        for invalid in ["", "NaN", "\"\\é\"", "\"open", "-"] {
            assert!(readable_json(invalid).is_none(), "{invalid}");
        }
    }

    #[test]
    fn storable_json_has_no_nul() {
        assert_eq!(storable_json(r#"["a\u0000","\\u0000"]"#), "[\"a\u{fffd}\",\"\\\\u0000\"]");
    }

    #[test]
    fn minify_matches_json_stringify() {
        for (json, minified) in [
            (r#""\ubc18\uc751""#, r#""반응""#),
            (r#""\ud83d\ude00 \u0041\/""#, r#""😀 A/""#),
            (r#""\uD83D" "#, r#""\ud83d""#),
            (r#""\ude00\ud83d\u0041""#, r#""\ude00\ud83dA""#),
            (r#""\u0022\u005c\u000a\u0001\n\"\\""#, r#""\"\\\n\u0001\n\"\\""#),
            ("\t{ \"a b\" : [ 1.0 , 1e400,\r\n-0 ], \"\\u0061\": { } } ", r#"{"a b":[1.0,1e400,-0],"a":{}}"#),
            (r#"["\\", "\"", " "]"#, r#"["\\","\""," "]"#),
            ("true", "true"),
        ] {
            assert_eq!(minify_json(json), minified, "{json}");
            assert_eq!(minify_json(minified), minified, "{json}, again");
        }
    }

    #[test]
    fn nesting_beyond_the_depth_limit_is_detected() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(!is_nested_too_deep(&nested(JSON_DEPTH_MAX)));
        assert!(is_nested_too_deep(&nested(JSON_DEPTH_MAX + 1)));
        assert!(!is_nested_too_deep(&format!("{:?}", "{\"".repeat(99))), "inside of a string");
        assert!(!is_nested_too_deep(&format!("[{}]", "[],".repeat(99))), "beside each other");
    }

    #[test]
    fn lone_surrogates_are_replaced() {
        for (json, expected) in [
            (r#"{"text":"a\ud83d","b":"\ud83d\ude00"}"#, serde_json::json!({ "text": "a\u{fffd}", "b": "😀" })),
            (r#"["\\ud83d","\n"]"#, serde_json::json!(["\\ud83d", "\n"])),
        ] {
            assert_eq!(
                serde_json::from_str::<serde_json::Value>(&replace_lone_surrogates(json)).unwrap(),
                expected,
                "{json}"
            );
        }
    }

    #[test]
    fn object_members_keep_their_order_and_raw_json() {
        let object =
            RawJsonObject::read(r#" {"z": 1.0, "\u0061" : {"deep": [ ]}, "\ud83d": "\ud83d", "z": 2, "n": null} "#)
                .unwrap();
        let members: Vec<_> = object.members().collect();
        assert_eq!(
            members,
            [("z", "1.0"), ("a", r#"{"deep": [ ]}"#), (r"\ud83d", r#""\ud83d""#), ("z", "2"), ("n", "null")]
        );
        assert_eq!((object.get("z"), object.get("a b"), object.get("n")), (Some("2"), None, Some("null")));
        assert_eq!(object.get_non_null("n"), None);
        for other in ["null", "[]", "\"text\"", "7", "{", ""] {
            assert!(RawJsonObject::read(other).is_none(), "{other}");
        }
    }

    #[test]
    fn safe_integers_are_accepted_as_names() {
        for (json, expected) in [
            ("42", "42"),
            ("-7", "-7"),
            ("42.0", "42"),
            ("9007199254740991", "9007199254740991"),
            (r#""42""#, "42"),
            ("-0", "0"),
        ] {
            assert_eq!(name_from_json(json).as_deref(), Ok(expected));
        }
        for json in ["1.5", "9007199254740993", "1e400", "null", "true", "[1]", r#"{"a":1}"#, r#""\ud83d""#] {
            assert!(name_from_json(json).is_err(), "{json}");
        }
    }
}
