//! Request and response of `POST /v1/import/records`, which `moim import` shares with the node.

use moim_raft::command::{Namespace, Room, Stamp, User};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::admin::export_format::ExportCounts;

/// End of the error for a room that cannot be resumed. `moim import` matches these words, so they must not change.
pub(crate) const ROOM_DELETED_MESSAGE: &str = "was deleted during its import";

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordImportRequest {
    /// The first line of the export.
    pub header: Box<RawValue>,
    /// Consecutive lines, at most 1000 and 1 MiB. If they begin inside a room, that room's line is repeated before them.
    #[serde(default)]
    pub records: Vec<NumberedRecord>,
    /// True if the first room has begun in the previous request. It is refused if it was deleted since.
    #[serde(default)]
    pub resumes: bool,
    /// True if the last room has further lines in the next request.
    #[serde(default)]
    pub continues: bool,
    /// True to skip the rooms that exist with another history. Otherwise such a room is refused.
    #[serde(default)]
    pub skip_existing: bool,
    /// Imports nothing: checks the lines and these needs of the whole export, and lists the rooms in `existing`.
    pub check: Option<ImportNeeds>,
    /// True if a check also lists the existing rooms that would take their lines.
    #[serde(default)]
    pub all_existing: bool,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NumberedRecord {
    /// Number of the line in its file, which an error names.
    pub line: u64,
    pub record: Box<RawValue>,
    /// Digest of all lines of a room, given with its first line. A room takes further lines only under the same digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportNeeds {
    /// Time of the oldest message that `history.ttl` must keep.
    pub oldest: Option<Stamp>,
    /// Lowest sufficient `history.size`.
    pub room_messages: u64,
    /// Lowest sufficient `history.bytes`.
    pub room_bytes: u64,
    /// Lowest sufficient `limits.text`.
    pub message_bytes: usize,
    /// Lowest sufficient `limits.rooms-per-user`.
    pub rooms_per_user: u64,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct RecordImportResult {
    /// Numbers of the records that the cluster did not have.
    pub imported: ExportCounts,
    /// After a check: the rooms that exist with another history.
    pub existing: Vec<ExistingRoom>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecordImportResult")]
#[non_exhaustive]
pub(crate) struct RecordImportResponse {
    #[serde(flatten)]
    pub result: RecordImportResult,
    /// After a check: the rooms in `existing` whose earlier import did not finish. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incomplete: Vec<ExistingRoom>,
    /// After a check: true if this cluster was restored from the exported state or a later one. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub predates_restore: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ExistingRoom {
    pub ns: Namespace,
    pub room: Room,
    /// The users of a conversation.
    pub users: Vec<User>,
}
