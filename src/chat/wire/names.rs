//! Parses user and room names in request bodies. An integer is accepted as its digits, as in clients' events.

use moim_raft::command::{NAME_BYTES_MAX, Namespace, Room, User};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::value::RawValue;

use crate::{json, socketio::invalid_name_message};

/// A name as it was sent, before its length and characters are validated.
pub struct UncheckedName(pub String);

impl<'de> Deserialize<'de> for UncheckedName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let sent = Box::<RawValue>::deserialize(deserializer)?;
        let name = json::name_from_json(sent.get()).map(Self);
        name.map_err(|other| D::Error::custom(format!("a name is text or a whole number, not {other}")))
    }
}

impl JsonSchema for UncheckedName {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Name".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let safe = json::SAFE_INTEGER_MAX as i64;
        json_schema!({ "anyOf": [name_schema(), { "type": "integer", "minimum": -safe, "maximum": safe }] })
    }
}

/// The JSON schema of a room, user or namespace name.
pub(crate) fn name_schema() -> serde_json::Value {
    serde_json::json!({
        "type": "string", "minLength": 1, "maxLength": NAME_BYTES_MAX, "pattern": r"^[^\x00-\x1f\x7f-\x9f]*$",
        "description": format!("At most {NAME_BYTES_MAX} bytes of UTF-8, without control characters."),
    })
}

pub fn deserialize_rooms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Room>, D::Error> {
    let room = |UncheckedName(name)| {
        Room::new(&name).ok_or_else(|| D::Error::custom(invalid_name_message("a room's name", &name)))
    };
    Vec::deserialize(deserializer)?.into_iter().map(room).collect()
}

pub fn deserialize_users<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<User>, D::Error> {
    let user = |UncheckedName(name)| {
        User::new(&name).ok_or_else(|| D::Error::custom(invalid_name_message("a user's name", &name)))
    };
    Vec::deserialize(deserializer)?.into_iter().map(user).collect()
}

/// The default namespace of a request.
pub fn main_namespace() -> Namespace {
    Namespace::new("/").expect("`/` is a valid namespace")
}
