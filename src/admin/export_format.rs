//! The file of `moim export`: JSON Lines with a header, one line for each record, and an end mark.
//!
//! `src/docs/reference/formats.md` has the lines. Every released version of the format stays readable. A reader refuses
//! a type or a field that it does not know, because it would otherwise lose data. So an addition needs a new version.

mod counts;
mod fields;
mod read;
mod write;

use moim_raft::{
    backup::ExportSelection,
    command::{ExportRecord, Position, Stamp},
};

pub use self::{
    counts::ExportCounts,
    read::{is_header, read_header, read_line},
    write::{write_end, write_header, write_record},
};

const HEADER_TYPE: &str = "moim-export";
const FORMAT_VERSION: u64 = 1;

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

/// A line after the header.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "all lines but one are records")]
pub enum ExportLine {
    Record(ExportRecord),
    /// The last line, with the number of lines between the header and itself.
    End {
        records: u64,
    },
}

#[cfg(test)]
mod tests;
