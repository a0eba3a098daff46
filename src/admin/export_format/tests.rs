//! Tests reading and writing export lines.

use super::*;

/// Returns the manual's example, a version 1 file that uses every type and field.
fn example_lines() -> Vec<&'static str> {
    let manual = include_str!("../../docs/reference/formats.md");
    manual.lines().filter(|line| line.starts_with("{\"type\":")).collect()
}

fn round_trip(json: &str) -> Result<String, String> {
    let mut out = Vec::new();
    match read_line(json, &read_header(example_lines()[0])?)? {
        ExportLine::Record(record) => write_record(&mut out, &record).unwrap(),
        ExportLine::End { records } => write_end(&mut out, records).unwrap(),
    }
    Ok(String::from_utf8(out).unwrap())
}

#[test]
fn each_line_of_the_manual_is_read_and_written_again_unchanged() {
    let lines = example_lines();
    let mut header = Vec::new();
    write_header(&mut header, &read_header(lines[0]).unwrap()).unwrap();
    assert_eq!(header, format!("{}\n", lines[0]).as_bytes());
    assert!(lines.len() > 12);
    for line in &lines[1..] {
        assert_eq!(round_trip(line), Ok(format!("{line}\n")));
    }
}

#[test]
fn stored_json_with_line_breaks_stays_on_one_line() {
    let line = |info| format!(r#"{{"type":"profile","ns":"/","user":"ada","info":{info}}}"#);
    assert_eq!(round_trip(&line("[1.0,\r\n\"a\\n b\"]")), Ok(line(r#"[1.0,"a\n b"]"#) + "\n"));
}

#[test]
fn message_from_another_chat_is_not_a_header() {
    assert!(is_header(r#"{ "version": 7, "type": "moim-export" }"#));
    assert!(!is_header(r#"{"type":"moim-export","version":1,"room":"a","user":"b","text":"c","at":1512085950}"#));
    assert!(read_header(r#"{"type":"moim-export","version":3}"#).unwrap_err().contains("format version 3"));
}

#[test]
fn bad_line_names_its_cause() {
    let good = r#"{"type":"message","ns":"/","room":"a","id":"000000000mk","at":1,"user":"ada","text":"hi"}"#;
    let reactions = |count, users| format!(r#""hi","reactions":[{{"emoji":"x","count":{count},"users":{users}}}]"#);
    for (part, replacement, cause) in [
        ("message", "note", "type \"note\" is unknown"),
        ("000000000mk", "7", "not a moim id"),
        ("000000000mk", "z00000000mk", "above the highest position"),
        ("000000000mk", "00000000000", "\"id\" is missing"),
        ("\"ada\"", "\"a\\u0000\"", "without control characters"),
        ("\"user\":\"ada\",", "", "\"user\" is missing"),
        ("\"at\":1", "\"at\":\"noon\"", "\"at\": invalid type"),
        ("\"at\":1", "\"at\":1,\"at\":2", "twice"),
        ("\"hi\"", "\"hi\",\"replyTo\":1", "\"replyTo\" is unknown"),
        ("\"hi\"", "\"hi\",\"fields\":[]", "must be an object"),
        ("\"hi\"", &format!("{}{}", "[".repeat(500), "]".repeat(500)), "\"text\": "),
        ("\"hi\"", &reactions(1, r#"["a","b"]"#), "cannot have the count 1"),
        ("\"hi\"", &reactions(2, r#"["a","a"]"#), "names a user twice"),
        ("\"hi\"", &reactions(1, r#"[""]"#), "is empty"),
    ] {
        let why = round_trip(&good.replace(part, replacement)).unwrap_err();
        assert!(why.contains(cause), "{replacement}: {why}");
    }
}
