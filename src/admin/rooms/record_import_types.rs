//! Request and response of `POST /v1/import/records`, which `moim import` shares with the node.

use moim_raft::command::{Namespace, Room, Stamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::admin::export_format::ExportCounts;

pub const DIGEST_BYTES_MAX: usize = 64;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordImportRequest {
    /// The first line of the export.
    pub header: Box<RawValue>,
    /// Consecutive lines, at most 1000 and 1 MiB. If they begin inside a room, that room's line is repeated before them.
    #[serde(default)]
    pub records: Vec<NumberedRecord>,
    /// True if the last room has further lines in the next request.
    #[serde(default)]
    pub continues: bool,
    /// Identifies a file whose rooms are not whole, because it was edited or is the export of one user.
    #[schemars(length(max = DIGEST_BYTES_MAX))]
    pub digest: Option<String>,
    /// True to skip the rooms that exist with another history. Otherwise such a room is refused.
    #[serde(default)]
    pub skip_existing: bool,
    /// Imports nothing: checks the lines and these needs of the whole export, and lists the rooms in `existing`.
    pub check: Option<ImportNeeds>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NumberedRecord {
    /// Number of the line in its file, which an error names.
    pub line: u64,
    pub record: Box<RawValue>,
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
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct RecordImportResult {
    /// Numbers of the records that the cluster did not have.
    pub imported: ExportCounts,
    /// Number of rooms that an earlier export has brought, and this one has begun to extend.
    pub extended_rooms: u64,
    /// After a check: the rooms that exist with another history.
    pub existing: Vec<ExistingRoom>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ExistingRoom {
    pub ns: Namespace,
    pub room: Room,
}
