//! Request and response of `POST /v1/import`, which `moim import` shares with the node.

use moim_raft::{
    command::{Room, Stamp},
    state::Conversation,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub use crate::chat::wire::payload::is_reserved_field;

/// Largest number of messages in a request. They are applied in one step, for which clients wait.
pub const IMPORT_MESSAGES_MAX: usize = 1000;

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRequest {
    /// Rooms with together at most 1000 messages and 1 MiB.
    pub rooms: Vec<ImportRoom>,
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
    /// Author, who need not be a member; `null` for the server.
    pub user: Option<String>,
    /// Any JSON.
    pub text: Box<RawValue>,
    /// Time in milliseconds since the Unix epoch.
    pub at: Stamp,
    /// Object with other members of the message.
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub fields: Option<Box<RawValue>>,
    /// Number of earlier messages with the same room, time, user and text. Without it, they all count as one.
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
}

/// Refuses a room that takes no imports.
///
/// # Errors
/// The reason, for the operator.
pub fn check_imported_room(room: &Room) -> Result<(), &'static str> {
    match Conversation::has_room_name_prefix(room) {
        true => Err("names that begin with \"moim:\" are the server's; choose another room"),
        false => Ok(()),
    }
}
