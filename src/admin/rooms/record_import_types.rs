//! Request and response types of `POST /v1/import/records`, shared by the node and `moim import`.

use moim_raft::command::{Namespace, Room, Stamp, User};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::admin::export_format::ExportCounts;

/// Suffix of the error for a room whose import cannot be resumed. `moim import` matches on it, so it must not change.
pub(crate) const ROOM_DELETED_MESSAGE: &str = "was deleted during its import";

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordImportRequest {
    /// The first line of the export.
    pub header: Box<RawValue>,
    /// Consecutive lines: at most 1000 and 1 MiB. If they start in the middle of a room, repeat that room's line first.
    #[serde(default)]
    pub records: Vec<NumberedRecord>,
    /// True if the first room continues from the previous request. It is refused if it has since been deleted.
    #[serde(default)]
    pub resumes: bool,
    /// True if the last room continues in the next request.
    #[serde(default)]
    pub continues: bool,
    /// True to skip rooms that already exist with a different history. Otherwise they are refused.
    #[serde(default)]
    pub skip_existing: bool,
    /// Makes this a dry run, which checks the lines and the whole export's needs, and lists rooms in `existing`.
    pub check: Option<ImportNeeds>,
    /// If true, a check also lists the existing rooms that would accept their lines.
    #[serde(default)]
    pub all_existing: bool,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NumberedRecord {
    /// The line's number in its file, for error messages.
    pub line: u64,
    pub record: Box<RawValue>,
    /// Digest of all of a room's lines, sent with its first line. A room accepts more lines only with the same digest.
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
    /// Counts of the records that were new to the cluster.
    pub imported: ExportCounts,
    /// After a check: the rooms that already exist with a different history.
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
