//! Interprets the application backend's responses to client events. For a *checked* event, the backend allows, changes
//! or refuses it. For a *forwarded* event, its response becomes the ack.
//!
//! Invariant: only a fully understood response allows an event. If the backend misspells `text`, the event fails
//! instead of being stored with its original text.

use http::StatusCode;
use serde_json::{Value, value::RawValue};

use crate::json::{self, RawJsonObject};

/// The backend's `message` and `code` are truncated to these lengths before a client sees them.
const REFUSAL_MESSAGE_CHARS_MAX: usize = 200;
const REFUSAL_CODE_CHARS_MAX: usize = 64;

/// A refusal in the backend's own words.
#[derive(Debug, PartialEq, Eq)]
pub struct BackendRefusal {
    pub code: String,
    pub message: String,
    pub retry: bool,
}

/// The parts of an event that the backend replaces, as JSON. If all are `None`, the event is allowed unchanged.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub text: Option<String>,
    pub fields: Option<String>,
    pub emoji: Option<String>,
}

/// The inner result is the backend's decision. The outer error says why its response is not understood.
pub type ParsedResponse<T> = Result<Result<T, BackendRefusal>, String>;

/// Parses the response to a checked event.
pub fn parse_verdict(status: StatusCode, body: &[u8]) -> ParsedResponse<Changes> {
    if let Some(refusal) = parse_refusal(status, body) {
        return Ok(Err(refusal));
    }
    let object = match RawJsonObject::read(success_text(status, body)?) {
        Some(object) if object.get("ok") == Some("true") => object,
        _ => return Err(format!("status {} without {{ \"ok\": true }} allows nothing", status.as_u16())),
    };
    let mut changes = Changes::default();
    // Typed languages write `null` for an unset member, and PHP writes `[]` for an empty object.
    for (name, json) in object.members().filter(|(name, json)| *name != "ok" && *json != "null") {
        match name {
            "text" => changes.text = Some(json.to_owned()),
            "fields" => changes.fields = Some(if json == "[]" { "{}" } else { json }.to_owned()),
            "emoji" => changes.emoji = Some(json.to_owned()),
            _ => return Err(format!("a response can change text, fields and emoji, but has \"{name:.64}\"")),
        }
    }
    Ok(Ok(changes))
}

/// Parses the response to a forwarded event. A 2xx body becomes the ack even if it has `"ok": false`.
pub fn parse_ack(status: StatusCode, body: &[u8]) -> ParsedResponse<Box<RawValue>> {
    if !status.is_success()
        && let Some(refusal) = parse_refusal(status, body)
    {
        return Ok(Err(refusal));
    }
    let text = match success_text(status, body)? {
        "" => r#"{"ok":true}"#,
        text => text,
    };
    json::readable_json(text).map(Ok).ok_or_else(|| "a response is not JSON".to_owned())
}

fn success_text(status: StatusCode, body: &[u8]) -> Result<&str, String> {
    if status.is_success() {
        body_text(body).ok_or_else(|| "a response is not UTF-8".to_owned())
    } else {
        Err(describe_status(status))
    }
}

/// Returns the body without surrounding whitespace, or the byte-order mark that a PHP file may start with.
fn body_text(body: &[u8]) -> Option<&str> {
    Some(str::from_utf8(body).ok()?.trim_start_matches('\u{feff}').trim_ascii())
}

pub fn describe_status(status: StatusCode) -> String {
    match status.as_u16() {
        status @ (400 | 401 | 403) => {
            format!("status {status} (check the backend's secret, and a CSRF filter in front of it)")
        }
        status => format!("status {status}"),
    }
}

/// Returns `None` unless the response is a refusal. A 401 never is, because it rejects moim's signature, not the user.
fn parse_refusal(status: StatusCode, body: &[u8]) -> Option<BackendRefusal> {
    let json = parse_object(body);
    let is_refusal = match status.as_u16() {
        401 => false,
        403 if is_app_refusal(status, body) => true,
        200..300 | 400..500 => json["ok"] == false,
        _ => false,
    };
    if !is_refusal {
        return None;
    }
    let nested_error = json.get("error").filter(|error| error.is_object());
    let error = nested_error.unwrap_or(&json);
    let code = json::name_from_json(&error["code"].to_string()).ok().filter(|code| !code.is_empty());
    Some(BackendRefusal {
        code: code.as_deref().unwrap_or("refused").chars().take(REFUSAL_CODE_CHARS_MAX).collect(),
        message: refusal_message(error),
        retry: error["retry"] == true,
    })
}

/// Parses a body leniently, since it may quote a client's malformed values. Returns `null` unless it is a JSON object.
pub(crate) fn parse_object(body: &[u8]) -> Value {
    let json = body_text(body).and_then(json::readable_json);
    json.and_then(|json| serde_json::from_str(json.get()).ok()).filter(Value::is_object).unwrap_or_default()
}

/// True if a refusal comes from the application rather than, say, a firewall: its body is JSON, empty, or the status
/// text.
pub fn is_app_refusal(status: StatusCode, body: &[u8]) -> bool {
    let body = body.trim_ascii();
    let status_text = status.canonical_reason().unwrap_or_default();
    body.is_empty()
        || body.eq_ignore_ascii_case(status_text.as_bytes())
        || serde_json::from_slice::<&RawValue>(body).is_ok()
}

pub fn refusal_message(error: &Value) -> String {
    let message = error["message"].as_str().filter(|message| !message.is_empty());
    message.unwrap_or("refused by the server's backend").chars().take(REFUSAL_MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(status: u16, body: &str) -> ParsedResponse<Changes> {
        parse_verdict(StatusCode::from_u16(status).unwrap(), body.as_bytes())
    }

    #[test]
    fn only_a_response_that_is_fully_understood_allows() {
        assert_eq!(
            verdict(201, "\u{feff}{\"ok\": true, \"text\": null, \"error\": null}\n"),
            Ok(Ok(Changes::default()))
        );
        let changes = Changes { text: Some("1.0".into()), fields: Some("{}".into()), emoji: None };
        assert_eq!(verdict(200, r#"{"ok":true,"text":1.0,"fields":[]}"#), Ok(Ok(changes)));
        for body in ["", "OK", "{}", "true", r#"{"ok":"true"}"#, r#"{"ok":1}"#, r#"{"ok":true,"Text":"*"}"#] {
            assert!(verdict(200, body).is_err(), "{body}");
        }
        for (status, body) in
            [(500, r#"{"ok":true}"#), (500, r#"{"ok":false}"#), (401, r#"{"ok":false}"#), (403, "<html>")]
        {
            assert!(verdict(status, body).is_err(), "{status} {body}");
        }
    }

    #[test]
    fn refusal_has_the_code_and_the_text_of_the_backend() {
        let muted = || Ok(Err(BackendRefusal { code: "muted".into(), message: "wait".into(), retry: true }));
        let error = r#"{"code":"muted","message":"wait","retry":true}"#;
        assert_eq!(verdict(403, error), muted());
        for status in [200, 429] {
            assert_eq!(verdict(status, &format!(r#"{{"ok":false,"error":{error}}}"#)), muted());
        }
        assert_eq!(verdict(403, r#"{"message":"rude: \ud83d"}"#).unwrap().unwrap_err().message, "rude: \u{fffd}");
        assert_eq!(verdict(403, "").unwrap().unwrap_err().code, "refused");
    }
}
