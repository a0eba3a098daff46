//! Reads one line of a file as a message.

use moim::{
    admin::import_types::{check_imported_room, is_reserved_field},
    json::{RawJsonObject, minify_json, name_from_json},
};
use moim_raft::{
    command::{NAME_BYTES_MAX, Namespace, Room, User, normalize_name},
    propose::TEXT_BYTES_MAX,
    state::RoomName,
};
use serde::{Deserialize, Serialize};

use super::time::parse_micros;

/// Names that a line may have for its time and for its namespace. The first one that it has counts.
const TIME_FIELDS: [&str; 4] = ["time", "at", "ts", "timestamp"];
const NAMESPACE_FIELDS: [&str; 2] = ["ns", "namespace"];
/// Prefix for a field whose name is the server's, such as `id`.
const RESERVED_FIELD_ESCAPE: &str = "original_";

/// A message. The order of the fields is the order of the import.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record {
    pub room: RoomName,
    /// Time in microseconds, because exports order the messages of one millisecond by them.
    pub micros: u64,
    pub line: u64,
    /// Id of the message in its source, as plain text: `7` and `"7"` are the same id.
    pub id: Option<String>,
    pub user: User,
    /// JSON of the text, and of an object with the other fields.
    pub text: String,
    pub fields: Option<String>,
}

impl Record {
    /// `ns` and `room` apply if the line has none.
    pub fn parse(line: u64, json: &str, ns: &str, room: Option<&str>) -> Result<Self, String> {
        let object: RawJsonObject = serde_json::from_str(json).map_err(|error| describe_bad_json(json, &error))?;
        let first_of = |names: &[&'static str]| {
            *names.iter().find(|name| object.get_non_null(name).is_some()).unwrap_or(&names[0])
        };
        let (time_field, ns_field) = (first_of(&TIME_FIELDS), first_of(&NAMESPACE_FIELDS));
        let required = |field| object.get_non_null(field).ok_or_else(|| missing(field));
        let mut used = vec!["user", "text", ns_field];
        // Slack's `ts` is also the id by which replies name a message, and its `room` describes a call.
        used.extend(Some(time_field).filter(|field| *field != "ts"));
        let room_field = match room.and(object.get("room")) {
            Some(json) if json.starts_with('{') => None,
            _ => Some("room"),
        };
        used.extend(room_field);
        let room_json = room_field.and_then(|field| object.get_non_null(field));
        let record = Self {
            room: (
                parse_name(ns_field, object.get_non_null(ns_field), Some(ns), Namespace::new)?,
                parse_name("room", room_json, room, Room::new)?,
            ),
            user: match object.get("user") {
                Some("null") => User::SERVER,
                _ => parse_name("user", object.get_non_null("user"), None, User::new)?,
            },
            text: minify_json(required("text")?),
            micros: parse_micros(required(time_field)?)?,
            line,
            id: object.get_non_null("id").and_then(parse_id),
            fields: other_fields(&object, &used),
        };
        check_imported_room(&record.room.1)?;
        match record.bytes() <= TEXT_BYTES_MAX {
            true => Ok(record),
            false => Err("the message is too large for any limits.text; shorten it".to_owned()),
        }
    }

    /// Approximate size in memory, which is more than that in the log.
    pub fn bytes(&self) -> usize {
        let (ns, room) = &self.room;
        let texts =
            [ns.as_str(), room.as_str(), self.user.as_str(), &self.text, self.fields.as_deref().unwrap_or_default()];
        size_of::<Self>() + self.id.as_ref().map_or(0, String::len) + texts.map(str::len).iter().sum::<usize>()
    }
}

fn parse_id(json: &str) -> Option<String> {
    let id = name_from_json(json).unwrap_or_else(|_| minify_json(json));
    (!id.is_empty()).then_some(id)
}

fn parse_name<T>(
    field: &str,
    json: Option<&str>,
    default: Option<&str>,
    new: fn(String) -> Option<T>,
) -> Result<T, String> {
    let name = match json {
        // Ids of databases may have more digits than a number of JavaScript.
        Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => digits.to_owned(),
        Some(json) => {
            name_from_json(json).map_err(|other| format!("\"{field}\" is {other}; write a name in quotes"))?
        }
        None => default.ok_or_else(|| missing(field))?.to_owned(),
    };
    new(normalize_name(&name).unwrap_or(name))
        .ok_or_else(|| format!("\"{field}\" must have 1 to {NAME_BYTES_MAX} bytes, without control characters"))
}

/// An object with all members but the `used` ones. The members of an object `fields` count as the line's own, because the
/// admin port writes messages in that form.
fn other_fields(object: &RawJsonObject, used: &[&str]) -> Option<String> {
    let nested = object.get("fields").and_then(RawJsonObject::read);
    let own = object.members().filter(|(name, _)| !used.contains(name) && (*name != "fields" || nested.is_none()));
    let write = |(name, json): (&str, &str)| {
        let mut key = name.to_owned();
        while is_reserved_field(&key.to_lowercase()) || key != name && object.get(&key).is_some() {
            key.insert_str(0, RESERVED_FIELD_ESCAPE);
        }
        format!("\"{key}\":{}", minify_json(json))
    };
    let members: Vec<String> = own.chain(nested.iter().flat_map(RawJsonObject::members)).map(write).collect();
    (!members.is_empty()).then(|| format!("{{{}}}", members.join(",")))
}

fn missing(field: &str) -> String {
    format!("\"{field}\" is missing; a message needs room, user, text and time")
}

fn describe_bad_json(json: &str, error: &serde_json::Error) -> String {
    match json {
        _ if json.starts_with('[') => {
            "this is a JSON array; write one message a line, with \"jq -c '.[]' FILE\"".into()
        }
        "{" => "this object has several lines; write one message a line, with \"jq -c . FILE\"".into(),
        _ if error.is_eof() => "this is no JSON object: the line is cut short".into(),
        _ => format!("this is no JSON object: {:.200}", error.to_string().replace(" at line 1 ", " at ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_fields_are_kept_and_reserved_names_are_escaped() {
        let json =
            r#"{"user":42,"text":"\u00e9","ts":"1512085950.000216","ID":12345678901234567890,"fields":{"n": 1.0}}"#;
        let record = Record::parse(1, json, "/", Some(" general")).unwrap();
        assert_eq!((record.room.1.as_str(), record.user.as_str(), &*record.text), ("general", "42", "\"é\""));
        assert_eq!(record.fields.unwrap(), r#"{"ts":"1512085950.000216","original_ID":12345678901234567890,"n":1.0}"#);
    }

    #[test]
    fn no_field_of_an_export_is_lost() {
        let json = r#"{"user":1234567890123456789,"text":"","time":1512085950,"room":{},"id":1,"original_id":2}"#;
        let record = Record::parse(1, json, "/", Some("general")).unwrap();
        assert_eq!((record.room.1.as_str(), record.user.as_str()), ("general", "1234567890123456789"));
        assert_eq!(record.fields.unwrap(), r#"{"original_room":{},"original_original_id":1,"original_id":2}"#);
    }

    #[test]
    fn bad_line_names_its_cause() {
        for (json, cause) in [
            ("[{}]", "JSON array"),
            ("{", "several lines"),
            (r#"{"room":"moim:x","user":"b","text":"","time":1512085950}"#, "another room"),
            (r#"{"room":"a","#, "cut short"),
            (r#"{"room":"a",,}"#, "at column 13"),
            ("{}", "\"room\" is missing"),
            (r#"{"room":""}"#, "\"room\" must have"),
            (r#"{"room":"a"}"#, "\"user\" is missing"),
            (r#"{"room":"a","user":{}}"#, "\"user\" is an object"),
            (r#"{"room":"a","user":null}"#, "\"text\" is missing"),
            (r#"{"room":"a","user":"b","text":""}"#, "\"time\" is missing"),
        ] {
            let why = Record::parse(1, json, "/", None).unwrap_err();
            assert!(why.contains(cause), "{json}: {why}");
        }
    }
}
