//! Request and response of `POST /v1/import`, which `moim import` shares with the node.

use moim_raft::{
    command::{Room, Stamp},
    state::Conversation,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub use crate::chat::wire::payload::is_reserved_field;
use crate::json::{RawJsonObject, minify_json, name_from_json};

/// Largest number of messages in a request. They are applied in one step, for which clients wait.
pub const IMPORT_MESSAGES_MAX: usize = 1000;
/// Names of the objects in which MongoDB's Extended JSON wraps an id or a number.
pub const EXTENDED_JSON_SCALARS: [&str; 6] =
    ["$oid", "$uuid", "$numberLong", "$numberInt", "$numberDouble", "$numberDecimal"];

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRequest {
    /// Rooms with together at most 1000 messages and 1 MiB.
    pub rooms: Vec<ImportRoom>,
    /// True to check only the names and the sizes of the messages, and import nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// True if a message without `id` has none. Otherwise, its field `original_id` or `_id` is recorded as its id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub explicit_ids: bool,
    /// `{ "after": 0 }` allows a response with `resume`. To continue, send the same rooms with the `resume` of that response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume: Option<BackfillCursor>,
}

/// Progress of the search for ids in the messages that an older version has imported.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackfillCursor {
    /// Namespace and room that `after` applies to. Any other room is read from its start.
    pub ns: Option<String>,
    pub room: Option<String>,
    /// Position of the last message that was read.
    pub after: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRoom {
    /// Namespace; `/` if it is missing.
    pub ns: Option<String>,
    pub room: String,
    /// Number of the room's messages in all requests of this import. A room that cannot hold them takes none.
    pub total: Option<u64>,
    /// Messages in the order in which they are appended: oldest first.
    pub messages: Vec<ImportMessage>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportMessage {
    /// String or number that identifies the message within its room. Without it, the time, the user and the text do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<Box<RawValue>>,
    /// Author, who need not be a member; `null` for the server.
    pub user: Option<String>,
    /// Any JSON.
    pub text: Box<RawValue>,
    /// Time in milliseconds since the Unix epoch.
    pub at: Stamp,
    /// Object with other members of the message.
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub fields: Option<Box<RawValue>>,
    /// Number of earlier messages with the same room, time, user and text. Without it or an `id`, they count as one.
    #[serde(default)]
    pub repeat: u64,
    /// Line of the message in its file, which an error names.
    pub line: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ImportCounts {
    pub imported: u64,
    /// Number of messages that were imported before.
    pub skipped: u64,
    /// Number of imported messages that come after a newer one in their room.
    pub out_of_order: u64,
    /// Ids of the skipped messages that were imported with another time, user or text. Left out if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<String>,
    /// Number of imported messages whose time, user and text the room had under another id. Left out if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub possible_duplicates: Option<u64>,
    /// Only if the request has `resume`: nothing was imported yet, and the request must be sent again with this cursor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume: Option<BackfillCursor>,
}

/// Reads the JSON of a message's id as plain text: `7`, `"7"` and MongoDB's `{"$oid":"7"}` are the same id. `None` for a value
/// that different messages may have: `null`, a blank string, or a rounded number such as `1.2e18`.
pub fn parse_source_id(json: &str) -> Option<String> {
    let wrapper = RawJsonObject::read(json).filter(|object| object.members().count() == 1);
    let json =
        wrapper.and_then(|object| EXTENDED_JSON_SCALARS.iter().find_map(|name| object.get(name))).unwrap_or(json);
    let id = match name_from_json(json) {
        Ok(id) => id,
        Err(_) if json == "null" || (json.contains(['e', 'E']) && json.parse::<f64>().is_ok()) => return None,
        Err(_) => minify_json(json),
    };
    (!id.trim().is_empty()).then_some(id)
}

/// Refuses a room that takes no imports.
///
/// # Errors
/// The reason, for the operator.
pub fn check_imported_room(room: &Room) -> Result<(), &'static str> {
    if Conversation::has_room_name_prefix(room) {
        Err("names that begin with \"moim:\" are reserved; choose another room")
    } else {
        Ok(())
    }
}
