//! Request and response types of `POST /v1/import`, shared by the node and `moim import`.

use moim_raft::{
    command::{Room, Stamp},
    state::Conversation,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub use crate::chat::wire::payload::is_reserved_field;
use crate::json::{RawJsonObject, minify_json, name_from_json};

/// Maximum messages per request. They are applied in one step, and clients wait meanwhile.
pub const IMPORT_MESSAGES_MAX: usize = 1000;
/// Keys that MongoDB's Extended JSON uses to wrap an id or a number.
pub const EXTENDED_JSON_SCALARS: [&str; 6] =
    ["$oid", "$uuid", "$numberLong", "$numberInt", "$numberDouble", "$numberDecimal"];

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRequest {
    /// The rooms to import: at most 1000 messages and 1 MiB in total.
    pub rooms: Vec<ImportRoom>,
    /// True to check only names and contents, without importing anything.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// If true, a message without `id` gets no id. Otherwise its `original_id` or `_id` field is recorded as its id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub explicit_ids: bool,
    /// Pass `{ "after": 0 }` to allow a response with `resume`. To continue, resend the same rooms with that `resume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume: Option<BackfillCursor>,
}

/// Progress of the search for ids in messages that an older version imported.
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
    /// The namespace. Defaults to `/`.
    pub ns: Option<String>,
    pub room: String,
    /// The room's total number of messages across all requests of this import. A room that cannot hold them all accepts
    /// none.
    pub total: Option<u64>,
    /// Messages to append, oldest first.
    pub messages: Vec<ImportMessage>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportMessage {
    /// String or number that identifies the message within its room. Without it, the time, user and text do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<Box<RawValue>>,
    /// Author, who need not be a member; `null` for the server.
    pub user: Option<String>,
    /// A string, or any JSON with `text-type = "any"`.
    pub text: Box<RawValue>,
    /// Time in milliseconds since the Unix epoch.
    pub at: Stamp,
    /// Additional fields of the message, as an object.
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub fields: Option<Box<RawValue>>,
    /// Number of earlier messages with the same room, time, user and text. Without this or an `id`, they count as one.
    #[serde(default)]
    pub repeat: u64,
    /// The message's line in its file, for error messages.
    pub line: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ImportCounts {
    pub imported: u64,
    /// Number of messages that had already been imported.
    pub skipped: u64,
    /// Number of imported messages that come after a newer one in their room.
    pub out_of_order: u64,
    /// Ids of skipped messages that were imported with a different time, user or text. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<String>,
    /// Number of imported messages whose time, user and text already existed under another id. Omitted if zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub possible_duplicates: Option<u64>,
    /// Set only if the request had `resume`. Nothing was imported yet: resend the request with this cursor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume: Option<BackfillCursor>,
}

/// Converts a message's JSON id to plain text, so that `7`, `"7"` and MongoDB's `{"$oid":"7"}` are the same id. Returns
/// `None` for values that several messages may share: `null`, a blank string, or a rounded number like `1.2e18`.
pub fn parse_source_id(json: &str) -> Option<String> {
    let wrapper = RawJsonObject::read(json).filter(|object| object.members().count() == 1);
    let wrapped = wrapper.and_then(|object| EXTENDED_JSON_SCALARS.iter().find_map(|name| object.get(name)));
    let json = wrapped.unwrap_or(json);
    let is_rounded_number = || json.contains(['e', 'E']) && json.parse::<f64>().is_ok();
    let id = match name_from_json(json) {
        Ok(id) => id,
        Err(_) if json == "null" || is_rounded_number() => return None,
        Err(_) => minify_json(json),
    };
    (!id.trim().is_empty()).then_some(id)
}

/// Checks that a room can be imported into.
///
/// # Errors
/// Returns the reason, for the operator.
pub fn check_imported_room(room: &Room) -> Result<(), &'static str> {
    if Conversation::has_room_name_prefix(room) {
        Err("names that begin with \"moim:\" are reserved; choose another room")
    } else {
        Ok(())
    }
}
