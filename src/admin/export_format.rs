//! The file format of `moim export`: JSON Lines with a header, one line per record, and an end marker.
//!
//! `src/docs/reference/formats.md` specifies the lines. Every released format version stays readable. Readers reject
//! unknown types and fields rather than lose data, so any addition requires a new version. An export has the lowest
//! version that holds the cluster's data, so that older readers keep working.

mod counts;
mod fields;
mod read;
mod write;

use moim_raft::{
    backup::ExportSelection,
    command::{ExportRecord, ExportedMessage, Position, Stamp},
};

pub use self::{
    counts::ExportCounts,
    read::{is_header, read_header, read_line},
    write::{write_end, write_header, write_record},
};

#[cfg(feature = "cli")]
pub(crate) use self::write::write_latest_header;

const HEADER_TYPE: &str = "moim-export";
const FIRST_VERSION: u64 = 1;
/// Adds mutes, hidden histories and operators' profiles.
const LATEST_VERSION: u64 = 2;

/// The first line of an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportHeader {
    pub cluster: String,
    /// Position of the exported state. No id in the file is higher.
    pub position: Position,
    /// Time of the exported state.
    pub at: Stamp,
    pub selection: ExportSelection,
}

impl ExportHeader {
    /// True if the text is the `null` that a user's export has for an edit that the user may not read.
    pub fn withholds_text_of(&self, message: &ExportedMessage) -> bool {
        self.selection.user.is_some() && message.edited.is_some() && message.text == "null"
    }
}

/// A line after the header.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "all lines but one are records")]
pub enum ExportLine {
    Record(ExportRecord),
    /// The last line. `records` counts the lines between it and the header.
    End {
        records: u64,
    },
}

#[cfg(test)]
mod tests;
