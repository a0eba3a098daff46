//! Tests the parsing of event payloads, and the refusals of invalid ones.

use super::*;
use crate::config::TextType;

fn parse_test_message(json: &str, bytes_max: usize) -> Result<IncomingMessage, ChatRefusal> {
    let rules = MessageRules { bytes_max, text_type: TextType::Any };
    EventPayload::new("message", Some(json), &[], &|room| room).room_message(rules).map(|(_, message)| message)
}

fn refusal_code_and_text(refused: Result<IncomingMessage, ChatRefusal>) -> (&'static str, String) {
    let refused = refused.unwrap_err();
    (refused.code, refused.message.into_owned())
}

#[test]
fn message_keeps_its_custom_fields() {
    let json = r#"{"type": "note", "user": "forged", "text": 1.50, "room": 7, "\u0061": [ 1 ], "id": 1, "at": 2, "moim": {"edited": 1}, "mid": null}"#;
    let expected =
        IncomingMessage { text: "1.50".to_owned(), fields: r#""type":"note","a":[ 1 ]"#.to_owned(), mid: None };
    assert_eq!(parse_test_message(json, 100), Ok(expected));
}

#[test]
fn size_limit_counts_minified_text_and_fields() {
    let escaped = r#"{"room":"r","text":"\uac00\uac00","a":"\u0041"}"#;
    let short = parse_test_message(escaped, 15).unwrap();
    assert_eq!((short.text.as_str(), short.fields.as_str()), (r#""가가""#, r#""a":"A""#));
    assert_eq!(parse_test_message(escaped, 100).unwrap().text, r#""\uac00\uac00""#, "text that fits is not minified");
    let (code, why) = refusal_code_and_text(parse_test_message(escaped, 14));
    assert_eq!(code, "too_large");
    assert!(why.contains("has 15 bytes") && why.contains("takes 14"), "{why}");
}

#[test]
fn refusal_names_the_invalid_field() {
    for (json, prefix) in [
        (r#""hello""#, "room and text are missing"),
        ("null", "room and text are missing"),
        (r#"{"text":1}"#, "room is missing"),
        (r#"{"room":"r"}"#, "text is missing"),
        (r#"{"room":null,"text":1}"#, "room is missing"),
        (r#"{"room":true,"text":1}"#, "room is a boolean instead of text"),
        (r#"{"room":"r","text":1,"mid":""}"#, "mid is not a string of 1 to 64 characters"),
        (r#"{"room":"r","text":1,"moim:x":1}"#, "moim:x is a name for the server's own use"),
    ] {
        let (code, why) = refusal_code_and_text(parse_test_message(json, 100));
        assert_eq!(code, "bad_request");
        assert!(why.starts_with(prefix) && why.contains(r#"{ room: "lobby", text: "hello" }"#), "{json}: {why}");
    }
}

#[test]
fn room_is_the_payload_or_a_field_of_it() {
    for json in [r#""42""#, "42", r#"{"room":42}"#, r#"{"room":"42","only":"session"}"#] {
        assert_eq!(EventPayload::new("join", Some(json), &[], &|room| room).room().unwrap().as_str(), "42", "{json}");
    }
    assert_eq!(EventPayload::new("join", Some(r#""""#), &[], &|room| room).room().unwrap_err().code, "room_name");
}

#[test]
fn pages_have_a_limit() {
    let limit = |json: &str| EventPayload::new("users", Some(json), &[], &|room| room).page_size().ok();
    let limits = [r#"{}"#, r#"{"limit":null}"#, r#"{"limit":7}"#, r#"{"limit":"7"}"#, r#"{"limit":5000}"#].map(limit);
    assert_eq!(limits, [Some(100), Some(100), Some(7), Some(7), Some(1000)]);
    for invalid in ["0", "-1", "1.5", r#""many""#, "[]"] {
        assert_eq!(limit(&format!(r#"{{"limit":{invalid}}}"#)), None, "{invalid}");
    }
}

#[test]
fn a_refusal_shows_the_example_of_the_form_that_was_sent() {
    let example = |event, json, relay: &[String]| {
        let refusal = EventPayload::new(event, json, relay, &|room| room).bad_request("wrong");
        refusal.message.split_once("socket.emit").unwrap().1.to_owned()
    };
    assert_eq!(example("blocks", None, &[]), r#"("blocks")"#);
    assert_eq!(example("blocks", None, &["blocks".to_owned()]), r#"("blocks", { room: "lobby" })"#);
    assert_eq!(example("message", Some(r#"{"to":"bob"}"#), &[]), r#"("message", { to: "bob", text: "hello" })"#);
}
