//! Request and response of `POST /v1/import/records`, which `moim import` shares with the node.

use moim_raft::command::Stamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::admin::export_format::ExportCounts;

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
    /// True if lines of the export are left out, so that a later import may add them.
    #[serde(default)]
    pub partial: bool,
    /// Settings that the whole export needs. The request is refused if the cluster lacks them.
    pub needs: Option<ImportNeeds>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NumberedRecord {
    /// Number of the line in its file, which an error names.
    pub line: u64,
    pub record: Box<RawValue>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportNeeds {
    pub namespaces: Vec<String>,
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
    /// Number of rooms that existed before this export was first imported.
    pub merged_rooms: u64,
}
